//! The read-ahead of one handle: passes its reads to the plan of its file, and fetches what that wants.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::FileHandle;
use crate::data::fetch::{FetchMode, OpenFile};
use crate::data::memory::{FetchReason, StreamId};
use crate::data::readahead::file_plan::PlanReader;
use crate::data::readahead::lengths::{Forecast, LengthKind, WHOLE_FILE, length_in_file};
use crate::data::readahead::{PAGE, PlanHost, ShardRange, WindowLimits};
use crate::pieces::TRANSFER;
use crate::reading::ReadService;
use crate::reading::next_opens::fetch_headers;
use crate::reading::plan_run::PlanRun;
use crate::reading::shared_plans::as_shard;

#[derive(Debug, Default)]
pub(super) struct HandleReadAhead {
    announced: Option<Range<u64>>,
    /// The bytes that were read, once a read has fetched the whole file. Such a handle needs no plan.
    read_of_whole: Option<u64>,
    has_read_first_byte: bool,
    /// `None` until a read needs it.
    plan: Option<Box<PlanShare>>,
}

/// One handle's part in a plan.
#[derive(Debug)]
struct PlanShare {
    run: Arc<PlanRun>,
    shard: u64,
    reader: PlanReader,
}

/// The state of the bytes of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadState {
    Answered,
    /// They are still to be looked for, and to be requested before any read-ahead.
    Urgent,
    /// They are still to be looked for.
    Open,
}

/// The client during one read of `file`.
struct ReadContext<'a> {
    service: &'a ReadService,
    file: &'a Arc<OpenFile>,
    bytes: Range<u64>,
    state: ReadState,
}

impl HandleReadAhead {
    /// Returns the state of a new handle. That of a shard joins its model at once, which has the next
    /// shards looked up.
    pub(super) fn new(service: &ReadService, file: &Arc<OpenFile>) -> Self {
        let mut ahead = Self::default();
        if service.cluster.config.readahead > 0 && as_shard(file).is_some() {
            ahead.join_plan(service, file);
        }
        ahead
    }

    /// Records that `range` will be read in order, and nothing beyond it.
    pub(super) fn announce(&mut self, service: &ReadService, range: Range<u64>) {
        if self.announced.as_ref() != Some(&range) {
            self.leave_plan(service);
            self.announced = Some(range);
        }
    }

    /// Records that the handle of `file` is closed.
    pub(super) fn close(&mut self, service: &ReadService, file: &OpenFile) {
        self.leave_plan(service);
        // Any read of a file of one page fetches all of it, and so says nothing about longer ones.
        if file.size <= PAGE {
            return;
        }
        let id = StreamId::next();
        let skipped = u64::from(!self.has_read_first_byte);
        (file.record).note_end(LengthKind::SkippedStart, id, skipped);
        if let Some(len) = self.read_of_whole {
            (file.record).note_end(LengthKind::FileStart, id, length_in_file(len, file.size));
        }
    }

    /// Leaves the plan, and cancels what only this handle needs.
    fn leave_plan(&mut self, service: &ReadService) {
        if let Some(share) = self.plan.take() {
            share.run.leave(&service.data, share.reader);
        }
    }

    /// Returns its part in a plan. A reader of a part of the file has a plan of its own.
    fn join_plan(&mut self, service: &ReadService, file: &Arc<OpenFile>) -> &mut PlanShare {
        self.plan.get_or_insert_with(|| {
            let (run, shard) = match self.announced.as_ref().is_some_and(|it| it.end < file.size) {
                true => (PlanRun::start(service, None, 0, file, false), 0),
                false => service.plans.join(service, file),
            };
            let reader = run.open_reader(self.announced.clone());
            Box::new(PlanShare { run, shard, reader })
        })
    }
}

impl FileHandle {
    /// Returns the bytes that are likely to follow a read at `offset`, if that is part of the load
    /// of a model. All of them were requested already.
    pub fn model_bytes_behind(&self, offset: u64) -> Option<Range<u64>> {
        let ahead = self.ahead.lock();
        let share = ahead.plan.as_ref()?;
        share.run.model_bytes_behind(share.shard, offset)
    }

    /// Announces `bytes`, which lie in the file, and starts the fetches that their first read would.
    pub(in crate::reading) fn begin_reading(&self, bytes: Range<u64>) {
        self.will_read(bytes.clone());
        let (data, file) = (&self.service.data, &self.file);
        let first = data.parts_of(file, &bytes).next();
        let Some(first) = first.filter(|_| data.lacks(file, bytes.start)) else {
            return;
        };
        let mode = match bytes.end - bytes.start > TRANSFER {
            true => self.read_ahead(bytes.start, first.len(), ReadState::Urgent),
            // It needs no plan, and only the read itself may earn bytes.
            false => FetchMode {
                isolated: true,
                holder: None,
                reason: FetchReason::Read,
            },
        };
        data.start_fetches(file, &first, mode);
    }

