//! Carries out the [read-ahead of a whole file](crate::data::readahead::file_plan).
//!
//! All handles of a version share it. Processes that map one file share its pages, so each of their
//! handles sees only some of the reads.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use hashlink::LinkedHashMap;
use millpond_proto::FileId;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::ReadService;
use super::next_shard::{ShardCredit, next_shard};
use super::prefetch::usual_reads::{DirectorySlot, WHOLE_FILE};
use crate::data::fetch::{FetchMode, OpenFile};
use crate::data::memory::StreamId;
use crate::data::readahead::file_plan::FilePlan;
use crate::data::readahead::tensor_starts::TensorStarts;

/// Size in bytes above which a file has read-ahead of its own.
const MIN_SIZE: u64 = 32 << 20;

/// Most files whose read-ahead a further handle can join.
const MAX_FILES: usize = 256;

/// Time for which a closed file keeps its plan. Some loaders open it again for each tensor.
const KEPT_FOR: Duration = Duration::from_secs(1);

/// Most bytes of one file that are on their way into memory. Beyond the requests that a store takes
/// at once, a read that was not foreseen would wait behind them.
const MAX_FETCHING: u64 = 96 << 20;

/// Most bytes of one file that each node fills at a time, for the same reason.
const MAX_FILLING_PER_NODE: u64 = 64 << 20;

/// The last jump at which the table of a file's tensors is looked for.
const MAX_TABLE_SEARCHES: u32 = 8;

/// The large files of one client.
#[derive(Debug, Default)]
pub(super) struct LargeFiles {
    /// The files that were opened lately, the latest last.
    recent: Mutex<LinkedHashMap<FileId, Arc<LargeFile>>>,
    shard_credit: Mutex<ShardCredit>,
}

/// The read-ahead of one version of a file.
#[derive(Debug)]
pub(super) struct LargeFile {
    /// The stream for which its pieces are held.
    holder: StreamId,
    state: Mutex<FileState>,
}

#[derive(Debug, Default)]
struct FileState {
    plan: FilePlan,
    tensors: Option<TensorStarts>,
    table_searches: u32,
    handles: u32,
    closed_at: Option<Instant>,
    /// Bytes on their way into memory, and to the nodes.
    fetching: u64,
    filling: u64,
    /// True from a failed or refused fill until the readers have got further.
    is_filling_paused: bool,
    /// True after a fetch has failed. The readers then find the error themselves.
    has_failed: bool,
    next_shard: NextShard,
}

/// The file that the readers of a shard are expected to read after it.
#[derive(Debug, Default)]
enum NextShard {
    #[default]
    Unknown,
    /// There is none, or it is being looked up.
    Absent,
    /// Nodes were asked to fill it up to the position `filled`.
    Found { file: Arc<OpenFile>, filled: u64 },
}

impl LargeFiles {
    /// Counts a handle of `file`, and returns its read-ahead if it is large. A new one is held for `holder`.
    pub(super) fn open(
        &self,
        service: &ReadService,
        file: &OpenFile,
        holder: StreamId,
    ) -> Option<Arc<LargeFile>> {
        if file.size <= MIN_SIZE || service.cluster.config.readahead == 0 {
            return None;
        }
        let mut files = self.recent.lock();
        let is_recent = |known: &Arc<LargeFile>| {
            known
                .state
                .lock()
                .closed_at
                .is_none_or(|at| at.elapsed() < KEPT_FOR)
        };
        let large = files.remove(&file.id).filter(is_recent).unwrap_or_else(|| {
            let usual = service
                .prefetch
                .usual_reads
                .get(DirectorySlot::of(&file.path));
            let plan = FilePlan::new(file.size, if usual == WHOLE_FILE { 0 } else { usual });
            let state = Mutex::new(FileState {
                plan,
                ..FileState::default()
            });
            Arc::new(LargeFile { holder, state })
        });
        while files.len() >= MAX_FILES || files.front().is_some_and(|(_, it)| !is_recent(it)) {
            files.pop_front();
        }
        let mut state = large.state.lock();
        state.handles += 1;
        state.closed_at = None;
        files.insert(file.id, Arc::clone(&large));
        Some(Arc::clone(&large))
    }
}

