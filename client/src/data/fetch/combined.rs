//! Reads ahead from the store with one request for many pieces. Each piece is available as soon as its last byte has
//! arrived.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::select_all;
use millpond_ufs::ahead_gate::AheadRequest;
use tokio::time::Instant;

use super::in_flight::{FetchTicket, RangeFetch};
use super::{FetchMode, OpenFile, cache, fetch_ticket, store_read};
use crate::data::DataService;
use crate::data::memory::TierReservation;
use crate::error::ClientError;
use crate::pieces::PieceRange;
use crate::sources::Origin;

/// Consecutive parts of one file that are fetched with one request.
pub(super) struct CombinedFetch {
    /// The parts and their tickets; not empty.
    pub(super) parts: Vec<(PieceRange, FetchTicket)>,
    pub(super) room: TierReservation,
    pub(super) mode: FetchMode,
    /// Its place among the read-ahead from the store.
    pub(super) turn: Option<AheadRequest>,
}

impl CombinedFetch {
    /// Fetches the parts. Those that the combined request does not deliver are fetched one by one. Ends early when
    /// nobody needs the rest.
    pub(super) async fn fetch(mut self, service: Arc<DataService>, file: Arc<OpenFile>) {
        // A part that the combined request misses is fetched by itself, with all sources and retries. So a break in the
        // long answer costs only the rest.
        let flights: Vec<_> = self.parts.iter().map(|(_, t)| t.flight()).collect();
        if !self.is_on_disk(&service, &file).await {
            let delivered = tokio::select! {
                biased;
                () = needless(&flights) => Ok(()),
                delivered = self.deliver(&service, &file) => delivered,
            };
            if let Err(error) = delivered {
                tracing::debug!(
                    path = file.path,
                    error = &error as &dyn std::error::Error,
                    "reading ahead broke off"
                );
            }
        }
        self.room.prepare(self.room.bytes());
        let mode = self.mode;
        let rest = self.parts.into_iter().filter(|(_, t)| !t.is_cancelled());
        let rest =
            rest.map(|(part, ticket)| fetch_ticket(&service, &file, part, ticket, mode, true));
        futures::future::join_all(rest).await;
        drop(self.room);
    }

    /// Reports whether the local disk has any of the range. Then each part is looked for there by itself.
    async fn is_on_disk(&self, service: &DataService, file: &OpenFile) -> bool {
        match (&service.disk, self.parts.first(), self.parts.last()) {
            (Some(disk), Some((first, _)), Some((last, _))) => {
                let range = first.in_file().start..last.in_file().end;
                disk.holds_any(file.id, range).await
            }
            _ => false,
        }
    }

    /// Waits until the link to the store has room, or a reader wants one of the parts.
    async fn wait_for_turn(&mut self) {
        let Some(turn) = &mut self.turn else { return };
        let readers = self.parts.iter().map(|(_, ticket)| ticket.reader_waits());
        let readers: Vec<_> = readers.map(Box::pin).collect();
        tokio::select! {
            biased;
            () = turn.admitted() => {}
            _ = select_all(readers) => turn.overtake(),
        }
    }

    /// Reads the parts from the store with one request, and delivers each when it is complete. Undelivered ones remain
    /// in `parts`.
    async fn deliver(
        &mut self,
        service: &Arc<DataService>,
        file: &Arc<OpenFile>,
    ) -> Result<(), ClientError> {
        self.wait_for_turn().await;
        let (Some((first, ticket)), Some((last, _))) = (self.parts.first(), self.parts.last())
        else {
            return Ok(());
        };
        let range = first.in_file().start..last.in_file().end;
        let started = Instant::now();
        let deadline = started + service.cluster.config.deadline;
        let late = || service.cluster.timeout_error("reading", &file.path);
        let begun = store_read::begin(service, file, range, ticket.reader_waits());
        let begun = tokio::time::timeout_at(deadline, begun).await;
        let mut reading = begun.map_err(|_| late())??;
        let mut rest = Bytes::new();
        let mut counted_until = started;
        // Finished parts are taken off the end, which moves none of the others.
        self.parts.reverse();
        let delivery = async {
            while let Some((part, _)) = self.parts.last() {
                self.room.prepare(u64::from(part.len()));
                let data = reading.take(part.len() as usize, &mut rest).await?;
                let Some((part, ticket)) = self.parts.pop() else {
                    break;
                };
                self.room.give_back(u64::from(part.len()));
                service
                    .cluster
                    .metrics
                    .observe_fetch(Origin::Ufs, started.elapsed());
                let took = std::mem::replace(&mut counted_until, Instant::now()).elapsed();
                service
                    .cluster
                    .hops
                    .add_store(took, file.account.store.limited_percent());
                ticket.finish(Ok(cache(
                    service,
                    file,
                    &part,
                    data,
                    Origin::Ufs,
                    self.mode,
                )));
            }
            reading.end().await
        };
        let delivered = tokio::time::timeout_at(deadline, delivery).await;
        self.parts.reverse();
        delivered.map_err(|_| late())?
    }
}

/// Waits until nobody needs the rest of a combined request: at least one of `flights` was cancelled, and all others
/// have ended.
async fn needless(flights: &[Arc<RangeFetch>]) {
    let mut cancelled = false;
    for flight in flights {
        cancelled |= flight.outcome().await.is_none();
    }
    if !cancelled {
        std::future::pending().await
    }
}
