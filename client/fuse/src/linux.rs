//! Facts and calls of Linux that the other modules build on.
//!
//! | module | holds |
//! |---|---|
//! | `kernel` | the release of Linux that each ability needs |
//! | `mountinfo`, `proc_status` | the kernel's list of mounts; fields of `/proc/PID/status` |
//! | `descriptors` | threads with file descriptors of their own |
//! | `backing_file` | files that are registered for passthrough |

pub(crate) mod backing_file;
pub(crate) mod descriptors;
pub mod kernel;
pub mod mountinfo;
pub(crate) mod proc_status;
