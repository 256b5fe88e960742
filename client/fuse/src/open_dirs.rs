//! The directories that programs have open.
//!
//! | module | holds |
//! |---|---|
//! | `dir_cursor` | a listing that streams from the store |
//! | `in_memory_dir` | a listing that is in memory, and which the kernel may cache |
//! | `position` | finds the place of a handle in a new listing |

pub(crate) mod dir_cursor;
pub(crate) mod in_memory_dir;
mod position;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use fuser::FileHandle;
use millpond_client::{Directory, FileSystem, Record, RecordKind, SharedRecords};
use parking_lot::{Mutex, RwLock};

use crate::attr::AttrDefaults;
use crate::kernel_cache::kernel_listings::KernelListings;
use crate::open_files::handle_numbers::HandleNumbers;
use dir_cursor::DirCursor;
use in_memory_dir::InMemoryDir;
use position::DirPosition;

/// Number of names that are saved beyond those of a reply.
const FOLLOWING: usize = 8;

/// An open directory: what one directory handle of the kernel stands for.
#[derive(Debug)]
pub(crate) enum FuseDir {
    /// Streams the listing from the store. The lock is held while a page is awaited. That costs
    /// nothing, because the kernel sends the requests of one directory handle one after the other.
    Stream(Box<tokio::sync::Mutex<DirCursor>>),
    /// Reads a listing that is in memory.
    InMemory(InMemoryDir),
}

/// The record of an open directory.
#[derive(Debug)]
struct SavedDir {
    record: Record,
    /// The position at which an earlier process has left it.
    inherited: Option<DirPosition>,
}

/// The open directories of one mount, by the kernel's handle.
#[derive(Debug)]
pub(crate) struct OpenDirs {
    fs: FileSystem,
    attr_defaults: AttrDefaults,
    numbers: HandleNumbers,
    open: RwLock<HashMap<u64, Arc<FuseDir>>>,
    /// `None` if the mount ends with this process.
    records: Option<Arc<SharedRecords>>,
    saved: Mutex<HashMap<u64, SavedDir>>,
}

impl OpenDirs {
    /// Returns an empty table. Earlier processes of the mount have issued up to `used_numbers`.
    pub(crate) fn new(
        fs: &FileSystem,
        attr_defaults: &AttrDefaults,
        records: Option<Arc<SharedRecords>>,
        used_numbers: u64,
    ) -> Self {
        Self {
            fs: fs.clone(),
            attr_defaults: attr_defaults.clone(),
            numbers: HandleNumbers::after(used_numbers),
            open: RwLock::default(),
            records,
            saved: Mutex::default(),
        }
    }

    /// Adds `dir`, and returns its handle.
    pub(crate) fn add(&self, dir: FuseDir) -> FileHandle {
        let fh = self.numbers.issue();
        self.open.write().insert(fh, Arc::new(dir));
        FileHandle(fh)
    }

    /// Opens the directory `path`, whose listing streams from the store.
    pub(crate) fn add_stream(&self, path: String) -> FileHandle {
        self.add(self.stream(path, None))
    }

    fn stream(&self, path: String, position: Option<DirPosition>) -> FuseDir {
        let cursor = DirCursor::new(self.fs.clone(), self.attr_defaults.clone(), path, position);
        FuseDir::Stream(Box::new(tokio::sync::Mutex::new(cursor)))
    }

    /// Returns the directory `fh`. That of an earlier process is opened again at its `path`.
    pub(crate) fn get(
        &self,
        fh: FileHandle,
        path: impl FnOnce() -> Option<String>,
    ) -> Option<Arc<FuseDir>> {
        let known = self.open.read().get(&fh.0).map(Arc::clone);
        known.or_else(|| {
            let path = self.numbers.is_inherited(fh.0).then(path)??;
            let position = (self.saved.lock().get_mut(&fh.0)).and_then(|dir| dir.inherited.take());
            let dir = Arc::new(self.stream(path, position));
            self.open.write().insert(fh.0, Arc::clone(&dir));
            Some(dir)
        })
    }

    /// Closes the directory `fh`, which may be counted among the `listings` of the kernel.
    pub(crate) fn release(&self, fh: FileHandle, listings: &KernelListings<Directory>) {
        let dir = self.open.write().remove(&fh.0);
        if let Some(FuseDir::InMemory(whole)) = dir.as_deref() {
            whole.release(listings);
        }
        if self.records.is_some() {
            self.saved.lock().remove(&fh.0);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.open.read().len()
    }

    /// Saves the `names` of a reply through the handle `fh`, and the first of those that follow.
    pub(crate) fn save_position<'a>(
        &self,
        fh: FileHandle,
        mut names: Vec<(usize, &'a str)>,
        following: impl Iterator<Item = (usize, &'a str)>,
    ) {
        // After the last entry, the names of the reply before still tell the position.
        let Some(records) = self.records.as_ref().filter(|_| !names.is_empty()) else {
            return;
        };
        names.extend(following.take(FOLLOWING));
        let mut dirs = self.saved.lock();
        let dir = dirs.entry(fh.0).or_insert_with(|| SavedDir {
            record: records.empty_record(),
            inherited: None,
        });
        dir.record.save(RecordKind::DirHandle, &(fh.0, names));
    }

    /// Reads the positions that an earlier process has saved.
    pub(crate) fn restore(&self, records: &Arc<SharedRecords>) -> io::Result<()> {
        let mut dirs = self.saved.lock();
        for (id, (fh, names)) in records.read_all(RecordKind::DirHandle)? {
            let dir = SavedDir {
                record: records.adopt(id),
                inherited: Some(DirPosition::new(names)),
            };
            dirs.insert(fh, dir);
        }
        Ok(())
    }
}
