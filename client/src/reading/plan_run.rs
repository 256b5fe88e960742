//! Carries out the [plan](crate::data::readahead::file_plan) of a file or a model.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use millpond_proto::FileId;
use parking_lot::Mutex;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until};

use super::ReadService;
use crate::data::DataService;
use crate::data::fetch::fill_ahead::FillOutcome;
use crate::data::fetch::{FetchMode, OpenFile};
use crate::data::memory::{FetchReason, StreamId};
use crate::data::readahead::file_plan::{FilePlan, PlanReader, PlanSettings};
use crate::data::readahead::model_names::ShardNames;
use crate::data::readahead::{MAX_UNREAD, PlanHost, SHARD_SPAN, ShardRange};

/// Time for which a plan outlasts its last handle. Loaders close a shard before they open the next
/// one, and some open it again for each tensor or sample.
const KEPT_FOR: Duration = Duration::from_secs(3);

/// Most shards that are looked up ahead of their readers.
const MAX_SHARDS_AHEAD: u64 = 32;

/// A plan with its fetches and fills.
#[derive(Debug)]
pub(super) struct PlanRun {
    names: Option<ShardNames>,
    /// Number of shards into which the plan may reach.
    shards_ahead: u64,
    state: Mutex<RunState>,
}

#[derive(Debug)]
struct RunState {
    plan: FilePlan,
    /// The version of each shard in the plan.
    versions: BTreeMap<u64, FileId>,
    /// The open shards; `None` for one that is being looked up, or was not found.
    files: BTreeMap<u64, Option<Arc<OpenFile>>>,
    handles: u32,
    closed_at: Option<Instant>,
    /// True while a task waits for the end of the plan.
    is_end_awaited: bool,
    /// Bytes on their way into memory, and to the nodes.
    fetching: u64,
    filling: u64,
    /// Most bytes on their way to the nodes since one has declined. Each fill widens this again.
    fill_width: Option<u64>,
    /// Bytes that are fetched at full width before the measured rate of the store counts.
    unmeasured: u64,
    /// True from a failed or refused fill until the readers have got further.
    is_filling_paused: bool,
    /// True from a failed fetch until the readers have got further. They find the error themselves.
    has_failed: bool,
}

impl RunState {
    fn has_ended(&self) -> bool {
        self.closed_at.is_some_and(|at| at.elapsed() >= KEPT_FOR)
    }

    /// Takes `file` as `shard`. Returns false if the plan has another version of it.
    fn add_file(&mut self, shard: u64, file: &Arc<OpenFile>) -> bool {
        let version = self.versions.entry(shard).or_insert_with(|| {
            self.plan.add_file(shard, &file.path, file.size);
            file.id
        });
        let is_same = *version == file.id;
        if is_same {
            self.files.insert(shard, Some(Arc::clone(file)));
        }
        is_same
    }

    fn file(&self, shard: u64) -> Option<Arc<OpenFile>> {
        self.files.get(&shard)?.clone()
    }
}

impl PlanRun {
    /// Returns a new plan with one handle, that of `file`.
    pub(super) fn start(
        service: &ReadService,
        names: Option<ShardNames>,
        shard: u64,
        file: &Arc<OpenFile>,
        may_have_tensors: bool,
    ) -> Arc<Self> {
        let may_load = service.cluster.snapshot().prefetches_models(file.mount);
        let names = names.filter(|_| may_load);
        let settings = PlanSettings {
            memory: service.data.memory.capacity(),
            block_len: service.data.layout.block_size().bytes(),
            may_have_tensors,
            may_load,
        };
        let mut state = RunState {
            plan: FilePlan::new(Arc::clone(&file.record), settings),
            versions: BTreeMap::new(),
            files: BTreeMap::new(),
            handles: 1,
            closed_at: None,
            is_end_awaited: false,
            fetching: 0,
            filling: 0,
            fill_width: None,
            unmeasured: service.cluster.config.readahead,
            is_filling_paused: false,
            has_failed: false,
        };
        state.add_file(shard, file);
        Arc::new(Self {
            names,
            shards_ahead: MAX_UNREAD.div_ceil(file.size).min(MAX_SHARDS_AHEAD),
            state: Mutex::new(state),
        })
    }

    /// Returns the names of the shards if models are prefetched, and `shard` is the first or follows
    /// one in the plan.
    pub(super) fn shards_in_order(&self, shard: u64) -> Option<&ShardNames> {
        let is_in_order = || shard <= 1 || self.state.lock().versions.contains_key(&(shard - 1));
        self.names.as_ref().filter(|_| is_in_order())
    }

    pub(super) fn has_ended(&self) -> bool {
        self.state.lock().has_ended()
    }

