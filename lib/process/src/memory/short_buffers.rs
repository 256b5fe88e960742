//! Buffers of 257 bytes to 32 KiB, in pages that they share with nothing else.
//!
//! In the C heap, the bytes of a small file would lie between its names and attributes, which outlast
//! them. Their eviction would then free no whole page, and leave no room for a longer buffer either.
//!
//! Each *chunk* holds buffers of one size. Its freed memory stays until the next trim.
#![allow(unsafe_code, reason = "memory is mapped and handed out")]

use std::alloc::Layout;
use std::ops::Range;
use std::ptr;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use super::slot_map::SlotMap;
use super::{addresses, allocator};

/// Buffers of up to this many bytes are left to the C heap. Most of them are names.
const MAX_TINY: usize = 256;

/// Most bytes of a buffer. In the C heap, a longer one leaves at most an eighth of its pages behind.
const MAX_SIZE: usize = 32 << 10;

/// Number of sizes from one power of two to the next. Buffers are rounded up to one of them.
const STEPS: usize = 16;

/// Number of all sizes.
const SIZES: usize = (MAX_SIZE / MAX_TINY).ilog2() as usize * STEPS;

/// Bytes of a chunk. Its last ones hold its [`Header`].
const CHUNK: usize = 256 << 10;

/// A range of addresses for chunks.
pub(super) struct ShortBuffers {
    addresses: Range<usize>,
    // Not the mutexes of `parking_lot`, which allocate while they wait.
    /// Has a slot for each chunk.
    chunks: Mutex<SlotMap<'static>>,
    shelves: [Mutex<Shelf>; SIZES],
}

/// The chunks of one size. Its lock also guards their headers.
// Each has a cache line of its own, so that CPUs with different sizes do not wait for each other.
#[repr(align(128))]
struct Shelf {
    size: usize,
    /// The address of the first chunk in the list of those with room; 0 if there is none.
    first: usize,
    /// Number of buffers in use.
    used: usize,
}

/// The state of a chunk. All zeros stand for an empty one.
struct Header {
    /// A bit for each buffer, set while it is in use.
    taken: [u64; CHUNK / MAX_TINY / 64],
    used: usize,
    /// The address of the next chunk with room; 0 if there is none.
    next: usize,
    /// True if a buffer was freed since the last trim.
    has_freed: bool,
}

/// The range of the global allocator, if it has one.
static RESERVED: OnceLock<ShortBuffers> = OnceLock::new();

/// Makes the global allocator keep short buffers apart from now on. The caller has to
/// [release](ShortBuffers::release) them now and then.
pub(super) fn enable() {
    if reserved().is_none()
        && let Some(buffers) = ShortBuffers::reserve()
    {
        RESERVED.get_or_init(|| buffers);
    }
}

/// Returns the range of the global allocator, once it has one.
pub(super) fn reserved() -> Option<&'static ShortBuffers> {
    RESERVED.get()
}

/// Returns the range that serves `layout`; `None` unless that is one of a short buffer of bytes.
pub(super) fn serving(layout: Layout) -> Option<&'static ShortBuffers> {
    reserved().filter(|_| layout.align() == 1 && (MAX_TINY + 1..=MAX_SIZE).contains(&layout.size()))
}

/// Returns the range that `buffer` came from; `None` if it came from elsewhere.
pub(super) fn owner_of(buffer: *mut u8) -> Option<&'static ShortBuffers> {
    reserved().filter(|buffers| buffers.addresses.contains(&buffer.addr()))
}

impl ShortBuffers {
    fn reserve() -> Option<Self> {
        let (slot_bits, addresses) = addresses::reserve_slots(CHUNK, CHUNK)?;
        let shelf = |number| Shelf {
            size: size_of_shelf(number),
            first: 0,
            used: 0,
        };
        Some(Self {
            addresses,
            chunks: Mutex::new(SlotMap::new(slot_bits)),
            shelves: std::array::from_fn(|number| Mutex::new(shelf(number))),
        })
    }

    /// Returns a buffer of `size` bytes, which must be a size that is [served](serving); `None` if no addresses are left.
    pub(super) fn allocate(&self, size: usize) -> Option<*mut u8> {
        let mut shelf = lock(&self.shelves[shelf_of(size)]);
        if shelf.first == 0 {
            shelf.first = self.addresses.start + lock(&self.chunks).take(1)?.start * CHUNK;
        }
        let (chunk, size) = (shelf.first, shelf.size);
        // SAFETY: the chunk is one of the locked shelf.
        let header = unsafe { header_of(chunk) };
        let number = header.take_first();
        if header.used == capacity(size) {
            shelf.first = header.next;
        }
        shelf.used += 1;
        Some(ptr::with_exposed_provenance_mut(chunk + number * size))
    }

