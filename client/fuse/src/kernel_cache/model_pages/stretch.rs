//! Decides how far pages are filled ahead of the loader of one file.
//!
//! The plan of the file takes the reads of a fill for the loader's. So a stretch is only half as
//! long as those that the loader has passed, and one that stops early still counts as such.

use std::ops::Range;

/// Length of the first stretches.
const FIRST_LEN: u64 = 4 << 20;

/// Distance within which a read counts as one at the start or the end of a stretch.
const NEAR: u64 = 1 << 20;

/// The bytes that are filled for a loader until it reads behind them, or jumps.
#[derive(Debug, Default)]
pub(super) struct Stretch {
    start: u64,
    /// Its bytes that no thread has taken yet.
    left: Range<u64>,
    /// The length of the earlier stretches at whose end the loader has arrived.
    passed: u64,
}

impl Stretch {
    /// Follows a read of the loader at `offset`, behind which the bytes `requested` may be filled.
    pub(super) fn follow(&mut self, offset: u64, requested: Range<u64>) {
        if offset.abs_diff(self.left.end) <= NEAR {
            self.passed += self.left.start - self.start;
        } else if (self.start.saturating_sub(NEAR)..self.left.end).contains(&offset) {
            return;
        }
        let len = (self.passed / 2).max(FIRST_LEN).next_multiple_of(NEAR);
        self.start = requested.start;
        self.left = requested.start..requested.end.min(requested.start + len);
    }

    pub(super) const fn has_bytes_left(&self) -> bool {
        self.left.start < self.left.end
    }

    /// Takes up to `len` bytes to fill.
    pub(super) fn take(&mut self, len: u64) -> Option<Range<u64>> {
        let taken = self.left.start..self.left.end.min(self.left.start + len);
        self.left.start = taken.end;
        (!taken.is_empty()).then_some(taken)
    }

    /// Ends the stretch behind the bytes that were taken.
    pub(super) const fn drop_rest(&mut self) {
        self.left.end = self.left.start;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Fills the stretch for a read at `offset`, and returns its end.
    fn fill(stretch: &mut Stretch, offset: u64) -> u64 {
        stretch.follow(offset, offset + MIB..u64::MAX);
        stretch.take(1 << 40).unwrap().end
    }

    #[test]
    fn stretches_grow_with_what_the_loader_has_passed() {
        let (mut stretch, mut at) = (Stretch::default(), 0);
        for _ in 0..16 {
            let end = fill(&mut stretch, at);
            assert!(end - at <= at / 2 + FIRST_LEN + MIB, "{at}..{end}");
            at = end;
        }
        assert!(at > 1024 * MIB, "{at}");
    }

    #[test]
    fn jumps_earn_nothing() {
        let mut stretch = Stretch::default();
        for at in (1..20).map(|n| n * 50 * MIB) {
            assert_eq!(fill(&mut stretch, at), at + MIB + FIRST_LEN);
            stretch.follow(at + 4096, at + MIB..u64::MAX);
            assert!(!stretch.has_bytes_left(), "the loader is on its way");
        }
    }
}
