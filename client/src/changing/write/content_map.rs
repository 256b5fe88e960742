//! Tracks where the bytes of a draft are: in its staging file, in the version that it changes, or nowhere if they are
//! zero. Pure.

use std::ops::Range;

use rangemap::RangeSet;
use serde::{Deserialize, Serialize};

/// A map from the byte ranges of a draft to the place of their data.
///
/// Invariants:
/// - `base <= size`: the part of the base version that shows through ends with the file.
/// - `dirty` lies within `staged`, and both lie within `0..size`.
/// - `released` does not overlap `staged`, and is empty unless `base` is 0.
/// - A byte that is neither staged nor released is that of the base version if it lies below `base`, and zero
///   otherwise.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ContentMap {
    size: u64,
    base: u64,
    #[serde(with = "listed")]
    staged: RangeSet<u64>,
    staged_len: u64,
    #[serde(with = "listed")]
    dirty: RangeSet<u64>,
    /// Ranges that were sent and released. They exist only in an upload that is not complete.
    // The old name is on users' disks.
    #[serde(with = "listed", rename = "given_up")]
    released: RangeSet<u64>,
    changed: bool,
}

/// Most staged ranges in a note. If there are more, those that the base version also has are left out.
const RANGES_IN_NOTE: usize = 1000;

/// A byte range of a file, and the place of its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Stretch {
    pub(crate) range: Range<u64>,
    pub(crate) from: ByteSource,
}

/// The place of a byte range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ByteSource {
    /// The staging file, at the same offset.
    Staged,
    /// The base version.
    Base,
    /// No place: the bytes are zero.
    Zeros,
    /// An incomplete upload, from which they cannot be read yet.
    Released,
}

impl ContentMap {
    /// Returns the map of an unchanged file of `size` bytes.
    pub(crate) fn of_base(size: u64) -> Self {
        Self {
            size,
            base: size,
            ..Self::default()
        }
    }

    /// Returns the map of an empty file that no store has yet.
    pub(crate) fn new_file() -> Self {
        Self {
            changed: true,
            ..Self::default()
        }
    }

    /// Returns the length of the file.
    pub(crate) const fn size(&self) -> u64 {
        self.size
    }

    /// Returns the end of the range in which the base version shows through where nothing is staged.
    pub(crate) const fn base(&self) -> u64 {
        self.base
    }

    /// Returns the bytes behind the base version.
    pub(crate) const fn beyond_base(&self) -> Range<u64> {
        self.base..self.size
    }

    /// Reports whether the file differs from the base version.
    pub(crate) const fn is_changed(&self) -> bool {
        self.changed
    }

    /// Reports whether any byte has to be read from the base version.
    pub(crate) fn needs_base(&self) -> bool {
        self.base > 0 && self.staged.gaps(&(0..self.base)).next().is_some()
    }

    /// Records that `range` was written and is staged.
    pub(crate) fn write(&mut self, range: Range<u64>) {
        if range.is_empty() {
            return;
        }
        self.size = self.size.max(range.end);
        self.stage(range.clone());
        self.dirty.insert(range);
        self.changed = true;
    }

    /// Records that `range` was copied from the base version, and is staged without being a change.
    pub(crate) fn copy_up(&mut self, range: Range<u64>) {
        if !range.is_empty() {
            self.stage(range);
        }
    }

    /// Records that `range`, cut at the end of the file, is zeros, also in the staging file.
    pub(crate) fn punch(&mut self, range: Range<u64>) {
        let range = range.start..range.end.min(self.size);
        if range.is_empty() {
            return;
        }
        self.unstage(range.clone());
        // Beyond the base version, bytes that are not staged are zero anyway.
        let over_base = range.start..range.end.min(self.base);
        if !over_base.is_empty() {
            self.stage(over_base.clone());
            self.dirty.insert(over_base);
        }
        self.changed = true;
    }

    /// Records that nothing is staged any more, if the base version has all of it.
    pub(crate) fn drop_clean(&mut self) {
        if !self.changed {
            self.unstage(0..self.size);
        }
    }

    /// Returns the ranges that were written since the base version.
    pub(crate) fn written(&self) -> RangeSet<u64> {
        self.dirty
            .iter()
            .chain(self.released.iter())
            .cloned()
            .collect()
    }