    /// Takes back a buffer of `size` bytes.
    ///
    /// # Safety
    /// The buffer came from this range with that size, and is not used any more.
    pub(super) unsafe fn free(&self, buffer: *mut u8, size: usize) {
        let mut shelf = lock(&self.shelves[shelf_of(size)]);
        let offset = buffer.addr() % CHUNK;
        let chunk = buffer.addr() - offset;
        // SAFETY: a chunk stays on its shelf while one of its buffers is in use.
        let header = unsafe { header_of(chunk) };
        if header.used == capacity(shelf.size) {
            header.next = std::mem::replace(&mut shelf.first, chunk);
        }
        header.put_back(offset / shelf.size);
        shelf.used -= 1;
    }

    /// Gives all pages without a buffer back to the system. Empty chunks can then take any size.
    pub(super) fn release(&self) {
        let page = allocator::page_size().unwrap_or(CHUNK);
        for shelf in &self.shelves {
            let mut shelf = lock(shelf);
            let mut next = std::mem::take(&mut shelf.first);
            while next != 0 {
                let chunk = next;
                // SAFETY: the chunk is one of the locked shelf.
                let header = unsafe { header_of(chunk) };
                next = header.next;
                if header.used == 0 {
                    // The header must be that of an empty chunk even if the kernel keeps its page.
                    header.next = 0;
                    // SAFETY: no buffer is in use.
                    unsafe { give_back(chunk..chunk + CHUNK, page) };
                    let slot = (chunk - self.addresses.start) / CHUNK;
                    lock(&self.chunks).vacate(slot..slot + 1);
                    continue;
                }
                header.next = std::mem::replace(&mut shelf.first, chunk);
                if std::mem::take(&mut header.has_freed) {
                    for gap in header.gaps(shelf.size) {
                        // SAFETY: a gap has no buffer in use, and ends before the header.
                        unsafe { give_back(chunk + gap.start..chunk + gap.end, page) };
                    }
                }
            }
        }
    }

    /// Returns the bytes of the buffers in use.
    pub(super) fn used(&self) -> u64 {
        let shelves = self.shelves.iter().map(lock);
        shelves.map(|shelf| (shelf.used * shelf.size) as u64).sum()
    }
}

impl Header {
    /// Marks the first free buffer as used, and returns its number. There must be one.
    fn take_first(&mut self) -> usize {
        let index = self.taken.iter().take_while(|it| **it == u64::MAX).count();
        let bit = self.taken[index].trailing_ones() as usize;
        self.taken[index] |= 1 << bit;
        self.used += 1;
        index * 64 + bit
    }

    const fn put_back(&mut self, number: usize) {
        self.taken[number / 64] &= !(1 << (number % 64));
        self.used -= 1;
        self.has_freed = true;
    }

    /// Returns the offsets before, between and behind the buffers in use, which have `size` bytes.
    fn gaps(&self, size: usize) -> impl Iterator<Item = Range<usize>> {
        let is_taken = |number: &usize| self.taken[number / 64] & (1 << (number % 64)) != 0;
        let starts = (0..capacity(size))
            .filter(is_taken)
            .map(move |it| it * size);
        let mut from = 0;
        (starts.chain([CHUNK - size_of::<Self>()]))
            .map(move |start| std::mem::replace(&mut from, start + size)..start)
    }
}

/// Returns the number of the shelf with the smallest buffers that hold `size` bytes.
const fn shelf_of(size: usize) -> usize {
    let doublings = ((size - 1) / MAX_TINY).ilog2() as usize;
    let step = (size - 1) >> (doublings + (MAX_TINY / STEPS).ilog2() as usize);
    doublings * STEPS + step - STEPS
}

/// Returns the bytes of each buffer on the shelf `number`.
const fn size_of_shelf(number: usize) -> usize {
    ((STEPS + 1 + number % STEPS) * (MAX_TINY / STEPS)) << (number / STEPS)
}

/// Returns the number of buffers of `size` bytes in a chunk.
const fn capacity(size: usize) -> usize {
    (CHUNK - size_of::<Header>()) / size
}

