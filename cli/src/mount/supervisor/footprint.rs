//! Keeps the supervisor small.
//!
//! It is the whole `millpond` program, and has used tens of MiB of that to parse its command line and settings. While
//! those pages are mapped they count as its memory, also when the kernel chooses a process to kill.

#![allow(
    unsafe_code,
    reason = "the program's own segments are found and advised through libc"
)]

use std::ffi::{c_int, c_void};

/// Unmaps the pages of the program's code and constants. The kernel maps those again that are still used.
pub(super) fn release_program_pages() {
    // SAFETY: the callback uses no data of ours.
    unsafe { libc::dl_iterate_phdr(Some(release_segments), std::ptr::null_mut()) };
}

/// Unmaps the read-only segments of `object`. Returns 1, which ends the iteration: the first object is the program.
unsafe extern "C" fn release_segments(
    object: *mut libc::dl_phdr_info,
    _: usize,
    _: *mut c_void,
) -> c_int {
    // SAFETY: libc passes a valid description, with `dlpi_phnum` headers at `dlpi_phdr`.
    let (base, segments) = unsafe {
        let object = &*object;
        (
            object.dlpi_addr,
            std::slice::from_raw_parts(object.dlpi_phdr, object.dlpi_phnum.into()),
        )
    };
    let page = rustix::param::page_size();
    for segment in segments
        .iter()
        .filter(|it| it.p_type == libc::PT_LOAD && it.p_flags & libc::PF_W == 0)
    {
        // Only whole pages: one that is shared with a writable segment may have been changed.
        let first = (base + segment.p_vaddr) as usize;
        let (start, end) = (
            first.next_multiple_of(page),
            (first + segment.p_memsz as usize) / page * page,
        );
        // SAFETY: these pages were never written, so they are read from the file again with the same bytes.
        unsafe {
            libc::madvise(
                start as *mut c_void,
                end.saturating_sub(start),
                libc::MADV_DONTNEED,
            )
        };
    }
    1
}
