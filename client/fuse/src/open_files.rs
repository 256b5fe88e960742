//! The files and directories that programs have open, and their locks.
//!
//! | module | holds |
//! |---|---|
//! | `handles`, `handle_cache` | open handles by number; files that the kernel opened without a request |
//! | `dir_cursor`, `in_memory_dir` | open directories: streamed from the store, or listed in memory |
//! | `locks` | the locks that programs hold, whoever keeps them |
//! | `locked_appends` | the files that were appended to under each lock between hosts |
//! | `logs`, `recent_appends` | decides which files are logs; the appends of other clients |

pub(crate) mod dir_cursor;
pub(crate) mod handle_cache;
pub(crate) mod handles;
pub(crate) mod in_memory_dir;
pub(crate) mod locked_appends;
pub(crate) mod locks;
pub(crate) mod logs;
mod recent_appends;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use millpond_client::{Draft, FileHandle, Writer};

use crate::callers::writer_processes::WriterProcesses;
use crate::inode::HandleGroup;
use crate::lock_scope::LockScope;
use crate::mounting::options::MountOptions;
use crate::takeover::{HandleRecord, SavedState};

use dir_cursor::DirCursor;
use handle_cache::HandleCache;
use handles::Handles;
use in_memory_dir::InMemoryDir;
use locked_appends::{AppendChecks, LockedAppends};
use locks::LockTable;
use logs::LogNames;
use recent_appends::RecentAppends;

/// Everything that is open on one mount.
#[derive(Debug)]
pub(crate) struct OpenFiles {
    /// Open files.
    pub(crate) files: Handles<FuseFile>,
    /// Open directories.
    pub(crate) dirs: Handles<FuseDir>,
    /// Client handles of files that the kernel opened without a request.
    pub(crate) handle_cache: HandleCache,
    /// True if the kernel sends lock requests. Otherwise it keeps all locks, for this host.
    pub(crate) gets_locks: bool,
    /// The keeper of the locks of files outside volumes.
    pub(crate) lock_scope: LockScope,
    /// The locks that the kernel has sent.
    pub(crate) locks: LockTable,
    /// The appends that the store must have before a lock passes on.
    pub(crate) locked_appends: LockedAppends,
    /// The names of files that are logs.
    pub(crate) log_names: LogNames,
    /// The latest appends of other clients.
    pub(crate) recent_appends: parking_lot::Mutex<RecentAppends>,
}

impl OpenFiles {
    /// Returns the state of a mount on which nothing is open. `has_volume` says that it shows a
    /// formatted volume.
    pub(crate) fn new(
        options: &MountOptions,
        saved: Option<&SavedState>,
        has_volume: bool,
    ) -> Self {
        let first_number = saved.map_or(0, SavedState::used_numbers) + 1;
        let records = saved.map(|saved| &saved.records);
        Self {
            files: Handles::new(first_number),
            dirs: Handles::new(first_number),
            handle_cache: HandleCache::new(),
            gets_locks: !options.locks.is_host() || has_volume,
            lock_scope: options.locks.clone(),
            locks: LockTable::new(records.cloned()),
            locked_appends: LockedAppends::default(),
            log_names: options.log_names.clone(),
            recent_appends: parking_lot::Mutex::default(),
        }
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
    pub(crate) pages_unconfirmed: AtomicBool,
    /// The handle in the shared records. Dropped last, so that no writer is ever saved without it.
    pub(crate) record: HandleRecord,
}

impl FuseFile {
    /// Returns the draft to read from, if the file is being written or was written since it was
    /// opened.
    pub(crate) fn draft(&self) -> Option<Arc<Draft>> {
        let own = self.draft.as_ref().map(Arc::clone);
        own.or_else(|| self.group.draft())
    }
}

/// An open directory: what one directory handle of the kernel stands for.
#[derive(Debug)]
pub(crate) enum FuseDir {
    /// Streams the listing from the store. The lock is held while a page is awaited. That costs
    /// nothing, because the kernel sends the requests of one directory handle one after the other.
    Stream(Box<tokio::sync::Mutex<DirCursor>>),
    /// Reads a listing that is in memory.
    InMemory(InMemoryDir),
}
