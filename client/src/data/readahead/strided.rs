//! Follows a reader that jumps by the same distance each time, in either direction. Reading
//! backwards is a stride of minus the length of a read.

use std::ops::Range;

use super::file_plan::PlanStep;
use crate::data::fetch::FetchMode;
use crate::data::memory::StreamId;

/// Recent jumps in which a progression is looked for, and most strides that one handle follows.
const RECENT: usize = 8;

/// Most records that are fetched ahead.
const FURTHEST: u64 = 64;

/// Longest stride in bytes, for a file of large records.
const LONGEST: u64 = 1 << 30;

/// The strides of one handle. Positions are bytes of its file.
#[derive(Debug, Default)]
pub(super) struct Strides {
    /// The targets of the latest jumps that were part of no stride.
    recent: [u64; RECENT],
    recent_count: usize,
    /// The least recently used is first.
    strides: Vec<Stride>,
}

/// Records at equal distances.
#[derive(Debug)]
struct Stride {
    id: StreamId,
    /// Never 0.
    distance: i64,
    /// Start of the next record; `None` if it would lie outside of any file.
    next: Option<u64>,
    /// Length of the longest record.
    len: u64,
    /// Number of records that were read.
    records: u64,
    /// Number of records, from `next` on, that were requested.
    ahead: u64,
}

impl Strides {
    /// Records a `read` to which the handle has jumped, after a record of `last_len` bytes, and
    /// fetches ahead. Only a read that `may_begin` a stride is compared with earlier ones. Returns
    /// the stride that the read is part of.
    pub(super) fn note(
        &mut self,
        read: &Range<u64>,
        last_len: u64,
        may_begin: bool,
        step: &mut PlanStep<'_>,
    ) -> Option<StreamId> {
        let is_continued = |it: &Stride| it.next == Some(read.start);
        let mut stride = match self.strides.iter().position(is_continued) {
            Some(index) => self.strides.remove(index),
            None if may_begin => self.begin(read.start)?,
            None => return None,
        };
        if self.strides.len() == RECENT {
            step.host.release(self.strides.remove(0).id);
        }
        // A long record arrives in several reads, and only the first one is a jump.
        let record_len = last_len.min(stride.distance.unsigned_abs());
        stride.len = stride.len.max(read.end - read.start).max(record_len);
        stride.advance(read.start, step);
        let id = stride.id;
        self.strides.push(stride);
        Some(id)
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = StreamId> {
        self.strides.iter().map(|it| it.id)
    }

    /// Forgets the strides, but not the jumps from which the next one may begin.
    pub(super) fn clear(&mut self) {
        self.strides.clear();
    }

    /// Returns a new stride if `start` and three recent jumps form a progression. Fewer are often a
    /// coincidence.
    fn begin(&mut self, start: u64) -> Option<Stride> {
        let starts = &self.recent[..self.recent_count.min(RECENT)];
        // Offsets take all of `u64` and distances have a sign, so `i64` would overflow.
        let at = i128::from(start);
        let distance = starts.iter().find_map(|one| {
            let distance = at - i128::from(*one);
            let has = |times: i128| {
                u64::try_from(at - times * distance).is_ok_and(|wanted| starts.contains(&wanted))
            };
            let fits = distance != 0 && distance.unsigned_abs() <= u128::from(LONGEST);
            (fits && has(2) && has(3)).then_some(distance as i64)
        });
        let Some(distance) = distance else {
            self.recent[self.recent_count % RECENT] = start;
            self.recent_count += 1;
            return None;
        };
        self.recent_count = 0;
        Some(Stride {
            id: StreamId::next(),
            distance,
            next: Some(start),
            len: 0,
            records: 2,
            ahead: 0,
        })
    }
}

impl Stride {
    /// Records the read of the record at `start`, and fetches the next ones.
    fn advance(&mut self, start: u64, step: &mut PlanStep<'_>) {
        self.next = start.checked_add_signed(self.distance);
        self.records += 1;
        self.ahead = self.ahead.saturating_sub(1);
        let fitting = step.host.limits(Some(self.id)).window / self.len;
        let affordable = self.ahead + step.ledger.funds() / self.len;
        let count = (2 * self.records)
            .min(FURTHEST)
            .min(fitting)
            .min(affordable);
        // Several records are requested together: adjacent ones take one request, others at least go
        // out at the same time.
        if self.ahead * 2 > count {
            return;
        }
        let mut ranges: Vec<Range<u64>> = Vec::new();
        for number in self.ahead..count {
            let Some(range) = self.nth(number, step.end - step.base) else {
                break;
            };
            self.ahead = number + 1;
            match ranges.last_mut() {
                Some(last) if last.start == range.end => last.start = range.start,
                Some(last) if last.end == range.start => last.end = range.end,
                _ => ranges.push(range),
            }
        }
        let mode = FetchMode::planned_part(Some(self.id));
        for range in ranges {
            step.fetch(step.base + range.start..step.base + range.end, mode);
        }
    }

    /// Returns the range of a future record; number 0 is the next one.
    fn nth(&self, number: u64, size: u64) -> Option<Range<u64>> {
        let distance = self.distance.checked_mul(i64::try_from(number).ok()?)?;
        let start = self.next?.checked_add_signed(distance)?;
        let end = start.saturating_add(self.len).min(size);
        (start < end).then_some(start..end)
    }
}
