//! Decides what to fetch ahead for all readers of a large file, in whatever order they read it. Pure.
//!
//! The loader of a model copies hundreds of tensors, each in several threads. All these streams are
//! too short to earn a window, but together they read the whole file. So the file earns **credit**:
//! for each piece that was read in a long run, one may be fetched that nobody has read yet. A reader
//! that stops anywhere has then cost at most twice its bytes, and scattered reads earn nothing.
//! Readers that take their parts [from all over the file](spread) earn three quarters more.
//!
//! The credit goes to the pieces nearest to the readers. As many as fit come into memory, and nodes
//! fill those beyond. Positions and amounts count pieces of [`TRANSFER`] bytes.

mod spread;

use std::collections::HashMap;
use std::ops::Range;

use hashlink::LinkedHashMap;
use rangemap::RangeSet;

use crate::pieces::TRANSFER;
use spread::Spread;

/// Bytes for which a piece has one bit that says whether they were read.
const CELL: u64 = TRANSFER / u16::BITS as u64;

/// Credit counts once long runs have covered one part in this many of the file, or [`SURE_START`].
const START_DIVISOR: u64 = 64;
const SURE_START: u64 = 128;

/// Bytes at the start of a tensor that show that it is being copied. A mere visit reads fewer.
const COPY_EVIDENCE: u64 = 256 << 10;

/// Most pieces of the first tensors of a mapped model that count as read when their copy begins.
const FIRST_ADVANCE: u64 = 64;

/// Readers in random order earn more once they have read one part in this many.
const SHUFFLED_DIVISOR: u64 = 8;

/// Most credit: 8 GiB.
const MAX_CREDIT: u64 = 8 << 10;

/// Most readers whose positions are followed, and the reads of others after which one is forgotten.
const MAX_CURSORS: usize = 32;
const CURSOR_LIFE: u64 = 64;

/// Distance up to which a piece counts as needed next. Farther ones leave some credit for those.
const NEAR: u64 = 8;

/// Smallest growth of the window when a reader jumps to a piece that was not fetched.
const WINDOW_STEP: u64 = 16;

/// Bytes that are read again in a row before that counts as a new pass over the file.
const NEW_PASS: u64 = 2 * TRANSFER;

/// Most pieces of which anything is recorded. Beyond them the plan begins anew.
const MAX_RECORDED: usize = 1 << 16;

/// The read-ahead of one file.
#[derive(Debug, Default)]
pub(crate) struct FilePlan {
    size: u64,
    /// The cells that were read, by piece.
    cells: HashMap<u64, u16>,
    /// The pieces that were read whole.
    read: RangeSet<u64>,
    /// These, and those that were requested for memory.
    fetched: RangeSet<u64>,
    /// These, and all others on which credit was spent.
    requested: RangeSet<u64>,
    /// The unread pieces in memory, the oldest first.
    held: LinkedHashMap<u64, HeldPiece>,
    cursors: Vec<Cursor>,
    reads: u64,
    /// Number of reads that continued no other.
    jumps: u64,
    reread_bytes: u64,
    /// Number of pieces that were read whole, as was a neighbour.
    earned: u64,
    /// Credit from other evidence than long runs in this file.
    granted: u64,
    /// The unread pieces of the tensor that is being copied, as far as they count as read already.
    advance: u64,
    /// The first piece of any long run or copied tensor. Pieces before it are fetched last.
    first_used: Option<u64>,
    /// The pieces that `advance` stands for. They are fetched first.
    tensor: Range<u64>,
    /// The pieces behind the last jump, if its reader is expected to go on. Nodes fill them even
    /// a little beyond the credit, since its stream would have them filled a moment later.
    after_jump: Range<u64>,
    spread: Spread,
    /// The value of `earned` up to which there is no credit.
    threshold: u64,
    /// Number of pieces on which credit was spent, and that were not read since.
    spent: u64,
    /// Most unread pieces in memory. It is 0 until the streams' own read-ahead has missed.
    window: u64,
    /// Numbers of held pieces that were read after a jump, and that were given up.
    useful: u64,
    wasted: u64,
}

/// The values of `earned` and `jumps` when a piece was requested.
#[derive(Debug, Clone, Copy)]
struct HeldPiece {
    earned: u64,
    jumps: u64,
}

/// The position of one reader.
#[derive(Debug, Clone, Copy)]
struct Cursor {
    piece: u64,
    /// The value of `reads` at its last read.
    used: u64,
}

/// The meaning of a read for the plan.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct NotedRead {
    /// True if its bytes were read before.
    pub(crate) is_repeated: bool,
    /// True if it continues no other read.
    pub(crate) is_jump: bool,
    /// True if it has completed a piece.
    pub(crate) ends_piece: bool,
}

