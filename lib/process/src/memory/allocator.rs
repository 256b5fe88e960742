//! Settings and statistics of glibc's `malloc`.
//!
//! A process that moves pieces of up to 1 MiB between threads leaves holes in glibc's arenas, which
//! the settings of `tune` avoid. Decision 63 compares the result with glibc's defaults and jemalloc.
#![allow(
    unsafe_code,
    reason = "glibc's allocator is set and asked through C functions"
)]

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::OnceLock;

use nix::unistd::{SysconfVar, sysconf};

use super::huge_pages::{self, HugePages};
#[cfg(all(target_os = "linux", target_env = "gnu"))]
use super::recycler::MAPPED;
use super::short_buffers::{self, ShortBuffers};

/// Physical memory of this process in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Resident {
    /// All physical memory of the process.
    pub all: u64,
    /// The part that holds pages of files, mostly of the program itself.
    pub files: u64,
}

impl Resident {
    /// Returns the part that holds no pages of files.
    pub(super) const fn own(self) -> u64 {
        self.all.saturating_sub(self.files)
    }
}

/// Returns the physical memory of this process; `None` if the kernel does not tell.
// The allocator calls this, so it must not allocate.
pub fn resident() -> Option<Resident> {
    static STATM: OnceLock<Option<File>> = OnceLock::new();
    let file = STATM.get_or_init(|| File::open("/proc/self/statm").ok());
    let mut text = [0; 128];
    let len = file.as_ref()?.read_at(&mut text, 0).ok()?;
    let mut pages = str::from_utf8(&text[..len]).ok()?.split(' ').skip(1);
    let page = page_size()? as u64;
    let mut next = || pages.next()?.parse::<u64>().ok();
    Some(Resident {
        all: next()? * page,
        files: next()? * page,
    })
}

pub(super) fn page_size() -> Option<usize> {
    usize::try_from(sysconf(SysconfVar::PAGE_SIZE).ok()??).ok()
}

/// Changes the allocator's settings so that freed memory returns to the system soon. Call it first in `main`, because
/// each new thread may create an arena.
///
/// - Allocations of 256 KiB or more become mappings of their own, which are unmapped when they are freed.
/// - At most 32,768 such mappings exist, half of what Linux allows a process (`vm.max_map_count`).
/// - There is an arena for every eight `cpus`, and at least two, so that threads can reuse each other's
///   freed memory. Each has a lock.
pub(crate) fn tune(cpus: usize) {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    for (parameter, value) in [
        // By default glibc raises this threshold to the size of the first large buffer that is freed. All later buffers
        // of that size then leave holes in its arenas.
        (libc::M_MMAP_THRESHOLD, MAPPED as i32),
        (libc::M_MMAP_MAX, 32 << 10),
        (libc::M_ARENA_MAX, (cpus as i32 / 8).max(2)),
        (libc::M_TRIM_THRESHOLD, 1 << 20),
    ] {
        // SAFETY: mallopt only stores numbers of the allocator's own, under its own lock; it
        // has no other preconditions. A refused value (0) leaves the default.
        unsafe { libc::mallopt(parameter, value) };
    }
}

/// Returns freed memory to the system, also from the middle of arenas. It takes some milliseconds per 100 MiB of small
/// allocations, during which other threads cannot allocate.
pub fn trim() {
    super::recycler::release();
    if let Some(pages) = huge_pages::reserved() {
        pages.release();
    }
    if let Some(buffers) = short_buffers::reserved() {
        buffers.release();
    }
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: malloc_trim takes the allocator's own locks and has no preconditions.
    unsafe {
        libc::malloc_trim(0);
    }
    super::trimming::note_trim();
}

/// Returns the bytes of physical memory that are allocated and not freed; `None` with glibc before
/// 2.33, which does not tell.
pub fn heap() -> Option<u64> {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        type MallInfo2 = unsafe extern "C" fn() -> libc::mallinfo2;
        // Looked up when it is called, so that the program also starts with an older glibc.
        // SAFETY: the name ends with a zero byte.
        let found = unsafe { libc::dlsym(libc::RTLD_DEFAULT, c"mallinfo2".as_ptr()) };
        if found.is_null() {
            return None;
        }
        // SAFETY: a symbol of this name is glibc's function of this type, which takes the
        // allocator's own locks and has no preconditions.
        let info = unsafe { std::mem::transmute::<*mut libc::c_void, MallInfo2>(found)() };
        let kept = super::recycler::kept();
        let huge_used = huge_pages::reserved().map_or(0, HugePages::used);
        let short_used = short_buffers::reserved().map_or(0, ShortBuffers::used);
        let unused = kept + super::sparse::untouched();
        let in_use =
            ((info.uordblks + info.hblkhd) as u64).saturating_sub(unused) + huge_used + short_used;
        // Other buffers may be partly unwritten too.
        Some(in_use.min(resident().map_or(u64::MAX, Resident::own)))
    }
    #[cfg(not(all(target_os = "linux", target_env = "gnu")))]
    None
}

#[cfg(all(test, target_env = "gnu"))]
mod tests {
    use super::*;

    #[test]
    fn allocations_of_any_size_count_as_in_use() {
        const MIB: usize = 1 << 20;
        let before = heap().unwrap();
        let large = vec![1_u8; 64 * MIB];
        let small: Vec<Vec<u8>> = (0..1024).map(|_| vec![1; 32 << 10]).collect();
        let after = heap().unwrap();
        // Tests beside this one allocate too.
        assert!(after >= before + 48 * MIB as u64, "{after:?}");
        drop((large, small));
        assert!(heap().unwrap() < after);
    }
}
