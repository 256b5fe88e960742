//! The planner of one file, or of the shards of a model, for all handles together.
//!
//! Processes that map one file share its pages, so each of their handles sees only some of the
//! reads. Each read goes to the [streams](super::streams), unless the
//! [load](super::whole_load) of the whole file has fetched it. Whatever they propose is paid from one [`Ledger`].

use std::ops::Range;
use std::sync::Arc;

use super::coverage::Coverage;
use super::ledger::Ledger;
use super::record::DirectoryRecord;
use super::skips::SkipRun;
use super::streams::{StreamLimits, Streams};
use super::strided::Strides;
use super::whole_load::WholeLoad;
use super::{MAX_UNREAD, PlanHost, SHARD_SPAN, ShardRange};
use crate::data::fetch::FetchMode;
use crate::data::memory::{FetchReason, StreamId};

pub(super) const STREAM_LIMITS: StreamLimits = StreamLimits {
    count: 2048,
    min_len: 0,
    wide_gap: 256 << 10,
};

/// The facts about its client that a plan needs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PlanSettings {
    /// The size of the memory tier in bytes.
    pub(crate) memory: u64,
    pub(crate) block_len: u64,
    /// True if its files are large enough for a model.
    pub(crate) may_have_tensors: bool,
    /// False if the mount has turned loads off.
    pub(crate) may_load: bool,
}

#[derive(Debug)]
pub(crate) struct FilePlan {
    settings: PlanSettings,
    ledger: Ledger,
    streams: Streams,
    /// The shard and the end of the latest stream with blocks for the nodes to fill.
    filling: Option<(u64, u64)>,
    coverage: Coverage,
    load: WholeLoad,
    /// The handle that was closed last. The next one goes on with its jumps.
    closed_reader: Option<PlanReader>,
}

/// One handle, as its plan sees it.
#[derive(Debug, Default)]
pub(crate) struct PlanReader {
    id: StreamId,
    /// The bytes that it has said it will read in order. It reads none beyond them.
    announced: Option<Range<u64>>,
    /// The end and the length of the stream of its last read.
    last_stream: Option<(u64, u64)>,
    strides: Strides,
    skips: SkipRun,
    /// False while none of its streams has to hear of its close.
    needs_close: bool,
    /// True if it goes on for a handle that was closed.
    is_reopened: bool,
    has_read: bool,
}

/// The consequences of a read.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NotedRead {
    /// The manner in which the read itself is to be fetched.
    pub(crate) mode: FetchMode,
    /// True if there may be more to fetch for a load, or more for the nodes to fill.
    pub(crate) has_moved: bool,
}

/// The means of a guess during one read. Positions are bytes of the plan.
pub(super) struct PlanStep<'a> {
    pub(super) ledger: &'a mut Ledger,
    pub(super) host: &'a mut dyn PlanHost,
    /// The start and the end of the file.
    pub(super) base: u64,
    pub(super) file_end: u64,
    /// The position beyond which the reader reads nothing.
    pub(super) end: u64,
    pub(super) block_len: u64,
    /// True if the reader has announced these bytes. Such a hint costs nothing.
    pub(super) is_announced: bool,
    /// True if the bytes of the read were requested ahead.
    pub(super) is_foreseen: bool,
}

impl PlanStep<'_> {
    /// Returns the position up to which `range` could be paid for now.
    pub(super) fn affordable_end(&self, range: &Range<u64>) -> u64 {
        match self.is_announced {
            true => range.end,
            false => self.ledger.affordable_end(range),
        }
    }

    /// Pays for `range`, and starts to fetch it. Returns the position at which funds or memory ran out.
    pub(super) fn fetch(&mut self, range: Range<u64>, mode: FetchMode) -> u64 {
        let mut fetch = |range: Range<u64>| {
            let in_file = range.start - self.base..range.end - self.base;
            (self.base + self.host.fetch(in_file, mode)).clamp(range.start, range.end)
        };
        match self.is_announced {
            true => fetch(range),
            false => self.ledger.pay(range, fetch),
        }
    }
}

impl FilePlan {
    /// Returns a plan without files, for the directory with this `record`.
    pub(crate) fn new(record: Arc<DirectoryRecord>, settings: PlanSettings) -> Self {
        Self {
            settings,
            ledger: Ledger::new(record),
            streams: Streams::new(STREAM_LIMITS),
            filling: None,
            coverage: Coverage::default(),
            load: WholeLoad::default(),
            closed_reader: None,
        }
    }

