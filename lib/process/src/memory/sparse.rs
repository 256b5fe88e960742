//! Long zeroed buffers, which take memory only where they were written. Each thread of a mount has
//! one of 16 MiB for the kernel's requests, and uses at most 1 MiB of it.
#![allow(unsafe_code, reason = "the kernel is asked through a C function")]

use std::ops::Range;
use std::ptr;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::allocator::page_size;

// Not the mutex of `parking_lot`, which allocates while it waits.
static BUFFERS: Mutex<Vec<Range<usize>>> = Mutex::new(Vec::new());

/// Notes a new buffer of `size` bytes.
pub(super) fn add(buffer: *mut u8, size: usize) {
    buffers().push(buffer.addr()..buffer.addr() + size);
}

/// Forgets `buffer`, if it is one of these.
pub(super) fn remove(buffer: *mut u8) {
    buffers().retain(|it| it.start != buffer.addr());
}

/// Returns the bytes of all these buffers that take no memory.
pub(super) fn untouched() -> u64 {
    buffers().iter().filter_map(untouched_in).sum::<usize>() as u64
}

fn untouched_in(buffer: &Range<usize>) -> Option<usize> {
    let page = page_size()?;
    let mut states = [0_u8; 4096];
    let (first, end) = (buffer.start.div_ceil(page), buffer.end / page);
    let mut absent = 0;
    for start in (first..end).step_by(states.len()) {
        let count = states.len().min(end - start);
        let address = ptr::without_provenance_mut(start * page);
        // SAFETY: it touches none of the pages, and `states` has a byte for each.
        if unsafe { libc::mincore(address, count * page, states.as_mut_ptr()) } != 0 {
            return None;
        }
        absent += states[..count].iter().filter(|it| *it & 1 == 0).count();
    }
    Some(absent * page)
}

fn buffers() -> MutexGuard<'static, Vec<Range<usize>>> {
    BUFFERS.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(all(test, feature = "allocator"))]
mod tests {
    use super::*;

    #[test]
    fn a_long_zeroed_buffer_counts_as_far_as_it_was_written() {
        const MIB: usize = 1 << 20;
        let mut buffer = vec![0_u8; 1000 * MIB];
        buffer[..20 * MIB].fill(1);
        let range = buffer.as_ptr().addr()..buffer.as_ptr().addr() + buffer.len();
        assert!(buffers().contains(&range));
        // A huge page may lie across the end of what was written.
        assert!((976..=980).contains(&(untouched_in(&range).unwrap() / MIB)));
        drop(buffer);
        assert!(!buffers().contains(&range));
    }
}