    /// Returns the end of the part that was written without a gap behind the base version.
    pub(crate) fn prefix(&self) -> u64 {
        let mut at = self.base;
        while let Some(more) = self.staged.get(&at).or_else(|| self.released.get(&at)) {
            at = more.end;
        }
        at
    }

    /// Reports whether all of `range` is staged.
    pub(crate) fn is_staged(&self, range: &Range<u64>) -> bool {
        self.staged.gaps(range).next().is_none()
    }

    /// Reports whether `range` is unchanged since the base version.
    pub(crate) fn is_clean(&self, range: &Range<u64>) -> bool {
        range.end <= self.base && self.dirty.overlapping(range).next().is_none()
    }

    /// Reports whether all of `range` can be read on this machine, without a store.
    pub(crate) fn is_local(&self, range: Range<u64>) -> bool {
        let plan = self.plan(range);
        let here =
            |stretch: &Stretch| matches!(stretch.from, ByteSource::Staged | ByteSource::Zeros);
        plan.iter().all(here)
    }

    /// Records that `range` is no longer staged, and exists only in an incomplete upload.
    pub(crate) fn release(&mut self, range: Range<u64>) {
        self.unstage(range.clone());
        self.released.insert(range);
    }

    /// Reports whether any of `range` was released.
    pub(crate) fn is_released(&self, range: &Range<u64>) -> bool {
        !range.is_empty() && self.released.overlapping(range).next().is_some()
    }

    /// Reports whether any bytes were released.
    pub(crate) fn has_released(&self) -> bool {
        !self.released.is_empty()
    }

    /// Reports whether all of `range` was written.
    pub(crate) fn is_dirty(&self, range: &Range<u64>) -> bool {
        self.dirty.gaps(range).next().is_none()
    }

