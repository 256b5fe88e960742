//! The facts about a mount that the kernel relies on. They stay as they are, whatever the settings
//! of a later process say.

use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::SystemTime;

use millpond_client::{ClientError, FileSystem, RecordKind, saved_time};
use serde::{Deserialize, Deserializer, Serialize};

use super::kept::second_descriptor;
use super::{KernelOffer, SavedState};
use crate::kernel_cache::passthrough::Passthrough;
use crate::lock_scope::{self, LockScope};
use crate::mount_state::MountState;
use crate::mounting::options::MountOptions;

/// The mount in the shared records.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct SavedMount {
    pub(super) dir: OsString,
    pub(super) device: (u32, u32),
    pub(super) offer: KernelOffer,
    /// True if the kernel repeats requests for the next process.
    pub(super) resend: bool,
    pub(super) read_only: bool,
    pub(super) kernel_opens: bool,
    pub(super) passthrough: bool,
    has_locks_everywhere: bool,
    pub(super) allow_other: bool,
    pub(super) subtree: String,
    #[serde(with = "saved_time")]
    pub(super) started: SystemTime,
    pub(super) takeovers: u64,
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
    pub(super) fn apply_to(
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
    /// Saves the new `mount` at `dir`. Returns the descriptor of its `connection` for the supervisor.
    pub(crate) fn save_mount(
        &self,
        mount: &MountState,
        dir: &Path,
        device: (u32, u32),
        options: &MountOptions,
        connection: &OwnedFd,
    ) -> io::Result<OwnedFd> {
        let offer = *mount
            .kernel_offer
            .get()
            .ok_or(io::ErrorKind::NotConnected)?;
        let saved = SavedMount {
            dir: dir.into(),
            device,
            offer,
            resend: options.resend && offer.has_resend(),
            read_only: options.read_only,
            kernel_opens: mount.kernel_opens,
            passthrough: mount.kernel.passthrough.state() != Passthrough::Off,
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
    pub(super) fn update_mount(&self, saved: &SavedMount) {
        let (record, resend) = &mut *self.mount.lock();
        record.save(RecordKind::Mount, saved);
        *resend = saved.resend;
    }
}
