//! Decides what to fetch ahead for all readers of a large file, or of the shards of a model. Pure.
//!
//! A loader copies hundreds of tensors, each in several threads. All these streams are too short to
//! earn a window, but together they read everything. So the plan keeps one account of the pieces
//! that were requested and not read, and spends its [`allowance`] on those nearest to the readers.
//! As many as fit come into memory, and nodes fill those beyond.
//!
//! Shard `n` begins at byte `n * SHARD_SPAN` of the plan, so the next shard is simply further ahead.
//! Positions and amounts count pieces of [`TRANSFER`] bytes, unless they are called bytes.

mod piece_set;
mod read_map;
mod tensors;

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use hashlink::LinkedHashMap;

use super::allowance::{Evidence, allowance};
use crate::pieces::TRANSFER;
use piece_set::PieceSet;
use read_map::ReadMap;
use tensors::TensorReads;

/// The size in bytes that every file of a plan stays below: 64 TiB.
pub(crate) const SHARD_SPAN: u64 = 1 << 46;
const SHARD_PIECES: u64 = SHARD_SPAN / TRANSFER;

/// Long runs count once they have covered one part in this many of the file, or [`SURE_START`].
const START_DIVISOR: u64 = 64;
const SURE_START: u64 = 128;

/// Most readers whose positions are followed, and the reads of others after which one is forgotten.
const MAX_CURSORS: usize = 32;
const CURSOR_LIFE: u64 = 64;

/// Distance up to which a piece counts as needed next. Farther ones leave some room for those.
const NEAR: u64 = 8;

/// Smallest growth of the window when a reader jumps to a piece that was not fetched.
const WINDOW_STEP: u64 = 16;

/// Bytes that are read again in a row before that counts as a new pass over the file.
const NEW_PASS: u64 = 2 * TRANSFER;

/// Most records of what was read. Beyond them the plan begins anew.
const MAX_RECORDS: usize = 1 << 16;

/// Bytes of one file of a plan. A file by itself is shard 0.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ShardRange {
    pub(crate) shard: u64,
    pub(crate) bytes: Range<u64>,
}

/// The read-ahead of one file or model.
#[derive(Debug, Default)]
pub(crate) struct FilePlan {
    files: BTreeMap<u64, TensorReads>,
    prefetches_models: bool,
    /// True once the tensors of a model are read.
    is_loading: bool,
    read: ReadMap,
    reread_bytes: u64,
    /// The pieces that were neither read whole nor requested for memory.
    unfetched: PieceSet,
    /// The unfetched pieces that neither a stream nor a node was asked for.
    unrequested: PieceSet,
    /// For each shard, the number of pieces that were requested and not read.
    unread: BTreeMap<u64, u64>,
    /// The unread pieces in memory, the oldest first, with the long runs at their request.
    held: LinkedHashMap<u64, u64>,
    cursors: Vec<Cursor>,
    reads: u64,
    /// The tensor of a model that is being copied. It is fetched first.
    tensor: Range<u64>,
    /// The long runs up to which there is no allowance.
    threshold: u64,
    /// The unread pieces in memory that the jumps of the readers call for.
    window: u64,
}

/// The position of one reader.
#[derive(Debug, Clone, Copy)]
struct Cursor {
    piece: u64,
    /// The value of `reads` at its last read.
    used: u64,
}

/// The consequences of a read.
#[derive(Debug, Default)]
pub(crate) struct NotedRead {
    /// Short ranges of the same file to fetch at once.
    pub(crate) next_visits: Vec<Range<u64>>,
    /// True if the plan may want more than before.
    pub(crate) has_moved: bool,
    /// True if the plan has forgotten what it held, because a new pass begins.
    pub(crate) begins_anew: bool,
}

impl ShardRange {
    fn pieces(&self) -> Range<u64> {
        let first = self.shard * SHARD_PIECES;
        first + self.bytes.start / TRANSFER..first + self.bytes.end.div_ceil(TRANSFER)
    }
}

impl FilePlan {
    /// Returns a plan for files of about `size` bytes. Long runs earn nothing before `usual_bytes`
    /// are read, after which the readers of similar files have stopped.
    pub(crate) fn new(size: u64, usual_bytes: u64, prefetches_models: bool) -> Self {
        let start = (size / TRANSFER / START_DIVISOR).min(SURE_START);
        Self {
            threshold: start.max(usual_bytes / TRANSFER),
            prefetches_models,
            ..Self::default()
        }
    }