    /// See [`FilePlan::model_bytes_behind`].
    pub(super) fn model_bytes_behind(&self, shard: u64, at: u64) -> Option<Range<u64>> {
        self.state.lock().plan.model_bytes_behind(shard, at)
    }

    /// Counts a further handle. Returns false if the plan has ended, or is for another version.
    pub(super) fn join(&self, shard: u64, file: &Arc<OpenFile>) -> bool {
        let mut state = self.state.lock();
        if state.has_ended() || !state.add_file(shard, file) {
            return false;
        }
        state.handles += 1;
        if state.closed_at.take().is_some() {
            state.plan.reopen();
        }
        true
    }

    /// Returns the state of a handle that was counted, and will read the `announced` bytes in order.
    pub(super) fn open_reader(&self, announced: Option<Range<u64>>) -> PlanReader {
        self.state.lock().plan.open_reader(announced)
    }

    /// Takes the handle of `reader` off the count, and cancels what only it has needed. After the last
    /// one, nothing more is requested. The other read-ahead is cancelled when the plan ends.
    pub(super) fn leave(self: &Arc<Self>, data: &Arc<DataService>, reader: PlanReader) {
        let state = &mut *self.state.lock();
        cancel(data, &state.plan.close_reader(reader));
        state.handles -= 1;
        if state.handles > 0 {
            return;
        }
        state.plan.close();
        state.closed_at = Some(Instant::now());
        state.has_failed = false;
        if state.is_end_awaited {
            return;
        }
        // A load may have ended with a new pass, and still be fetching.
        let has_load = state.plan.is_loading() || state.fetching > 0;
        state.is_end_awaited = has_load || state.plan.holders().next().is_some();
        match state.is_end_awaited {
            true => (data.cluster.tasks).start(Arc::clone(self).await_end(Arc::clone(data))),
            false => state.files.clear(),
        }
    }

    /// Cancels the read-ahead of the plan once that has ended.
    async fn await_end(self: Arc<Self>, data: Arc<DataService>) {
        let mut closed_at = Instant::now();
        loop {
            sleep_until(closed_at + KEPT_FOR).await;
            let state = &mut *self.state.lock();
            match state.closed_at {
                Some(later) if !state.has_ended() => {
                    closed_at = later;
                    continue;
                }
                Some(_) => {
                    state.files.clear();
                    let holders = state.plan.holders().chain([state.plan.load_id()]);
                    cancel(&data, &Vec::from_iter(holders));
                }
                None => {}
            }
            state.is_end_awaited = false;
            return;
        }
    }

    /// Records a `read` of `reader` in its file of `size` bytes, and fetches what the plan then wants.
    /// Returns how the read itself is to be fetched.
    pub(super) fn note_read(
        self: &Arc<Self>,
        service: &Arc<ReadService>,
        reader: &mut PlanReader,
        read: &ShardRange,
        size: u64,
        host: &mut dyn PlanHost,
    ) -> FetchMode {
        let state = &mut *self.state.lock();
        let was_loading = state.plan.is_loading();
        let noted = state.plan.on_read(reader, read, size, host);
        if state.plan.is_loading() && !was_loading {
            // This read's own request must not queue behind the hundreds that follow.
            self.advance_after(service, yield_now(), |_, ()| {});
        } else if noted.has_moved {
            state.is_filling_paused = false;
            state.has_failed = false;
            self.advance(service, state);
        }
        noted.mode
    }

    /// Starts the fills that the plan allows now, and the look-ups and fetches of a load.
    fn advance(self: &Arc<Self>, service: &Arc<ReadService>, state: &mut RunState) {
        if state.has_failed || state.handles == 0 {
            return;
        }
        let loading = state.plan.loading_shard();
        if let Some(shard) = loading {
            self.look_up_shards(service, state, shard);
        }
        // A model may be cached in part, so its first blocks say nothing about the others.
        let may_be_cold = loading.is_some() || service.data.ahead_queue.is_cold();
        if may_be_cold && !state.is_filling_paused && !service.data.reads_directly() {
            self.fill_nodes(service, state);
        }
        if let Some(file) = loading.and_then(|shard| state.file(shard)) {
            self.fetch_into_memory(service, state, &file);
        }
    }

    /// Starts to look up the shards behind the `present` one.
    fn look_up_shards(
        self: &Arc<Self>,
        service: &Arc<ReadService>,
        state: &mut RunState,
        present: u64,
    ) {
        let Some(names) = &self.names else { return };
        for shard in present + 1..=names.last.min(present + self.shards_ahead) {
            state.files.entry(shard).or_insert_with(|| {
                let path = names.path(shard);
                let reading = Arc::clone(service);
                let opening = async move { reading.open_file(&path).await };
                self.advance_after(service, opening, move |state, opened| {
                    if let Ok((file, _)) = opened
                        && (1..SHARD_SPAN).contains(&file.size)
                        && !state.has_ended()
                    {
                        state.add_file(shard, &Arc::new(file));
                    }
                });
                None
            });
        }
    }

