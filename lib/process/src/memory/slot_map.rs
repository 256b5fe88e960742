//! Records which equal parts ("slots") of a range of addresses are taken, and which buffers are kept for reuse. Pure, and never
//! allocates, because the allocator uses it.

use std::ops::Range;

/// Size in bytes of a slot in huge pages.
pub(super) const SLOT: usize = 1 << 20;

/// Slots in a huge page.
pub(super) const SLOTS_PER_PAGE: usize = 2;

/// The most slots of one buffer.
pub(super) const MAX_RUN: usize = 16;

/// The state of all slots. A buffer is a run of slots whose length is a power of two, and begins at a multiple of it.
pub(super) struct SlotMap<'a> {
    /// A bit for each slot, set while it is in use, kept, or being given back to the system.
    taken: &'a mut [u64],
    /// A bit for each slot that has memory, and waits for its next user.
    kept: &'a mut [u64],
    kept_count: usize,
    /// The least `kept_count` since [`take_idle`](Self::take_idle) was called.
    idle_count: usize,
    /// Number of words at the start in which a slot was ever kept.
    kept_words: usize,
}

impl<'a> SlotMap<'a> {
    /// Returns the map of 64 vacant slots for each two `words`, which are all 0.
    pub(super) const fn new(words: &'a mut [u64]) -> Self {
        let (taken, kept) = words.split_at_mut(words.len() / 2);
        Self {
            taken,
            kept,
            kept_count: 0,
            idle_count: 0,
            kept_words: 0,
        }
    }

    /// Takes the first `count` vacant slots in a row; `None` if there are none.
    pub(super) fn take(&mut self, count: usize) -> Option<Range<usize>> {
        let run = first_run(self.taken.iter().map(|word| !word), count)?;
        self.taken[run.start / 64] |= bits(&run);
        Some(run)
    }

    /// Marks slots as vacant.
    pub(super) const fn vacate(&mut self, run: Range<usize>) {
        self.taken[run.start / 64] &= !bits(&run);
    }

    /// Marks one half of a huge page as vacant. If the other half is vacant too, takes and returns the whole page instead.
    pub(super) fn vacate_half(&mut self, slot: usize) -> Option<Range<usize>> {
        self.vacate(slot..slot + 1);
        let (page, word) = (page_of(slot), &mut self.taken[slot / 64]);
        (*word & bits(&page) == 0).then(|| {
            *word |= bits(&page);
            page
        })
    }

    /// Keeps an unused buffer for reuse, also as a part of a longer one, or in shorter ones.
    pub(super) fn keep(&mut self, run: Range<usize>) {
        self.kept[run.start / 64] |= bits(&run);
        self.kept_count += run.len();
        self.kept_words = self.kept_words.max(run.start / 64 + 1);
    }

    /// Returns the first `count` kept slots in a row. So the same few stay in use, and in the CPU's cache.
    pub(super) fn reuse(&mut self, count: usize) -> Option<Range<usize>> {
        if self.kept_count < count {
            return None;
        }
        let run = first_run(self.kept[..self.kept_words].iter().copied(), count)?;
        Some(self.stop_keeping(run))
    }

    /// Stops keeping the last slot, and returns it: with the other half of its huge page, if that is kept too.
    pub(super) fn remove_last(&mut self) -> Option<Range<usize>> {
        let index = self.kept[..self.kept_words]
            .iter()
            .rposition(|word| *word != 0)?;
        let slot = index * 64 + self.kept[index].ilog2() as usize;
        let page = page_of(slot);
        let is_whole = self.kept[index] & bits(&page) == bits(&page);
        Some(self.stop_keeping(if is_whole { page } else { slot..slot + 1 }))
    }

    fn stop_keeping(&mut self, run: Range<usize>) -> Range<usize> {
        self.kept[run.start / 64] &= !bits(&run);
        self.kept_count -= run.len();
        self.idle_count = self.idle_count.min(self.kept_count);
        run
    }

    /// Returns the number of slots that are kept for reuse.
    pub(super) const fn kept(&self) -> usize {
        self.kept_count
    }

    /// Returns the number of kept slots that were not needed since the last call.
    pub(super) const fn take_idle(&mut self) -> usize {
        std::mem::replace(&mut self.idle_count, self.kept_count)
    }

    /// Returns the number of slots in use.
    pub(super) fn used(&self) -> usize {
        let taken: u32 = self.taken.iter().map(|word| word.count_ones()).sum();
        taken as usize - self.kept()
    }
}

/// Returns the first `count` set bits in a row that begin at a multiple of `count`.
fn first_run(words: impl Iterator<Item = u64>, count: usize) -> Option<Range<usize>> {
    let aligned = u64::MAX / bits(&(0..count));
    words.enumerate().find_map(|(index, word)| {
        // A bit stays set if `count` set bits begin there.
        let runs = (0..count.ilog2()).fold(word, |run, step| run & run >> (1 << step));
        let starts = Some(runs & aligned).filter(|starts| *starts != 0)?;
        let first = index * 64 + starts.trailing_zeros() as usize;
        Some(first..first + count)
    })
}

/// Returns the bits of `run` in its word.
const fn bits(run: &Range<usize>) -> u64 {
    ((1 << (run.end - run.start)) - 1) << (run.start % 64)
}

/// Returns the slots of the huge page that contains `slot`.
const fn page_of(slot: usize) -> Range<usize> {
    let first = slot - slot % SLOTS_PER_PAGE;
    first..first + SLOTS_PER_PAGE
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_are_aligned_and_fill_gaps_until_none_is_left() {
        let mut words = [0; 4];
        let mut map = SlotMap::new(&mut words);
        let runs = [2, 8, 4, 2, 2].map(|count| map.take(count).unwrap());
        assert_eq!(runs, [0..2, 8..16, 4..8, 2..4, 16..18]);
        assert_eq!(std::iter::from_fn(|| map.take(16)).count(), 6);
        map.vacate(80..96);
        assert_eq!(map.take(16), Some(80..96));
    }

    #[test]
    fn a_page_is_taken_again_only_after_both_halves_are_vacant() {
        let mut words = [0; 2];
        let mut map = SlotMap::new(&mut words);
        assert_eq!(map.take(2), Some(0..2));
        assert_eq!(map.vacate_half(1), None);
        assert_eq!(map.take(2), Some(2..4));
        assert_eq!(map.vacate_half(0), Some(0..2));
        assert_eq!(map.take(2), Some(4..6), "its memory is being given back");
        map.vacate(0..2);
        assert_eq!(map.take(2), Some(0..2));
    }

    #[test]
    fn kept_slots_are_joined_and_split_and_the_last_ones_give_way() {
        let mut words = [u64::MAX, 0];
        let mut map = SlotMap::new(&mut words);
        for run in [1..2, 8..16, 0..1, 5..6] {
            map.keep(run);
        }
        assert_eq!(map.take_idle(), 0);
        let reused = [16, 2, 4].map(|count| map.reuse(count));
        assert_eq!(reused, [None, Some(0..2), Some(8..12)]);
        map.keep(0..2);
        assert_eq!((map.kept(), map.take_idle()), (7, 5));
        let removed: Vec<_> = std::iter::from_fn(|| map.remove_last()).collect();
        assert_eq!(removed, [14..16, 12..14, 5..6, 0..2]);
    }
}
