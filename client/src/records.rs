//! Records in shared memory, from which another process continues the work of this one.
//!
//! The memory is a file without a name. A supervisor holds it open, and passes it to the next process if this one dies.
//! Saving a record copies some bytes and makes no system call, so it can be done before every reply to the kernel.
//!
//! # Invariants
//! - The next process finds all changes of a [`Transaction`] or none, at whichever instruction this one is killed.
//! - Only one process uses the records at a time.

mod cells;
mod mapping;
pub mod saved_time;

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{MemfdFlags, memfd_create};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use cells::Cells;
pub use cells::RecordId;

/// The records of one mount.
#[derive(Debug)]
pub struct SharedRecords {
    store: Mutex<RecordStore>,
}

/// The cells, and a buffer in which records are encoded.
#[derive(Debug)]
struct RecordStore {
    cells: Cells,
    encoded: Vec<u8>,
}

/// The subject of a record. The numbers are part of the [format](SharedRecords::FORMAT).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum RecordKind {
    /// The mount as a whole.
    Mount = 1,
    /// An inode that the kernel knows.
    Inode = 2,
    /// An open file.
    FileHandle = 3,
    /// The position of an open directory.
    DirHandle = 4,
    /// The holder of a cluster lock. Only releases up to 0.8.0 write it.
    Lock = 5,
    /// A file that is being written.
    Draft = 6,
    /// The bytes of a short draft.
    DraftBytes = 7,
    /// The life of a draft that is a log, or must not be sent. Release 0.2.0 ignores it.
    DraftLife = 8,
    /// The locks of a file. Releases up to 0.4.0 ignore it.
    KeptLocks = 9,
    /// A file that lacks accepted bytes in its store. Releases up to 0.9.0 ignore it.
    LostWrite = 10,
}

/// Changes of records that take effect together, when this is dropped. Other threads wait until then.
#[derive(Debug)]
pub struct Transaction<'a>(MutexGuard<'a, RecordStore>);

/// One record, which is removed when this is dropped.
#[derive(Debug)]
pub struct Record {
    records: Arc<SharedRecords>,
    id: Option<RecordId>,
}

impl SharedRecords {
    /// The version of the layout and of all records. A process only takes over records of its own version, so any
    /// change of a saved type needs a new one.
    pub const FORMAT: u32 = 1;

    /// Creates the memory, without records.
    ///
    /// # Errors
    /// If the kernel refuses the memory.
    pub fn create() -> io::Result<Arc<Self>> {
        let file = memfd_create("millpond-records", MemfdFlags::CLOEXEC)?;
        Cells::create(File::from(file), Self::FORMAT).map(Self::new)
    }

    /// Opens the records that a process left in `memory`. That process must have ended.
    ///
    /// # Errors
    /// `InvalidData` if they have another format, or are incomplete because memory was refused.
    pub fn open(memory: OwnedFd) -> io::Result<Arc<Self>> {
        Cells::open(File::from(memory), Self::FORMAT).map(Self::new)
    }

    fn new(cells: Cells) -> Arc<Self> {
        let encoded = Vec::new();
        Arc::new(Self {
            store: Mutex::new(RecordStore { cells, encoded }),
        })
    }

    /// Returns another descriptor of the memory, for [`open`](Self::open).
    ///
    /// # Errors
    /// If this process has too many open files.
    pub fn memory(&self) -> io::Result<OwnedFd> {
        self.store.lock().cells.file().try_clone().map(Into::into)
    }

    /// Returns a number that these records have in each process, and no others on any host.
    pub(crate) fn identity(&self) -> Option<u64> {
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let boot = u128::from_str_radix(&boot.trim().replace('-', ""), 16).ok()?;
        let inode = self.store.lock().cells.file().metadata().ok()?.ino();
        Some(boot as u64 ^ inode)
    }

    /// Reports whether every record could be saved so far.
    pub fn is_complete(&self) -> bool {
        self.store.lock().cells.is_complete()
    }

