//! Decides which open files bypass the kernel's page cache (`FOPEN_DIRECT_IO`).
//!
//! Filling the page cache costs more CPU time than fetching the data, and pays only if they are
//! read again before they are evicted. A direct read costs a request for each call, however short.
//! The choice is made at `open` and cannot be changed. So a file uses the page cache, unless
//! `history` has seen that this does not pay for its program.

mod history;

use std::sync::atomic::{AtomicBool, Ordering};

use fuser::{LockOwner, OpenAccMode, OpenFlags};
use millpond_proto::FileId;
use parking_lot::Mutex;

use crate::callers::caller;
use crate::options::page_cache_mode::PageCacheMode;
use history::ReadHistory;

/// Size in bytes from which on a file may bypass the page cache in mode `auto`.
const LARGE_FILE: u64 = 1 << 20;

/// Extensions of files that are usually mapped, or read in short pieces again and again.
const CACHED_EXTENSIONS: [&str; 12] = [
    "so",
    "safetensors",
    "gguf",
    "arrow",
    "feather",
    "npy",
    "h5",
    "hdf5",
    "mdb",
    "db",
    "sqlite",
    "pack",
];

/// The open flag with which the kernel opens a program to run it (`__FMODE_EXEC`).
const OPEN_TO_RUN: i32 = 0x20;

/// The destination of a read request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadKind {
    /// The page cache.
    Pages,
    /// The program's buffer, because the mount has chosen that.
    Direct,
    /// The program's buffer, because it has opened the file with `O_DIRECT`.
    DirectOnRequest,
}

impl ReadKind {
    /// Tells the kind from the fields of a request. Only reads for a program's buffer name a lock
    /// owner.
    pub(crate) const fn new(flags: OpenFlags, lock_owner: Option<LockOwner>) -> Self {
        match lock_owner {
            None => Self::Pages,
            Some(_) if flags.0 & libc::O_DIRECT != 0 => Self::DirectOnRequest,
            Some(_) => Self::Direct,
        }
    }
}

/// A version of the store that is being opened for reading.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OpenedVersion {
    pub(crate) ino: u64,
    pub(crate) version: FileId,
    pub(crate) size: u64,
}

/// The choices of one mount.
#[derive(Debug)]
pub(crate) struct PageCache {
    setting: PageCacheMode,
    /// True if the kernel can map direct files shared. Otherwise no file may be direct.
    is_supported: AtomicBool,
    /// True once the kernel opens files without a request, which it does for good.
    kernel_opens: AtomicBool,
    history: Mutex<ReadHistory>,
}

impl PageCache {
    /// Returns the choices of a mount that has not been read yet.
    pub(crate) fn new(setting: PageCacheMode) -> Self {
        let host = rustix::system::sysinfo();
        let memory = host.totalram as u64 * u64::from(host.mem_unit);
        Self {
            setting,
            is_supported: AtomicBool::new(false),
            kernel_opens: AtomicBool::new(false),
            // Programs need some of it.
            history: Mutex::new(ReadHistory::new(memory / 4 * 3)),
        }
    }

    /// Records whether the kernel has agreed to map direct files shared.
    pub(crate) fn set_kernel_support(&self, is_supported: bool) {
        self.is_supported.store(is_supported, Ordering::Relaxed);
    }

    /// Returns the mode in effect.
    pub(crate) fn mode(&self) -> PageCacheMode {
        self.reason()
            .map_or(self.setting, |_| PageCacheMode::Always)
    }