    /// Reports whether any written bytes are staged.
    pub(crate) fn has_written(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Returns the parts of `range` that are not staged.
    pub(crate) fn not_staged(&self, range: &Range<u64>) -> Vec<Range<u64>> {
        self.staged.gaps(range).collect()
    }

    /// Reports whether the staged or the written bytes lie in more than `most` separate ranges.
    pub(crate) fn has_more_ranges_than(&self, most: usize) -> bool {
        self.staged.len() > most || self.dirty.len() > most
    }

    /// Returns a copy for a note. It leaves out staged ranges that the base version also has, if there are many.
    pub(crate) fn copy_for_note(&self) -> Self {
        let mut content = self.clone();
        if content.staged.iter().nth(RANGES_IN_NOTE).is_some() {
            let clean: Vec<Range<u64>> = content.dirty.gaps(&(0..self.base)).collect();
            for range in clean {
                content.unstage(range);
            }
        }
        content
    }

    /// Sets the length to `size`, and records everything beyond the base version as staged, holes included, unless it
    /// was released.
    pub(crate) fn assume_staged(&mut self, size: u64) {
        self.truncate(size);
        let beyond = self.base..size;
        let there: Vec<Range<u64>> = self.released.gaps(&beyond).collect();
        for range in there {
            self.write(range);
        }
    }

    /// Returns the parts of `range` that are staged, and that the base version also has.
    pub(crate) fn clean_staged(&self, range: &Range<u64>) -> impl Iterator<Item = Range<u64>> {
        let (start, end) = (range.start, range.end.min(self.base));
        let staged = self.staged.overlapping(range.clone());
        let within = staged.map(move |staged| staged.start.max(start)..staged.end.min(end));
        (within.filter(|part| !part.is_empty()))
            .flat_map(|part| self.dirty.gaps(&part).collect::<Vec<_>>())
    }

    /// Stops staging one range that the base version also has, and returns it.
    pub(crate) fn unstage_clean_range(&mut self) -> Option<Range<u64>> {
        let clean = self.clean_staged(&(0..self.base)).next()?;
        self.unstage(clean.clone());
        Some(clean)
    }

    /// Returns how many bytes before `end`, which lies beyond the end of the file, would be zeros that were never
    /// written.
    pub(crate) fn holes_up_to(&self, end: u64) -> u64 {
        let zeros = self.plan(self.base..self.size).into_iter();
        let zeros = zeros.filter(|stretch| stretch.from == ByteSource::Zeros);
        let zeros: u64 = zeros.map(|it| it.range.end - it.range.start).sum();
        zeros + (end - self.size)
    }

    /// Returns the number of staged bytes.
    pub(crate) const fn staged_len(&self) -> u64 {
        self.staged_len
    }

    /// Returns the number of staged bytes once `range` is staged too.
    pub(crate) fn staged_len_with(&self, range: &Range<u64>) -> u64 {
        let gaps = self.staged.gaps(range);
        self.staged_len + gaps.map(|gap| gap.end - gap.start).sum::<u64>()
    }

    /// Adds `range` to the staged ranges.
    fn stage(&mut self, range: Range<u64>) {
        self.staged_len = self.staged_len_with(&range);
        self.staged.insert(range);
    }

    /// Records that `range` is no longer staged.
    pub(crate) fn unstage(&mut self, range: Range<u64>) {
        if range.is_empty() {
            return;
        }
        let overlap =
            |staged: &Range<u64>| staged.end.min(range.end) - staged.start.max(range.start);
        let covered: u64 = self.staged.overlapping(&range).map(overlap).sum();
        self.staged_len -= covered;
        self.staged.remove(range.clone());
        self.dirty.remove(range);
    }

    /// Cuts the file, or extends it with zeros.
    pub(crate) fn truncate(&mut self, size: u64) {
        if size == self.size {
            return;
        }
        if size < self.size {
            self.unstage(size..self.size);
            self.released.remove(size..self.size);
            self.base = self.base.min(size);
        }
        self.size = size;
        self.changed = true;
    }

    /// Records that the store has this content as the new base version.
    pub(crate) fn mark_committed(&mut self) {
        self.base = self.size;
        self.dirty = RangeSet::new();
        self.released = RangeSet::new();
        self.changed = false;
    }

    /// Replaces the base version, which had `old_size` bytes, by one of `new_size` bytes. Bytes that the draft has not
    /// changed become those of the new version, and so does the length if the draft has not changed it.
    pub(crate) fn rebase(&mut self, old_size: u64, new_size: u64) {
        let was_cut = self.base < old_size;
        let was_longer = self.size > old_size;
        self.staged = self.dirty.clone();
        self.staged_len = self
            .staged
            .iter()
            .map(|range| range.end - range.start)
            .sum();
        let written = self.dirty.iter().next_back().map_or(0, |range| range.end);
        if !was_cut {
            let own = if was_longer { self.size } else { written };
            self.size = new_size.max(own);
            self.changed = was_longer || written > 0;
        }
        let shown = if was_cut { self.base } else { new_size };
        self.base = shown.min(new_size).min(self.size);
    }

    /// Divides `range`, cut at the end of the file, into consecutive parts, and returns for each where its bytes are.
    pub(crate) fn plan(&self, range: Range<u64>) -> Vec<Stretch> {
        let end = range.end.min(self.size);
        let mut at = range.start;
        let mut plan = Vec::new();
        if at >= end {
            return plan;
        }
        for staged in self.staged.overlapping(&(at..end)) {
            self.plan_unstaged(at..staged.start.min(end), &mut plan);
            let range = staged.start.max(at)..staged.end.min(end);
            at = range.end;
            plan.push(Stretch {
                range,
                from: ByteSource::Staged,
            });
        }
        self.plan_unstaged(at..end, &mut plan);
        plan
    }

    /// Adds to `plan` the ranges that make up `range`, of which nothing is staged.
    fn plan_unstaged(&self, range: Range<u64>, plan: &mut Vec<Stretch>) {
        if self.released.is_empty() || range.is_empty() {
            return self.plan_base(range, plan);
        }
        let mut at = range.start;
        for released in self.released.overlapping(&range) {
            let released = released.start.max(at)..released.end.min(range.end);
            self.plan_base(at..released.start, plan);
            at = released.end;
            plan.push(Stretch {
                range: released,
                from: ByteSource::Released,
            });
        }
        self.plan_base(at..range.end, plan);
    }

    /// Adds to `plan` the ranges that make up `range`, of which nothing is staged or released.
    fn plan_base(&self, range: Range<u64>, plan: &mut Vec<Stretch>) {
        let middle = self.base.clamp(range.start, range.end.max(range.start));
        for (range, from) in [
            (range.start..middle, ByteSource::Base),
            (middle..range.end, ByteSource::Zeros),
        ] {
            if !range.is_empty() {
                plan.push(Stretch { range, from });
            }
        }
    }

    /// Returns the first byte at or after `offset` that may be other than zero.
    pub(crate) fn data_at_or_after(&self, offset: u64) -> Option<u64> {
        let plan = self.plan(offset..self.size);
        let data = plan
            .iter()
            .find(|stretch| stretch.from != ByteSource::Zeros);
        data.map(|stretch| stretch.range.start)
    }

    /// Returns the first byte at or after `offset` that is known to be zero. The end of the file counts as one.
    pub(crate) fn hole_at_or_after(&self, offset: u64) -> u64 {
        let plan = self.plan(offset..self.size);
        let hole = plan
            .iter()
            .find(|stretch| stretch.from == ByteSource::Zeros);
        hole.map_or_else(|| self.size.max(offset), |stretch| stretch.range.start)
    }
}

/// Serializes range sets as lists.
mod listed {
    use std::ops::Range;