impl LargeFile {
    /// Records a read of `bytes`, and fetches what that has earned. Removes from `ahead`, the read-ahead
    /// of its stream, what was read already: the kernel has those pages, and will not ask again.
    pub(super) fn note_read(
        self: &Arc<Self>,
        service: &Arc<ReadService>,
        file: &Arc<OpenFile>,
        bytes: &Range<u64>,
        ahead: &mut Vec<Range<u64>>,
    ) {
        let state = &mut *self.state.lock();
        let noted = state.plan.note(bytes);
        if !noted.is_repeated {
            *ahead = ahead
                .iter()
                .flat_map(|it| state.plan.unread_parts(it))
                .collect();
        }
        if noted.is_jump && state.tensors.is_none() && state.table_searches < MAX_TABLE_SEARCHES {
            state.table_searches += 1;
            state.tensors = TensorStarts::parse(file.size, |range| service.data.peek(file, range));
        }
        let mut has_more_credit = noted.ends_piece;
        if let Some(tensors) = &mut state.tensors {
            let mode = FetchMode {
                isolated: true,
                holder: None,
            };
            for range in tensors.note(bytes) {
                service
                    .data
                    .fetch_ahead(file, range.start..range.end.min(file.size), mode);
                state.plan.expect_jumps();
            }
            state.plan.grant(tensors.visited_bytes());
            if tensors.is_walking() {
                state.plan.forget_positions();
            } else if let Some(tensor) = tensors.tensor_at(bytes.start, file.size) {
                has_more_credit |= state.plan.note_tensor(&tensor, tensors.are_all_mapped());
            }
        }
        if noted.ends_piece {
            state.is_filling_paused = false;
            // The shards of a model are open together, so one must not wait for the close of another.
            let is_read = state.plan.earned_bytes() >= file.size / 8 * 7;
            state.plan.grant(
                service
                    .large_files
                    .shard_credit
                    .lock()
                    .note(&file.path, is_read.then_some(file.size)),
            );
        }
        if has_more_credit || noted.is_jump {
            self.advance(service, file, state);
        }
    }

    /// Takes a handle off the count. After the last one, cancels the read-ahead.
    pub(super) fn close(&self, service: &ReadService) {
        let mut state = self.state.lock();
        state.handles -= 1;
        if state.handles == 0 {
            state.closed_at = Some(Instant::now());
            state.has_failed = false;
            state.plan.close();
            service.data.memory.release(self.holder);
            service.data.cancel_read_ahead(&[self.holder]);
        }
    }

    /// Starts all fetches and fills that the plan allows now.
    fn advance(
        self: &Arc<Self>,
        service: &Arc<ReadService>,
        file: &Arc<OpenFile>,
        state: &mut FileState,
    ) {
        if state.has_failed || state.handles == 0 {
            return;
        }
        if state.plan.wants_memory() {
            self.fetch_into_memory(service, file, state);
        }
        if service.data.ahead_queue.is_cold() && !state.is_filling_paused {
            self.fill_nodes(service, file, state);
        }
    }