    /// Returns the reason why the mode in effect is not the setting, for users.
    pub(crate) fn reason(&self) -> Option<&'static str> {
        if self.setting == PageCacheMode::Always {
            None
        } else if !self.is_supported.load(Ordering::Relaxed) {
            Some("direct files need Linux 6.6, and a mount that this release has made")
        } else {
            let because = "mostly small files were read, so the kernel opens files by itself";
            self.kernel_opens.load(Ordering::Relaxed).then_some(because)
        }
    }

    /// Counts the open of a file of `size` bytes on a mount whose files the kernel could open by
    /// itself. Reports whether it shall do so from now on, which ends all choices.
    pub(crate) fn leaves_opens_to_kernel(&self, size: u64) -> bool {
        let leaves = match self.mode() {
            PageCacheMode::Auto => size < LARGE_FILE && self.history.lock().count_small_open(),
            PageCacheMode::Always => true,
            PageCacheMode::Never => false,
        };
        self.kernel_opens.fetch_or(leaves, Ordering::Relaxed) || leaves
    }

    /// Decides whether an open with `flags` is direct. `in_auto` is asked only if the mode leaves a
    /// choice.
    pub(crate) fn is_direct(&self, flags: OpenFlags, in_auto: impl FnOnce() -> bool) -> bool {
        // With `O_DIRECT` the kernel bypasses its cache anyway. Programs are mapped many times.
        flags.0 & (libc::O_DIRECT | OPEN_TO_RUN) == 0
            && match self.mode() {
                PageCacheMode::Auto => in_auto(),
                PageCacheMode::Always => false,
                PageCacheMode::Never => true,
            }
    }

    /// Decides whether the thread `tid` reads `file` directly. `is_mapped` tells whether its name
    /// says that it will be mapped.
    pub(crate) fn open_version(
        &self,
        file: OpenedVersion,
        (flags, tid): (OpenFlags, u32),
        is_mapped: impl FnOnce() -> bool,
    ) -> bool {
        let is_chosen = file.size >= LARGE_FILE && self.mode() == PageCacheMode::Auto && {
            // Other handles are counted too, because their release cannot be told apart.
            let program = self.is_direct(flags, || !is_mapped());
            let program = program.then(|| caller::program_name(tid));
            self.history.lock().open(file, program)
        };
        self.is_direct(flags, || is_chosen)
    }

    /// Decides whether a handle of a draft is direct. `size` is that of the file, `None` if it is
    /// new. `others_are_direct` is `None` if the file has no other handle.
    pub(crate) fn open_draft(
        &self,
        flags: OpenFlags,
        size: Option<u64>,
        others_are_direct: Option<bool>,
    ) -> bool {
        // The kernel would send the parts of a long append all at once, and so out of order.
        let appends_directly = libc::O_APPEND | libc::O_DIRECT;
        if flags.0 & appends_directly == appends_directly {
            return true;
        }
        self.is_direct(flags, || {
            // The page cache splits a write at a page's end, and another host could append in between.
            if flags.0 & libc::O_APPEND != 0 && flags.acc_mode() != OpenAccMode::O_RDONLY {
                return true;
            }
            // Without pages, no write has to make the kernel drop any.
            others_are_direct.unwrap_or_else(|| {
                flags.acc_mode() == OpenAccMode::O_WRONLY
                    && size.is_none_or(|size| size >= LARGE_FILE)
            })
        })
    }

    /// Records a request for `len` bytes at `offset` of the file `ino`.
    pub(crate) fn note_read(&self, ino: u64, (offset, len): (u64, u32), kind: ReadKind) {
        if kind != ReadKind::DirectOnRequest && self.mode() == PageCacheMode::Auto {
            let range = offset..offset.saturating_add(len.into());
            let mut history = self.history.lock();
            history.read(ino, range, kind == ReadKind::Direct);
        }
    }

    /// Reports whether `ino` may have a direct handle, or one that has read only some of its pages.
    /// Only the client's handle keeps a replaced version for these.
    pub(crate) fn may_be_read_again(&self, ino: u64) -> bool {
        match self.mode() {
            PageCacheMode::Auto => self.history.lock().is_open(ino),
            PageCacheMode::Always => false,
            PageCacheMode::Never => true,
        }
    }

    /// Records that a handle of `ino` was closed. Reports whether it was the last of a large file.
    pub(crate) fn note_release(&self, ino: u64) -> bool {
        self.history.lock().release(ino)
    }

    /// Forgets `ino`, which the kernel has forgotten, with its pages.
    pub(crate) fn forget(&self, ino: u64) {
        self.history.lock().forget(ino);
    }
}

/// Reports whether files with this `name` are usually mapped: also `libx.so.1`.
pub(crate) fn is_usually_mapped(name: &str) -> bool {
    let is_number = |part: &&str| part.bytes().all(|byte| byte.is_ascii_digit());
    let mut parts = name
        .split_once('.')
        .into_iter()
        .flat_map(|it| it.1.rsplit('.'));
    let extension = parts.find(|part| !is_number(part));
    extension.is_some_and(|extension| CACHED_EXTENSIONS.contains(&extension))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_and_models_are_known_by_their_names() {
        for name in ["libc.so", "libcuda.so.550.54", "model-1.safetensors"] {
            assert!(is_usually_mapped(name), "{name}");
        }
        for name in ["so", "shard-7.tar", "a.db.tar", "1.2"] {
            assert!(!is_usually_mapped(name), "{name}");
        }
    }

    #[test]
    fn no_file_is_direct_if_the_kernel_could_not_map_it() {
        let cache = PageCache::new(PageCacheMode::Never);
        let is_direct = || cache.open_draft(OpenFlags(libc::O_RDWR), None, None);
        assert!(!is_direct() && cache.reason().is_some());
        cache.set_kernel_support(true);
        assert!(is_direct() && cache.reason().is_none());
    }
}
