//! Buffers of 1, 2, 4, 8 and 16 MiB in huge pages: the pieces, blocks and parts in which all data move.
//!
//! New memory in pages of 4 KiB costs about ten times as much CPU time as copying data into it. A huge page (2 MiB) costs
//! one fault, and the kernel copies from it faster. Where the kernel has no huge pages, the buffers get small ones.
//!
//! Freed buffers are kept, so that a stream takes no new memory.
#![allow(unsafe_code, reason = "memory is mapped and handed out")]

use std::alloc::Layout;
use std::ops::Range;
use std::ptr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use super::addresses::{map, reserve_slots};
use super::grants::Grant;
use super::slot_map::{MAX_RUN, SLOT, SLOTS_PER_PAGE, SlotMap};

/// Size of a huge page in bytes.
const HUGE_PAGE: usize = SLOTS_PER_PAGE * SLOT;

/// Number of kept slots that may stay beside new buffers, and in a process that is not watched.
const ALWAYS_KEPT: usize = 16;

/// True once a task gives idle buffers back.
static IS_WATCHED: AtomicBool = AtomicBool::new(false);

/// A range of addresses for buffers. Only buffers that are in use or kept for reuse take memory.
// One mapping for all, because Linux allows a process only 65,530.
pub(super) struct HugePages {
    addresses: Range<usize>,
    // Not the mutex of `parking_lot`, which allocates while it waits.
    slots: Mutex<SlotMap<'static>>,
    /// The first slot behind all that were ever given back. From there on, the kernel is advised to use huge pages.
    // Below it, each new buffer changes the advice twice, and that waits for the page faults of all other threads.
    fresh_from: AtomicUsize,
}

/// The range of the global allocator; `None` if it could not be reserved.
static RESERVED: OnceLock<Option<HugePages>> = OnceLock::new();

/// Reports whether `layout` is that of a piece, block or part.
pub(super) fn fits(layout: Layout) -> bool {
    let size = layout.size();
    (SLOT..=MAX_RUN * SLOT).contains(&size) && size.is_power_of_two() && layout.align() <= SLOT
}

/// Returns a buffer for `layout`; `None` if it has another size, or no addresses are left.
pub(super) fn allocate(layout: Layout) -> Option<*mut u8> {
    if !fits(layout) {
        return None;
    }
    let pages = RESERVED.get_or_init(HugePages::reserve).as_ref()?;
    pages.allocate(layout.size() / SLOT)
}

/// Returns the range of the global allocator, once it has one.
pub(super) fn reserved() -> Option<&'static HugePages> {
    RESERVED.get()?.as_ref()
}

/// Keeps all freed buffers from now on. The caller has to [release the idle ones](HugePages::release_idle).
pub(super) fn keep_until_idle() {
    IS_WATCHED.store(true, Ordering::Relaxed);
}

/// Returns the range that `buffer` came from; `None` if it came from the system's allocator.
pub(super) fn owner_of(buffer: *mut u8) -> Option<&'static HugePages> {
    reserved().filter(|pages| pages.addresses.contains(&buffer.addr()))
}

impl HugePages {
    fn reserve() -> Option<Self> {
        // With pages of 64 KiB a huge one has 512 MiB, all of which one buffer would take.
        let size = std::fs::read_to_string("/sys/kernel/mm/transparent_hugepage/hpage_pmd_size");
        if size.is_ok_and(|size| size.trim().parse() != Ok(HUGE_PAGE)) {
            return None;
        }
        let (slot_bits, addresses) = reserve_slots(SLOT, HUGE_PAGE)?;
        let len = addresses.len();
        let pages = Self {
            addresses,
            slots: Mutex::new(SlotMap::new(slot_bits)),
            fresh_from: AtomicUsize::new(0),
        };
        // SAFETY: no slot has any content yet.
        unsafe { pages.advise(&(0..len / SLOT), libc::MADV_HUGEPAGE) };
        Some(pages)
    }

