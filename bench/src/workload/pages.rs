//! The kernel's pages of files: counting and dropping them.
#![allow(
    unsafe_code,
    reason = "the kernel tells of resident pages, and lends them, only through a mapping"
)]

use std::fs::File;
use std::io;
use std::path::Path;
use std::ptr::NonNull;

use anyhow::{Context, Result};
use rustix::fs::{Advice, fadvise};
use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};

use super::FileInfo;
use crate::record::KernelCache;

/// A read-only memory mapping of a file.
#[derive(Debug)]
pub struct Mapping {
    start: NonNull<u8>,
    len: usize,
}

// SAFETY: the mapping is only read, and stays where it is until it is dropped.
unsafe impl Send for Mapping {}

// SAFETY: as above.
unsafe impl Sync for Mapping {}

impl Mapping {
    /// Maps the first `len` bytes of `file`. Reads none of them.
    ///
    /// # Errors
    /// The errors of `mmap`.
    pub fn new(file: &File, len: usize) -> io::Result<Self> {
        // SAFETY: a new mapping at an address of the kernel's choice touches no memory of ours.
        let start = unsafe {
            mmap(
                std::ptr::null_mut(),
                len,
                ProtFlags::READ,
                MapFlags::SHARED,
                file,
                0,
            )?
        };
        let start = NonNull::new(start.cast()).ok_or(io::ErrorKind::InvalidInput)?;
        Ok(Self { start, len })
    }

    /// Fills `into` with the bytes from `offset` on.
    ///
    /// # Panics
    /// If they do not all lie within the mapping.
    pub fn copy(&self, offset: usize, into: &mut [u8]) {
        assert!(
            offset
                .checked_add(into.len())
                .is_some_and(|end| end <= self.len)
        );
        // SAFETY: the range was checked, and `into` is ours alone. No reference to the mapping
        // is made, because its bytes change when somebody writes the file.
        unsafe {
            std::ptr::copy_nonoverlapping(
                self.start.add(offset).as_ptr(),
                into.as_mut_ptr(),
                into.len(),
            );
        }
    }

    /// Returns the number of bytes that are in the page cache.
    fn resident(&self) -> io::Result<u64> {
        let page = rustix::param::page_size();
        let mut pages = vec![0u8; self.len.div_ceil(page)];
        // SAFETY: the mapping is `len` bytes long and `pages` has one byte for each page.
        let status =
            unsafe { libc::mincore(self.start.as_ptr().cast(), self.len, pages.as_mut_ptr()) };
        if status != 0 {
            return Err(io::Error::last_os_error());
        }
        let count = pages.iter().filter(|state| **state & 1 == 1).count();
        Ok((count * page) as u64)
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: the mapping made in `new`, which nothing refers to any more.
        let _ = unsafe { munmap(self.start.as_ptr().cast(), self.len) };
    }
}

/// Returns how many bytes of the file are in the page cache.
///
/// # Errors
/// If the file cannot be opened or mapped.
pub fn resident(path: &Path) -> Result<u64> {
    let cannot = || format!("cannot count the cached pages of {}", path.display());
    let file = File::open(path).with_context(cannot)?;
    let len = usize::try_from(file.metadata().with_context(cannot)?.len())?;
    if len == 0 {
        return Ok(0);
    }
    let mapping = Mapping::new(&file, len).with_context(cannot)?;
    mapping.resident().with_context(cannot)
}

/// Returns the [`KernelCache`] of a measurement that keeps the pages of `files` below `root` on purpose.
///
/// # Errors
/// If the pages of a file cannot be counted.
pub(crate) fn kept_pages(root: &Path, files: &[FileInfo]) -> Result<KernelCache> {
    let of_file = |info: &FileInfo| resident(&root.join(&info.path));
    let resident = files.iter().map(of_file).sum::<Result<_>>()?;
    Ok(KernelCache::Kept { resident })
}

/// Makes the kernel drop its pages of `files` below `root`, and returns how many bytes were in the page cache before
/// and after. Pages stay there if a process has the file mapped.
///
/// # Errors
/// If a file cannot be opened, or its pages cannot be counted.
pub(crate) fn drop_pages(root: &Path, files: &[FileInfo]) -> Result<KernelCache> {
    let (mut before, mut after) = (0, 0);
    for path in files.iter().map(|info| root.join(&info.path)) {
        before += resident(&path)?;
        let cannot = || format!("cannot drop the pages of {}", path.display());
        let file = File::open(&path).with_context(cannot)?;
        // The kernel keeps pages that were not written to the disk. A read-only file system may refuse the call.
        let _ = file.sync_data();
        if let Err(errno) = fadvise(&file, 0, None, Advice::DontNeed) {
            let why = errno.to_string();
            return Ok(KernelCache::CouldNotDrop { why });
        }
        drop(file);
        after += resident(&path)?;
    }
    Ok(KernelCache::Dropped { before, after })
}

/// Makes the kernel drop its pages, dentries and inodes of all files of the machine.
///
/// # Errors
/// Without root rights.
pub(crate) fn drop_system_caches() -> Result<()> {
    // The kernel keeps pages that were not written to the disk.
    rustix::fs::sync();
    std::fs::write("/proc/sys/vm/drop_caches", "3")
        .context("cannot drop the page cache through /proc/sys/vm/drop_caches")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_pages_are_counted_and_copied() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let bytes: Vec<u8> = (0..100_000u32).map(|n| n as u8).collect();
        std::fs::write(&path, &bytes).unwrap();
        let page = rustix::param::page_size() as u64;
        let pages = resident(&path).unwrap();
        assert!(pages <= 100_000_u64.div_ceil(page) * page);
        let mapping = Mapping::new(&File::open(&path).unwrap(), bytes.len()).unwrap();
        let mut copy = [0; 1000];
        mapping.copy(99_000, &mut copy);
        assert_eq!(copy, bytes[99_000..]);
        assert!(std::panic::catch_unwind(move || mapping.copy(99_001, &mut copy)).is_err());
        match drop_pages(dir.path(), &FileInfo::single("file", 100_000)).unwrap() {
            KernelCache::Dropped { before, after } => assert!(before >= after),
            other => panic!("{other:?}"),
        }
    }
}