    /// Returns a number that no call has returned before, also in earlier processes.
    pub(crate) fn unique_number(&self) -> u64 {
        self.store.lock().cells.unique_number()
    }

    /// Begins a transaction.
    pub fn begin(&self) -> Transaction<'_> {
        Transaction(self.store.lock())
    }

    /// Returns all records of `kind`.
    ///
    /// # Errors
    /// `InvalidData` if one is not a `T`.
    pub fn read_all<T: DeserializeOwned>(
        &self,
        kind: RecordKind,
    ) -> io::Result<Vec<(RecordId, T)>> {
        let store = self.store.lock();
        let decode = |id| {
            let value = postcard::from_bytes(store.cells.bytes(id)).map_err(|error| {
                let why = format!("a record of the kind {kind:?} cannot be read: {error}");
                io::Error::new(io::ErrorKind::InvalidData, why)
            })?;
            Ok((id, value))
        };
        store.cells.all_of(kind as u8).map(decode).collect()
    }

    /// Returns a record without a value yet.
    pub fn empty_record(self: &Arc<Self>) -> Record {
        Record {
            records: Arc::clone(self),
            id: None,
        }
    }

    /// Takes ownership of a record that [`read_all`](Self::read_all) has returned.
    pub fn adopt(self: &Arc<Self>, id: RecordId) -> Record {
        Record {
            records: Arc::clone(self),
            id: Some(id),
        }
    }
}

impl Transaction<'_> {
    /// Saves `value` in place of the record `id`, or as a new one, and updates `id`.
    pub fn save(&mut self, id: &mut Option<RecordId>, kind: RecordKind, value: &impl Serialize) {
        let RecordStore { cells, encoded } = &mut *self.0;
        if let Some(old) = id.take() {
            cells.remove(old);
        }
        encoded.clear();
        match postcard::to_extend(value, encoded) {
            Ok(()) => *id = cells.insert(kind as u8, encoded, encoded.len()),
            Err(error) => cells.mark_incomplete(&io::Error::other(error)),
        }
    }

    /// Removes the record `id`, if there is one.
    pub fn remove(&mut self, id: Option<RecordId>) {
        if let Some(id) = id {
            self.0.cells.remove(id);
        }
    }

    /// Makes the record `id` begin with `bytes`, of which only those in `changed` differ from the last call.
    ///
    /// A record that has room is changed in place and at once, not with the transaction.
    pub(crate) fn save_bytes(
        &mut self,
        id: &mut Option<RecordId>,
        bytes: &[u8],
        changed: std::ops::Range<usize>,
    ) {
        let cells = &mut self.0.cells;
        match *id {
            Some(id) if cells.bytes(id).len() >= bytes.len() => {
                cells.bytes_mut(id)[changed.clone()].copy_from_slice(&bytes[changed]);
            }
            old => {
                if let Some(old) = old {
                    cells.remove(old);
                }
                let room = bytes.len().next_power_of_two();
                *id = cells.insert(RecordKind::DraftBytes as u8, bytes, room);
            }
        }
    }

    /// Returns the first `len` bytes that [`save_bytes`](Self::save_bytes) has saved; `None` if there are fewer.
    pub(crate) fn bytes(&self, id: RecordId, len: usize) -> Option<&[u8]> {
        self.0.cells.bytes(id).get(..len)
    }
}

impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        self.0.cells.commit();
    }
}

impl Record {
    /// Replaces the record's value.
    pub fn save(&mut self, kind: RecordKind, value: &impl Serialize) {
        self.records.begin().save(&mut self.id, kind, value);
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        if self.id.is_some() {
            self.records.begin().remove(self.id);
        }
    }
}

/// Reads the last field of a record, which may end before it.
#[allow(clippy::unnecessary_wraps, reason = "serde needs this signature")]
pub(crate) fn read_if_there<'de, D, T>(from: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    Ok(T::deserialize(from).unwrap_or_default())
}

#[cfg(test)]
mod tests;
