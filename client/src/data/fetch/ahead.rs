//! Fetches ranges that no reader waits for yet: those of streams, plans, hint lists, the next files
//! of a directory and the disk tier. They only use memory that can be reserved in the memory tier.

use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::combined::CombinedFetch;
use super::in_flight::{FetchPurpose, FetchTicket};
use super::{DISK_PAGE, FetchMode, OpenFile, fetch_ticket, hold_share};
use crate::cluster::pace::LONGEST_REQUEST;
use crate::data::DataService;
use crate::data::disk::LocalDisk;
use crate::data::memory::{StreamId, TierReservation};
use crate::error::ClientError;
use crate::pieces::PieceRange;

/// Longest wait for memory. After it, the rest of a range is left to its reader.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(10);

impl DataService {
    /// Fetches `range` of `file` as fast as memory becomes free, and returns when it is there.
    ///
    /// # Errors
    /// The error of the first piece that no source had.
    pub(crate) async fn fetch_ahead_in_turn(
        self: &Arc<Self>,
        file: &Arc<OpenFile>,
        range: Range<u64>,
        mode: FetchMode,
    ) -> Result<(), ClientError> {
        let mut from = range.start;
        while from < range.end {
            let start =
                || Some(self.fetch_ahead(file, from..range.end, mode)).filter(|it| *it > from);
            let Ok(reached) = timeout(MEMORY_TIMEOUT, self.memory.when_room(start)).await else {
                break;
            };
            self.wait_for_fetches(file, from..reached).await?;
            from = reached;
        }
        Ok(())
    }

    /// Starts to fetch the parts of `range` that are neither in memory nor in flight, as far as memory can be reserved
    /// for them, and a guess can be paid for. Returns the position in the file at which it stopped.
    pub(crate) fn fetch_ahead(
        self: &Arc<Self>,
        file: &Arc<OpenFile>,
        range: Range<u64>,
        mode: FetchMode,
    ) -> u64 {
        self.fetch_ahead_in_requests(file, range, mode, self.window_limits(file).request_len)
    }

    /// Does the same as [`fetch_ahead`](Self::fetch_ahead), and asks a store for `request_len` bytes at a time.
    pub(crate) fn fetch_ahead_in_requests(
        self: &Arc<Self>,
        file: &Arc<OpenFile>,
        range: Range<u64>,
        mode: FetchMode,
        request_len: u64,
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

        let mut run: Vec<(PieceRange, FetchTicket)> = Vec::new();
        let mut reached = range.start;
        for span in self.layout.plan(file.id, file.size, range.start, len) {
            let piece = span.piece;
            let wanted = span.range.clone();
            let on_disk = |disk: &LocalDisk| disk.holds(file.id, &piece.range());
            if self.disk.as_ref().is_some_and(on_disk) {
                let begun = std::mem::take(&mut run);
                if let Err(stopped) = self.start_combined(file, begun, mode) {
                    return stopped;
                }
                reached = piece.range().end.min(range.end);
                continue;
            }
            let look = || self.memory.find_gaps_to_complete(&piece.id, wanted);
            let plan = self.fetches.plan(piece.id, by, look);
            if let Some(holder) = mode.holder.filter(|_| !plan.here.is_empty()) {
                self.memory.hold(&piece.id, holder);
            }
            for ticket in plan.tickets {
                let range = ticket.range();
                let part = PieceRange { piece, range };
                if !direct {
                    let Some(room) = self.reserve_ahead(file, mode, part.len().into()) else {
                        return self
                            .start_combined(file, run, mode)
                            .err()
                            .unwrap_or(reached);
                    };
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
                reached = span.in_file().end;
            }
        }
        match self.start_combined(file, run, mode) {
            Ok(()) => range.end,
            Err(stopped) => stopped,
        }
    }

    /// Reserves memory for `bytes` of `file`, and pays for them if they are a guess.
    fn reserve_ahead(
        &self,
        file: &OpenFile,
        mode: FetchMode,
        bytes: u64,
    ) -> Option<TierReservation> {
        let room = self.memory.reserve(bytes)?;
        self.admit_ahead(file, mode.reason, bytes).then_some(room)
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
        let Some(room) = self.reserve_ahead(file, mode, bytes) else {
            return Err(first.in_file().start);
        };
        // Streams shorten their requests on a narrow link, where more connections starve each other.
        let counted = if mode.is_streaming() {
            bytes.max(LONGEST_REQUEST)
        } else {
            bytes
        };
        // Scattered ranges are short and needed soon, so they do not queue behind streams.
        let turn = (!mode.isolated).then(|| file.ahead_gate.enqueue(counted));
        let run = CombinedFetch {
            parts,
            room,
            mode,
            turn,
        };
        self.cluster
            .tasks
            .start(run.fetch(Arc::clone(self), Arc::clone(file)));
        Ok(())
    }

    /// Fetches `part` from a node into the reserved `room`, in a task of its own. The pieces of
    /// streams wait for their turn on the link.
    pub(super) fn start_ahead(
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
                    biased;
                    () = ticket.cancelled() => return,
                    share = service.wait_for_turn(&file, &part, &ticket, turn) => share,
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
}
