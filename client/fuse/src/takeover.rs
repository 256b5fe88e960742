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
//! | `replay` | a session on a connection that has been greeted already |
//! | `gate` | stops the threads of a session between two requests |
//! | `request_buffer` | keeps a kill from failing the request that is being received |
//!
//! Inodes, open files, open directories and locks each save their own records, and the client saves
//! drafts. [`Takeover`](crate::Takeover) rebuilds them all, and `adapter::attempt` completes
//! changes that the dead process had begun.
//!
//! # Invariants
//! - Everything that a reply tells the kernel is saved before the reply is sent.
//! - The record of a handle is removed before its release is answered. The kernel sends no second.
//! - A handle that cannot be continued fails with EIO. It never reads or writes other bytes.

mod gate;
mod kept;
mod replay;
mod request_buffer;
mod saved_mount;

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use millpond_client::{Record, SharedRecords, Writer};
use parking_lot::Mutex;

use crate::tasks::Tasks;
pub(crate) use gate::SessionGate;
pub use kept::KeptMount;
pub(crate) use kept::second_descriptor;
pub(crate) use replay::{KernelOffer, StandIn};
pub(crate) use request_buffer::make_buffer_resident;
pub(crate) use saved_mount::SavedMount;

/// The version of the saved state. A process takes over only from one with the same version.
pub const FORMAT: u32 = SharedRecords::FORMAT;

/// The part of a mount's state that exists for the next process.
#[derive(Debug)]
pub(crate) struct SavedState {
    records: Arc<SharedRecords>,
    /// Number of processes that have served the mount before this one.
    takeovers: u64,
    /// The time at which the first of them has mounted.
    started: SystemTime,
    /// The record of the mount itself, and whether the kernel repeats its requests.
    mount: Mutex<(Record, bool)>,
    /// The version and the capabilities that the kernel has offered.
    offer: OnceLock<KernelOffer>,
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
            offer: OnceLock::new(),
        }
    }

    pub(crate) const fn records(&self) -> &Arc<SharedRecords> {
        &self.records
    }

    pub(crate) const fn takeovers(&self) -> u64 {
        self.takeovers
    }

    pub(crate) const fn started(&self) -> SystemTime {
        self.started
    }

    /// Records the first request of the kernel.
    pub(crate) fn note_offer(&self, offer: KernelOffer) {
        let _ = self.offer.set(offer);
    }

    /// Reports whether the kernel repeats requests for the next process.
    pub(crate) fn has_resend(&self) -> bool {
        self.mount.lock().1
    }

    /// Returns a number above all that earlier processes have given to handles and snapshots.
    pub(crate) const fn used_numbers(&self) -> u64 {
        // Enough for a million opens a second during a month, and for two million takeovers.
        self.takeovers << 42
    }
}

/// Keeps `writers` for a moment. They belong to calls that the dead process had begun, such as an
/// `open` that empties a file. Their files must not be sent before the kernel has repeated the calls.
pub(crate) fn hold_for_resent_requests(tasks: &Tasks, writers: Vec<Writer>) {
    if !writers.is_empty() {
        tasks.spawn_to_end(async move {
            tokio::time::sleep(RESEND_TIME).await;
            drop(writers);
        });
    }
}

/// Time within which a repeated request has opened its file.
const RESEND_TIME: Duration = Duration::from_secs(1);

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
