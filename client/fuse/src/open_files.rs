//! The files that programs have open.
//!
//! | module | holds |
//! |---|---|
//! | `handle_numbers`, `handle_cache` | the numbers of handles; files that the kernel opened without a request |
//! | `logs` | decides which files are logs |
//! | `saved` | open files in the records for the next process |

pub(crate) mod handle_cache;
pub(crate) mod handle_numbers;
pub(crate) mod logs;
mod saved;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use fuser::Errno;
use millpond_client::{Draft, FileHandle, SharedRecords, Writer};
use parking_lot::{Mutex, RwLock};
use prometheus_client::metrics::gauge::Gauge;

use crate::callers::caller::RequestNumber;
use crate::callers::writer_processes::WriterProcesses;
use crate::inode::HandleGroup;
use crate::locks::locked_appends::AppendChecks;
use handle_numbers::HandleNumbers;
use saved::HandleRecord;
pub(crate) use saved::SavedFile;

/// The open files of one mount, by the kernel's handle.
#[derive(Debug)]
pub(crate) struct OpenFiles {
    numbers: HandleNumbers,
    open: RwLock<HashMap<u64, Arc<FuseFile>>>,
    /// `None` if the mount ends with this process.
    records: Option<Arc<SharedRecords>>,
    /// The handles of earlier processes, by the request that has opened them.
    opened_by: Mutex<HashMap<u64, u64>>,
    /// Shows the number of handles.
    gauge: Gauge,
}

impl OpenFiles {
    /// Returns an empty table. Earlier processes of the mount have issued up to `used_numbers`.
    pub(crate) fn new(
        records: Option<Arc<SharedRecords>>,
        used_numbers: u64,
        gauge: Gauge,
    ) -> Self {
        Self {
            numbers: HandleNumbers::after(used_numbers),
            open: RwLock::default(),
            records,
            opened_by: Mutex::default(),
            gauge,
        }
    }

    /// Adds `open`, saves it, and returns its handle. `request` has opened it; `registration` is
    /// the kernel's number of the file that it is passed through to.
    pub(crate) fn add(
        &self,
        mut open: FuseFile,
        request: RequestNumber,
        registration: Option<u32>,
    ) -> fuser::FileHandle {
        let fh = self.numbers.issue();
        if let Some(records) = &self.records {
            open.begin_saving(records, fh, request, registration);
        }
        self.insert(fh, open);
        fuser::FileHandle(fh)
    }

    fn insert(&self, fh: u64, open: FuseFile) {
        let open = Arc::new(open);
        self.open.write().insert(fh, open);
        self.gauge.set(self.len() as i64);
    }

    pub(crate) fn remove(&self, fh: u64) -> Option<Arc<FuseFile>> {
        let open = self.open.write().remove(&fh)?;
        self.gauge.set(self.len() as i64);
        Some(open)
    }

    pub(crate) fn get(&self, fh: u64) -> Option<Arc<FuseFile>> {
        self.open.read().get(&fh).map(Arc::clone)
    }

    /// Returns the open file `fh`. Fails with EIO if it [is lost](Self::is_lost).
    pub(crate) fn require(&self, fh: fuser::FileHandle) -> Result<Arc<FuseFile>, Errno> {
        match self.get(fh.0) {
            Some(open) => Ok(open),
            None if self.numbers.is_inherited(fh.0) => Err(Errno::EIO),
            None => Err(Errno::EBADF),
        }
    }

    /// Reports whether an earlier process had opened `fh`, and this one could not continue it.
    pub(crate) fn is_lost(&self, fh: fuser::FileHandle) -> bool {
        self.numbers.is_inherited(fh.0) && self.get(fh.0).is_none()
    }

    pub(crate) fn all(&self) -> Vec<Arc<FuseFile>> {
        self.open.read().values().map(Arc::clone).collect()
    }

    /// Reports whether `test` accepts any open file. It must not use this table.
    pub(crate) fn any(&self, test: impl Fn(&FuseFile) -> bool) -> bool {
        self.open.read().values().any(|open| test(open))
    }

    pub(crate) fn len(&self) -> usize {
        self.open.read().len()
    }
}

/// An open file: what one file handle of the kernel stands for.
#[derive(Debug)]
pub(crate) struct FuseFile {
    pub(crate) ino: u64,
    /// The size of the file when the handle was opened; 0 if that is unknown.
    pub(crate) opened_size: u64,
    /// The stored version that the handle reads while the file has no draft. `None` for a handle
    /// that was opened on a draft.
    pub(crate) file: Option<Arc<FileHandle>>,
    /// The draft that the handle reads and writes, if it was opened for writing or while the file
    /// was being written.
    pub(crate) draft: Option<Arc<Draft>>,
    /// The client's write handle. `None` if the file was opened read-only.
    pub(crate) writer: Option<Writer>,
    /// The process that opened the handle, and those whose `close` uploads the file.
    pub(crate) writer_processes: WriterProcesses,
    /// The checks of the locks that its appenders hold.
    pub(crate) append_checks: AppendChecks,
    /// State shared by all handles that are open on the inode.
    pub(crate) group: Arc<HandleGroup>,
    /// Set if the open has the kernel drop its cached pages, until the first request through this
    /// handle. That request proves that the kernel has handled the answer to the open.
    pages_unconfirmed: AtomicBool,
    /// The handle in the shared records. Dropped last, so that no writer is ever saved without it.
    record: HandleRecord,
}

impl FuseFile {
    /// Returns a handle of `ino` without content. `keeps_pages` is false if the answer to its open
    /// has the kernel drop its cached pages.
    pub(crate) fn new(ino: u64, group: Arc<HandleGroup>, keeps_pages: bool) -> Self {
        Self {
            ino,
            opened_size: 0,
            file: None,
            draft: None,
            writer: None,
            writer_processes: WriterProcesses::default(),
            append_checks: AppendChecks::default(),
            group,
            pages_unconfirmed: AtomicBool::new(!keeps_pages),
            record: HandleRecord::default(),
        }
    }

    /// Reports whether the answer to the open lets the kernel keep its pages.
    pub(crate) fn keeps_pages(&self) -> bool {
        !self.pages_unconfirmed.load(Ordering::Relaxed)
    }

    /// Records a request through the handle. Reports whether it is the one that proves that the
    /// kernel has dropped its pages.
    pub(crate) fn confirms_pages(&self) -> bool {
        // Most requests find the flag cleared. A `swap` each time would take the cache line from
        // the other threads.
        !self.keeps_pages() && self.pages_unconfirmed.swap(false, Ordering::Relaxed)
    }

    /// Returns the draft to read from, if the file is being written or was written since it was
    /// opened.
    pub(crate) fn draft(&self) -> Option<Arc<Draft>> {
        let own = self.draft.as_ref().map(Arc::clone);
        own.or_else(|| self.group.draft())
    }
}
