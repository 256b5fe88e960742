//! The streams of a plan: runs of reads in which each continues the last one.
//!
//! Every read that continues no stream begins one. A stream that reaches the start of another one
//! joins it. So reads that overtake each other, and threads that each copy a part, become one stream.
//! A stream outlasts its handle. Positions are bytes of the plan.

mod window;

use std::collections::BTreeMap;
use std::ops::Range;

use super::PAGE;
use super::file_plan::PlanStep;
use super::ledger::Ledger;
use super::lengths::{Forecast, LengthKind, length_in_file};
use super::read_rate::ReadRate;
use super::record::DirectoryRecord;
use crate::data::fetch::FetchMode;
use crate::data::memory::StreamId;

/// Most bytes before the end of a stream at which a read still continues it.
const MAX_REREAD: u64 = 1 << 20;

/// Most bytes that a stream can save up for gaps. So a dense start does not pay for a long, sparse rest.
const MAX_SKIP: u64 = 4 << 20;

/// A single read of this length may be the first part of a longer one.
const PROMISING: u64 = 64 << 10;

#[derive(Debug)]
pub(super) struct Streams {
    by_end: BTreeMap<u64, Box<Stream>>,
    limits: StreamLimits,
    reads: u64,
}

#[derive(Debug)]
pub(super) struct StreamLimits {
    /// The number of streams beyond which the idler half is forgotten.
    pub(super) count: usize,
    /// The length from which on a stream in the middle of a file may have a window.
    pub(super) min_len: u64,
    /// A gap of this length ends a stream.
    pub(super) wide_gap: u64,
}

/// The fate of the handles of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Handles {
    First,
    Closed,
    /// It has gone on after a close, so the next one does not cancel its window.
    Reopened,
}

/// Invariant: `start < end <= requested`.
#[derive(Debug)]
struct Stream {
    id: StreamId,
    /// The handle and the value of [`Streams::reads`] at its last read.
    handle: StreamId,
    used: u64,
    handles: Handles,
    begun_at: LengthKind,
    /// The bytes that were read, or skipped in short gaps.
    start: u64,
    end: u64,
    /// Each byte that is read adds one, up to [`MAX_SKIP`], and each byte of a gap takes one.
    may_skip: u64,
    /// True from its second read on.
    was_continued: bool,
    /// The end of its file.
    file_end: u64,
    /// True while its length is in the directory's record.
    seems_ended: bool,
    /// It is renewed when the stream has reached the expected length.
    forecast: Forecast,
    /// End of the bytes that were read or requested for memory.
    requested: u64,
    /// The value of `end` from which on its window is considered again.
    due: u64,
    /// The blocks that it needs whole, as a range of bytes.
    whole_blocks: Range<u64>,
    /// The bytes beyond its window that the nodes are still to fill.
    to_fill: Range<u64>,
    /// `None` until it has taken a share of the memory.
    rate: Option<ReadRate>,
}

/// The place of a read among the streams.
#[derive(Debug, Clone, Copy)]
pub(super) struct StreamRead {
    /// The end of its stream, by which that is found.
    pub(super) end: u64,
    pub(super) len: u64,
    pub(super) mode: FetchMode,
    /// True if its stream has blocks for the nodes to fill.
    pub(super) wants_fills: bool,
    /// True if [`Streams::close`] has work to do for its stream.
    pub(super) needs_close: bool,
}

impl Streams {
    pub(super) const fn new(limits: StreamLimits) -> Self {
        Self {
            by_end: BTreeMap::new(),
            limits,
            reads: 0,
        }
    }

    /// Reports whether `read` would begin a new stream.
    pub(super) fn is_jump(&self, read: &Range<u64>) -> bool {
        self.continued_by(read).is_none()
    }

