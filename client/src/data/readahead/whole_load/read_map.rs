//! Records which bytes of a plan were read.

use std::collections::HashMap;
use std::ops::Range;

use rangemap::RangeSet;

use super::within;
use crate::pieces::TRANSFER;

/// Bytes for which a piece has one bit. Such a cell counts as read with its last byte.
pub(super) const CELL: u64 = TRANSFER / u16::BITS as u64;

#[derive(Debug, Default)]
pub(super) struct ReadMap {
    /// The cells of the pieces that were read in part.
    partial: HashMap<u64, u16>,
    whole: RangeSet<u64>,
    whole_pieces: u64,
}

impl ReadMap {
    /// Records the part of `bytes` that lies in `piece`. Returns true if that completes it.
    pub(super) fn mark(&mut self, piece: u64, bytes: &Range<u64>) -> bool {
        let bits_before =
            |at: u64| (1_u32 << (at.saturating_sub(piece * TRANSFER).min(TRANSFER) / CELL)) - 1;
        let before = self.cells(piece);
        let after = before | (bits_before(bytes.end) - bits_before(bytes.start)) as u16;
        let became_whole = after != before && after == u16::MAX;
        if became_whole {
            self.whole_pieces += 1;
            self.partial.remove(&piece);
            self.whole.insert(piece..piece + 1);
        } else if after != before {
            self.partial.insert(piece, after);
        }
        became_whole
    }

    /// Reports whether all of `bytes` were read.
    pub(super) fn covers(&self, bytes: &Range<u64>) -> bool {
        let per_piece = u64::from(u16::BITS);
        (bytes.start / CELL..bytes.end.div_ceil(CELL))
            .all(|cell| self.cells(cell / per_piece) >> (cell % per_piece) & 1 == 1)
    }

    /// Returns the start of the first piece behind the byte `at` that was read whole.
    pub(super) fn next_whole(&self, at: u64) -> Option<u64> {
        let mut behind = within(&self.whole, at.div_ceil(TRANSFER)..u64::MAX);
        Some(behind.next()?.start * TRANSFER)
    }

    /// Returns the first run of `pieces` that were not read whole.
    pub(super) fn first_unread(&self, pieces: &Range<u64>) -> Option<Range<u64>> {
        self.whole.gaps(pieces).next()
    }

    /// Reports whether enough of `piece` was read to pay for its fetch.
    pub(super) fn is_used(&self, piece: u64) -> bool {
        self.cells(piece).count_ones() >= u16::BITS / 2
    }

    pub(super) const fn whole_pieces(&self) -> u64 {
        self.whole_pieces
    }

    /// Returns the number of records that take memory.
    pub(super) fn records(&self) -> usize {
        self.partial.len() + self.whole.len()
    }

    fn cells(&self, piece: u64) -> u16 {
        match self.partial.get(&piece) {
            Some(cells) => *cells,
            None if self.whole.contains(&piece) => u16::MAX,
            None => 0,
        }
    }
}