    /// Adds the file `path` of `size` bytes, which is not empty, as a new `shard`.
    pub(crate) fn add_file(&mut self, shard: u64, path: &str, size: u64) {
        let place = shard * SHARD_SPAN..shard * SHARD_SPAN + size;
        self.unfetched.insert(pieces_of(&place));
        self.unrequested.insert(pieces_of(&place));
        self.files.insert(shard, TensorReads::new(path, place));
    }

    /// Records that `shard` has got a further handle.
    pub(crate) fn note_open(&mut self, shard: u64) {
        if let Some(file) = self.files.get_mut(&shard) {
            file.note_open();
        }
    }

    pub(crate) const fn is_loading(&self) -> bool {
        self.is_loading
    }

    /// Records a `read` that lies in its file and is not empty. `ahead` is what its stream proposes,
    /// and afterwards what is to be fetched of that. `peek` returns bytes of the file that are at hand.
    pub(crate) fn on_read(
        &mut self,
        read: &ShardRange,
        ahead: &mut Vec<Range<u64>>,
        peek: impl Fn(Range<u64>) -> Option<Bytes>,
    ) -> NotedRead {
        let base = read.shard * SHARD_SPAN;
        let bytes = base + read.bytes.start..base + read.bytes.end;
        let is_repeated = self.read.covers(&bytes);
        self.reread_bytes = match is_repeated {
            true => self.reread_bytes + (bytes.end - bytes.start),
            false => 0,
        };
        let begins_anew = self.reread_bytes > NEW_PASS || self.read.records() > MAX_RECORDS;
        if begins_anew {
            self.begin_anew();
        }
        let is_miss = self.unfetched.contains(bytes.start / TRANSFER);
        let long_runs = self.read.in_long_runs();
        let mut has_moved = self.mark(read.shard, bytes.clone());
        if !is_repeated {
            self.charge_stream(read.shard, ahead);
        }
        let file = self
            .files
            .get_mut(&read.shard)
            .expect("a file is added before it is read");
        file.note_long_run(read.bytes.start, self.read.in_long_runs() - long_runs);
        let seen = file.note(&read.bytes, &self.read, self.is_loading, peek);
        if seen.shows_load && self.prefetches_models && !self.is_loading {
            self.is_loading = true;
            // Streams may have lacked the memory for what they proposed, so the plan asks for it all.
            self.unrequested = self.unfetched.clone();
            self.unread.clear();
            for piece in self.held.keys() {
                *self.unread.entry(piece / SHARD_PIECES).or_default() += 1;
            }
            self.cursors.clear();
            // After the visits, the copies begin at the first tensor.
            self.move_cursor(&if seen.is_visit {
                base..base + 1
            } else {
                bytes.clone()
            });
            has_moved = true;
        }
        if let Some(tensor) = seen.copied.filter(|_| self.is_loading) {
            has_moved |= std::mem::replace(&mut self.tensor, pieces_of(&tensor)) != self.tensor;
        }
        if !seen.is_visit && self.move_cursor(&bytes) {
            has_moved = true;
            if is_miss && self.allowance() > 0 {
                self.window = self.window.saturating_add(self.window.max(WINDOW_STEP));
            }
        }
        NotedRead {
            next_visits: seen.next_visits,
            begins_anew,
            has_moved,
        }
    }

    /// Reports whether pieces are to be fetched into memory, beside those of the streams.
    pub(crate) fn wants_memory(&self) -> bool {
        self.is_loading || (self.window > 0 && self.allowance() > 0)
    }

    /// Returns the next bytes to fetch into memory: one aligned request of up to `request_len`. The
    /// plan may hold `memory` unread bytes, and keeps the source busy with `lead` of them. The
    /// caller passes what it fetches to [`hold`](Self::hold).
    pub(crate) fn next_for_memory(
        &self,
        memory: u64,
        lead: u64,
        request_len: u64,
    ) -> Option<ShardRange> {
        let (distance, pieces) = self.nearest(&self.unfetched, request_len)?;
        // Memory that is used again and again is faster than new memory, so no more is taken than helps.
        let window = self
            .window
            .max(if self.is_loading { lead / TRANSFER } else { 0 });
        let held = self.held.len() as u64 + (pieces.end - pieces.start);
        let fits = held <= usable(window.min(memory / TRANSFER), distance);
        (fits && self.can_afford(&pieces, usable(self.allowance(), distance)))
            .then(|| self.bytes_of(&pieces))
    }