    /// Records a `read` through `handle`, and fetches ahead of its stream.
    pub(super) fn note(
        &mut self,
        read: &Range<u64>,
        handle: StreamId,
        step: &mut PlanStep<'_>,
    ) -> StreamRead {
        self.reads += 1;
        let continued = self.continued_by(read);
        let mut stream = continued
            .and_then(|end| self.by_end.remove(&end))
            .unwrap_or_else(|| Box::new(Stream::new(read, step)));
        stream.handle = handle;
        stream.used = self.reads;
        if read.end > stream.end {
            stream.extend(read, step);
        }
        self.join_followers(&mut stream, step);
        let is_chance =
            stream.len() < self.limits.min_len && stream.begun_at == LengthKind::Elsewhere;
        if stream.end >= stream.due && (step.is_announced || !is_chance) {
            stream.fetch_window(&self.by_end, step);
        }
        let noted = StreamRead {
            end: stream.end,
            len: stream.len(),
            mode: stream.mode_at(read.start),
            wants_fills: !stream.to_fill.is_empty(),
            needs_close: stream.holds_memory() || stream.begun_at == LengthKind::FileStart,
        };
        if stream.end >= step.end {
            stream.release(step);
            if !step.is_announced && stream.begun_at == LengthKind::FileStart {
                stream.note_end(&step.ledger.record);
            }
        }
        // Of two readers that have come to the same place, the later one goes on.
        if let Some(mut other) = self.by_end.insert(stream.end, stream) {
            other.release(step);
        }
        if self.by_end.len() > self.limits.count {
            self.forget_idler_half(step);
        }
        noted
    }

    /// Records that the reader has left the stream that has reached `end`, perhaps for good.
    pub(super) fn note_left(&mut self, end: u64, record: &DirectoryRecord) {
        if let Some(stream) = self.by_end.get_mut(&end) {
            stream.note_end(record);
        }
    }

    /// Records that `handle` is closed. If that `teaches`, the directory hears how much of the file's
    /// start was read. Returns the streams whose read-ahead is to be cancelled.
    pub(super) fn close(
        &mut self,
        handle: StreamId,
        teaches: bool,
        ledger: &mut Ledger,
    ) -> Vec<StreamId> {
        let mut cancelled = Vec::new();
        for stream in self.by_end.values_mut().filter(|it| it.handle == handle) {
            if teaches && stream.begun_at == LengthKind::FileStart {
                stream.note_end(&ledger.record);
            }
            if stream.holds_memory() && !(teaches && stream.handles == Handles::Reopened) {
                ledger.write_off(&(stream.end..stream.requested));
                stream.requested = page_end(stream.end);
                stream.due = stream.end;
                stream.rate = None;
                stream.handles = Handles::Closed;
                cancelled.push(stream.id);
            }
        }
        cancelled
    }

    /// Returns the streams that have read-ahead, or a share of the memory.
    pub(super) fn holders(&self) -> impl Iterator<Item = StreamId> {
        let holders = self.by_end.values().filter(|it| it.holds_memory());
        holders.map(|it| it.id)
    }

    /// Takes the next block that the nodes are to fill for the stream that has reached `end`, if
    /// `pay` accepts it. They have `room` for so many unread bytes.
    pub(super) fn next_fill(
        &mut self,
        end: u64,
        block_len: u64,
        room: u64,
        pay: impl FnOnce(&Range<u64>) -> bool,
    ) -> Option<Range<u64>> {
        let stream = self.by_end.get_mut(&end)?;
        let beyond_window = stream.requested.next_multiple_of(block_len);
        let start = stream.to_fill.start.max(beyond_window);
        let block = start..start.saturating_add(block_len).min(stream.file_end);
        let is_wanted = !block.is_empty() && block.end <= stream.to_fill.end;
        (is_wanted && block.end - end <= room && pay(&block)).then(|| {
            stream.to_fill.start = block.end;
            block
        })
    }

    /// Records that no node has filled `block`. Returns true if its stream will ask again.
    pub(super) fn decline_fill(&mut self, block: &Range<u64>) -> bool {
        let mut before = self.by_end.range_mut(..=block.start).rev();
        let has_asked = |it: &Stream| it.requested <= block.start && block.end <= it.to_fill.end;
        let Some((_, stream)) = before.find(|(_, it)| has_asked(it)) else {
            return false;
        };
        stream.to_fill.start = stream.to_fill.start.min(block.start);
        true
    }

    /// Returns the end of the stream that `read` continues, or whose last bytes it repeats.
    ///
    /// The kernel does not ask for pages that it has cached. So a stream goes on across a short gap
    /// within its window, as long as it has lately read more than it skips.
    fn continued_by(&self, read: &Range<u64>) -> Option<u64> {
        if let Some((&end, stream)) = self.by_end.range(read.start..).next()
            && stream.start <= read.start
        {
            return (end - read.start <= MAX_REREAD).then_some(end);
        }
        let (&end, stream) = self.by_end.range(..read.start).next_back()?;
        let gap = read.start - end;
        let is_dense = gap < self.limits.wide_gap && gap <= stream.may_skip / 2;
        (is_dense && read.start < stream.requested).then_some(end)
    }