impl FilePlan {
    /// Returns the plan for a file of `size` bytes. No credit is given before `usual_bytes` are read,
    /// after which the readers of similar files have stopped.
    pub(crate) fn new(size: u64, usual_bytes: u64) -> Self {
        let start = (size / TRANSFER / START_DIVISOR).min(SURE_START);
        Self {
            size,
            threshold: start.max(usual_bytes / TRANSFER),
            ..Self::default()
        }
    }

    /// Raises the credit that the first long run gets to `bytes`.
    pub(crate) fn grant(&mut self, bytes: u64) {
        self.granted = self.granted.max(bytes / TRANSFER);
    }

    /// Expects the readers to jump about from the start, as those do that have mapped tensors.
    pub(crate) const fn expect_jumps(&mut self) {
        self.threshold = 0;
        self.window = u64::MAX;
    }

    /// Records that the last read lies in `tensor`. If that is being copied from its start, its rest
    /// counts as read already: up to the pieces read so far, or more if the model `is_mapped` whole.
    /// Returns true if that has raised the credit.
    pub(crate) fn note_tensor(&mut self, tensor: &Range<u64>, is_mapped: bool) -> bool {
        let mut first_cells = tensor.start / CELL..=(tensor.start + COPY_EVIDENCE) / CELL;
        let pieces = tensor.start / TRANSFER..tensor.end / TRANSFER;
        if tensor.end - tensor.start < TRANSFER || !first_cells.all(|cell| self.has_cell(cell)) {
            return false;
        }
        self.note_use(pieces.start);
        let unread: u64 = self.read.gaps(&pieces).map(|gap| gap.end - gap.start).sum();
        let limit = self.earned.max(if is_mapped { FIRST_ADVANCE } else { 0 });
        self.tensor = pieces.start..tensor.end.div_ceil(TRANSFER).min(pieces.start + 2 * limit);
        std::mem::replace(&mut self.advance, unread.min(limit)) < self.advance
    }

    fn note_use(&mut self, piece: u64) {
        self.first_used = Some(self.first_used.map_or(piece, |first| first.min(piece)));
    }

    /// Forgets the positions of the readers, because they have only visited them.
    pub(crate) fn forget_positions(&mut self) {
        self.cursors.clear();
    }

    /// Returns the bytes that were read in long runs.
    pub(crate) const fn earned_bytes(&self) -> u64 {
        self.earned * TRANSFER
    }

    /// Records a read of `bytes`, which lie in the file and are not empty.
    pub(crate) fn note(&mut self, bytes: &Range<u64>) -> NotedRead {
        let is_repeated =
            self.has_cell(bytes.start / CELL) && self.has_cell((bytes.end - 1) / CELL);
        self.reread_bytes = match is_repeated {
            true => self.reread_bytes + (bytes.end - bytes.start),
            false => 0,
        };
        if self.reread_bytes > NEW_PASS || self.cells.len() > MAX_RECORDED {
            *self = Self::new(self.size, 0);
        }
        let is_jump = self.move_cursor(bytes);
        if is_jump && self.credit() > 0 && !self.fetched.contains(&(bytes.start / TRANSFER)) {
            self.window = self.window.saturating_add(self.window.max(WINDOW_STEP));
        }
        if is_jump && 2 * self.earned >= self.jumps {
            let piece = bytes.start / TRANSFER;
            self.after_jump = piece..piece + (2 * self.earned / self.jumps).min(NEAR);
        }
        // A cell counts with its last byte, and the end of the file completes its piece.
        let end = match bytes.end == self.size {
            true => bytes.end.next_multiple_of(TRANSFER),
            false => bytes.end,
        };
        let mut ends_piece = false;
        for piece in bytes.start / TRANSFER..end.div_ceil(TRANSFER) {
            let bits_before =
                |at: u64| (1_u32 << (at.saturating_sub(piece * TRANSFER).min(TRANSFER) / CELL)) - 1;
            ends_piece |= self.mark(piece, (bits_before(end) - bits_before(bytes.start)) as u16);
        }
        NotedRead {
            is_repeated,
            is_jump,
            ends_piece,
        }
    }

    /// Returns the parts of `bytes` that do not lie in pieces that were read.
    pub(crate) fn unread_parts(&self, bytes: &Range<u64>) -> Vec<Range<u64>> {
        let pieces = bytes.start / TRANSFER..bytes.end.div_ceil(TRANSFER);
        let cut = |gap: Range<u64>| {
            bytes.start.max(gap.start * TRANSFER)..bytes.end.min(gap.end * TRANSFER)
        };
        self.read.gaps(&pieces).map(cut).collect()
    }

    /// Reports whether pieces are to be fetched into memory, beside those of the streams.
    pub(crate) fn wants_memory(&self) -> bool {
        self.window > 0 && self.credit() > 0
    }

