//! Gets ranges of pieces: from memory, from a fetch in flight, or by a new one.
//!
//! | module | holds |
//! |---|---|
//! | `in_flight` | the fetches in flight, by which each byte is fetched once |
//! | `ahead_queue`, `link_limit`, `fill_ahead` | the turn of read-ahead on the link; how much fills it; nodes that fill its blocks meanwhile |
//! | `race` | the race of the sources of one range: owner, next replica, store |
//! | `race_timing` | the hops at which a race spent its time |
//! | `bypass` | which of them is asked first |
//! | `store_read`, `combined` | requests to the store; one request for many pieces |
//! | `batch` | one request to a node for many small files |
//! | `beginning` | the first bytes of a range, ahead of the others |
//! | `retained` | versions that their store has lost |

pub(crate) mod ahead_queue;
mod batch;
mod beginning;
mod bypass;
mod combined;
mod fill_ahead;
pub(crate) mod in_flight;
mod link_limit;
mod race;
mod race_timing;
pub(crate) mod retained;
mod store_read;

use std::ops::Range;
use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use millpond_proto::wire::frame::BlockSource;
use millpond_proto::{BlockId, ErrorKind, FileId, FileVersion, MountId};
use millpond_ufs::Ufs;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::accounts::ReadAccount;
use crate::cluster::pace::Pace;
use crate::data::DataService;
use crate::data::block_names::BlockNames;
use crate::data::disk::LocalDisk;
use crate::data::memory::{Extent, PieceData, StreamId, TierReservation};
use crate::data::readahead::{PAGE, WindowLimits};
use crate::error::ClientError;
use crate::metadata::change_of;
use crate::pieces::Piece;
use crate::read_times::Hop;
use crate::retry::StoreRetries;
use crate::sources::Origin;
use ahead_queue::LinkShare;
use combined::CombinedFetch;
use in_flight::{FetchPlan, FetchPurpose, FetchTicket};
use retained::RetainedVersion;

/// The outcome of a fetch: the bytes in memory, or an error.
pub(crate) type Fetched = Result<Arc<Extent>, ClientError>;

/// One version of one file, with everything needed to read it from any source.
#[derive(Debug)]
pub(crate) struct OpenFile {
    /// The path in the namespace, for messages and for the metadata cache.
    pub(crate) path: String,
    /// The path below the mount.
    pub(crate) below: String,
    pub(crate) mount: MountId,
    pub(crate) ufs: Arc<dyn Ufs>,
    pub(crate) version: FileVersion,
    pub(crate) size: u64,
    pub(crate) id: FileId,
    /// The account in which its reads count.
    pub(crate) account: Arc<ReadAccount>,
    /// The measured speed of the store.
    pub(crate) pace: Arc<Mutex<Pace>>,
    /// The bytes of this version on local disk, if the store was about to lose them.
    pub(crate) retained: OnceLock<Arc<dyn RetainedVersion>>,
    /// Asked for when the first block is, if earlier versions may have some.
    pub(crate) block_names: OnceCell<BlockNames>,
}

impl OpenFile {
    /// Returns the object that a node reads to fill a block of `version`.
    pub(crate) fn source(&self, version: &FileVersion) -> BlockSource {
        BlockSource {
            mount: self.mount,
            path: self.below.clone(),
            version: version.clone(),
        }
    }
}

/// The manner in which a range is fetched.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FetchMode {
    /// True if the read belongs to no stream, or to one that skips parts of the file. Then no source is to fetch more
    /// than the range itself.
    pub(crate) isolated: bool,
    /// The stream for which the data is to stay in memory.
    pub(crate) holder: Option<StreamId>,
}

impl FetchMode {
    /// Reports whether the range belongs to a stream that reads all bytes.
    pub(crate) const fn is_streaming(self) -> bool {
        self.holder.is_some() && !self.isolated
    }
}

/// A part of a piece.
#[derive(Debug, Clone)]
pub(crate) struct PieceRange {
    pub(crate) piece: Piece,
    /// The byte range within the piece; not empty.
    pub(crate) range: Range<u32>,
}

