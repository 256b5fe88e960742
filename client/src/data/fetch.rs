//! Gets ranges of pieces: from memory, from a fetch in flight, or by a new one.
//!
//! | module | holds |
//! |---|---|
//! | `in_flight` | the fetches in flight, by which each byte is fetched once |
//! | `ahead`, `ahead_limits` | the start of all read-ahead, and its wait for memory; how much each source calls for |
//! | `ahead_queue`, `link_limit`, `fill_ahead` | the turn of read-ahead on the link; how much fills it; nodes that fill its blocks meanwhile |
//! | `race` | the race of the sources of one range: owner, next replica, store |
//! | `race_timing` | the hops at which a race spent its time |
//! | `bypass` | which of them is asked first |
//! | `store_read`, `combined` | requests to the store; one request for many pieces |
//! | `batch` | one request to a node for many small files |
//! | `describing` | the fetch of a small file that also brings its attributes |
//! | `beginning` | the first bytes of a range, ahead of the others |
//! | `retained`, `renamed` | versions that their store has lost; that have another name now |

mod ahead;
mod ahead_limits;
pub(crate) mod ahead_queue;
mod batch;
mod beginning;
mod bypass;
mod combined;
mod describing;
pub(crate) mod fill_ahead;
pub(crate) mod in_flight;
mod link_limit;
mod race;
mod race_timing;
mod renamed;
pub(crate) mod retained;
mod store_read;

use std::ops::Range;
use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use millpond_proto::wire::frame::BlockSource;
use millpond_proto::{ErrorKind, FileId, FileVersion, MountId, compiled_once};
use millpond_ufs::Ufs;
use millpond_ufs::ahead_gate::AheadGate;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::accounts::ReadAccount;
use crate::cluster::pace::Pace;
use crate::data::DataService;
use crate::data::block_names::BlockNames;
use crate::data::memory::{Extent, FetchReason, PieceData, StreamId};
use crate::data::readahead::PAGE;
use crate::data::readahead::record::DirectoryRecord;
use crate::error::ClientError;
use crate::metadata::change_of;
use crate::pieces::{Piece, PieceRange};
use crate::read_times::Hop;
use crate::retry::StoreRetries;
use crate::sources::Origin;
use ahead_queue::LinkShare;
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
    /// The record of such files in its directory.
    pub(crate) record: Arc<DirectoryRecord>,
    /// The measured speed of the store.
    pub(crate) pace: Arc<Mutex<Pace>>,
    pub(crate) ahead_gate: Arc<AheadGate>,
    /// The bytes of this version on local disk, if the store was about to lose them.
    pub(crate) retained: OnceLock<Arc<dyn RetainedVersion>>,
    /// The same content under a later name, once that was needed.
    pub(crate) renamed: OnceCell<Arc<Self>>,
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
    /// If that of a read is a guess, the whole piece is fetched for it.
    pub(crate) reason: FetchReason,
}

impl FetchMode {
    /// For bytes that a program has said it will read, or that complete a file on the local disk.
    pub(crate) const HINT: Self = Self {
        isolated: false,
        holder: None,
        reason: FetchReason::Plan,
    };

    /// For bytes that a plan has paid for, and beyond which no source is to fetch anything.
    pub(crate) const fn planned_part(holder: Option<StreamId>) -> Self {
        Self {
            isolated: true,
            holder,
            reason: FetchReason::Plan,
        }
    }

    /// Reports whether the range belongs to a stream that reads all bytes.
    pub(crate) const fn is_streaming(self) -> bool {
        self.holder.is_some() && !self.isolated
    }
}

