//! The programs that send requests.
//!
//! | module | holds |
//! |---|---|
//! | `caller`, `proc_status` | the calling thread, as `/proc` shows it; fields of `/proc/PID/status` |
//! | `writer_processes` | decides whether a `close` uploads the file |
//! | `creators` | owners of new files in stores that keep none |

pub(crate) mod caller;
pub(crate) mod creators;
pub(crate) mod proc_status;
pub(crate) mod writer_processes;

use writer_processes::{KilledWriters, ProcessIds};

/// The knowledge of one mount about its callers.
#[derive(Debug)]
pub(crate) struct Callers {
    /// Processes of the threads that open, write and close files.
    pub(crate) process_ids: ProcessIds,
    /// Decides which programs count as killed.
    pub(crate) killed_writers: KilledWriters,
}