    fn fetch_into_memory(
        self: &Arc<Self>,
        service: &Arc<ReadService>,
        file: &Arc<OpenFile>,
        state: &mut FileState,
    ) {
        let data = &service.data;
        let memory = data.memory.join_as_file(self.holder);
        while let Some(overdue) = state.plan.take_overdue(memory) {
            for part in data.parts_of(file, &overdue) {
                data.memory.release_piece(&part.piece.id);
            }
        }
        let limits = data.window_limits(file);
        let mode = FetchMode {
            isolated: false,
            holder: Some(self.holder),
        };
        // A store's measured rate is low as long as little was asked of it.
        let is_starting = data.reads_directly() && state.plan.earned_bytes() < MAX_FETCHING;
        let window = if is_starting {
            service.cluster.config.readahead
        } else {
            limits.window
        };
        while state.fetching < window.min(MAX_FETCHING)
            && let Some(bytes) = state
                .plan
                .next_for_memory(memory, limits.request_len.min(memory / 16))
            && data.fetch_ahead(file, bytes.clone(), mode) >= bytes.end
        {
            state.plan.hold(&bytes);
            let len = bytes.end - bytes.start;
            state.fetching += len;
            let data = Arc::clone(data);
            let fetched = Arc::clone(file);
            let fetching = async move { data.wait_for_fetches(&fetched, bytes).await };
            self.advance_after(service, file, fetching, move |state, outcome| {
                state.fetching -= len;
                state.has_failed |= outcome.is_err();
            });
        }
    }

    fn fill_nodes(
        self: &Arc<Self>,
        service: &Arc<ReadService>,
        file: &Arc<OpenFile>,
        state: &mut FileState,
    ) {
        let block_len = service.data.layout.block_size().bytes();
        let nodes = service.cluster.snapshot().view().serving().count() as u64;
        while state.filling < nodes * MAX_FILLING_PER_NODE {
            let own = state
                .plan
                .take_for_nodes(block_len)
                .map(|bytes| (Arc::clone(file), bytes));
            let Some((filled, bytes)) =
                own.or_else(|| self.take_of_next_shard(service, file, state))
            else {
                return;
            };
            let len = bytes.end - bytes.start;
            state.filling += len;
            let data = Arc::clone(&service.data);
            let filling = async move { data.fill_blocks(&filled, &bytes).await };
            self.advance_after(service, file, filling, move |state, is_filled| {
                state.filling -= len;
                state.is_filling_paused |= !is_filled;
            });
        }
    }

    /// Returns a block of the shard after `file`, as far as the credit of this one reaches. The first
    /// call that has credit starts to look that shard up.
    fn take_of_next_shard(
        self: &Arc<Self>,
        service: &Arc<ReadService>,
        file: &Arc<OpenFile>,
        state: &mut FileState,
    ) -> Option<(Arc<OpenFile>, Range<u64>)> {
        let credit = state.plan.spare_bytes() / 2;
        match &mut state.next_shard {
            NextShard::Found { file, filled } if *filled < credit.min(file.size) => {
                let start = *filled;
                *filled = file
                    .size
                    .min(start + service.data.layout.block_size().bytes());
                return Some((Arc::clone(file), start..*filled));
            }
            NextShard::Unknown if credit > 0 => {
                state.next_shard = NextShard::Absent;
                let path = next_shard(&file.path)?;
                let reading = Arc::clone(service);
                let opening = async move { reading.open_file(&path).await };
                self.advance_after(service, file, opening, |state, opened| {
                    if let Ok((next, _)) = opened {
                        state.next_shard = NextShard::Found {
                            file: Arc::new(next),
                            filled: 0,
                        };
                    }
                });
            }
            _ => {}
        }
        None
    }

    /// Runs `work` in a task. Then has `record` note its outcome, and starts what follows.
    fn advance_after<T>(
        self: &Arc<Self>,
        service: &Arc<ReadService>,
        file: &Arc<OpenFile>,
        work: impl Future<Output = T> + Send + 'static,
        record: impl FnOnce(&mut FileState, T) + Send + 'static,
    ) {
        let large = Arc::clone(self);
        let reading = Arc::clone(service);
        let file = Arc::clone(file);
        service.cluster.tasks.start(async move {
            let outcome = work.await;
            let state = &mut *large.state.lock();
            record(state, outcome);
            large.advance(&reading, &file, state);
        });
    }
}