    /// Adds the streams to `stream` whose start it has reached.
    fn join_followers(&mut self, stream: &mut Stream, step: &mut PlanStep<'_>) {
        while let Some((&end, follower)) = self.by_end.range(stream.end..).next()
            && (stream.start + 1..=stream.end).contains(&follower.start)
            && let Some(mut follower) = self.by_end.remove(&end)
        {
            follower.resume(&step.ledger.record);
            follower.release(step);
            stream.end = end;
            stream.may_skip = (stream.may_skip + follower.may_skip).min(MAX_SKIP);
            stream.requested = stream.requested.max(follower.requested);
            // Each read of a reader that goes backwards joins the last one.
            stream.was_continued |= follower.was_continued;
        }
    }

    fn forget_idler_half(&mut self, step: &mut PlanStep<'_>) {
        let mut uses: Vec<u64> = self.by_end.values().map(|it| it.used).collect();
        let (_, &mut median, _) = uses.select_nth_unstable(self.limits.count / 2);
        self.by_end.retain(|_, stream| {
            if stream.used < median {
                stream.release(step);
            }
            stream.used >= median
        });
    }
}

impl Stream {
    fn new(first: &Range<u64>, step: &PlanStep<'_>) -> Self {
        let id = StreamId::next();
        Self {
            id,
            handle: id,
            used: 0,
            handles: Handles::First,
            begun_at: match first.start == step.base {
                true => LengthKind::FileStart,
                false => LengthKind::Elsewhere,
            },
            start: first.start,
            end: first.end,
            may_skip: (first.end - first.start).min(MAX_SKIP),
            was_continued: false,
            file_end: step.file_end,
            seems_ended: false,
            forecast: Forecast::Reaches(0),
            requested: page_end(first.end),
            due: first.start,
            whole_blocks: 0..0,
            to_fill: 0..0,
            rate: None,
        }
    }

    const fn len(&self) -> u64 {
        self.end - self.start
    }

    const fn has_window(&self) -> bool {
        self.requested - self.end >= PAGE
    }

    const fn holds_memory(&self) -> bool {
        self.rate.is_some() || self.has_window()
    }

    /// Reports whether it is more than one short read.
    const fn has_begun(&self) -> bool {
        self.was_continued || self.len() >= PROMISING
    }

    /// Records a `read` that ends behind the stream.
    fn extend(&mut self, read: &Range<u64>, step: &mut PlanStep<'_>) {
        self.resume(&step.ledger.record);
        let gap = read.start.saturating_sub(self.end);
        let added = read.end - self.end - gap;
        self.may_skip = (self.may_skip - gap + added).min(MAX_SKIP);
        if self.has_window() && step.host.is_miss() {
            // Its read-ahead was evicted or cancelled, or it has left out what others had read.
            if step.is_foreseen {
                step.ledger
                    .write_off(&(read.end..self.requested.max(read.end)));
            }
            self.requested = self.end;
            self.due = self.end;
        }
        if self.handles == Handles::Closed {
            self.handles = Handles::Reopened;
        }
        self.end = read.end;
        self.was_continued = true;
        self.requested = self.requested.max(page_end(self.end));
    }

    /// Enters its length in `record`. A single short read in the middle of a file teaches nothing.
    fn note_end(&mut self, record: &DirectoryRecord) {
        let len = match self.begun_at {
            _ if self.seems_ended => return,
            LengthKind::FileStart => length_in_file(self.len(), self.file_end - self.start),
            LengthKind::Elsewhere if !self.has_begun() => return,
            _ => self.len(),
        };
        record.note_end(self.begun_at, self.id, len);
        self.seems_ended = true;
    }

    /// Takes its length out of `record`, because it has not ended.
    fn resume(&mut self, record: &DirectoryRecord) {
        if std::mem::take(&mut self.seems_ended) {
            record.forget_end(self.begun_at, self.id);
        }
    }

    /// Gives up its share of the memory.
    fn release(&mut self, step: &mut PlanStep<'_>) {
        if self.rate.take().is_some() {
            step.host.release(self.id);
        }
    }
}

/// Returns the end of the page with the byte before `position`. A read fetches whole pages.
const fn page_end(position: u64) -> u64 {
    position.saturating_add(position.wrapping_neg() % PAGE)
}
