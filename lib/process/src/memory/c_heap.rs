//! The C library's allocator.
//!
//! Rust's `System` calls the same functions, but must get back the very layout that it has allocated
//! with. A buffer that is rounded up or reused has another one, and `free` needs none.
#![allow(unsafe_code, reason = "these are C functions")]

use std::alloc::Layout;
use std::ptr::null_mut;

/// Reports whether `malloc` and `realloc` align `size` bytes to `alignment` by themselves.
pub(super) const fn is_aligned_anyway(size: usize, alignment: usize) -> bool {
    alignment <= align_of::<libc::max_align_t>() && alignment <= size
}

/// Returns new memory for `layout`; null if there is none.
pub(super) fn allocate(layout: Layout) -> *mut u8 {
    if is_aligned_anyway(layout.size(), layout.align()) {
        // SAFETY: it takes any size.
        return unsafe { libc::malloc(layout.size()) }.cast();
    }
    let (mut buffer, alignment) = (null_mut(), layout.align().max(size_of::<usize>()));
    // SAFETY: the alignment is a power of two, and a multiple of the size of a pointer.
    match unsafe { libc::posix_memalign(&raw mut buffer, alignment, layout.size()) } {
        0 => buffer.cast(),
        _ => null_mut(),
    }
}

/// Returns `size` zeroed bytes; null if there is no memory.
pub(super) fn allocate_zeros(size: usize) -> *mut u8 {
    // SAFETY: it takes any size.
    unsafe { libc::calloc(size, 1) }.cast()
}

/// Returns `buffer` with room for `size` bytes, maybe at another address and with less alignment.
/// Returns null, and leaves `buffer` as it is, if there is no memory.
///
/// # Safety
/// `buffer` is of this module and not freed, and `size` is not 0. Unless the result is null,
/// `buffer` is not used again.
pub(super) unsafe fn resize(buffer: *mut u8, size: usize) -> *mut u8 {
    // SAFETY: the caller's promises are those of `realloc`.
    unsafe { libc::realloc(buffer.cast(), size) }.cast()
}

/// Frees `buffer`.
///
/// # Safety
/// `buffer` is null or of this module, and is not used again.
pub(super) unsafe fn free(buffer: *mut u8) {
    // SAFETY: the caller's promises are those of `free`.
    unsafe { libc::free(buffer.cast()) }
}
