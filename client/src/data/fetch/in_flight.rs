//! Tracks the ranges that are being fetched, so that each byte is fetched once for all concurrent readers.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::{Notify, SetOnce};
use tokio::time::Instant;

use super::Fetched;
use crate::data::memory::{Extent, MemoryLookup, StreamId};
use crate::pieces::PieceId;

/// The ranges that are being fetched.
///
/// Invariant: the ranges of one piece do not overlap.
#[derive(Debug, Default)]
pub(crate) struct FetchesInFlight {
    pieces: Mutex<HashMap<PieceId, Vec<TrackedFetch>>>,
}

/// A fetch in flight, and the stream that needs it.
#[derive(Debug)]
struct TrackedFetch {
    flight: Arc<RangeFetch>,
    /// The stream for which the range is read ahead, as long as nobody else needs it.
    only_for: Option<StreamId>,
}

/// The reason for which a range is fetched.
// Only read-ahead can be cancelled with its stream. A range that a reader waits for is needed in any case.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FetchPurpose {
    /// The stream that will read the range.
    pub(crate) holder: Option<StreamId>,
    /// True if the range is read ahead, so that nobody waits for it yet.
    pub(crate) ahead: bool,
}

/// The fetch of one range.
#[derive(Debug)]
pub(crate) struct RangeFetch {
    range: Range<u32>,
    /// The outcome; `None` if the fetch was cancelled.
    outcome: SetOnce<Option<Fetched>>,
    /// Notified when a reader waits for the range.
    wanted: Notify,
    /// The deadline of the first such reader.
    wanted_by: OnceLock<Instant>,
}

/// The duty to fetch a range. If it is dropped before [`finish`](Self::finish), the fetch counts as cancelled.
#[derive(Debug)]
pub(crate) struct FetchTicket {
    fetches: Arc<FetchesInFlight>,
    piece: PieceId,
    flight: Arc<RangeFetch>,
}

/// The parts of a range that are in memory, in flight, and to be fetched.
#[derive(Debug)]
pub(crate) struct FetchPlan {
    /// The extents that are in memory.
    pub(crate) here: Vec<Arc<Extent>>,
    /// All fetches that cover the rest, those of `tickets` included.
    pub(crate) flights: Vec<Arc<RangeFetch>>,
    /// The ranges that the caller has to fetch.
    pub(crate) tickets: Vec<FetchTicket>,
}

impl FetchesInFlight {
    /// Plans how to get a range of `piece`, for the purpose `by`. `look` returns the extents that are in memory, and
    /// the gaps between them. For gaps that no fetch in flight covers, the plan has tickets, which the caller must use.
    pub(crate) fn plan(
        self: &Arc<Self>,
        piece: PieceId,
        by: FetchPurpose,
        look: impl FnOnce() -> MemoryLookup,
    ) -> FetchPlan {
        // `look` runs under the lock, so that a fetch that ends meanwhile is found either in memory or here.
        let mut pieces = self.pieces.lock();
        let MemoryLookup { here, gaps } = look();
        let mut plan = FetchPlan {
            here,
            flights: Vec::new(),
            tickets: Vec::new(),
        };
        if gaps.is_empty() {
            return plan;
        }
        let under_way = pieces.entry(piece).or_default();
        let known = under_way.len();
        for gap in gaps {
            let mut at = gap.start;
            while at < gap.end {
                let over = under_way.iter().find(|u| u.flight.range.contains(&at));
                if let Some(over) = over {
                    at = over.flight.range.end;
                    continue;
                }
                let starts = under_way.iter().map(|u| u.flight.range.start);
                let later = starts.filter(|s| *s > at);
                let end = later.min().unwrap_or(gap.end).min(gap.end);
                let flight = Arc::new(RangeFetch {
                    range: at..end,
                    outcome: SetOnce::new(),
                    wanted: Notify::new(),
                    wanted_by: OnceLock::new(),
                });
                under_way.push(TrackedFetch {
                    flight: Arc::clone(&flight),
                    only_for: by.holder.filter(|_| by.ahead),
                });
                plan.tickets.push(FetchTicket {
                    fetches: Arc::clone(self),
                    piece,
                    flight,
                });
                at = end;
            }
            for joined in under_way[..known].iter_mut().filter(|u| u.overlaps(&gap)) {
                // The stream's own reader does not keep its read-ahead alive: it is gone when the stream is cancelled.
                if joined.only_for != by.holder {
                    joined.only_for = None;
                }
                plan.flights.push(Arc::clone(&joined.flight));
            }
        }
        let own = plan.tickets.iter().map(|t| Arc::clone(&t.flight));
        plan.flights.extend(own.collect::<Vec<_>>());
        plan
    }