    use rangemap::RangeSet;
    use serde::{Deserialize as _, Deserializer, Serializer};

    /// Writes the ranges as a list.
    pub(crate) fn serialize<S: Serializer>(
        ranges: &RangeSet<u64>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        to.collect_seq(ranges.iter())
    }

    /// Reads a list of ranges, and skips empty ones.
    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<RangeSet<u64>, D::Error> {
        let ranges = Vec::<Range<u64>>::deserialize(from)?;
        Ok(ranges
            .into_iter()
            .filter(|range| !range.is_empty())
            .collect())
    }
}

#[cfg(test)]
pub(super) mod model;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::model::{Model, steps};
    use super::*;

    #[test]
    fn released_ranges_are_distinguished_from_staged_ones() {
        let mut content = ContentMap::new_file();
        content.write(0..100);
        content.release(10..30);
        assert_eq!((content.prefix(), content.staged_len()), (100, 80));
        let plan = content.plan(0..200);
        let from: Vec<_> = plan.into_iter().map(|s| (s.range, s.from)).collect();
        assert_eq!(
            from,
            [
                (0..10, ByteSource::Staged),
                (10..30, ByteSource::Released),
                (30..100, ByteSource::Staged)
            ]
        );
        assert!(content.is_released(&(29..31)) && !content.is_released(&(30..31)));
        content.mark_committed();
        assert!(!content.has_released());
        assert_eq!(content.plan(10..30)[0].from, ByteSource::Base);
        content.write(90..110);
        assert_eq!(content.unstage_clean_range(), Some(0..10));
        assert_eq!(content.unstage_clean_range(), Some(30..90));
        assert_eq!(content.unstage_clean_range(), None);
    }

    #[test]
    fn bytes_that_were_not_written_follow_a_new_base_version() {
        let from = |content: &ContentMap| {
            let plan = content.plan(0..100).into_iter();
            plan.map(|stretch| (stretch.range, stretch.from))
                .collect::<Vec<_>>()
        };
        // Another client made the file longer. Bytes that were only copied up are dropped.
        let mut content = ContentMap::of_base(10);
        content.copy_up(0..10);
        content.write(4..6);
        content.rebase(10, 20);
        assert_eq!(
            from(&content),
            [
                (0..4, ByteSource::Base),
                (4..6, ByteSource::Staged),
                (6..20, ByteSource::Base)
            ]
        );
        assert!(content.is_changed() && content.staged_len() == 2);
        // Another client cut the file before the bytes that were written here.
        content.rebase(20, 2);
        assert_eq!(
            from(&content),
            [
                (0..2, ByteSource::Base),
                (2..4, ByteSource::Zeros),
                (4..6, ByteSource::Staged)
            ]
        );
        // Bytes that were cut off here do not come back.
        let mut content = ContentMap::of_base(10);
        content.truncate(0);
        content.write(0..3);
        content.rebase(10, 20);
        assert_eq!(from(&content), [(0..3, ByteSource::Staged)]);
        // Another client was faster to create the file, and nothing was written to it here.
        let mut content = ContentMap::new_file();
        content.rebase(0, 5);
        assert_eq!(from(&content), [(0..5, ByteSource::Base)]);
        assert!(!content.is_changed());
    }

    proptest! {
        #[test]
        fn a_plan_finds_every_byte(base in 0..64_u64, steps in steps(), (at, len) in (0..90_u64, 0..90_u64)) {
            let model = Model::after(1, base, steps);
            prop_assert!(model.content.is_changed() || model.bytes == model.below);
            let end = ((at + len) as usize).min(model.bytes.len());
            prop_assert_eq!(model.read(at..at + len), &model.bytes[(at as usize).min(end)..end]);
        }
    }
}