impl PieceRange {
    /// Returns the length in bytes.
    pub(crate) const fn len(&self) -> u32 {
        self.range.end - self.range.start
    }

    /// Returns the block that holds the range.
    pub(crate) const fn block(&self) -> BlockId {
        self.piece.id.block
    }

    /// Returns where the range starts in its block.
    pub(crate) const fn in_block(&self) -> u32 {
        self.piece.offset + self.range.start
    }

    /// Returns the byte range within the file.
    pub(crate) fn in_file(&self) -> Range<u64> {
        self.piece.start + u64::from(self.range.start)..self.piece.start + u64::from(self.range.end)
    }
}

impl DataService {
    /// Returns a part of `file`, from memory or from any source. Concurrent calls share a fetch, so each byte is
    /// fetched once. Retries failures until `deadline`.
    ///
    /// # Cancel safety
    /// The fetch goes on for others, and for the memory tier.
    pub(crate) async fn read_part(
        self: &Arc<Self>,
        file: &Arc<OpenFile>,
        part: PieceRange,
        mode: FetchMode,
        deadline: Instant,
    ) -> Result<PieceData, ClientError> {
        let PieceRange { piece, range } = &part;
        loop {
            if let Some(here) = self.memory.read(&piece.id, range.clone()) {
                return Ok(here);
            }
            let error = match self.fetch(file, &part, mode, deadline).await {
                Ok(here) => return Ok(here),
                Err(error) => error,
            };
            // The fetch may have begun, and run out of time, long before this call.
            let again = error.may_end_with_time() && !matches!(error, ClientError::ShutDown);
            if !again || Instant::now() + PAUSE >= deadline {
                return Err(error);
            }
            sleep(PAUSE).await;
        }
    }

    /// Returns a part of `file` that is not in memory: starts the fetches that are needed, and waits for all that cover
    /// it.
    async fn fetch(
        self: &Arc<Self>,
        file: &Arc<OpenFile>,
        part: &PieceRange,
        mode: FetchMode,
        deadline: Instant,
    ) -> Result<PieceData, ClientError> {
        let PieceRange { piece, range } = part;
        let FetchPlan {
            mut here, flights, ..
        } = self.start_fetches(file, part, mode);
        for flight in flights {
            match timeout_at(deadline, flight.outcome_for_reader()).await {
                Ok(Some(fetched)) => here.push(fetched?),
                Ok(None) if self.cluster.tasks.is_cancelled() => return Err(ClientError::ShutDown),
                // The fetch was cancelled. Another one is needed.
                Ok(None) => {}
                Err(_) => return Err(self.cluster.timeout_error("reading", &file.path)),
            }
        }
        if let Some(parts) = self.memory.read(&piece.id, range.clone()) {
            return Ok(parts);
        }
        // The data was evicted already, or never entered the tier.
        PieceData::pick(range.clone(), &here)
            .ok_or_else(|| self.cluster.timeout_error("reading", &file.path))
    }

    /// Starts the fetches that a reader of `part` needs. Returns all that cover it.
    pub(crate) fn start_fetches(
        self: &Arc<Self>,
        file: &Arc<OpenFile>,
        part: &PieceRange,
        mode: FetchMode,
    ) -> FetchPlan {
        let piece = &part.piece;
        let fetch_range = self.fetch_range(file, part);
        let whole =
            fetch_range.end - fetch_range.start == piece.len && u64::from(piece.len) == file.size;
        // If the whole file is fetched, its only block has no other bytes. So a node may fill it in any case.
        let mode = FetchMode {
            isolated: mode.isolated && !whole,
            ..mode
        };
        let by = FetchPurpose {
            holder: mode.holder,
            ahead: false,
        };
        let mut plan = self.fetches.plan(piece.id, by, || {
            if mode.isolated {
                self.memory.find_gaps(piece, fetch_range)
            } else {
                self.memory.find_exact_gaps(&piece.id, fetch_range)
            }
        });
        for ticket in plan.tickets.drain(..) {
            self.start(file, *piece, ticket, mode);
        }
        plan
    }