    /// Records that `range` is on its way into memory.
    pub(crate) fn hold(&mut self, range: &ShardRange) {
        self.charge(range.pieces());
        for piece in range.pieces().filter(|piece| !self.read.is_used(*piece)) {
            self.held.insert(piece, self.read.in_long_runs());
        }
        self.unfetched.remove(range.pieces());
    }

    /// Returns the next bytes that a node is to fill, within one block. The nodes have `room` for
    /// so many unread bytes. The caller passes what it asks for to [`request`](Self::request).
    pub(crate) fn next_for_nodes(&self, block_len: u64, room: u64) -> Option<ShardRange> {
        let (distance, pieces) = self.nearest(&self.unrequested, block_len)?;
        let limit = usable(self.allowance().min(room / TRANSFER), distance);
        self.can_afford(&pieces, limit)
            .then(|| self.bytes_of(&pieces))
    }

    /// Records that a node was asked to fill `range`.
    pub(crate) fn request(&mut self, range: &ShardRange) {
        self.charge(range.pieces());
    }

    /// Records that a node has declined to fill `range`. Returns true if the plan will ask again,
    /// which it does unless the range is on its way into memory.
    pub(crate) fn decline(&mut self, range: &ShardRange) -> bool {
        let mut asks_again = false;
        for piece in range.pieces() {
            if self.unfetched.contains(piece) && !self.unrequested.contains(piece) {
                *self.unread_at(piece) -= u64::from(!self.read.is_used(piece));
                self.unrequested.insert(piece..piece + 1);
                asks_again = true;
            }
        }
        asks_again
    }

    /// Gives up a held piece, and returns its bytes: the oldest if twice `memory` bytes were read
    /// while it was not, or else the latest if the tensor that is being copied needs its room.
    pub(crate) fn take_overdue(&mut self, memory: u64) -> Option<ShardRange> {
        let (&oldest, requested_at) = self.held.front()?;
        let lacking = self
            .unfetched
            .within(&self.tensor)
            .map(|it| it.end - it.start)
            .sum::<u64>();
        let piece = if self.read.in_long_runs() - requested_at > 2 * memory / TRANSFER {
            oldest
        } else if lacking > 0 && self.held.len() as u64 + lacking > memory / TRANSFER {
            *self.held.keys().rfind(|it| !self.tensor.contains(it))?
        } else {
            return None;
        };
        self.held.remove(&piece);
        self.unfetched.insert(piece..piece + 1);
        Some(self.bytes_of(&(piece..piece + 1)))
    }

    /// Forgets the held pieces, because their fetches were cancelled. They stay in the account, and
    /// count again if they are requested again.
    pub(crate) fn drop_held(&mut self) {
        self.cursors.clear();
        for (piece, _) in self.held.drain() {
            self.unrequested.insert(piece..piece + 1);
            self.unfetched.insert(piece..piece + 1);
        }
    }

    /// Returns the shard of the latest reader.
    pub(crate) fn present_shard(&self) -> Option<u64> {
        Some(self.cursors.last()?.piece / SHARD_PIECES)
    }

    fn begin_anew(&mut self) {
        let mut all = PieceSet::default();
        for file in self.files.values_mut() {
            file.forget_runs();
            all.insert(pieces_of(&file.place));
        }
        *self = Self {
            files: std::mem::take(&mut self.files),
            prefetches_models: self.prefetches_models,
            threshold: self.threshold.min(SURE_START),
            unfetched: all.clone(),
            unrequested: all,
            ..Self::default()
        };
    }

    /// Returns the most pieces that may be requested and not read.
    fn allowance(&self) -> u64 {
        let evidence = match self.is_loading {
            true => Evidence::Model,
            false if self.read.in_long_runs() > self.threshold => Evidence::LongRuns,
            false => return 0,
        };
        allowance(evidence, self.read.in_long_runs() * TRANSFER) / TRANSFER
    }

    fn can_afford(&self, pieces: &Range<u64>, limit: u64) -> bool {
        let cost = self.cost(pieces);
        limit > 0 && (cost == 0 || self.unread_ahead() + cost <= limit)
    }

    /// Returns the number of unread pieces, without those of the shards that all loaders have left.
    fn unread_ahead(&self) -> u64 {
        let hindmost = self.cursors.iter().map(|it| it.piece / SHARD_PIECES).min();
        let first = hindmost.filter(|_| self.is_loading).unwrap_or(0);
        self.unread.range(first..).map(|(_, pieces)| pieces).sum()
    }

