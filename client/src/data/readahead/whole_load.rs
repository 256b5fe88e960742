//! Fetches all of a model, or of a file that is read in no order, and says which pieces are next.
//!
//! A loader copies hundreds of tensors or samples, perhaps in several threads. All these streams are too
//! short to earn a window, but together they read everything. So a load requests all pieces, those
//! nearest to the readers first. As many as fit come into memory, and nodes fill those beyond.
//!
//! Positions and amounts count pieces of [`TRANSFER`] bytes, unless they are called bytes.

mod read_map;
mod tensor_starts;
mod tensors;

use std::collections::BTreeMap;
use std::ops::Range;

use hashlink::LinkedHashMap;
use rangemap::RangeSet;

use super::file_plan::PlanStep;
use super::{SHARD_SPAN, ShardRange};
use crate::data::fetch::FetchMode;
use crate::data::memory::StreamId;
use crate::pieces::TRANSFER;
use read_map::{CELL, ReadMap};
use tensors::TensorReads;

const SHARD_PIECES: u64 = SHARD_SPAN / TRANSFER;

/// Most readers whose positions are followed, and the reads of others after which one is forgotten.
const MAX_CURSORS: usize = 32;
const CURSOR_LIFE: u64 = 64;

/// Distance that is added for a piece behind a reader.
const BEHIND: u64 = 8;

/// Smallest growth of the window when a reader jumps to a piece that was not fetched.
const WINDOW_STEP: u64 = 16;

/// Bytes that are read again in a row before that counts as a new pass over the file.
const NEW_PASS: u64 = 2 * TRANSFER;

/// Most records of what was read. Beyond them a new pass begins.
const MAX_RECORDS: usize = 1 << 16;

/// The files of a plan that may be fetched whole, and their load.
#[derive(Debug, Default)]
pub(super) struct WholeLoad {
    /// The holder of the pieces that it fetches.
    pub(super) id: StreamId,
    files: BTreeMap<u64, TensorReads>,
    is_loading: bool,
    /// True if the reads of tensors have begun the load.
    is_model: bool,
    read: ReadMap,
    reread_bytes: u64,
    /// True once more was read again in a row than an unread part of one cell accounts for.
    is_reread: bool,
    /// The pieces that were neither read whole nor requested for memory.
    unfetched: RangeSet<u64>,
    /// The unfetched pieces that no node was asked for.
    unrequested: RangeSet<u64>,
    /// The unread pieces in memory, the oldest first, with the number of pieces that were read whole before their request.
    held: LinkedHashMap<u64, u64>,
    cursors: Vec<Cursor>,
    reads: u64,
    /// The tensor of a model that is being copied. It is fetched first.
    tensor: Range<u64>,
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

/// The meaning of a read for the load.
#[derive(Debug, Default)]
pub(super) struct LoadRead {
    /// True if the load has fetched its bytes for it. A reader that comes behind another one, or
    /// for which the load has no memory, needs a stream.
    pub(super) is_part_of_load: bool,
    /// True if the read may only look at the header or the start of a tensor.
    pub(super) is_visit: bool,
    /// True if the load may want more than before.
    pub(super) has_moved: bool,
}

impl WholeLoad {
    /// Adds the file `path` of `size` bytes, which is not empty, as a new `shard`.
    pub(super) fn add_file(&mut self, shard: u64, path: &str, size: u64) {
        let place = shard * SHARD_SPAN..shard * SHARD_SPAN + size;
        self.unfetched.insert(pieces_of(&place));
        self.unrequested.insert(pieces_of(&place));
        self.files.insert(shard, TensorReads::new(path, place));
    }

    /// Begins the load with this `read`, in a file of `size` bytes that need not have tensors.
    pub(super) fn begin(&mut self, read: &ShardRange, size: u64) {
        if !self.files.contains_key(&read.shard) {
            self.add_file(read.shard, "", size);
        }
        self.is_loading = true;
        move_cursor(&mut self.cursors, self.reads, &read.in_plan());
    }

    pub(super) const fn is_loading(&self) -> bool {
        self.is_loading
    }

