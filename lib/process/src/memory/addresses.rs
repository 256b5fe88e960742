//! Ranges of addresses that take no memory until they are written.
#![allow(unsafe_code, reason = "memory is mapped")]

use std::ops::Range;
use std::ptr::null_mut;

use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit};

/// Reserves addresses for slots of `slot` bytes, which begin at a multiple of `alignment`. Returns the
/// words for their [`SlotMap`](super::slot_map::SlotMap), and the addresses.
///
/// They are twice as many as the host has memory, since half of them may be unused.
pub(super) fn reserve_slots(
    slot: usize,
    alignment: usize,
) -> Option<(&'static mut [u64], Range<usize>)> {
    // Unused addresses count against these limits, which schedulers of batch jobs set.
    for resource in [Resource::RLIMIT_AS, Resource::RLIMIT_DATA] {
        if getrlimit(resource).ok()?.0 != RLIM_INFINITY {
            return None;
        }
    }
    let memory = usize::try_from(nix::sys::sysinfo::sysinfo().ok()?.ram_total()).ok()?;
    let words = (2 * memory).div_ceil(64 * slot);
    let (map_len, len) = (2 * words * size_of::<u64>(), words * 64 * slot);
    // SAFETY: the kernel chooses the place.
    let start = unsafe { map(None, map_len + alignment + len) }?;
    // SAFETY: the beginning of the new mapping is aligned and zeroed, is never unmapped, and lies before `first`.
    let slot_bits = unsafe {
        // The kernel joins parts of a mapping again only if it was written before it was split.
        start.write_volatile(0);
        std::slice::from_raw_parts_mut(start.cast::<u64>(), 2 * words)
    };
    let first = (start.expose_provenance() + map_len).next_multiple_of(alignment);
    Some((slot_bits, first..first + len))
}

/// Maps `len` bytes of zeros, which take no memory until they are written.
///
/// # Safety
/// If `at` is given, nobody uses the memory there.
pub(super) unsafe fn map(at: Option<*mut u8>, len: usize) -> Option<*mut u8> {
    let access = libc::PROT_READ | libc::PROT_WRITE;
    let fixed = if at.is_some() { libc::MAP_FIXED } else { 0 };
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE | fixed;
    // SAFETY: only memory that the caller has given up is replaced.
    unsafe {
        let start = libc::mmap(
            at.unwrap_or_else(null_mut).cast(),
            len,
            access,
            flags,
            -1,
            0,
        );
        if start == libc::MAP_FAILED {
            return None;
        }
        libc::madvise(start, len, libc::MADV_NOHUGEPAGE);
        Some(start.cast())
    }
}
