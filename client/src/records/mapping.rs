//! A file that is mapped into memory, and can grow.

#![allow(unsafe_code, reason = "memory that other processes see is mapped")]

use std::fs::File;
use std::io;
use std::ptr::NonNull;
use std::sync::atomic::{Ordering, compiler_fence};

use rustix::mm::{MapFlags, MremapFlags, ProtFlags, mmap, mremap, munmap};

/// All bytes of a file. No other process may change or shorten the file while this exists.
#[derive(Debug)]
pub(super) struct Mapping {
    file: File,
    start: NonNull<u8>,
    len: usize,
}

// SAFETY: the mapping belongs to this value alone, as the memory of a `Vec` does.
unsafe impl Send for Mapping {}

impl Mapping {
    /// Maps `file`, which must not be empty.
    pub(super) fn new(file: File) -> io::Result<Self> {
        let len = usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?;
        let (anywhere, access) = (std::ptr::null_mut(), ProtFlags::READ | ProtFlags::WRITE);
        // SAFETY: the kernel chooses an address that is not in use.
        let start = unsafe { mmap(anywhere, len, access, MapFlags::SHARED, &file, 0) }?;
        let start = NonNull::new(start.cast()).ok_or(io::ErrorKind::OutOfMemory)?;
        Ok(Self { file, start, len })
    }

    /// Returns the file.
    pub(super) const fn file(&self) -> &File {
        &self.file
    }

    /// Extends the file with zeros to `len` bytes.
    pub(super) fn grow(&mut self, len: usize) -> io::Result<()> {
        self.file.set_len(len as u64)?;
        let old = self.start.as_ptr().cast();
        // SAFETY: this is the whole mapping, and `&mut self` rules out references into it.
        let start = unsafe { mremap(old, self.len, len, MremapFlags::MAYMOVE) }?;
        self.start = NonNull::new(start.cast()).ok_or(io::ErrorKind::OutOfMemory)?;
        self.len = len;
        Ok(())
    }

    /// Returns the bytes.
    pub(super) const fn bytes(&self) -> &[u8] {
        // SAFETY: `len` bytes are mapped, and only this value changes them.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.len) }
    }

    /// Returns the bytes for modification.
    pub(super) const fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `bytes`.
        unsafe { std::slice::from_raw_parts_mut(self.start.as_ptr(), self.len) }
    }

    /// Returns the number at the offset `at`.
    pub(super) fn word(&self, at: usize) -> u64 {
        let mut word = [0; 8];
        word.copy_from_slice(&self.bytes()[at..at + 8]);
        u64::from_ne_bytes(word)
    }

    /// Sets the number at the offset `at`, a multiple of 8. A process that is killed has written all of it or none, and
    /// if it has, also everything that its program wrote before.
    pub(super) fn set_word(&mut self, at: usize, value: u64) {
        assert!(at.is_multiple_of(8));
        let word = self.bytes_mut()[at..at + 8].as_mut_ptr().cast::<u64>();
        // Only the compiler could change the order. A thread is killed between two instructions, and the processor
        // completes the earlier ones.
        compiler_fence(Ordering::SeqCst);
        // SAFETY: the eight bytes are mapped. They are aligned, since the mapping begins at a page.
        unsafe { word.write_volatile(value) };
        compiler_fence(Ordering::SeqCst);
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: this is the whole mapping, and no reference into it outlives `self`.
        let _ = unsafe { munmap(self.start.as_ptr().cast(), self.len) };
    }
}