    /// Returns the next bytes to fetch into memory: one aligned request of up to `request_len`. The
    /// file may hold `memory` unread bytes. The caller passes what it fetches to [`hold`](Self::hold).
    pub(crate) fn next_for_memory(&self, memory: u64, request_len: u64) -> Option<Range<u64>> {
        let (distance, pieces) = self.nearest_gap(&self.fetched, request_len)?;
        let held = self.held.len() as u64 + (pieces.end - pieces.start);
        let fits = held <= usable(self.window.min(memory / TRANSFER), distance);
        // Guesses that fail may go on only at a small share of what is read.
        let is_worth_it =
            overlap(&pieces, &self.tensor) || self.wasted <= self.useful + self.earned / 16;
        (fits && is_worth_it && self.can_afford(&pieces, distance)).then(|| self.bytes_of(&pieces))
    }

    /// Records that `bytes` are on their way into memory.
    pub(crate) fn hold(&mut self, bytes: &Range<u64>) {
        let pieces = bytes.start / TRANSFER..bytes.end.div_ceil(TRANSFER);
        self.spend(&pieces);
        let held = HeldPiece {
            earned: self.earned,
            jumps: self.jumps,
        };
        for piece in pieces.clone() {
            if !self.is_used(piece) {
                self.held.insert(piece, held);
            }
        }
        self.fetched.insert(pieces);
    }

    /// Returns the next bytes that a node is to fill, within one block, and spends credit on them.
    pub(crate) fn take_for_nodes(&mut self, block_len: u64) -> Option<Range<u64>> {
        let (distance, pieces) = self.nearest_gap(&self.requested, block_len)?;
        let is_due = self.credit() > 0
            && self.spent <= self.credit() + NEAR
            && overlap(&pieces, &self.after_jump);
        (is_due || self.can_afford(&pieces, distance)).then(|| {
            self.spend(&pieces);
            self.bytes_of(&pieces)
        })
    }

    /// Returns the credit in bytes that is left when the whole file is requested; 0 before that.
    pub(crate) fn spare_bytes(&self) -> u64 {
        match self.requested.gaps(&(0..self.pieces())).next() {
            Some(_) => 0,
            None => self.earned.saturating_sub(self.spent) * TRANSFER,
        }
    }

    /// Gives up a held piece, and returns its bytes: the oldest if twice `memory` bytes were read
    /// while it was not, or else the farthest if the tensor that is being copied needs its room.
    pub(crate) fn take_overdue(&mut self, memory: u64) -> Option<Range<u64>> {
        let (&oldest, held) = self.held.front()?;
        let lacking = self
            .fetched
            .gaps(&self.tensor)
            .map(|gap| gap.end - gap.start)
            .sum::<u64>();
        let piece = if self.earned - held.earned > 2 * memory / TRANSFER {
            oldest
        } else if lacking > 0 && self.held.len() as u64 + lacking > memory / TRANSFER {
            let others = self.held.keys().filter(|it| !self.tensor.contains(it));
            *others.max_by_key(|it| it.abs_diff(self.tensor.start))?
        } else {
            return None;
        };
        self.held.remove(&piece);
        self.wasted += 1;
        self.fetched.remove(piece..piece + 1);
        Some(self.bytes_of(&(piece..piece + 1)))
    }

    /// Forgets the readers and the held pieces, because the file is closed. Their credit stays spent.
    pub(crate) fn close(&mut self) {
        self.cursors.clear();
        self.wasted += self.held.len() as u64;
        for (piece, _) in self.held.drain() {
            self.fetched.remove(piece..piece + 1);
        }
    }

    /// Returns the most pieces on which credit may be spent.
    fn credit(&self) -> u64 {
        let is_shuffled =
            self.spread.is_shuffled() && self.earned >= self.pieces() / SHUFFLED_DIVISOR;
        let bonus = if is_shuffled { self.earned * 3 / 4 } else { 0 };
        let threshold = if self.granted > self.threshold {
            0
        } else {
            self.threshold
        };
        match self.earned + self.advance > threshold {
            // Each piece of the advance pays for itself, and earns another.
            true => (self.earned + bonus + self.granted + 2 * self.advance).min(MAX_CREDIT),
            false => 0,
        }
    }

    fn can_afford(&self, pieces: &Range<u64>, distance: u64) -> bool {
        let cost = self.cost(pieces);
        self.credit() > 0 && (cost == 0 || self.spent + cost <= usable(self.credit(), distance))
    }

    fn cost(&self, pieces: &Range<u64>) -> u64 {
        let new = self.requested.gaps(pieces).flatten();
        new.filter(|piece| !self.is_used(*piece)).count() as u64
    }

    fn spend(&mut self, pieces: &Range<u64>) {
        self.spent += self.cost(pieces);
        self.requested.insert(pieces.clone());
    }