impl DataService {
    /// Returns a part of `file`, from memory or from any source. Concurrent calls share a fetch, so each byte is
    /// fetched once. Retries failures until `deadline`.
    ///
    /// # Cancel safety
    /// The fetch goes on for others, and for the memory tier.
    #[compiled_once]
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
        // The others could not be freed while this waits.
        here.retain(|extent| extent.range().start < range.end && range.start < extent.range().end);
        for flight in flights {
            match timeout_at(deadline, flight.outcome_for_reader(deadline)).await {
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
        let pages = self.pages_of(part);
        let wanted = match mode.reason {
            FetchReason::Guess => 0..piece.len,
            FetchReason::Read | FetchReason::Plan => pages.clone(),
        };
        let is_whole_file = u64::from(wanted.end - wanted.start) == file.size;
        // If the whole file is fetched, its only block has no other bytes. So a node may fill it in any case.
        let isolated = mode.isolated && !is_whole_file;
        let by = FetchPurpose {
            holder: mode.holder,
            ahead: false,
        };
        let look = || self.memory.find_gaps(&piece.id, wanted);
        let mut plan = self.fetches.plan(piece.id, by, look);
        let is_guess = |range: &Range<u32>| range.start < pages.start || pages.end < range.end;
        let ranges = plan.tickets.iter().map(FetchTicket::range);
        let guessed: u32 = ranges.filter(is_guess).map(|it| it.end - it.start).sum();
        if guessed > 0 && !self.admit_ahead(file, FetchReason::Guess, guessed.into()) {
            drop(plan);
            let reason = FetchReason::Read;
            return self.start_fetches(file, part, FetchMode { reason, ..mode });
        }
        for ticket in plan.tickets.drain(..) {
            let reason = match is_guess(&ticket.range()) {
                true => FetchReason::Guess,
                false => FetchReason::Read,
            };
            let mode = FetchMode {
                isolated,
                reason,
                ..mode
            };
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

    /// Counts `bytes` of `file` whose fetch begins, if they are fetched ahead. Returns false if they are
    /// a guess that cannot be paid for.
    fn admit_ahead(&self, file: &OpenFile, reason: FetchReason, bytes: u64) -> bool {
        let is_admitted = reason != FetchReason::Guess || file.record.pool.try_pay(bytes);
        if is_admitted && reason != FetchReason::Read {
            self.cluster.metrics.readahead_bytes.inc_by(bytes);
        }
        is_admitted
    }

    /// Reports whether the byte of `file` at `offset` is neither in a tier nor on its way.
    pub(crate) fn lacks(&self, file: &OpenFile, offset: u64) -> bool {
        let byte = offset..offset + 1;
        // In this order: a fetch puts its bytes into memory before it ends.
        self.parts_of(file, &byte)
            .all(|PieceRange { piece, range }| {
                self.fetches.find(&piece.id, &range).is_empty()
                    && self.memory.peek(&piece.id, range).is_none()
                    && !self
                        .disk
                        .as_ref()
                        .is_some_and(|it| it.holds(file.id, &byte))
            })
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

    /// Returns the parts of pieces that have these `bytes` of `file`.
    pub(crate) fn parts_of(
        &self,
        file: &OpenFile,
        bytes: &Range<u64>,
    ) -> impl Iterator<Item = PieceRange> + use<> {
        (self.layout).plan(file.id, file.size, bytes.start, bytes.end - bytes.start)
    }

    /// Returns a copy of these `bytes` of `file` if they are at hand. They do not count as read.
    pub(crate) fn peek(&self, file: &OpenFile, bytes: Range<u64>) -> Option<bytes::Bytes> {
        let mut copy = Vec::new();
        for PieceRange { piece, range } in self.parts_of(file, &bytes) {
            copy.extend_from_slice(&self.memory.peek(&piece.id, range)?.unread());
        }
        Some(copy.into())
    }

    /// Returns `part`, widened to whole pages.
    fn pages_of(&self, part: &PieceRange) -> Range<u32> {
        // A page is the least that the kernel asks for, and the disk tier stores nothing smaller than its own pages.
        let PieceRange { piece, range } = part;
        let page = if self.disk.is_some() {
            DISK_PAGE
        } else {
            PAGE as u32
        };
        range.start / page * page..range.end.next_multiple_of(page).min(piece.len)
    }
}

/// Pause between two attempts of one read.
const PAUSE: Duration = Duration::from_millis(20);

/// Most repetitions of a fetch whose data is corrupt. After them, the damage is taken to be in the stored object.
const CORRUPT_RETRIES: u32 = 3;

/// Most times that one fetch goes on under another name of its file.
const MAX_RENAMES: u32 = 16;

/// Smallest range that the disk tier stores.
const DISK_PAGE: u32 = 64 << 10;

/// Runs `fetching`, and keeps `share` meanwhile, but no longer than it lasts.
async fn hold_share(share: Option<LinkShare>, mut fetching: Pin<&mut impl Future<Output = ()>>) {
    let Some(share) = share else {
        return fetching.await;
    };
    if timeout(share.lasts, &mut fetching).await.is_err() {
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
        // A fetch that was cancelled before its task ran sends no request.
        biased;
        () = ticket.cancelled() => return,
        fetched = fetch_part(service, file, (part, &ticket), mode, ahead) => fetched,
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
            let permit = timeout_at(deadline, service.budget.demand.wait(part.len())).await;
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
    let extent = service
        .memory
        .insert(id, start, data, (origin, mode.reason), mode.holder);
    let live = service.memory.live_bytes() as i64;
    service.cluster.metrics.cached_bytes.set(live);
    extent
}

/// Races the sources of `part` until one delivers. Repeats that with growing pauses, until the error is final or the
/// deadline is near. Follows a rename of the file, and announces the change if it was replaced.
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
    let mut renames = 0;
    loop {
        let file = file.latest();
        let error = match race::run(service, file, part, Some(ticket), mode, deadline).await {
            Ok(fetched) => return Ok(fetched),
            // The reason for the retries says more than that the time is up.
            Err(late @ ClientError::Timeout { .. }) => failed.take().unwrap_or(late),
            Err(error) => error,
        };
        if error.kind() == ErrorKind::Stale {
            if renames < MAX_RENAMES && Box::pin(service.follow_rename(file, deadline)).await {
                renames += 1;
                continue;
            }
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