    /// Records a `read` that lies in its file and is not empty, and fetches the visits that follow
    /// it. A load begins only if it `may_load`.
    pub(super) fn on_read(
        &mut self,
        read: &ShardRange,
        is_new_handle: bool,
        may_load: bool,
        step: &mut PlanStep<'_>,
    ) -> LoadRead {
        let is_watched = |file: &TensorReads| self.is_loading || file.may_have_tensors();
        if !self.files.get(&read.shard).is_some_and(is_watched) {
            return LoadRead::default();
        }
        let bytes = read.in_plan();
        let is_repeated = self.read.covers(&bytes);
        self.reread_bytes = match is_repeated {
            true => self.reread_bytes + (bytes.end - bytes.start),
            false => 0,
        };
        self.is_reread |= self.reread_bytes > CELL;
        if self.reread_bytes > NEW_PASS || self.read.records() > MAX_RECORDS {
            self.begin_anew(step);
        }
        let piece = bytes.start / TRANSFER;
        let was_evicted = !is_repeated && self.held.contains_key(&piece) && step.host.is_miss();
        if was_evicted {
            self.forget_held(step);
        }
        let is_miss = self.unfetched.contains(&piece);
        let mut has_moved = self.mark(read.shard, bytes.clone()) || was_evicted;
        let file = self.files.get_mut(&read.shard).expect("it was found above");
        let peek = |range| step.host.peek(range);
        let map = &self.read;
        let seen = file.note(&read.bytes, map, is_new_handle, self.is_loading, peek);
        if seen.shows_load && may_load && !self.is_loading {
            self.is_loading = true;
            self.is_model = true;
            // After the visits, the copies begin at the first tensor.
            let first = step.base..step.base + 1;
            move_cursor(
                &mut self.cursors,
                self.reads,
                if seen.is_visit { &first } else { &bytes },
            );
            has_moved = true;
        }
        for visit in seen.next_visits {
            if step.affordable_end(&visit) == visit.end {
                step.fetch(visit, FetchMode::planned_part(None));
            }
        }
        if !self.is_loading {
            return LoadRead::default();
        }
        // Streams do not hear of the reads that the load has served, and would fetch those bytes again.
        if let Some(next) = self.read.next_whole(bytes.end).filter(|_| !self.is_reread) {
            step.end = step.end.min(next);
        }
        if let Some(tensor) = seen.copied {
            has_moved |= std::mem::replace(&mut self.tensor, pieces_of(&tensor)) != self.tensor;
        }
        if !seen.is_visit {
            self.reads += 1;
            if move_cursor(&mut self.cursors, self.reads, &bytes) {
                has_moved = true;
                if is_miss {
                    self.window = self.window.saturating_add(self.window.max(WINDOW_STEP));
                }
            }
        }
        LoadRead {
            is_part_of_load: !is_repeated && !is_miss,
            is_visit: seen.is_visit,
            has_moved,
        }
    }

    /// See [`FilePlan::next_for_memory`](super::file_plan::FilePlan::next_for_memory).
    pub(super) fn next_for_memory(
        &self,
        memory: u64,
        lead: u64,
        request_len: u64,
    ) -> Option<ShardRange> {
        let pieces = self.nearest(&self.unfetched, request_len)?;
        // Memory that is used again and again is faster than new memory, so no more is taken than helps.
        let window = self.window.max(lead / TRANSFER);
        let held = self.held.len() as u64 + (pieces.end - pieces.start);
        (held <= window.min(memory / TRANSFER)).then(|| self.bytes_of(&pieces))
    }

    /// Records that `range` is on its way into memory.
    pub(super) fn hold(&mut self, range: &ShardRange) {
        let pieces = pieces_of(&range.in_plan());
        for piece in pieces.clone().filter(|piece| !self.read.is_used(*piece)) {
            self.held.insert(piece, self.read.whole_pieces());
        }
        self.mark_present(pieces);
    }

    /// See [`FilePlan::next_for_nodes`](super::file_plan::FilePlan::next_for_nodes).
    pub(super) fn next_for_nodes(&self, block_len: u64) -> Option<ShardRange> {
        Some(self.bytes_of(&self.nearest(&self.unrequested, block_len)?))
    }

    /// Records that a node was asked to fill `range`.
    pub(super) fn request(&mut self, range: &ShardRange) {
        self.unrequested.remove(pieces_of(&range.in_plan()));
    }

    /// See [`FilePlan::decline`](super::file_plan::FilePlan::decline).
    pub(super) fn decline(&mut self, range: &ShardRange) -> bool {
        let declined = Vec::from_iter(within(&self.unfetched, pieces_of(&range.in_plan())));
        self.unrequested.extend(declined.iter().cloned());
        !declined.is_empty()
    }