    /// Adds the file `path` of `size` bytes, which is not empty, as a new `shard`.
    pub(crate) fn add_file(&mut self, shard: u64, path: &str, size: u64) {
        if self.settings.may_have_tensors {
            self.load.add_file(shard, path, size);
        }
    }

    /// Returns the state of a further handle, which will read the `announced` bytes in order.
    pub(crate) fn open_reader(&mut self, announced: Option<Range<u64>>) -> PlanReader {
        let closed = self.closed_reader.take_if(|_| announced.is_none());
        closed.unwrap_or_else(|| PlanReader {
            announced,
            ..PlanReader::default()
        })
    }

    pub(crate) const fn is_loading(&self) -> bool {
        self.load.is_loading()
    }

    /// Returns the holder of the pieces that a load fetches.
    pub(crate) const fn load_id(&self) -> StreamId {
        self.load.id
    }

    /// Records a `read` of `reader`, which is not empty and lies in its file of `size` bytes, and
    /// has `host` fetch what follows from it.
    pub(crate) fn on_read(
        &mut self,
        reader: &mut PlanReader,
        read: &ShardRange,
        size: u64,
        host: &mut dyn PlanHost,
    ) -> NotedRead {
        let bytes = read.in_plan();
        let base = read.shard * SHARD_SPAN;
        let announced = reader.announced.as_ref();
        let step = &mut PlanStep {
            is_foreseen: self.ledger.note_read(&bytes),
            ledger: &mut self.ledger,
            host,
            base,
            file_end: base + size,
            end: base + announced.map_or(size, |it| it.end.clamp(read.bytes.end, size)),
            block_len: self.settings.block_len,
            is_announced: announced.is_some_and(|it| it.contains(&read.bytes.start)),
        };
        if read.bytes.end == size {
            step.ledger.pay_out_savings();
        }
        self.coverage.note_read(read, size);
        let is_new_handle = !std::mem::replace(&mut reader.has_read, true);
        let seen = (self.load).on_read(read, is_new_handle, self.settings.may_load, step);
        if seen.is_part_of_load {
            let mode = FetchMode {
                isolated: seen.is_visit,
                holder: (!seen.is_visit).then_some(self.load.id),
                reason: FetchReason::Read,
            };
            let has_moved = seen.has_moved;
            return NotedRead { mode, has_moved };
        }
        let mut stride = None;
        if !step.is_announced && self.streams.is_jump(&bytes) {
            let (last_end, last_len) = reader.last_stream.unwrap_or_default();
            // A read within a window has only overtaken others.
            let is_new = !step.is_foreseen;
            if is_new {
                self.streams.note_left(last_end, &step.ledger.record);
                let len = bytes.end - bytes.start;
                // Pieces that are read in no order must all stay in memory.
                let may_begin = self.settings.may_load && size <= self.settings.memory / 2;
                if may_begin
                    && !self.load.is_loading()
                    && step.host.is_miss()
                    && self.coverage.note_jump(len, size, &step.ledger.record)
                {
                    self.load.begin(read, size);
                }
            }
            stride = reader.strides.note(&read.bytes, last_len, is_new, step);
            if let Some(blocks) = reader.skips.note(read.bytes.start, step.block_len) {
                step.host.fill_free_room(blocks.start..blocks.end.min(size));
            }
        }
        let stream = self.streams.note(&bytes, reader.id, step);
        reader.last_stream = Some((stream.end, stream.len));
        reader.needs_close |= stream.needs_close;
        if stream.wants_fills {
            self.filling = Some((read.shard, stream.end));
        }
        NotedRead {
            mode: FetchMode {
                holder: stream.mode.holder.or(stride),
                ..stream.mode
            },
            has_moved: stream.wants_fills || seen.has_moved,
        }
    }

    /// Records that `reader` is closed. Returns the holders whose read-ahead nobody needs any more.
    pub(crate) fn close_reader(&mut self, mut reader: PlanReader) -> Vec<StreamId> {
        // The streams of a hint or a load do not show how far programs read.
        let teaches = reader.announced.is_none() && !self.is_loading();
        if let Some((end, _)) = reader.last_stream.filter(|_| teaches) {
            self.streams.note_left(end, &self.ledger.record);
        }
        let mut holders = match std::mem::take(&mut reader.needs_close) {
            true => self.streams.close(reader.id, teaches, &mut self.ledger),
            false => Vec::new(),
        };
        reader.has_read = false;
        if !std::mem::replace(&mut reader.is_reopened, true) {
            holders.extend(reader.strides.ids());
            reader.strides.clear();
        }
        if reader.announced.is_none()
            && let Some(earlier) = self.closed_reader.replace(reader)
        {
            holders.extend(earlier.strides.ids());
        }
        holders
    }