    /// Returns the fetches in flight that overlap `range` of `piece`.
    pub(crate) fn find(&self, piece: &PieceId, range: &Range<u32>) -> Vec<Arc<RangeFetch>> {
        let pieces = self.pieces.lock();
        let under_way = pieces.get(piece).into_iter().flatten();
        let overlapping = under_way.filter(|u| u.overlaps(range));
        overlapping.map(|u| Arc::clone(&u.flight)).collect()
    }

    /// Cancels the read-ahead that only the streams `holders` need, since their readers are gone. Returns its bytes.
    pub(crate) fn cancel(&self, holders: &[StreamId]) -> u64 {
        let mut cancelled = Vec::new();
        self.pieces.lock().retain(|_, under_way| {
            let is_useless = |u: &TrackedFetch| u.only_for.is_some_and(|h| holders.contains(&h));
            let useless = under_way.iter().filter(|u| is_useless(u));
            cancelled.extend(useless.map(|u| Arc::clone(&u.flight)));
            under_way.retain(|u| !is_useless(u));
            !under_way.is_empty()
        });
        for flight in &cancelled {
            let _ = flight.outcome.set(None);
        }
        let len = |f: &Arc<RangeFetch>| u64::from(f.range.end - f.range.start);
        cancelled.iter().map(len).sum()
    }

    /// Returns the number of fetches in flight.
    #[cfg(test)]
    pub(crate) fn count(&self) -> usize {
        self.pieces.lock().values().map(Vec::len).sum()
    }
}

impl TrackedFetch {
    /// Reports whether the fetch covers any of `range`.
    fn overlaps(&self, range: &Range<u32>) -> bool {
        self.flight.range.start < range.end && range.start < self.flight.range.end
    }
}

impl RangeFetch {
    /// Waits for the outcome on behalf of a reader with `deadline`, so that the fetch may be hedged;
    /// `None` if the fetch was cancelled.
    pub(crate) async fn outcome_for_reader(&self, deadline: Instant) -> Option<Fetched> {
        if self.outcome.get().is_none() {
            // This is remembered until the fetch looks for it, which it does only once it is late.
            self.wanted_by.get_or_init(|| deadline);
            self.wanted.notify_one();
        }
        self.outcome().await
    }

    /// Waits for the outcome; `None` if the fetch was cancelled.
    pub(crate) async fn outcome(&self) -> Option<Fetched> {
        self.outcome.wait().await.clone()
    }
}

impl FetchTicket {
    /// Returns the range within the piece.
    pub(crate) fn range(&self) -> Range<u32> {
        self.flight.range.clone()
    }

    /// Waits until a reader waits for the range.
    pub(crate) async fn reader_waits(&self) {
        if !self.is_wanted() {
            self.flight.wanted.notified().await;
        }
    }

    /// Reports whether a reader has begun to wait for the range.
    pub(crate) fn is_wanted(&self) -> bool {
        self.wanted_by().is_some()
    }

    /// Returns the deadline of the first reader that has waited for the range.
    pub(crate) fn wanted_by(&self) -> Option<Instant> {
        self.flight.wanted_by.get().copied()
    }

    /// Returns the fetch that this ticket is for.
    pub(crate) fn flight(&self) -> Arc<RangeFetch> {
        Arc::clone(&self.flight)
    }

    /// Waits until the fetch is cancelled. Never returns if it succeeds or fails.
    pub(crate) async fn cancelled(&self) {
        if self.flight.outcome().await.is_some() {
            std::future::pending().await
        }
    }

    /// Reports whether the fetch was cancelled.
    pub(crate) fn is_cancelled(&self) -> bool {
        matches!(self.flight.outcome.get(), Some(None))
    }

    /// Ends the fetch, and tells the outcome to all callers that wait. Fetched data must be in the memory tier already.
    pub(crate) fn finish(self, fetched: Fetched) {
        // It is removed first: a caller that tries again after a failure must not join this fetch once more.
        self.remove();
        let _ = self.flight.outcome.set(Some(fetched));
    }

    /// Removes the fetch from the ones in flight, so that later readers look in memory.
    fn remove(&self) {
        let mut pieces = self.fetches.pieces.lock();
        if let Some(under_way) = pieces.get_mut(&self.piece) {
            under_way.retain(|u| !Arc::ptr_eq(&u.flight, &self.flight));
            if under_way.is_empty() {
                pieces.remove(&self.piece);
            }
        }
    }
}