    /// Returns a whole piece of `file`, as [`read_part`](Self::read_part) does.
    pub(crate) async fn piece(
        self: &Arc<Self>,
        file: &Arc<OpenFile>,
        piece: Piece,
        deadline: Instant,
    ) -> Result<PieceData, ClientError> {
        let range = 0..piece.len;
        let part = PieceRange { piece, range };
        self.read_part(file, part, FetchMode::default(), deadline)
            .await
    }

    /// Starts to fetch the parts of `range` that are neither in memory nor in flight, as far as memory can be reserved
    /// for them. Returns the position in the file at which it stopped.
    pub(crate) fn fetch_ahead(
        self: &Arc<Self>,
        file: &Arc<OpenFile>,
        range: Range<u64>,
        mode: FetchMode,
    ) -> u64 {
        // Where no node is asked, consecutive parts share a request of several MiB. Fewer requests cost less, and each
        // piece is still available as soon as its last byte has arrived.
        let range = match self.disk {
            // It stores no page that arrives in two parts.
            Some(_) => {
                let page = u64::from(DISK_PAGE);
                range.start / page * page..range.end.next_multiple_of(page).min(file.size)
            }
            None => range,
        };
        let len = range.end.saturating_sub(range.start);
        let by = FetchPurpose {
            holder: mode.holder,
            ahead: true,
        };
        let direct = self.reads_directly();
        let request_len = self.window_limits(file).request_len;
        let mut run: Vec<(PieceRange, FetchTicket)> = Vec::new();
        let mut reached = range.start;
        for span in self.layout.plan(file.id, file.size, range.start, len) {
            let piece = span.piece;
            let wanted = span.from..span.from + span.len;
            let on_disk = |disk: &LocalDisk| disk.holds(file.id, &piece.range());
            if self.disk.as_ref().is_some_and(on_disk) {
                let begun = std::mem::take(&mut run);
                if let Err(stopped) = self.start_combined(file, begun, mode) {
                    return stopped;
                }
                reached = piece.range().end.min(range.end);
                continue;
            }
            let look = || self.memory.find_exact_gaps(&piece.id, wanted.clone());
            for ticket in self.fetches.plan(piece.id, by, look).tickets {
                let range = ticket.range();
                let part = PieceRange { piece, range };
                if !direct {
                    let Some(room) = self.memory.reserve(u64::from(part.len())) else {
                        return self
                            .start_combined(file, run, mode)
                            .err()
                            .unwrap_or(reached);
                    };
                    self.cluster
                        .metrics
                        .readahead_bytes
                        .inc_by(u64::from(part.len()));
                    self.start_ahead(file, part, ticket, mode, room);
                    continue;
                }
                let continues = run.last().is_none_or(|(last, _)| {
                    // Requests end at multiples of the request size in the file, wherever they begin, so that those of
                    // several readers coincide.
                    last.in_file().end == part.in_file().start
                        && !part.in_file().start.is_multiple_of(request_len)
                });
                if !continues {
                    let begun = std::mem::take(&mut run);
                    if let Err(stopped) = self.start_combined(file, begun, mode) {
                        return stopped;
                    }
                }
                run.push((part, ticket));
            }
            if run.is_empty() {
                reached = piece.start + u64::from(span.from + span.len);
            }
        }
        match self.start_combined(file, run, mode) {
            Ok(()) => range.end,
            Err(stopped) => stopped,
        }
    }

    /// Starts one request for consecutive parts. If there is no memory for them, returns the position of the first as
    /// an error.
    fn start_combined(
        self: &Arc<Self>,
        file: &Arc<OpenFile>,
        parts: Vec<(PieceRange, FetchTicket)>,
        mode: FetchMode,
    ) -> Result<(), u64> {
        let Some((first, _)) = parts.first() else {
            return Ok(());
        };
        let bytes = parts.iter().map(|(part, _)| u64::from(part.len())).sum();
        let Some(room) = self.memory.reserve(bytes) else {
            return Err(first.in_file().start);
        };
        self.cluster.metrics.readahead_bytes.inc_by(bytes);
        let run = CombinedFetch { parts, room, mode };
        self.cluster
            .tasks
            .start(run.fetch(Arc::clone(self), Arc::clone(file)));
        Ok(())
    }

