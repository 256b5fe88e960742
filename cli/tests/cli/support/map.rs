//! A memory mapping of a file.
#![allow(
    unsafe_code,
    reason = "there is no safe way to write through a mapping"
)]

use std::fs::File;
use std::os::fd::AsRawFd;

/// A mapped file. Dropping it removes the mapping.
pub(crate) struct Map {
    start: *mut libc::c_void,
    len: usize,
}

impl Map {
    /// Maps the first `len` bytes of `file`, which may be closed afterwards.
    pub(crate) fn of(file: &File, len: usize) -> Self {
        Self::new(
            file,
            len,
            libc::PROT_READ | libc::PROT_WRITE,
            libc::MAP_SHARED,
        )
    }

    /// Does the same for a file that is open for reading only. Its bytes must not be changed.
    pub(crate) fn read_only(file: &File, len: usize) -> Self {
        Self::new(file, len, libc::PROT_READ, libc::MAP_SHARED)
    }

    /// Does the same as [`read_only`](Self::read_only) with `MAP_PRIVATE`.
    pub(crate) fn private(file: &File, len: usize) -> Self {
        Self::new(file, len, libc::PROT_READ, libc::MAP_PRIVATE)
    }

    fn new(file: &File, len: usize, protection: libc::c_int, flags: libc::c_int) -> Self {
        // SAFETY: a new mapping at an address of the kernel's choice touches no memory of ours.
        let start = unsafe {
            let at = std::ptr::null_mut();
            libc::mmap(at, len, protection, flags, file.as_raw_fd(), 0)
        };
        let error = std::io::Error::last_os_error();
        assert_ne!(start, libc::MAP_FAILED, "{error}");
        Self { start, len }
    }

    /// Returns the mapped bytes. A test that truncates the file must not access bytes after its end.
    pub(crate) fn bytes(&mut self) -> &mut [u8] {
        // SAFETY: the mapping is `len` bytes long and lives as long as `self`.
        unsafe { std::slice::from_raw_parts_mut(self.start.cast(), self.len) }
    }

    /// Unmaps the pages, so that the kernel may drop them and the next access faults.
    pub(crate) fn release_pages(&self) {
        // SAFETY: start and length are those of the mapping, and a shared one keeps its content.
        let result = unsafe { libc::madvise(self.start, self.len, libc::MADV_DONTNEED) };
        assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
    }

    /// Returns the number of bytes that the page cache has.
    pub(crate) fn cached_len(&self) -> usize {
        let page = rustix::param::page_size();
        let mut pages = vec![0; self.len.div_ceil(page)];
        // SAFETY: start and length are those of the mapping, and `pages` has a byte for each page.
        let result = unsafe { libc::mincore(self.start, self.len, pages.as_mut_ptr()) };
        assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
        pages.iter().filter(|state| *state & 1 == 1).count() * page
    }

    /// Writes all changes back to the file, as `fsync` does.
    pub(crate) fn sync(&self) {
        // SAFETY: start and length are those of the mapping.
        let result = unsafe { libc::msync(self.start, self.len, libc::MS_SYNC) };
        assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
    }
}

impl Drop for Map {
    fn drop(&mut self) {
        // SAFETY: start and length are those of the mapping, and no slice outlives `self`.
        unsafe {
            libc::munmap(self.start, self.len);
        }
    }
}