    /// Returns the account of the shard that has `piece`.
    fn unread_at(&mut self, piece: u64) -> &mut u64 {
        self.unread.entry(piece / SHARD_PIECES).or_default()
    }

    fn cost(&self, pieces: &Range<u64>) -> u64 {
        let new = self.unrequested.within(pieces).flatten();
        new.filter(|piece| !self.read.is_used(*piece)).count() as u64
    }

    fn charge(&mut self, pieces: Range<u64>) {
        if !pieces.is_empty() {
            *self.unread_at(pieces.start) += self.cost(&pieces);
            self.unrequested.remove(pieces);
        }
    }

    /// Counts the read-ahead of a stream as requested. Removes from it what was read already: the
    /// kernel has those pages, and will not ask again.
    fn charge_stream(&mut self, shard: u64, ahead: &mut Vec<Range<u64>>) {
        for bytes in std::mem::take(ahead) {
            let proposed = ShardRange { shard, bytes };
            for pieces in self.read.unread(&proposed.pieces()) {
                let unread = self.bytes_of(&pieces).bytes;
                let part =
                    unread.start.max(proposed.bytes.start)..unread.end.min(proposed.bytes.end);
                let first = shard * SHARD_PIECES;
                if !self.is_loading {
                    self.charge(first + part.start.div_ceil(TRANSFER)..first + part.end / TRANSFER);
                }
                ahead.push(part);
            }
        }
    }

    /// Returns the pieces of `wanted` that are nearest to a reader, within one aligned request of
    /// `request_len` bytes, and their distance. Pieces behind a reader count as farther, those
    /// before the first long run come last in their file, and earlier shards never.
    fn nearest(&self, wanted: &PieceSet, request_len: u64) -> Option<(u64, Range<u64>)> {
        let candidates = self.cursors.iter().flat_map(|&Cursor { piece, .. }| {
            let first = piece - piece % SHARD_PIECES;
            let end = if self.is_loading {
                u64::MAX
            } else {
                first + SHARD_PIECES
            };
            let after = wanted.first_from(piece).filter(|it| *it < end);
            let before = wanted.last_before(piece).filter(|it| *it >= first);
            let distance_back = |it| match self.read.span().is_none_or(|runs| it < runs.start) {
                true => SHARD_PIECES / 2 + piece - it,
                false => NEAR + 2 * (piece - it),
            };
            [
                after.map(|it| (it - piece, it)),
                before.map(|it| (distance_back(it), it)),
            ]
        });
        let (is_later, distance, nearest) = candidates
            .flatten()
            .map(|(distance, piece)| (!self.tensor.contains(&piece), distance, piece))
            .min()?;
        let count = 1 << (request_len / TRANSFER).max(1).ilog2();
        let first = nearest - nearest % count;
        let pieces = wanted
            .within(&(first..first + count))
            .find(|it| it.contains(&nearest))?;
        Some((if is_later { distance } else { 0 }, pieces))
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
        is_jump
    }

    /// Records that these `bytes` of the plan were read. Returns true if they complete a piece.
    fn mark(&mut self, shard: u64, mut bytes: Range<u64>) -> bool {
        if bytes.end == self.files[&shard].place.end {
            bytes.end = bytes.end.next_multiple_of(TRANSFER);
        }
        let mut ends_piece = false;
        for piece in pieces_of(&bytes) {
            let marked = self.read.mark(piece, &bytes);
            if marked.became_used {
                *self.unread_at(piece) -= u64::from(!self.unrequested.contains(piece));
                self.held.remove(&piece);
            }
            if marked.became_whole {
                self.unfetched.remove(piece..piece + 1);
                self.unrequested.remove(piece..piece + 1);
                ends_piece = true;
            }
        }
        ends_piece
    }

    fn bytes_of(&self, pieces: &Range<u64>) -> ShardRange {
        let shard = pieces.start / SHARD_PIECES;
        let place = &self.files[&shard].place;
        let bytes = pieces.start * TRANSFER - place.start
            ..place.end.min(pieces.end * TRANSFER) - place.start;
        ShardRange { shard, bytes }
    }
}

const fn pieces_of(bytes: &Range<u64>) -> Range<u64> {
    bytes.start / TRANSFER..bytes.end.div_ceil(TRANSFER)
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
