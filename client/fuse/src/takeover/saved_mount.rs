//! The facts about a mount that the kernel relies on. They stay as they are, whatever the settings
//! of a later process say.

use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use millpond_client::{ClientError, FileSystem, RecordId, RecordKind, SharedRecords, saved_time};
use serde::{Deserialize, Deserializer, Serialize};

use super::kept::second_descriptor;
use super::{KernelOffer, SavedState};
use crate::options::MountOptions;
use crate::options::lock_scope::{self, LockScope};

/// The mount in the shared records.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SavedMount {
    pub(crate) dir: OsString,
    pub(crate) device: (u32, u32),
    pub(crate) offer: KernelOffer,
    /// True if the kernel repeats requests for the next process.
    pub(crate) resend: bool,
    pub(crate) read_only: bool,
    kernel_opens: bool,
    passthrough: bool,
    has_locks_everywhere: bool,
    allow_other: bool,
    subtree: String,
    #[serde(with = "saved_time")]
    started: SystemTime,
    takeovers: u64,
    /// True for [`LockScope::Cluster`]. Earlier records end before this field or the next.
    #[serde(deserialize_with = "false_if_absent")]
    has_locks_for_writers: bool,
    #[serde(deserialize_with = "false_if_absent")]
    has_only_shared_locks: bool,
}

fn false_if_absent<'de, D: Deserializer<'de>>(from: D) -> Result<bool, D::Error> {
    bool::deserialize(from).or(Ok(false))
}

impl SavedMount {
    /// Returns `options` with the settings that the kernel relies on.
    pub(crate) fn apply_to(
        &self,
        options: &MountOptions,
        fs: &FileSystem,
    ) -> Result<MountOptions, ClientError> {
        let connect = || lock_scope::connect(fs, Path::new(&self.dir));
        let locks = if self.has_locks_everywhere {
            LockScope::Everywhere(connect()?)
        } else if self.has_locks_for_writers {
            LockScope::Cluster(connect()?)
        } else if self.has_only_shared_locks {
            LockScope::SharedOnly
        } else {
            LockScope::Host
        };
        Ok(MountOptions {
            locks,
            read_only: self.read_only,
            kernel_opens: self.kernel_opens,
            passthrough: self.passthrough,
            allow_other: self.allow_other,
            subtree: self.subtree.clone(),
            survives_process: true,
            ..options.clone()
        })
    }
}

impl SavedState {
    /// Returns the state of the process that takes over the mount `saved`, whose record is `id`.
    pub(crate) fn resume(
        records: Arc<SharedRecords>,
        id: RecordId,
        saved: &mut SavedMount,
    ) -> Self {
        saved.takeovers += 1;
        let state = Self::new(records, saved.takeovers, saved.started);
        state.mount.lock().0 = state.records.adopt(id);
        state.update_mount(saved);
        state
    }

    /// Saves the new mount at `dir`, with the `options` in effect. Returns the descriptor of its
    /// `connection` for the supervisor.
    pub(crate) fn save_mount(
        &self,
        dir: &Path,
        device: (u32, u32),
        options: &MountOptions,
        connection: &OwnedFd,
    ) -> io::Result<OwnedFd> {
        let offer = *self.offer.get().ok_or(io::ErrorKind::NotConnected)?;
        let saved = SavedMount {
            dir: dir.into(),
            device,
            offer,
            resend: options.resend && offer.has_resend(),
            read_only: options.read_only,
            kernel_opens: options.kernel_opens,
            passthrough: options.passthrough,
            has_locks_everywhere: options.locks.is_everywhere(),
            allow_other: options.allow_other,
            subtree: options.subtree.clone(),
            started: self.started,
            takeovers: 0,
            has_locks_for_writers: matches!(options.locks, LockScope::Cluster(_)),
            has_only_shared_locks: matches!(options.locks, LockScope::SharedOnly),
        };
        self.update_mount(&saved);
        second_descriptor(connection, saved.resend)
    }

    /// Replaces the record of the mount.
    fn update_mount(&self, saved: &SavedMount) {
        let (record, resend) = &mut *self.mount.lock();
        record.save(RecordKind::Mount, saved);
        *resend = saved.resend;
    }
}
