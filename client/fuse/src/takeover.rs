//! Continues a mount in another process, after a crash or for an upgrade.
//!
//! The kernel ends a mount when the last descriptor of its connection is closed. So a supervisor
//! keeps one, and with it the [shared records](SharedRecords) in which the mount saves everything
//! that the kernel will refer to: inodes, open handles and drafts. When the process dies, programs
//! wait. The supervisor has the kernel queue the unanswered requests again, and starts a process
//! that rebuilds the state and answers them.
//!
//! | module | holds |
//! |---|---|
//! | `kept` | the descriptors that the supervisor keeps |
//! | `saved_mount` | the facts about the mount that the kernel relies on |
//! | `saved_files`, `saved_dirs` | open files and directories in the records |
//! | `resume` | the steps of the new process |
//! | `replay` | a session on a connection that has been greeted already |
//! | `handover`, `gate` | the steps of an old process that makes room |
//! | `request_buffer` | keeps a kill from failing the request that is being received |
//!
//! Inodes are saved by `inode::saved`, and drafts by the client. `adapter::attempt` completes
//! changes that the dead process had begun.
//!
//! # Invariants
//! - Everything that a reply tells the kernel is saved before the reply is sent.
//! - The record of a handle is removed before its release is answered. The kernel sends no second.
//! - A handle that cannot be continued fails with EIO. It never reads or writes other bytes.

mod gate;
mod handover;
mod kept;
mod replay;
mod request_buffer;
mod resume;
mod saved_dirs;
mod saved_files;
mod saved_mount;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::SystemTime;

use millpond_client::{Record, SharedRecords};
use parking_lot::Mutex;

pub(crate) use gate::SessionGate;
pub use handover::HandoverRefused;
pub use kept::KeptMount;
pub(crate) use replay::KernelOffer;
pub(crate) use request_buffer::make_buffer_resident;
pub use resume::Takeover;
pub(crate) use resume::hold_for_resent_requests;
pub(crate) use saved_dirs::DirPosition;
use saved_dirs::SavedDir;
pub(crate) use saved_files::{HandleRecord, add_file};

/// The version of the saved state. A process takes over only from one with the same version.
pub const FORMAT: u32 = SharedRecords::FORMAT;

/// The part of a mount's state that exists for the next process.
#[derive(Debug)]
pub(crate) struct SavedState {
    pub(crate) records: Arc<SharedRecords>,
    /// Number of processes that have served the mount before this one.
    pub(crate) takeovers: u64,
    /// The time at which the first of them has mounted.
    pub(crate) started: SystemTime,
    /// The record of the mount itself, and whether the kernel repeats its requests.
    mount: Mutex<(Record, bool)>,
    /// The positions of open directories, by handle.
    dirs: Mutex<HashMap<u64, SavedDir>>,
    /// The file handles of earlier processes, by the request that has opened them.
    opened_by: Mutex<HashMap<u64, u64>>,
}

impl SavedState {
    /// Returns the state of a new mount.
    pub(crate) fn create() -> io::Result<Self> {
        let records = SharedRecords::create()?;
        Ok(Self::new(records, 0, SystemTime::now()))
    }

    fn new(records: Arc<SharedRecords>, takeovers: u64, started: SystemTime) -> Self {
        Self {
            mount: Mutex::new((records.empty_record(), false)),
            records,
            takeovers,
            started,
            dirs: Mutex::default(),
            opened_by: Mutex::default(),
        }
    }

    /// Returns a number above all that earlier processes have given to handles and snapshots.
    pub(crate) const fn used_numbers(&self) -> u64 {
        // Enough for a million opens a second during a month, and for two million takeovers.
        self.takeovers << 42
    }
}

/// Checks that `value` is saved as it was when [`FORMAT`] got its number, by a `checksum`.
#[cfg(test)]
#[track_caller]
pub(crate) fn assert_format(value: &impl serde::Serialize, checksum: u32) {
    let found = millpond_proto::checksum::crc32c(&postcard::to_vec(value).unwrap());
    assert_eq!(
        (FORMAT, found),
        (1, checksum),
        "a changed record needs a new format"
    );
}
