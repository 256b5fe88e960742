//! A set of pieces that finds the nearest one in either direction.

use std::ops::Range;

use rangemap::RangeSet;

/// Keeps the pieces that are absent: one look-up then gives the members on both sides.
#[derive(Debug, Clone)]
pub(super) struct PieceSet {
    absent: RangeSet<u64>,
}

impl Default for PieceSet {
    fn default() -> Self {
        Self {
            absent: std::iter::once(0..u64::MAX).collect(),
        }
    }
}

impl PieceSet {
    pub(super) fn insert(&mut self, pieces: Range<u64>) {
        self.absent.remove(pieces);
    }

    pub(super) fn remove(&mut self, pieces: Range<u64>) {
        self.absent.insert(pieces);
    }

    pub(super) fn contains(&self, piece: u64) -> bool {
        !self.absent.contains(&piece)
    }

    /// Returns the runs of members within `pieces`.
    pub(super) fn within<'a>(&'a self, pieces: &'a Range<u64>) -> impl Iterator<Item = Range<u64>> {
        self.absent.gaps(pieces)
    }

    /// Returns the first member from `piece` on.
    pub(super) fn first_from(&self, piece: u64) -> Option<u64> {
        Some(self.absent.get(&piece).map_or(piece, |it| it.end)).filter(|it| *it < u64::MAX)
    }

    /// Returns the last member before `piece`.
    pub(super) fn last_before(&self, piece: u64) -> Option<u64> {
        let absent = self.absent.get(&piece.checked_sub(1)?);
        absent.map_or(piece, |it| it.start).checked_sub(1)
    }
}