    /// Fetches the range of `ticket` for a reader, in a task of its own.
    fn start(
        self: &Arc<Self>,
        file: &Arc<OpenFile>,
        piece: Piece,
        ticket: FetchTicket,
        mode: FetchMode,
    ) {
        let service = Arc::clone(self);
        let file = Arc::clone(file);
        let range = ticket.range();
        let part = PieceRange { piece, range };
        let is_on_link =
            mode.is_streaming() && !self.reads_directly() && !self.ahead_queue.is_cold();
        let share = is_on_link.then(|| self.ahead_queue.take_now(part.len().into()));
        let fetching = async move {
            hold_share(
                share,
                pin!(fetch_ticket(&service, &file, part, ticket, mode, false)),
            )
            .await;
        };
        self.cluster.tasks.start_here(fetching);
    }

    /// Fetches `part` from a node into the reserved `room`, in a task of its own. The pieces of
    /// streams wait for their turn on the link.
    fn start_ahead(
        self: &Arc<Self>,
        file: &Arc<OpenFile>,
        part: PieceRange,
        ticket: FetchTicket,
        mode: FetchMode,
        mut room: TierReservation,
    ) {
        let service = Arc::clone(self);
        let file = Arc::clone(file);
        let queue = &self.ahead_queue;
        let begins_block = mode.is_streaming() && part.in_block() == 0;
        let owner = begins_block
            .then(|| self.cluster.first_owner(&part.block()))
            .flatten();
        let turn = mode
            .is_streaming()
            .then(|| queue.enqueue(queue.next_place(owner.map(|it| it.id)), part.len().into()));
        self.cluster.tasks.start(async move {
            let share = match turn {
                Some(turn) => tokio::select! {
                    share = service.wait_for_turn(&file, &part, &ticket, turn) => share,
                    () = ticket.cancelled() => return,
                },
                None => None,
            };
            room.prepare(room.bytes());
            hold_share(
                share,
                pin!(fetch_ticket(&service, &file, part, ticket, mode, true)),
            )
            .await;
        });
    }

    /// Cancels the read-ahead that only `streams` need.
    pub(crate) fn cancel_read_ahead(&self, streams: &[StreamId]) {
        // When a file is closed, its read-ahead is useless, and the memory and bandwidth are free for other readers.
        let bytes = self.fetches.cancel(streams);
        self.cluster.metrics.recalled_bytes.inc_by(bytes);
    }

    /// Reports whether `part` of `file` may be read from the store in place of a slow node, and counts it if so.
    fn try_spend_hedge(&self, file: &OpenFile, part: &PieceRange) -> bool {
        let limit = self.cluster.snapshot().hedge_limit(file.mount);
        file.pace.lock().hedges.try_spend(part.len(), limit)
    }

    /// Counts `bytes` of `file` that a node has delivered.
    fn count_from_node(&self, file: &OpenFile, bytes: u64) {
        self.cluster.metrics.peer_read_bytes.inc_by(bytes);
        file.pace.lock().hedges.earn(bytes);
    }

    /// Reports whether file data comes from the store itself, since no node is in service.
    pub(crate) fn reads_directly(&self) -> bool {
        self.cluster.peers.is_none() || self.cluster.snapshot().has_no_nodes()
    }

    /// Returns the read-ahead that the speed of the source of `file` calls for.
    pub(crate) fn window_limits(&self, file: &OpenFile) -> WindowLimits {
        let most = self.cluster.config.readahead;
        if !self.reads_directly() {
            return WindowLimits {
                request_len: self.layout.piece_len(),
                window: self.peer_pace.lock().window(most),
            };
        }
        let pace = file.pace.lock();
        let window = pace.window(most);
        WindowLimits {
            request_len: pace.request_len(window),
            window,
        }
    }

