//! Makes and ends mounts.
//!
//! | module | holds |
//! |---|---|
//! | `mounted`, `mount_error` | one live mount, from its checks to its unmount; the reasons why it fails |
//! | `options`, `mount_flags` | the options of a mount; those that the kernel enforces |
//! | `preflight` | checks before a mount; each error says what to do |
//! | `session`, `kernel` | the requirements of a mount on the kernel; the release of Linux that each ability needs |
//! | `unmount`, `dead` | unmounting; mounts whose process has ended |
//! | `own_mount`, `mountinfo` | identifies the mount of this process; the kernel's list of mounts |
//! | `descriptors` | threads with file descriptors of their own |

pub mod dead;
pub(crate) mod descriptors;
pub mod kernel;
pub(crate) mod mount_error;
pub(crate) mod mount_flags;
pub mod mounted;
pub mod mountinfo;
pub mod options;
pub(crate) mod own_mount;
pub mod preflight;
pub mod session;
pub mod settings;
pub mod unmount;
