//! A stream of reads with the same distance from one to the next.

use std::ops::Range;

use super::allowance::{Evidence, allowance};
use super::{FileLimits, WindowLimits};

/// Recent reads in which a progression is looked for.
const RECENT: usize = 8;

/// Most reads that are fetched ahead.
const FURTHEST: u64 = 64;

/// Longest stride in bytes, for a file of large records.
const LONGEST: u64 = 1 << 30;

/// Start positions of the latest reads without a pattern.
#[derive(Debug, Default)]
pub(super) struct RecentReads {
    starts: [u64; RECENT],
    count: usize,
}

impl RecentReads {
    /// Records a read, in place of the oldest.
    pub(super) const fn add(&mut self, read: &Range<u64>) {
        self.starts[self.count % RECENT] = read.start;
        self.count += 1;
    }

    /// Forgets all reads.
    pub(super) const fn clear(&mut self) {
        self.count = 0;
    }

    /// Returns the stride if `read` and three recent reads form a progression.
    pub(super) fn progression(&self, read: &Range<u64>) -> Option<i64> {
        // Four reads, because fewer are often a coincidence.
        let starts = &self.starts[..self.count.min(RECENT)];
        // Offsets take all of `u64` and strides have a sign, so `i64` would overflow.
        let at = i128::from(read.start);
        starts.iter().find_map(|one| {
            let stride = at - i128::from(*one);
            let has = |times: i128| {
                let wanted = at - times * stride;
                u64::try_from(wanted).is_ok_and(|wanted| starts.contains(&wanted))
            };
            let fits = stride != 0 && stride.unsigned_abs() <= u128::from(LONGEST);
            (fits && has(2) && has(3)).then_some(stride as i64)
        })
    }
}

/// A strided stream.
///
/// Invariant: `stride` is not 0.
#[derive(Debug)]
pub(super) struct StridedStream {
    pub(super) serial: u64,
    /// The handle's read counter at the last read.
    pub(super) used: u64,
    stride: i64,
    /// Start of the next read; `None` if it would lie outside of any file.
    next: Option<u64>,
    /// Length of the longest read.
    len: u64,
    /// Number of reads that fitted the pattern.
    fitted: u64,
    /// Number of reads, from `next` on, that were already requested.
    ahead: u64,
}

impl StridedStream {
    /// Returns a stream with this `stride` that continues at `read`, which is not recorded yet.
    pub(super) const fn new(serial: u64, read: &Range<u64>, stride: i64, used: u64) -> Self {
        Self {
            serial,
            used,
            stride,
            next: Some(read.start),
            len: read.end - read.start,
            fitted: 2,
            ahead: 0,
        }
    }

    /// Reports whether `read` starts at the expected position.
    pub(super) fn is_continued(&self, read: &Range<u64>) -> bool {
        self.next == Some(read.start)
    }

    /// Records the read at the expected position. Returns the ranges to fetch ahead.
    pub(super) fn advance<F: Fn(u64) -> WindowLimits>(
        &mut self,
        read: &Range<u64>,
        limits: &FileLimits<F>,
    ) -> Vec<Range<u64>> {
        self.next = read.start.checked_add_signed(self.stride);
        self.len = self.len.max(read.end - read.start);
        self.fitted += 1;
        self.ahead = self.ahead.saturating_sub(1);
        let allowed = allowance(Evidence::Strided, self.fitted.saturating_mul(self.len));
        let window = (limits.bounds)(self.serial).window.min(allowed);
        let count = (window / self.len).min(FURTHEST);
        // Several reads are requested together: adjacent ones take one request, others at least go out at the same
        // time.
        if self.ahead * 2 > count {
            return Vec::new();
        }
        let mut ranges: Vec<Range<u64>> = Vec::new();
        for number in self.ahead..count {
            let Some(range) = self.nth(number, limits.size) else {
                break;
            };
            self.ahead = number + 1;
            match ranges.last_mut() {
                Some(last) if last.start == range.end => last.start = range.start,
                Some(last) if last.end == range.start => last.end = range.end,
                _ => ranges.push(range),
            }
        }
        ranges
    }

    /// Returns the range of a future read; number 0 is the next one.
    fn nth(&self, number: u64, size: u64) -> Option<Range<u64>> {
        let distance = self.stride.checked_mul(i64::try_from(number).ok()?)?;
        let start = self.next?.checked_add_signed(distance)?;
        let end = start.saturating_add(self.len).min(size);
        (start < end).then_some(start..end)
    }
}