    /// Returns a buffer of `count` slots: a kept one, or else new memory.
    fn allocate(&self, count: usize) -> Option<*mut u8> {
        if let Some(kept) = self.slots().reuse(count) {
            return Some(self.address(kept.start));
        }
        // These slots are too scattered for this buffer.
        self.release_slots(count, ALWAYS_KEPT);
        let _grant = Grant::new(count.max(SLOTS_PER_PAGE) * SLOT);
        // Meanwhile another thread may have left half of its page.
        if let Some(kept) = self.slots().reuse(count) {
            return Some(self.address(kept.start));
        }
        let run = self.slots().take(count.max(SLOTS_PER_PAGE))?;
        let is_fresh = run.start >= self.fresh_from.load(Ordering::Relaxed);
        // SAFETY: nobody else has these slots.
        unsafe {
            if !is_fresh {
                self.advise(&run, libc::MADV_HUGEPAGE);
            }
            for slot in run.clone().step_by(SLOTS_PER_PAGE) {
                self.address(slot).write_volatile(0);
            }
            if !is_fresh {
                // The pages stay huge. But the kernel must not later fill a half that was given back.
                self.advise(&run, libc::MADV_NOHUGEPAGE);
            }
        }
        if count < run.len() {
            self.slots().keep(run.start + count..run.end);
        }
        Some(self.address(run.start))
    }

    /// Takes back a buffer of `size` bytes.
    ///
    /// # Safety
    /// The buffer came from this range with that size, and is not used any more.
    pub(super) unsafe fn free(&self, buffer: *mut u8, size: usize) {
        let first = (buffer.addr() - self.addresses.start) / SLOT;
        self.slots().keep(first..first + size / SLOT);
        if !IS_WATCHED.load(Ordering::Relaxed) {
            self.release_slots(size / SLOT, ALWAYS_KEPT);
        }
    }

    /// Gives all buffers that are kept for reuse back to the system.
    pub(super) fn release(&self) {
        // Bounded, because other threads may go on freeing buffers.
        let kept = self.slots().kept();
        self.release_slots(kept, 0);
    }

    /// Gives those back that were not needed since the last call.
    pub(super) fn release_idle(&self) {
        let idle = self.slots().take_idle();
        self.release_slots(idle, 0);
    }

    /// Gives up to `count` kept slots back, while more than `spared` are kept.
    fn release_slots(&self, mut count: usize, spared: usize) {
        while count > 0 {
            let mut slots = self.slots();
            let Some(last) = (slots.kept() > spared)
                .then(|| slots.remove_last())
                .flatten()
            else {
                return;
            };
            drop(slots);
            count = count.saturating_sub(last.len());
            self.give_back(last);
        }
    }

    /// Gives the memory of an unused buffer back to the system.
    fn give_back(&self, mut run: Range<usize>) {
        // Rounded, so that no later run lies on both sides.
        let end = run.end.next_multiple_of(MAX_RUN);
        let fresh_from = self.fresh_from.fetch_max(end, Ordering::Relaxed);
        if fresh_from < end {
            // SAFETY: this advice changes no content.
            unsafe { self.advise(&(fresh_from..end), libc::MADV_NOHUGEPAGE) };
        }
        if run.len() < SLOTS_PER_PAGE {
            // SAFETY: nobody else has this slot.
            unsafe {
                // This splits the huge page. Otherwise all of it would stay until memory is short.
                self.advise(&run, libc::MADV_FREE);
                self.advise(&run, libc::MADV_DONTNEED);
            }
            match self.slots().vacate_half(run.start) {
                Some(page) => run = page,
                None => return,
            }
        }
        // A new mapping also frees the table of small pages, which would keep the next page there from being huge.
        // SAFETY: nobody else has these slots. If they cannot be mapped, they are never used again.
        if unsafe { map(Some(self.address(run.start)), run.len() * SLOT) }.is_some() {
            self.slots().vacate(run);
        }
    }

    /// Returns the bytes of the buffers in use.
    pub(super) fn used(&self) -> u64 {
        (self.slots().used() * SLOT) as u64
    }

