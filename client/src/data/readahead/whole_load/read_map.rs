//! Records which bytes of a plan were read.

use std::collections::HashMap;
use std::ops::Range;

use rangemap::RangeSet;

use crate::pieces::TRANSFER;

/// Bytes for which a piece has one bit. Such a cell counts as read with its last byte.
const CELL: u64 = TRANSFER / u16::BITS as u64;

#[derive(Debug, Default)]
pub(super) struct ReadMap {
    /// The cells of the pieces that were read in part.
    partial: HashMap<u64, u16>,
    whole: RangeSet<u64>,
    /// Number of pieces that were read whole, as was a neighbour.
    in_long_runs: u64,
}

/// The effect of a read on one piece.
#[derive(Debug, Clone, Copy)]
pub(super) struct Marked {
    /// True if it is [used](ReadMap::is_used) since this read.
    pub(super) became_used: bool,
    pub(super) became_whole: bool,
}

impl ReadMap {
    /// Records the part of `bytes` that lies in `piece`.
    pub(super) fn mark(&mut self, piece: u64, bytes: &Range<u64>) -> Marked {
        let bits_before =
            |at: u64| (1_u32 << (at.saturating_sub(piece * TRANSFER).min(TRANSFER) / CELL)) - 1;
        let before = self.cells(piece);
        let after = before | (bits_before(bytes.end) - bits_before(bytes.start)) as u16;
        let became_whole = after != before && after == u16::MAX;
        if became_whole {
            self.complete(piece);
        } else if after != before {
            self.partial.insert(piece, after);
        }
        Marked {
            became_used: is_half(after) && !is_half(before),
            became_whole,
        }
    }

    fn complete(&mut self, piece: u64) {
        let run_at = |piece| self.whole.get(&piece).map_or(0, |run| run.end - run.start);
        let runs = [run_at(piece.wrapping_sub(1)), run_at(piece + 1)];
        if runs != [0, 0] {
            // A neighbour that was alone so far counts now, too.
            self.in_long_runs += 1 + runs.iter().filter(|len| **len == 1).count() as u64;
        }
        self.partial.remove(&piece);
        self.whole.insert(piece..piece + 1);
    }

    /// Reports whether all of `bytes` were read.
    pub(super) fn covers(&self, bytes: &Range<u64>) -> bool {
        let per_piece = u64::from(u16::BITS);
        (bytes.start / CELL..bytes.end.div_ceil(CELL))
            .all(|cell| self.cells(cell / per_piece) >> (cell % per_piece) & 1 == 1)
    }

    /// Reports whether enough of `piece` was read to pay for its fetch.
    pub(super) fn is_used(&self, piece: u64) -> bool {
        is_half(self.cells(piece))
    }

    pub(super) const fn in_long_runs(&self) -> u64 {
        self.in_long_runs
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

const fn is_half(cells: u16) -> bool {
    cells.count_ones() >= u16::BITS / 2
}