    /// Records a read, and starts to fetch ahead of it. Returns how the read itself is to be fetched.
    pub(super) fn read_ahead(&self, offset: u64, len: u32, state: ReadState) -> FetchMode {
        let (service, file) = (&self.service, &self.file);
        let bytes = self.range(offset, len);
        let ahead = &mut *self.ahead.lock();
        ahead.has_read_first_byte |= offset == 0;
        if let Some(mode) = self.mode_without_plan(ahead, &bytes) {
            file.record.pool.earn(bytes.end - bytes.start);
            return mode;
        }
        let PlanShare { run, shard, reader } = ahead.join_plan(service, file);
        if offset == 0
            && let Some(names) = run.shards_in_order(*shard)
        {
            fetch_headers(service, names, *shard, bytes.end);
        }
        let read = ShardRange {
            shard: *shard,
            bytes: bytes.clone(),
        };
        let context = &mut ReadContext {
            service,
            file,
            bytes,
            state,
        };
        run.note_read(service, reader, &read, file.size, context)
    }

    /// Returns how a read of `bytes` is fetched if no plan is needed for it.
    fn mode_without_plan(
        &self,
        ahead: &mut HandleReadAhead,
        bytes: &Range<u64>,
    ) -> Option<FetchMode> {
        let size = self.file.size;
        let record = &self.file.record;
        let len = bytes.end - bytes.start;
        let is_whole_file = len == size;
        let is_read_in_part = || matches!(record.forecast(LengthKind::FileStart, len), Forecast::Reaches(it) if it < WHOLE_FILE);
        // Unless the last ones were read in part, a second request costs more than the rest of a piece.
        let takes_rest = ahead.read_of_whole.is_some()
            || (size <= self.service.data.layout.piece_len()
                && ahead.plan.is_none()
                && (is_whole_file || (!is_read_in_part() && record.pool.balance() >= size)));
        if takes_rest {
            *ahead.read_of_whole.get_or_insert(0) += len;
        }
        let is_short = |it: &Range<u64>| it.end.saturating_sub(it.start) <= TRANSFER;
        let needs_none = takes_rest
            || self.service.cluster.config.readahead == 0
            || ahead.announced.as_ref().is_some_and(is_short);
        needs_none.then_some(FetchMode {
            isolated: !is_whole_file,
            holder: None,
            reason: if takes_rest {
                FetchReason::Guess
            } else {
                FetchReason::Read
            },
        })
    }
}

impl ReadContext<'_> {
    /// Requests the first piece of the read now, because a far node answers in the order of the requests.
    fn request_read(&self, mode: FetchMode) {
        let data = &self.service.data;
        if !data.reads_directly()
            && data.disk.is_none()
            && let Some(first) = data.parts_of(self.file, &self.bytes).next()
        {
            let reason = FetchReason::Read;
            data.start_fetches(self.file, &first, FetchMode { reason, ..mode });
        }
    }
}

impl PlanHost for ReadContext<'_> {
    fn limits(&mut self, holder: Option<StreamId>) -> WindowLimits {
        let data = &self.service.data;
        let share = match holder {
            Some(holder) => data.memory.join(holder),
            None => data.memory.share_of_newcomer(),
        };
        let limits = data.window_limits(self.file);
        WindowLimits {
            window: limits.window.min(share),
            ..limits
        }
    }

    fn fetch(&mut self, range: Range<u64>, mode: FetchMode) -> u64 {
        if self.state == ReadState::Urgent && range.start == self.bytes.end.next_multiple_of(PAGE) {
            self.request_read(mode);
        }
        self.service.data.fetch_ahead(self.file, range, mode)
    }

    fn fill_free_room(&mut self, range: Range<u64>) {
        let data = &self.service.data;
        if !range.is_empty() && !data.reads_directly() && data.ahead_queue.is_cold() {
            data.fill_free_room(self.file, &range);
        }
    }

    fn release(&mut self, holder: StreamId) {
        self.service.data.memory.release(holder);
    }

    fn is_miss(&self) -> bool {
        self.state != ReadState::Answered && self.service.data.lacks(self.file, self.bytes.start)
    }

    fn peek(&self, range: Range<u64>) -> Option<Bytes> {
        self.service.data.peek(self.file, range)
    }
}