    /// Passes `advice` about the slots `run` to the kernel. A kernel that refuses it only makes buffers slower.
    ///
    /// # Safety
    /// If the advice drops the content of these slots, nobody needs it.
    unsafe fn advise(&self, run: &Range<usize>, advice: libc::c_int) {
        // SAFETY: the slots are within the mapping.
        unsafe { libc::madvise(self.address(run.start).cast(), run.len() * SLOT, advice) };
    }

    const fn address(&self, slot: usize) -> *mut u8 {
        ptr::with_exposed_provenance_mut(self.addresses.start + slot * SLOT)
    }

    fn slots(&self) -> MutexGuard<'_, SlotMap<'static>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use nix::sys::resource::{UsageWho, getrusage};

    use super::*;

    /// Returns the number of mappings in the range, and the KiB of memory that they take.
    fn mappings_and_memory(pages: &HugePages) -> (usize, usize) {
        let maps = std::fs::read_to_string("/proc/self/maps").unwrap();
        let start = |line: &str| usize::from_str_radix(line.split('-').next()?, 16).ok();
        let inside = maps.lines().filter_map(start);
        let splits = inside
            .filter(|start| pages.addresses.contains(start))
            .count();
        let mut present = vec![0_u8; 256 * SLOT / 4096];
        // SAFETY: the range is mapped, and `present` has a byte for each of its pages.
        let page = unsafe {
            let found = libc::mincore(pages.address(0).cast(), 256 * SLOT, present.as_mut_ptr());
            assert_eq!(found, 0);
            libc::sysconf(libc::_SC_PAGESIZE) as usize
        };
        let present = present.iter().filter(|page| *page & 1 == 1).count();
        (splits + 1, present * page / 1024)
    }

    #[test]
    fn bursts_of_buffers_cause_no_page_faults_until_they_were_idle() {
        keep_until_idle();
        let pages = HugePages::reserve().unwrap();
        let faults = || {
            getrusage(UsageWho::RUSAGE_THREAD)
                .unwrap()
                .minor_page_faults()
        };
        let burst = |slots: usize| {
            let before = faults();
            let buffers: Vec<_> = (0..96 / slots)
                .map(|_| pages.allocate(slots).unwrap())
                .collect();
            for buffer in buffers {
                // SAFETY: the buffer has this size, and is freed once.
                unsafe {
                    buffer.write_bytes(1, slots * SLOT);
                    pages.free(buffer, slots * SLOT);
                }
            }
            faults() - before
        };
        assert!(burst(4) >= 48);
        for slots in [1, 8, 4] {
            pages.release_idle();
            // The test's own code and stack may take a few.
            assert!(burst(slots) < 8, "{slots}");
        }
        pages.release_idle();
        pages.release_idle();
        assert_eq!(mappings_and_memory(&pages).1, 0);
    }

    #[test]
    fn freed_buffers_take_no_memory_and_leave_their_neighbours_intact() {
        let pages = HugePages::reserve().unwrap();
        let fill = |number: u8| {
            let size = [1, 1, 4][usize::from(number) % 3] * SLOT;
            let buffer = pages.allocate(size / SLOT).unwrap();
            // SAFETY: the buffer has this size.
            unsafe { buffer.write_bytes(number, size) };
            (number, buffer, size)
        };
        let (even, odd): (Vec<_>, Vec<_>) = (0..60).map(fill).partition(|it| it.0 % 2 == 0);
        assert_eq!(mappings_and_memory(&pages), (2, 120 << 10));
        for (half, left_mib) in [(even, 60), (odd, 0)] {
            for (number, buffer, size) in half {
                // SAFETY: the buffer has this size, and is freed once.
                unsafe {
                    assert!(std::slice::from_raw_parts(buffer, size) == vec![number; size]);
                    pages.free(buffer, size);
                }
            }
            pages.release();
            assert_eq!(mappings_and_memory(&pages), (2, left_mib << 10));
            assert_eq!(pages.used(), (left_mib << 20) as u64);
            assert_eq!(pages.slots().kept(), 0);
        }
    }
}
