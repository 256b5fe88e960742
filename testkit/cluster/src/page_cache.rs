//! Counts the pages of a file in the kernel's page cache.
//!
//! The kernel may reclaim an unused page at any time, and some hosts have it do so although memory
//! is free. So a test cannot expect a page to stay. It can tell a reclaimed page from one that a
//! mount has invalidated, or has never filled.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;

use nix::libc;

/// The pages of one file.
#[derive(Debug, Clone, Copy)]
pub struct PageCounts {
    /// Pages that are in the page cache.
    pub cached: u64,
    /// Pages that were there until the kernel reclaimed them.
    pub reclaimed: u64,
}

impl PageCounts {
    /// Counts the pages of `file`, and reads none of them. Returns `None` before Linux 6.5.
    ///
    /// # Panics
    /// If the caller neither owns the file nor may write it.
    #[allow(unsafe_code, reason = "nix does not have cachestat(2)")]
    pub fn of(file: &File) -> Option<Self> {
        /// The same on all architectures that Millpond runs on.
        const SYS_CACHESTAT: libc::c_long = 451;
        let whole_file = [0_u64; 2];
        let mut counts = [0_u64; 5];
        // SAFETY: the arrays have the layouts of `cachestat_range` and `cachestat`.
        let result = unsafe {
            let (range, counts) = (whole_file.as_ptr(), counts.as_mut_ptr());
            libc::syscall(SYS_CACHESTAT, file.as_raw_fd(), range, counts, 0)
        };
        if result != 0 {
            let error = io::Error::last_os_error();
            assert_eq!(error.raw_os_error(), Some(libc::ENOSYS), "{error}");
            return None;
        }
        let [cached, _dirty, _in_writeback, reclaimed, _] = counts;
        Some(Self { cached, reclaimed })
    }
}
