//! Has a change wait until other clients have ended theirs of the same paths. The rules are those
//! of [`millpond_names::TurnQueue`].

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::Poll;
use std::time::{SystemTime, UNIX_EPOCH};

use futures::FutureExt as _;
use millpond_names::TurnRequest;
use millpond_net::clock::BootTime;
use millpond_proto::{PathChange, StoreKind};
use millpond_ufs::Condition;
use millpond_ufs::name::UNFINISHED;

use crate::metadata::MetadataService;

/// The changes of other clients that a change does not run beside.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Turn {
    /// All. It depends on what its paths hold, and a store may ignore its conditions.
    Exclusive,
    /// The exclusive ones. The store makes it in one step, and all ranks of a job may do so at once.
    Shared,
    /// None, because the store has it already.
    Needless,
}

impl Turn {
    /// Returns the turn of an upload with this `condition`.
    pub(crate) const fn of_upload(condition: &Condition) -> Self {
        match condition {
            Condition::Any => Self::Shared,
            _ => Self::Exclusive,
        }
    }
}

/// A call's request for its turn, which goes through its rounds.
#[derive(Debug)]
pub(super) struct TurnRounds {
    first: TurnRequest,
    round: AtomicU32,
}

impl TurnRounds {
    /// Returns the request of the present round.
    pub(super) fn request(&self) -> TurnRequest {
        TurnRequest {
            round: self.round.load(Ordering::Relaxed),
            ..self.first.clone()
        }
    }
}

impl MetadataService {
    /// Returns the request of the call `number`, which makes `changes`; `None` if it needs no turn.
    pub(super) fn request_turn(
        &self,
        number: u64,
        changes: &[PathChange],
        turn: Turn,
    ) -> Option<TurnRounds> {
        let snapshot = self.cluster.snapshot();
        let (mount, _) = snapshot.view().mounts.resolve(&changes.first()?.path)?;
        // The database of a volume orders changes itself.
        if turn == Turn::Needless || StoreKind::of(&mount.ufs) == StoreKind::Volume {
            return None;
        }
        let is_note = |change: &PathChange| change.path.contains(UNFINISHED);
        let paths = changes
            .iter()
            .filter(|change| !is_note(change) && !change.only_sets_times(changes));
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        Some(TurnRounds {
            first: TurnRequest {
                number,
                client: self.announcements.turn_id(),
                since_us: since.unwrap_or_default().as_micros() as u64,
                round: 0,
                is_exclusive: turn == Turn::Exclusive,
                paths: paths.cloned().collect(),
            },
            round: AtomicU32::new(0),
        })
    }

    /// Runs `work`, which has its turn. Stops it and returns `None` once this client has stood still,
    /// or was cut off from the nodes, for so long that others may have gone on without it.
    pub(crate) async fn unless_turn_lapses<T>(
        &self,
        mut work: impl Future<Output = T> + Unpin,
    ) -> Option<T> {
        // A turn is renewed after a third of its time.
        let limit = self.cluster.timeouts().pending() * 2 / 3;
        let mut ticks = tokio::time::interval(limit / 4);
        let mut last_contact = BootTime::now();
        poll_fn(|context| {
            let now = BootTime::now();
            if now > last_contact + limit {
                return Poll::Ready(None);
            }
            while ticks.poll_tick(context).is_ready() {}
            if self.coherence.is_cache_usable() || self.cluster.snapshot().has_no_nodes() {
                last_contact = now;
            }
            Pin::new(&mut work).poll(context).map(Some)
        })
        .await
    }

    /// Takes the turn, after a first round that `must_wait` or not. Waits as long as the clients
    /// before this one are alive: their calls to the store have deadlines.
    pub(super) async fn take_turn(self: &Arc<Self>, rounds: &TurnRounds, mut must_wait: bool) {
        while must_wait {
            rounds.round.fetch_add(1, Ordering::Relaxed);
            must_wait = self
                .announcements
                .await_turn_at_nodes(rounds.request())
                .boxed()
                .await;
        }
        rounds.round.store(TurnRequest::RUNNING, Ordering::Relaxed);
    }
}