    /// Records that the last handle is closed.
    pub(crate) fn close(&mut self) {
        self.ledger.pay_out_savings();
        (self.coverage).close(self.load.id, self.is_loading(), &self.ledger.record);
    }

    /// Goes on after [`close`](Self::close).
    pub(crate) fn reopen(&mut self) {
        Coverage::reopen(self.load.id, &self.ledger.record);
    }

    /// Returns the streams and strides whose read-ahead has outlasted its handle.
    pub(crate) fn holders(&self) -> impl Iterator<Item = StreamId> {
        let strides = self.closed_reader.iter().flat_map(|it| it.strides.ids());
        strides.chain(self.streams.holders())
    }

    /// Returns the unread bytes of `shard` that the load of a model has paid for behind its reader
    /// at the byte `at`. They lie within half of the memory tier's size.
    pub(crate) fn model_bytes_behind(&self, shard: u64, at: u64) -> Option<Range<u64>> {
        (self.load).requested_behind(shard, at, self.settings.memory / 2)
    }

    /// Returns the shard in which a load goes on.
    pub(crate) fn loading_shard(&self) -> Option<u64> {
        self.load.present_shard().filter(|_| self.is_loading())
    }

    /// Pays for the next bytes of a load to fetch into memory: one aligned request of up to
    /// `request_len`. The load may hold `memory` unread bytes, and keeps the source busy with `lead`
    /// of them. The caller passes what it fetches to [`hold`](Self::hold).
    pub(crate) fn next_for_memory(
        &mut self,
        memory: u64,
        lead: u64,
        request_len: u64,
    ) -> Option<ShardRange> {
        let range = self.load.next_for_memory(memory, lead, request_len)?;
        self.pay_for_load(&range, MAX_UNREAD).then_some(range)
    }

    /// Records that `range` is on its way into memory.
    pub(crate) fn hold(&mut self, range: &ShardRange) {
        self.load.hold(range);
    }

    /// Gives up a piece of a load that waits too long in its `memory`, and returns its bytes.
    pub(crate) fn take_overdue(&mut self, memory: u64) -> Option<ShardRange> {
        let overdue = self.load.take_overdue(memory)?;
        self.ledger.write_off(&overdue.in_plan());
        Some(overdue)
    }

    /// Pays for the next bytes that a node is to fill, within one block, and counts them as requested.
    /// The nodes have `room` for so many unread bytes.
    pub(crate) fn next_for_nodes(&mut self, room: u64) -> Option<ShardRange> {
        let block_len = self.settings.block_len;
        if self.is_loading() {
            let range = self.load.next_for_nodes(block_len)?;
            (self.pay_for_load(&range, room.min(MAX_UNREAD))).then(|| self.load.request(&range))?;
            return Some(range);
        }
        let (shard, end) = self.filling?;
        let pay = |block: &Range<u64>| self.ledger.try_pay(block.clone());
        let block = self.streams.next_fill(end, block_len, room, pay)?;
        let bytes = block.start - shard * SHARD_SPAN..block.end - shard * SHARD_SPAN;
        Some(ShardRange { shard, bytes })
    }

    /// Records that a node has declined to fill `range`. Returns true if the plan will ask again,
    /// which it does unless the range is on its way into memory.
    pub(crate) fn decline(&mut self, range: &ShardRange) -> bool {
        match self.is_loading() {
            true => self.load.decline(range),
            false => self.streams.decline_fill(&range.in_plan()),
        }
    }

    /// Pays for `range` of the load, if that then has no more unread than `room`, or than it is expected to read.
    fn pay_for_load(&mut self, range: &ShardRange, room: u64) -> bool {
        let limit = room.min(self.coverage.expected(&self.ledger.record));
        let start = self.load.hindmost_shard();
        self.ledger.stays_within(&range.in_plan(), start, limit)
            && self.ledger.try_pay(range.in_plan())
    }
}