    fn fetch_into_memory(
        self: &Arc<Self>,
        service: &Arc<ReadService>,
        state: &mut RunState,
        present: &OpenFile,
    ) {
        let data = &service.data;
        let holder = state.plan.load_id();
        let memory = data.memory.join_as_load(holder);
        while let Some(overdue) = state.plan.take_overdue(memory)
            && let Some(file) = state.file(overdue.shard)
        {
            for part in data.parts_of(&file, &overdue.bytes) {
                data.memory.release_piece(&part.piece.id);
            }
        }
        let limits = data.plan_limits(present, state.unmeasured > 0);
        let mode = FetchMode {
            isolated: false,
            holder: Some(holder),
            reason: FetchReason::Plan,
        };
        while state.fetching < limits.fetching
            && let Some(range) =
                state
                    .plan
                    .next_for_memory(memory, limits.lead, limits.request_len.min(memory / 16))
            && let Some(file) = state.file(range.shard)
            && data.fetch_ahead_in_requests(&file, range.bytes.clone(), mode, limits.request_len)
                >= range.bytes.end
        {
            state.plan.hold(&range);
            let len = range.bytes.end - range.bytes.start;
            state.fetching += len;
            let data = Arc::clone(data);
            let fetching = async move { data.wait_for_fetches(&file, range.bytes).await.is_err() };
            self.advance_after(service, fetching, move |state, has_failed| {
                state.fetching -= len;
                state.unmeasured = state.unmeasured.saturating_sub(len);
                state.has_failed |= has_failed;
            });
        }
    }

    fn fill_nodes(self: &Arc<Self>, service: &Arc<ReadService>, state: &mut RunState) {
        let limits = service.data.fill_limits();
        // In one task, so that the nearest blocks are asked for first. Tasks begin in any order.
        let fills = FuturesUnordered::new();
        while state.filling < limits.filling.min(state.fill_width.unwrap_or(u64::MAX))
            && let Some(range) = state.plan.next_for_nodes(limits.room)
            && let Some(file) = state.file(range.shard)
        {
            let len = range.bytes.end - range.bytes.start;
            state.filling += len;
            let data = Arc::clone(&service.data);
            let bytes = range.bytes.clone();
            let is_for_load = state.plan.is_loading();
            let filling = async move { data.fill_blocks(&file, &bytes, is_for_load).await };
            fills.push(self.then_advance(service, filling, move |state, outcome| {
                state.filling -= len;
                match outcome {
                    FillOutcome::Cached | FillOutcome::Filled => {
                        state.fill_width = state.fill_width.map(|it| it + len)
                    }
                    FillOutcome::Declined if state.plan.decline(&range) => {
                        state.fill_width = Some(state.filling + len);
                        state.is_filling_paused = true;
                    }
                    FillOutcome::Declined => {}
                    FillOutcome::Failed => state.is_filling_paused = true,
                }
            }));
        }
        if !fills.is_empty() {
            service.cluster.tasks.start(fills.collect::<()>());
        }
    }

    /// Runs [`then_advance`](Self::then_advance) in a task.
    fn advance_after<T>(
        self: &Arc<Self>,
        service: &Arc<ReadService>,
        work: impl Future<Output = T> + Send + 'static,
        record: impl FnOnce(&mut RunState, T) + Send + 'static,
    ) {
        service
            .cluster
            .tasks
            .start(self.then_advance(service, work, record));
    }

    /// Awaits `work`, has `record` note its outcome, and starts what follows.
    fn then_advance<T>(
        self: &Arc<Self>,
        service: &Arc<ReadService>,
        work: impl Future<Output = T> + Send + 'static,
        record: impl FnOnce(&mut RunState, T) + Send + 'static,
    ) -> BoxFuture<'static, ()> {
        let run = Arc::clone(self);
        let reading = Arc::clone(service);
        Box::pin(async move {
            let outcome = work.await;
            let state = &mut *run.state.lock();
            record(state, outcome);
            run.advance(&reading, state);
        })
    }
}

/// Ends the claim of `holders` to memory, and cancels the read-ahead that only they need.
fn cancel(data: &DataService, holders: &[StreamId]) {
    for holder in holders {
        data.memory.release(*holder);
    }
    if !holders.is_empty() {
        data.cancel_read_ahead(holders);
    }
}
