//! Records which MiBs ("slots") of a range of addresses are taken, and which buffers are kept for reuse. Pure, and never
//! allocates, because the allocator uses it.

use std::ops::Range;

/// Size of a slot in bytes.
pub(super) const SLOT: usize = 1 << 20;

/// Slots in a huge page.
pub(super) const SLOTS_PER_PAGE: usize = 2;

/// The most slots of one buffer, and of all buffers that are kept for reuse together.
pub(super) const MAX_RUN: usize = 16;

/// The state of all slots. A buffer is a run of slots whose length is a power of two, and begins at a multiple of it.
pub(super) struct SlotMap<'a> {
    /// A bit for each slot, set while it is in use, kept, or being given back to the system.
    taken: &'a mut [u64],
    /// The first `kept_len` entries are the buffers that are kept, the oldest first.
    kept: [Range<usize>; MAX_RUN],
    kept_len: usize,
}

impl<'a> SlotMap<'a> {
    /// Returns the map of 64 vacant slots for each word of `taken`, which are all 0.
    pub(super) const fn new(taken: &'a mut [u64]) -> Self {
        Self {
            taken,
            kept: [const { 0..0 }; MAX_RUN],
            kept_len: 0,
        }
    }

    /// Takes the first `count` vacant slots in a row; `None` if there are none.
    pub(super) fn take(&mut self, count: usize) -> Option<Range<usize>> {
        let aligned = u64::MAX / bits(&(0..count));
        self.taken.iter_mut().enumerate().find_map(|(index, word)| {
            // A bit stays set if `count` vacant slots begin there.
            let vacant = (0..count.ilog2()).fold(!*word, |run, step| run & run >> (1 << step));
            let starts = Some(vacant & aligned).filter(|starts| *starts != 0)?;
            let first = index * 64 + starts.trailing_zeros() as usize;
            *word |= bits(&(first..first + count));
            Some(first..first + count)
        })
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

    /// Keeps an unused buffer for reuse.
    ///
    /// # Errors
    /// If there is no room, the slots that [`remove_oldest`](Self::remove_oldest) returns. Try again after that.
    pub(super) fn keep(&mut self, run: Range<usize>) -> Result<(), Range<usize>> {
        if self.kept() + run.len() > MAX_RUN
            && let Some(oldest) = self.remove_oldest()
        {
            return Err(oldest);
        }
        self.kept[self.kept_len] = run;
        self.kept_len += 1;
        Ok(())
    }

    /// Returns the buffer of `count` slots that was kept last, and so is most likely in the CPU's cache.
    pub(super) fn reuse(&mut self, count: usize) -> Option<Range<usize>> {
        self.remove_newest(|run| run.len() == count)
    }

    /// Stops keeping the oldest buffer, and returns its slots: with the other half of its huge page, if that is kept too.
    pub(super) fn remove_oldest(&mut self) -> Option<Range<usize>> {
        let first = self.kept[0].start;
        let oldest = self.remove_newest(|run| run.start == first)?;
        let other_half = self.remove_newest(|run| run.start == first ^ 1);
        Some(other_half.map_or(oldest, |_| page_of(first)))
    }

    /// Stops keeping the newest buffer that `matches`, and returns it.
    fn remove_newest(&mut self, matches: impl Fn(&Range<usize>) -> bool) -> Option<Range<usize>> {
        let index = self.kept[..self.kept_len].iter().rposition(matches)?;
        self.kept[index..self.kept_len].rotate_left(1);
        self.kept_len -= 1;
        Some(self.kept[self.kept_len].clone())
    }

    /// Returns the number of slots that are kept for reuse.
    pub(super) fn kept(&self) -> usize {
        self.kept[..self.kept_len].iter().map(Range::len).sum()
    }

    /// Returns the number of slots in use.
    pub(super) fn used(&self) -> usize {
        let taken: u32 = self.taken.iter().map(|word| word.count_ones()).sum();
        taken as usize - self.kept()
    }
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
        let mut words = [0; 2];
        let mut map = SlotMap::new(&mut words);
        let runs = [2, 8, 4, 2, 2].map(|count| map.take(count).unwrap());
        assert_eq!(runs, [0..2, 8..16, 4..8, 2..4, 16..18]);
        assert_eq!(std::iter::from_fn(|| map.take(16)).count(), 6);
        map.vacate(80..96);
        assert_eq!(map.take(16), Some(80..96));
    }

    #[test]
    fn a_page_is_taken_again_only_after_both_halves_are_vacant() {
        let mut words = [0];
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
    fn the_newest_buffer_is_reused_and_the_oldest_gives_way() {
        let mut words = [u64::MAX];
        let mut map = SlotMap::new(&mut words);
        for run in [1..2, 8..16, 0..1, 5..6] {
            map.keep(run).unwrap();
        }
        assert_eq!((map.reuse(4), map.reuse(1)), (None, Some(5..6)));
        assert_eq!(map.keep(16..32), Err(0..2));
        assert_eq!(map.keep(16..32), Err(8..16));
        assert_eq!(map.keep(16..32), Ok(()));
        assert_eq!(map.remove_oldest(), Some(16..32));
        assert_eq!(map.remove_oldest(), None);
    }
}