    /// Returns the parts of pieces that have these `bytes` of `file`.
    pub(crate) fn parts_of(
        &self,
        file: &OpenFile,
        bytes: &Range<u64>,
    ) -> impl Iterator<Item = PieceRange> + use<> {
        let spans = self
            .layout
            .plan(file.id, file.size, bytes.start, bytes.end - bytes.start);
        spans.map(|span| PieceRange {
            piece: span.piece,
            range: span.from..span.from + span.len,
        })
    }

    /// Returns a copy of these `bytes` of `file` if they are at hand. They do not count as read.
    pub(crate) fn peek(&self, file: &OpenFile, bytes: Range<u64>) -> Option<bytes::Bytes> {
        let mut copy = Vec::new();
        for PieceRange { piece, range } in self.parts_of(file, &bytes) {
            copy.extend_from_slice(&self.memory.peek(&piece.id, range)?.unread());
        }
        Some(copy.into())
    }

    /// Waits until the fetches that are in flight for `range` have ended.
    ///
    /// # Errors
    /// The error of the first one that failed.
    pub(crate) async fn wait_for_fetches(
        &self,
        file: &OpenFile,
        range: Range<u64>,
    ) -> Result<(), ClientError> {
        for part in self.parts_of(file, &range) {
            for flight in self.fetches.find(&part.piece.id, &part.range) {
                if let Some(fetched) = flight.outcome().await {
                    fetched?;
                }
            }
        }
        Ok(())
    }

    /// Returns the range that is fetched for a read of `part`. It is widened to whole pages, or to the whole file if
    /// that is short or is read from its start and has a single piece.
    fn fetch_range(&self, file: &OpenFile, part: &PieceRange) -> Range<u32> {
        // A page is the least that the kernel asks for, and the disk tier stores nothing smaller than its own pages.
        let PieceRange { piece, range } = part;
        let only = u64::from(piece.len) == file.size;
        if only && (range.start == 0 || file.size <= SMALL_FILE) {
            return 0..piece.len;
        }
        let page = if self.disk.is_some() {
            DISK_PAGE
        } else {
            PAGE as u32
        };
        range.start / page * page..range.end.next_multiple_of(page).min(piece.len)
    }
}

/// Longest time for which a piece counts as on the link. A later one waits for something else, such
/// as a frozen node, and must not hold up the others.
const MAX_SHARE_TIME: Duration = Duration::from_millis(250);

/// Pause between two attempts of one read.
const PAUSE: Duration = Duration::from_millis(20);

/// Most repetitions of a fetch whose data is corrupt. After them, the damage is taken to be in the stored object.
const CORRUPT_RETRIES: u32 = 3;

/// Files of at most this size are always fetched whole.
// A second request would cost more than the bytes.
const SMALL_FILE: u64 = 256 << 10;

/// Smallest range that the disk tier stores.
const DISK_PAGE: u32 = 64 << 10;

/// Runs `fetching`, and keeps `share` meanwhile, but no longer than [`MAX_SHARE_TIME`].
async fn hold_share(share: Option<LinkShare>, mut fetching: Pin<&mut impl Future<Output = ()>>) {
    if share.is_none() || timeout(MAX_SHARE_TIME, &mut fetching).await.is_err() {
        drop(share);
        fetching.await;
    }
}

/// Fetches `part`, the range of `ticket`, and finishes the ticket. Ends early if the fetch is cancelled.
async fn fetch_ticket(
    service: &Arc<DataService>,
    file: &Arc<OpenFile>,
    part: PieceRange,
    ticket: FetchTicket,
    mode: FetchMode,
    ahead: bool,
) {
    let fetched = tokio::select! {
        fetched = fetch_part(service, file, (part, &ticket), mode, ahead) => fetched,
        () = ticket.cancelled() => return,
    };
    ticket.finish(fetched);
}