    /// Gives up a held piece, and returns its bytes: the oldest if twice `memory` bytes were read
    /// while it was not, or else the latest if the tensor that is being copied needs its room.
    pub(super) fn take_overdue(&mut self, memory: u64) -> Option<ShardRange> {
        let (&oldest, requested_at) = self.held.front()?;
        let lacking = within(&self.unfetched, self.tensor.clone());
        let lacking: u64 = lacking.map(|it| it.end - it.start).sum();
        let piece = if self.read.whole_pieces() - requested_at > 2 * memory / TRANSFER {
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

    /// Forgets the held pieces, because they were evicted. They are fetched again.
    fn forget_held(&mut self, step: &mut PlanStep<'_>) {
        for (piece, _) in self.held.drain() {
            self.unfetched.insert(piece..piece + 1);
            step.ledger
                .write_off(&(piece * TRANSFER..(piece + 1) * TRANSFER));
        }
    }

    /// Returns the first run of unread bytes that were requested behind the byte `at` of `shard`,
    /// and lie within `lead` bytes of it. `None` unless the loader of a model reads there.
    pub(super) fn requested_behind(&self, shard: u64, at: u64, lead: u64) -> Option<Range<u64>> {
        let file = self.files.get(&shard).filter(|_| self.is_model)?;
        let piece = (file.place.start + at) / TRANSFER;
        self.cursors
            .iter()
            .find(|it| it.piece.abs_diff(piece) <= 1)?;
        let near = piece + 1..pieces_of(&file.place).end.min(piece + 1 + lead / TRANSFER);
        let unread = self.read.first_unread(&near)?;
        let unrequested = within(&self.unrequested, unread.clone()).next();
        let pieces = unread.start..unrequested.map_or(unread.end, |it| it.start);
        (!pieces.is_empty()).then(|| self.bytes_of(&pieces).bytes)
    }

    /// Returns the shard of the latest reader.
    pub(super) fn present_shard(&self) -> Option<u64> {
        Some(self.cursors.last()?.piece / SHARD_PIECES)
    }

    /// Ends the load, and forgets what was read.
    fn begin_anew(&mut self, step: &mut PlanStep<'_>) {
        if self.is_loading {
            step.host.release(self.id);
        }
        let mut all = RangeSet::new();
        for file in self.files.values() {
            all.insert(pieces_of(&file.place));
        }
        *self = Self {
            id: self.id,
            files: std::mem::take(&mut self.files),
            unfetched: all.clone(),
            unrequested: all,
            ..Self::default()
        };
    }

    /// Returns the start of the first shard that a loader has not left, as a byte of the plan.
    pub(super) fn hindmost_shard(&self) -> u64 {
        let shards = self.cursors.iter().map(|it| it.piece / SHARD_PIECES);
        shards.min().unwrap_or(0) * SHARD_SPAN
    }

    /// Returns the pieces of `wanted` that are nearest to a reader, within one aligned request of
    /// `request_len` bytes. Those of the tensor that is being copied come first. Pieces behind a
    /// reader count as farther, and those of earlier shards never come.
    fn nearest(&self, wanted: &RangeSet<u64>, request_len: u64) -> Option<Range<u64>> {
        let candidates = self.cursors.iter().flat_map(|&Cursor { piece, .. }| {
            let first = piece - piece % SHARD_PIECES;
            let after = within(wanted, piece..u64::MAX).next().map(|it| it.start);
            let before = within(wanted, first..piece)
                .next_back()
                .map(|it| it.end - 1);
            [
                after.map(|it| (it - piece, it)),
                before.map(|it| (BEHIND + 2 * (piece - it), it)),
            ]
        });
        let (_, _, nearest) = candidates
            .flatten()
            .map(|(distance, piece)| (!self.tensor.contains(&piece), distance, piece))
            .min()?;
        let count = 1 << (request_len / TRANSFER).max(1).ilog2();
        let first = nearest - nearest % count;
        within(wanted, first..first + count).find(|it| it.contains(&nearest))
    }

    /// Records that these `bytes` of the plan were read. Returns true if they complete a piece.
    fn mark(&mut self, shard: u64, mut bytes: Range<u64>) -> bool {
        if bytes.end == self.files[&shard].place.end {
            bytes.end = bytes.end.next_multiple_of(TRANSFER);
        }
        let mut ends_piece = false;
        for piece in pieces_of(&bytes) {
            let became_whole = self.read.mark(piece, &bytes);
            if self.read.is_used(piece) {
                self.held.remove(&piece);
            }
            if became_whole {
                self.mark_present(piece..piece + 1);
                ends_piece = true;
            }
        }
        ends_piece
    }

    /// Records that nobody has to fetch these `pieces` any more.
    fn mark_present(&mut self, pieces: Range<u64>) {
        self.unfetched.remove(pieces.clone());
        self.unrequested.remove(pieces);
    }

    fn bytes_of(&self, pieces: &Range<u64>) -> ShardRange {
        let shard = pieces.start / SHARD_PIECES;
        let place = &self.files[&shard].place;
        let bytes = pieces.start * TRANSFER - place.start
            ..place.end.min(pieces.end * TRANSFER) - place.start;
        ShardRange { shard, bytes }
    }
}

/// Moves the cursor that the read of `bytes` continues, which is read number `used`. Returns true if
/// it needs a new one.
fn move_cursor(cursors: &mut Vec<Cursor>, used: u64, bytes: &Range<u64>) -> bool {
    let before = cursors.len();
    cursors.retain(|it| it.piece.abs_diff(bytes.start / TRANSFER) > 1);
    let is_jump = cursors.len() == before;
    cursors.retain(|it| it.used + CURSOR_LIFE > used);
    if cursors.len() == MAX_CURSORS {
        cursors.remove(0);
    }
    let piece = (bytes.end - 1) / TRANSFER;
    cursors.push(Cursor { piece, used });
    is_jump
}

/// Returns the runs of the members of `set` within `pieces`.
fn within(set: &RangeSet<u64>, pieces: Range<u64>) -> impl DoubleEndedIterator<Item = Range<u64>> {
    let Range { start, end } = pieces;
    let runs = set
        .overlapping(pieces)
        .map(move |it| it.start.max(start)..it.end.min(end));
    runs.filter(|it| !it.is_empty())
}

const fn pieces_of(bytes: &Range<u64>) -> Range<u64> {
    bytes.start / TRANSFER..bytes.end.div_ceil(TRANSFER)
}