    /// Returns the pieces outside of `covered` that are nearest to a reader, within one aligned
    /// request of `request_len` bytes, and their distance. Pieces behind a reader count as farther.
    fn nearest_gap(&self, covered: &RangeSet<u64>, request_len: u64) -> Option<(u64, Range<u64>)> {
        let candidates = self.cursors.iter().flat_map(|&Cursor { piece, .. }| {
            let around = covered.get(&piece).cloned().unwrap_or(piece..piece);
            let after = (around.end < self.pieces()).then(|| (around.end - piece, around.end));
            let before = around
                .start
                .checked_sub(1)
                .filter(|it| !covered.contains(it));
            let distance_back = |it| match self.first_used.is_some_and(|first| it < first) {
                true => self.pieces() + piece - it,
                false => NEAR + 2 * (piece - it),
            };
            after
                .into_iter()
                .chain(before.map(|it| (distance_back(it), it)))
        });
        let is_next = |piece: &u64| self.tensor.contains(piece) || self.after_jump.contains(piece);
        let (distance, nearest) =
            candidates.min_by_key(|(distance, piece)| (!is_next(piece), *distance))?;
        let distance = if is_next(&nearest) { 0 } else { distance };
        let count = 1 << (request_len / TRANSFER).max(1).ilog2();
        let first = nearest - nearest % count;
        let request = first..self.pieces().min(first + count);
        let gap = covered.gaps(&request).find(|gap| gap.contains(&nearest))?;
        Some((distance, gap))
    }

    /// Moves the cursor that the read of `bytes` continues. Returns true if it needs a new one.
    fn move_cursor(&mut self, bytes: &Range<u64>) -> bool {
        self.reads += 1;
        let moved = Cursor {
            piece: (bytes.end - 1) / TRANSFER,
            used: self.reads,
        };
        let before = self.cursors.len();
        self.cursors
            .retain(|it| it.piece.abs_diff(bytes.start / TRANSFER) > 1);
        let is_jump = self.cursors.len() == before;
        self.cursors.retain(|it| it.used + CURSOR_LIFE > moved.used);
        if self.cursors.len() == MAX_CURSORS {
            self.cursors.remove(0);
        }
        self.cursors.push(moved);
        self.jumps += u64::from(is_jump);
        is_jump
    }

    /// Records that these `cells` of `piece` were read. Returns true if they complete it.
    fn mark(&mut self, piece: u64, cells: u16) -> bool {
        if cells == 0 {
            return false;
        }
        let known = self.cells.entry(piece).or_default();
        let before = *known;
        *known |= cells;
        if is_half(before | cells) && !is_half(before) {
            self.spent -= u64::from(self.requested.contains(&piece));
            let held = self.held.remove(&piece);
            self.useful += u64::from(held.is_some_and(|it| it.jumps < self.jumps));
        }
        if before == u16::MAX || before | cells != u16::MAX {
            return false;
        }
        // A neighbour that was alone so far counts now, too.
        let run_at = |piece| self.read.get(&piece).map_or(0, |run| run.end - run.start);
        let runs = [run_at(piece.wrapping_sub(1)), run_at(piece + 1)];
        self.earned +=
            u64::from(runs != [0, 0]) + runs.iter().filter(|len| **len == 1).count() as u64;
        if runs != [0, 0] {
            self.note_use(piece - runs[0]);
            self.spread.note(piece, self.pieces());
        }
        for set in [&mut self.read, &mut self.fetched, &mut self.requested] {
            set.insert(piece..piece + 1);
        }
        true
    }

    fn has_cell(&self, cell: u64) -> bool {
        let per_piece = u64::from(u16::BITS);
        self.cells
            .get(&(cell / per_piece))
            .is_some_and(|cells| cells >> (cell % per_piece) & 1 == 1)
    }

    /// Reports whether enough of `piece` was read to pay for its fetch.
    fn is_used(&self, piece: u64) -> bool {
        self.cells.get(&piece).copied().is_some_and(is_half)
    }

    const fn pieces(&self) -> u64 {
        self.size.div_ceil(TRANSFER)
    }

    fn bytes_of(&self, pieces: &Range<u64>) -> Range<u64> {
        pieces.start * TRANSFER..self.size.min(pieces.end * TRANSFER)
    }
}

fn overlap(a: &Range<u64>, b: &Range<u64>) -> bool {
    a.start.max(b.start) < a.end.min(b.end)
}

const fn is_half(cells: u16) -> bool {
    cells.count_ones() >= u16::BITS / 2
}

/// Returns the part of `limit` that a piece at this `distance` from its reader may use.
fn usable(limit: u64, distance: u64) -> u64 {
    match distance <= NEAR {
        true => limit,
        false => limit - (limit / 4).min(2 * NEAR),
    }
}

#[cfg(test)]
mod tests;