impl Drop for FetchTicket {
    fn drop(&mut self) {
        if self.flight.outcome.get().is_none() {
            self.remove();
            let _ = self.flight.outcome.set(None);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use millpond_proto::{BlockId, FileId};
    use proptest::prelude::*;

    use super::*;
    use crate::data::memory::{FetchReason, LocalMemory};
    use crate::sources::Origin;

    const PIECE: PieceId = PieceId {
        block: BlockId::new(FileId([3; 16]), 0),
        index: 0,
    };

    const READER: FetchPurpose = FetchPurpose {
        holder: None,
        ahead: false,
    };

    const fn ahead(stream: u64) -> FetchPurpose {
        FetchPurpose {
            holder: Some(StreamId(stream)),
            ahead: true,
        }
    }

    #[tokio::test]
    async fn read_ahead_that_only_one_stream_needs_is_cancelled_with_it() {
        let (fetches, memory) = (
            Arc::new(FetchesInFlight::default()),
            LocalMemory::new(1 << 20),
        );
        let plan = |by, range| fetches.plan(PIECE, by, || memory.find_gaps(&PIECE, range));
        let own = plan(ahead(1), 0..10);
        let shared = plan(ahead(1), 10..20);
        let waited = plan(ahead(1), 20..30);
        let demand = plan(
            FetchPurpose {
                ahead: false,
                ..ahead(1)
            },
            30..40,
        );
        assert!(plan(ahead(2), 10..12).tickets.is_empty());
        assert!(plan(READER, 29..30).tickets.is_empty());
        // The stream's own reader does not keep its read-ahead.
        assert!(plan(ahead(1), 0..40).tickets.is_empty());
        assert_eq!(fetches.cancel(&[StreamId(2)]), 0);
        assert_eq!(fetches.cancel(&[StreamId(1)]), 10);
        assert!(own.tickets[0].is_cancelled());
        own.tickets[0].cancelled().await;
        for kept in [&shared, &waited, &demand] {
            assert!(!kept.tickets[0].is_cancelled());
        }
        assert_eq!(fetches.count(), 3);
        assert_eq!(plan(READER, 0..10).tickets.len(), 1, "it is fetched anew");
        drop(own);
        assert_eq!(fetches.count(), 3);
    }

    #[tokio::test]
    async fn waiting_callers_learn_that_a_ticket_was_dropped() {
        let (fetches, memory) = (
            Arc::new(FetchesInFlight::default()),
            LocalMemory::new(1 << 20),
        );
        let plan = || fetches.plan(PIECE, READER, || memory.find_gaps(&PIECE, 0..10));
        let first = plan();
        let second = plan();
        assert!(second.tickets.is_empty());
        drop(first.tickets);
        assert!(
            second.flights[0]
                .outcome_for_reader(Instant::now())
                .await
                .is_none()
        );
        assert_eq!(fetches.count(), 0);
        assert_eq!(plan().tickets.len(), 1, "the next caller fetches the range");
    }

    proptest! {
        /// In whatever order ranges are requested and arrive, each byte is fetched once, and each plan covers its range
        /// with extents in memory, fetches in flight and tickets.
        #[test]
        fn each_byte_is_fetched_once(
            asks in proptest::collection::vec((0u32..100, 1u32..50, any::<prop::sample::Index>()), 1..60),
        ) {
            let (fetches, memory) = (Arc::new(FetchesInFlight::default()), LocalMemory::new(1 << 20));
            let mut fetched = [0; 150];
            let mut tickets: Vec<FetchTicket> = Vec::new();
            for (start, len, next) in asks {
                let range = start..start + len;
                let look = || memory.find_gaps(&PIECE, range.clone());
                let plan = fetches.plan(PIECE, READER, look);
                for at in range {
                    let here = plan.here.iter().any(|e| e.range().contains(&at));
                    let coming = plan.flights.iter().filter(|f| f.range.contains(&at)).count();
                    prop_assert_eq!(usize::from(here) + coming, 1, "byte {}", at);
                }
                for ticket in &plan.tickets {
                    ticket.range().for_each(|at| fetched[at as usize] += 1);
                }
                tickets.extend(plan.tickets);
                if !tickets.is_empty() {
                    let ticket = tickets.swap_remove(next.index(tickets.len()));
                    let range = ticket.range();
                    let data = Bytes::from(vec![0; range.len()]);
                    ticket.finish(Ok(memory.insert(PIECE, range.start, data, (Origin::Ufs, FetchReason::Read), None)));
                }
                prop_assert_eq!(fetches.count(), tickets.len());
            }
            prop_assert!(fetched.iter().all(|times| *times <= 1), "{:?}", fetched);
        }
    }
}