/// Returns the header of the chunk at the address `chunk`.
///
/// # Safety
/// The caller has locked the chunk's shelf for as long as it uses the result.
const unsafe fn header_of<'a>(chunk: usize) -> &'a mut Header {
    // SAFETY: the place is mapped and aligned, and holds zeros or what an earlier caller has written.
    unsafe { &mut *ptr::with_exposed_provenance_mut(chunk + CHUNK - size_of::<Header>()) }
}

/// Gives the whole pages of `page` bytes within `addresses` back to the system.
///
/// # Safety
/// The addresses are within a chunk, and nobody needs their content.
unsafe fn give_back(addresses: Range<usize>, page: usize) {
    let (start, end) = (
        addresses.start.next_multiple_of(page),
        addresses.end / page * page,
    );
    if start < end {
        let first = ptr::with_exposed_provenance_mut(start);
        // SAFETY: the caller's promises are those of this advice.
        unsafe { libc::madvise(first, end - start, libc::MADV_DONTNEED) };
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A buffer in which each byte is `mark`.
    struct Marked {
        start: *mut u8,
        size: usize,
        mark: u8,
    }

    impl Marked {
        fn new(buffers: &ShortBuffers, size: usize, number: usize) -> Self {
            let (start, mark) = (buffers.allocate(size).unwrap(), number as u8 | 1);
            // SAFETY: the buffer has this size.
            unsafe { start.write_bytes(mark, size) };
            Self { start, size, mark }
        }

        fn check_and_free(self, buffers: &ShortBuffers) {
            // SAFETY: the buffer has this size, and is freed once.
            unsafe {
                let bytes = std::slice::from_raw_parts(self.start, self.size);
                assert!(bytes == vec![self.mark; self.size], "{}", self.size);
                buffers.free(self.start, self.size);
            }
        }
    }

    /// Returns the pages that the first 64 MiB of the range take.
    fn resident_pages(buffers: &ShortBuffers) -> usize {
        let mut present = vec![0_u8; (64 << 20) / 4096];
        let start = ptr::with_exposed_provenance_mut(buffers.addresses.start);
        // SAFETY: the range is mapped, and `present` has a byte for each of its pages.
        let found = unsafe { libc::mincore(start, 64 << 20, present.as_mut_ptr()) };
        assert_eq!(found, 0);
        present.iter().filter(|page| *page & 1 == 1).count()
    }

    #[test]
    fn each_size_is_rounded_up_by_at_most_a_sixteenth() {
        for size in MAX_TINY + 1..=MAX_SIZE {
            let room = size_of_shelf(shelf_of(size));
            assert!((size..=size + size / STEPS).contains(&room), "{size}");
        }
        assert_eq!(shelf_of(MAX_SIZE), SIZES - 1);
    }

    #[test]
    fn a_trim_leaves_only_the_pages_of_buffers_in_use() {
        let buffers = ShortBuffers::reserve().unwrap();
        let all = (0..10_000).map(|number| (number, Marked::new(&buffers, 2403, number)));
        let (kept, evicted): (Vec<_>, Vec<_>) = all.partition(|it| it.0 % 500 == 0);
        // A buffer touches up to two pages, and the header of its chunk one more.
        for (freed, most_pages) in [(evicted, 20 * 3), (kept, 0)] {
            for (_, buffer) in freed {
                buffer.check_and_free(&buffers);
            }
            buffers.release();
            assert!(resident_pages(&buffers) <= most_pages);
        }
        assert_eq!((buffers.used(), lock(&buffers.chunks).used()), (0, 0));
    }

    #[test]
    fn buffers_keep_their_bytes_while_other_threads_allocate_free_and_trim() {
        let buffers = &ShortBuffers::reserve().unwrap();
        let churn = |seed: usize| {
            let mut held = Vec::new();
            for turn in 0..20_000 {
                let random = (seed + turn).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
                let size = [257, 1000, 4096, 4097, 20_000, MAX_SIZE][random % 6];
                held.push(Marked::new(buffers, size, random / 6));
                if turn % 2000 == 1999 {
                    while held.len() > random % 100 {
                        let gone = held.swap_remove(random % held.len());
                        gone.check_and_free(buffers);
                    }
                    buffers.release();
                }
            }
            held.into_iter().for_each(|it| it.check_and_free(buffers));
        };
        std::thread::scope(|scope| {
            for seed in 0..4 {
                scope.spawn(move || churn(seed << 20));
            }
        });
        assert_eq!(buffers.used(), 0);
    }
}
