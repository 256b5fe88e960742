//! A simulated disk that loses unsynced writes when the power fails.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use rand::RngExt;
use redb::{BackendError, StorageBackend};

/// The database file of one coordinator. Clones share it.
#[derive(Debug, Clone, Default)]
pub(super) struct SimulatedDisk(Arc<Mutex<DiskContent>>);

/// The content of the file, and what a power failure would leave of it.
#[derive(Debug, Default)]
struct DiskContent {
    /// The content that a reader sees.
    now: Vec<u8>,
    /// The content with synced writes only.
    synced: Vec<u8>,
    /// The changes since the last sync, in order.
    unsynced: Vec<DiskChange>,
    /// The number of power failures. A process that opened the file before the last one has lost it.
    failures: u64,
}

/// A change of the file that may not be synced yet.
#[derive(Debug)]
enum DiskChange {
    Len(usize),
    Write(usize, Vec<u8>),
}

impl DiskChange {
    /// Applies the change to `file`.
    fn apply(&self, file: &mut Vec<u8>) {
        match self {
            Self::Len(len) => file.resize(*len, 0),
            Self::Write(at, data) => {
                let end = at + data.len();
                if file.len() < end {
                    file.resize(end, 0);
                }
                file[*at..end].copy_from_slice(data);
            }
        }
    }
}

impl SimulatedDisk {
    /// Opens the file for a process that starts now.
    pub(super) fn open(&self) -> OpenDisk {
        OpenDisk {
            failures: self.0.lock().failures,
            disk: self.clone(),
        }
    }

    /// Fails the power: open files become unusable, and some of the unsynced writes are lost.
    pub(super) fn lose_power(&self, rng: &mut impl RngExt) {
        let mut file = self.0.lock();
        let DiskContent {
            now,
            synced,
            unsynced,
            failures,
        } = &mut *file;
        for change in unsynced.drain(..) {
            // A file system keeps lengths in its journal, which it writes in order.
            if matches!(change, DiskChange::Len(_)) || rng.random() {
                change.apply(synced);
            }
        }
        now.clone_from(synced);
        *failures += 1;
    }

    /// Replaces the disk by an empty one. Open files become unusable.
    pub(super) fn replace(&self) {
        let mut file = self.0.lock();
        let failures = file.failures + 1;
        *file = DiskContent {
            failures,
            ..DiskContent::default()
        };
    }
}

/// The file as one process has opened it.
#[derive(Debug)]
pub(super) struct OpenDisk {
    disk: SimulatedDisk,
    failures: u64,
}

impl OpenDisk {
    /// Runs `work` on the file, or fails if the power has failed since it was opened.
    fn with<T>(
        &self,
        work: impl FnOnce(&mut DiskContent) -> io::Result<T>,
    ) -> Result<T, BackendError> {
        let mut file = self.disk.0.lock();
        if file.failures != self.failures {
            return Err(io::Error::other("the power has failed").into());
        }
        Ok(work(&mut file)?)
    }

    /// Applies a change that is not synced yet.
    fn change(&self, change: DiskChange) -> Result<(), BackendError> {
        self.with(|file| {
            change.apply(&mut file.now);
            file.unsynced.push(change);
            Ok(())
        })
    }
}

impl StorageBackend for OpenDisk {
    fn len(&self) -> Result<u64, BackendError> {
        self.with(|file| Ok(file.now.len() as u64))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.with(|file| {
            let at = offset as usize;
            let data = file.now.get(at..at + out.len());
            out.copy_from_slice(data.ok_or(io::ErrorKind::UnexpectedEof)?);
            Ok(())
        })
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.change(DiskChange::Len(len as usize))
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.with(|file| {
            for change in file.unsynced.drain(..) {
                change.apply(&mut file.synced);
            }
            Ok(())
        })
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.change(DiskChange::Write(offset as usize, data.to_vec()))
    }
}