/// Fetches `part` from the disk tier, a node or the store, and puts it into the memory tier. `ahead` says that memory
/// is already reserved for it.
async fn fetch_part(
    service: &Arc<DataService>,
    file: &Arc<OpenFile>,
    (part, ticket): (PieceRange, &FetchTicket),
    mode: FetchMode,
    ahead: bool,
) -> Fetched {
    let asked = Instant::now();
    let deadline = asked + service.cluster.inner_deadline();
    let permit = match ahead {
        true => None,
        false => {
            let permit = timeout_at(deadline, service.budget.take_demand(part.len())).await;
            Some(permit.map_err(|_| {
                service
                    .cluster
                    .timeout_error("waiting for memory to read", &file.path)
            })?)
        }
    };
    let started = Instant::now();
    let hops = &service.cluster.hops;
    hops.add(Hop::ClientMemory, started - asked);
    let on_disk = match &service.disk {
        Some(disk) => Box::pin(disk.read(file.id, part.in_file())).await,
        None => None,
    };
    let (data, origin) = match on_disk {
        Some(data) => {
            hops.add(Hop::ClientDisk, started.elapsed());
            (data, Origin::Disk)
        }
        None => fetch_with_retries(service, file, (&part, ticket), mode, deadline).await?,
    };
    service
        .cluster
        .metrics
        .observe_fetch(origin, started.elapsed());
    let holder = mode
        .holder
        .filter(|_| ahead || service.memory.may_hold(part.len().into()));
    let extent = cache(
        service,
        file,
        &part,
        data,
        origin,
        FetchMode { holder, ..mode },
    );
    drop(permit);
    Ok(extent)
}

/// Puts fetched data into the memory tier, and offers it to the disk tier.
fn cache(
    service: &Arc<DataService>,
    file: &Arc<OpenFile>,
    part: &PieceRange,
    data: bytes::Bytes,
    origin: Origin,
    mode: FetchMode,
) -> Arc<Extent> {
    let (id, start) = (part.piece.id, part.range.start);
    if origin != Origin::Disk
        && let Some(disk) = &service.disk
    {
        disk.offer(service, file, part.in_file().start, &data);
    }
    let extent = service.memory.insert(id, start, data, origin, mode.holder);
    let live = service.memory.live_bytes() as i64;
    service.cluster.metrics.cached_bytes.set(live);
    extent
}

/// Races the sources of `part` until one delivers. Repeats that with growing pauses, until the error is final or the
/// deadline is near. Announces the change if the file was replaced.
async fn fetch_with_retries(
    service: &Arc<DataService>,
    file: &Arc<OpenFile>,
    (part, ticket): (&PieceRange, &FetchTicket),
    mode: FetchMode,
    deadline: Instant,
) -> Result<(bytes::Bytes, Origin), ClientError> {
    let mut retries = StoreRetries::until(deadline);
    let mut corrupt_answers = 0;
    let mut failed = None;
    loop {
        let error = match race::run(service, file, part, Some(ticket), mode, deadline).await {
            Ok(fetched) => return Ok(fetched),
            // The reason for the retries says more than that the time is up.
            Err(late @ ClientError::Timeout { .. }) => failed.take().unwrap_or(late),
            Err(error) => error,
        };
        if error.kind() == ErrorKind::Stale {
            let change = change_of(&file.path);
            // The owners forget the old version first: clients that hear of the change ask them again.
            let metadata = &service.metadata;
            Box::pin(metadata.forget_at_owners(&change, file.mount, &file.below)).await;
            service.metadata.publish(change);
        }
        corrupt_answers += u32::from(error.kind() == ErrorKind::Corrupt);
        let pause = match error.kind().try_next_source() && corrupt_answers <= CORRUPT_RETRIES {
            true => retries.next_pause(),
            false => None,
        };
        let Some(pause) = pause else {
            return Err(error);
        };
        tracing::debug!(
            block = %part.block(),
            error = &error as &dyn std::error::Error,
            "no source delivered the range, trying again"
        );
        service.cluster.metrics.retries.inc();
        service.cluster.hub_pauses.note_failure(&file.path, &error);
        failed = Some(error);
        sleep(pause).await;
    }
}
