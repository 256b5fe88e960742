//! Mounts as the kernel's list has them, whichever process serves them.
//!
//! | module | holds |
//! |---|---|
//! | `preflight`, `mount_error` | checks before a mount; the reasons why it fails, each with what to do |
//! | `mount_flags` | the flags that the kernel enforces |
//! | `unmount`, `dead` | unmounting; mounts whose process has ended |
//! | `own_mount` | identifies the mount of this process |

pub mod dead;
pub(crate) mod mount_error;
pub(crate) mod mount_flags;
pub(crate) mod own_mount;
pub mod preflight;
pub mod unmount;
