//! Receives the changes of other clients from a node, together with the [lease](millpond_proto::lease) under which this
//! client caches metadata.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use millpond_net::block_client::PeerAddr;
use millpond_net::clock::{self, Age as _, BootTime};
use millpond_proto::backoff::{Backoff, jittered};
use millpond_proto::lease::LEASE;
use millpond_proto::wire::frame::NodeOp;
use millpond_proto::wire::query::{LeaseAnswer, PathQuery, WatchPosition};
use millpond_proto::{ClusterView, PathChange};
use rand::seq::IteratorRandom as _;
use tokio::time::{sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::metadata::MetadataService;
use crate::metadata::lateness::{LATE_AFTER, Lateness, SUSPENSION, count_stalls};

/// First pause after a node has granted no lease.
const FIRST_PAUSE: Duration = Duration::from_millis(20);

/// Longest pause after that.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// Pause between two looks at the view while no node is in service.
const PAUSE_WITHOUT_NODES: Duration = Duration::from_millis(100);

/// Longest time that the first look-ups of a client wait for its first lease, so that their answers can be cached.
const FIRST_LEASE_PATIENCE: Duration = Duration::from_millis(500);

/// The time until which this client is sure to be told of every change.
#[derive(Debug)]
pub(crate) struct Lease {
    /// The end of the lease, in microseconds of [`BootTime`]; 0 without one.
    end_us: AtomicU64,
    /// Cancelled when nobody waits for the first lease any more.
    settled: CancellationToken,
}

impl Lease {
    /// Returns the state of a client that has not asked for a lease yet.
    pub(crate) fn new() -> Self {
        Self {
            end_us: AtomicU64::new(0),
            settled: CancellationToken::new(),
        }
    }

    /// Reports whether the lease holds now.
    pub(crate) fn holds(&self) -> bool {
        (BootTime::now().0.as_micros() as u64) < self.end_us.load(Ordering::Acquire)
    }

    /// Lets the lease hold until `end`; `None` ends it.
    fn set_end(&self, end: Option<BootTime>) {
        self.end_us.store(
            end.map_or(0, |end| end.0.as_micros() as u64),
            Ordering::Release,
        );
        self.settled.cancel();
    }
}

impl MetadataService {
    /// Reports whether cached metadata may be used: without a cluster, or under a lease.
    pub(crate) fn may_cache(&self) -> bool {
        self.cluster.peers.is_none() || self.lease.holds()
    }

    /// Waits a moment for the first lease, if the client has just started.
    pub(crate) async fn wait_for_first_lease(&self) {
        if !self.may_cache() {
            let _ = timeout(FIRST_LEASE_PATIENCE, self.lease.settled.cancelled()).await;
            self.lease.settled.cancel();
        }
    }
}

/// Keeps a lease from one node, and goes over to another node when that fails. Ends with the client.
// One request to one node takes the place of a connection to each.
pub(crate) async fn follow(service: Weak<MetadataService>) {
    let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
    let (mut held, mut lateness) = (None::<HeldLease>, Lateness::default());
    let mut view = None;
    while let Some(service) = service.upgrade() {
        publish_new_mounts(&service, &mut view);
        let had_lease = held.is_some();
        let Some(node) = choose_node(&service, held.as_ref()) else {
            give_up_lease(&service, held.take().is_some()).await;
            drop(service);
            sleep(PAUSE_WITHOUT_NODES).await;
            continue;
        };
        let was_awaited = held.as_ref().map(|held| held.was_awaited);
        let mut own_delay = Duration::ZERO;
        held = renew(&service, node, held, &mut own_delay).await;
        // A client whose lease has ended cannot know whether writers have waited for it.
        let may_be_awaited =
            |was_awaited| was_awaited || held.as_ref().is_none_or(|it| it.was_awaited);
        if own_delay > LATE_AFTER
            && was_awaited.is_some_and(may_be_awaited)
            && lateness.record(clock::now())
        {
            held = None;
            suspend(service).await;
            continue;
        }
        if held.is_some() {
            backoff.succeed();
            continue;
        }
        give_up_lease(&service, had_lease).await;
        drop(service);
        sleep(jittered(backoff.fail(), rand::random())).await;
    }
}

/// Tells the followers of the mounts that differ from those in `known`, the view of the last call.
fn publish_new_mounts(service: &MetadataService, known: &mut Option<Arc<ClusterView>>) {
    let view = Arc::clone(service.cluster.snapshot().view());
    let Some(known) = known
        .replace(Arc::clone(&view))
        .filter(|known| !Arc::ptr_eq(known, &view))
    else {
        return;
    };
    for path in known.mounts.differing_paths(&view.mounts) {
        let (path, recursive) = (path.to_string(), true);
        service.publish(PathChange { path, recursive });
    }
}

/// Gives up the lease for [`SUSPENSION`], so that no writer waits for this client.
async fn suspend(service: Arc<MetadataService>) {
    tracing::warn!(
        seconds = SUSPENSION.as_secs(),
        "this client is late again and again, which holds up writers, so it caches no metadata for a while; give its host more CPU time"
    );
    let (snapshot, watched) = (service.cluster.snapshot(), service.watching.paths());
    let mounts = watched
        .paths()
        .filter_map(|dir| snapshot.view().mounts.resolve(dir));
    let account = mounts
        .last()
        .map(|(mount, _)| service.cluster.accounts.stores.of(mount.id));
    give_up_lease(&service, true).await;
    service.send_watched_paths().await;
    drop(service);
    for _ in 0..SUSPENSION.as_secs() {
        account
            .iter()
            .for_each(|account| account.count_suspended_second());
        sleep(Duration::from_secs(1)).await;
    }
}

/// A lease as its follower knows it.
struct HeldLease {
    node: PeerAddr,
    /// The position in the node's log up to which the changes are applied.
    seen: WatchPosition,
    end: BootTime,
    /// True if writers wait for this client to confirm some of the latest changes.
    was_awaited: bool,
}

/// Returns the node to ask: that of the `held` lease, else any. `None` if it is not in service, since writers do not tell
/// it of their changes then.
fn choose_node(service: &MetadataService, held: Option<&HeldLease>) -> Option<PeerAddr> {
    let snapshot = service.cluster.snapshot();
    let id = match held {
        Some(held) => {
            snapshot
                .view()
                .member(held.node.id)
                .filter(|node| node.state.serves())?
                .id
        }
        None => {
            let client = &service.cluster.peers.as_ref()?.client;
            let serving = || snapshot.view().serving().map(|node| node.id);
            let answering = serving()
                .filter(|node| !client.is_down(*node))
                .choose(&mut rand::rng());
            answering.or_else(|| serving().choose(&mut rand::rng()))?
        }
    };
    snapshot.peer(id)
}

/// Confirms the changes so far to `node`, applies those that it reports next, and returns the new lease. Returns `None` if
/// that is not done before the `held` one ends. Adds the time that this process loses, and not the node, to `own_delay`.
async fn renew(
    service: &Arc<MetadataService>,
    node: PeerAddr,
    held: Option<HeldLease>,
    own_delay: &mut Duration,
) -> Option<HeldLease> {
    let held_end = held
        .as_ref()
        .map_or_else(|| BootTime::now() + LEASE, |held| held.end);
    let deadline = clock::now() + held_end.remaining();
    let began = clock::now();
    let confirmed = timeout_at(deadline.into(), service.feed.wait_for_followers()).await;
    *own_delay += began.age();
    confirmed.ok()?;
    let seen = held.map(|held| held.seen);
    let query = PathQuery::Lease {
        seen,
        origin: service.origin,
    };
    let end = BootTime::now() + LEASE;
    let asking = service.ask_node::<LeaseAnswer>(&node, NodeOp::Watch, query, deadline);
    let news = count_stalls(asking, own_delay).await;
    let news = news.inspect_err(|error| {
        tracing::debug!(node = %node.id, error = error as &dyn std::error::Error, "this node grants no lease");
    });
    let LeaseAnswer { news, pending } = news.ok().filter(|_| BootTime::now() < held_end)?;
    let pending: HashSet<_> = pending.into_iter().collect();
    let cache = &service.cache;
    cache
        .pending
        .update(|all| all.others.extend(pending.iter().cloned()));
    let changes = seen.and(news.changes);
    match (seen, &changes) {
        // Calls that began without a lease must not cache what they have found.
        (None, _) => {
            service.watching.reset(Some(&node));
            cache.forget(&PathChange::everything());
            let service = Arc::clone(service);
            let tasks = &Arc::clone(&service.cluster).tasks;
            tasks.start(async move {
                service.send_watched_paths().await;
            });
        }
        (Some(_), Some(changes)) => changes
            .iter()
            .for_each(|change| service.publish(change.clone())),
        (Some(_), None) => service.publish(PathChange::everything()),
    }
    let is_near = |changes: &Vec<_>| {
        let watched = service.watching.paths();
        changes.iter().any(|change| watched.is_near(change))
    };
    let was_awaited = changes
        .as_ref()
        .is_some_and(|it| !it.is_empty() && is_near(it));
    cache.pending.update(|all| match changes {
        Some(changes) => {
            for ended in changes.iter().filter(|change| !pending.contains(change)) {
                all.others.remove(ended);
            }
        }
        None => all.others = pending,
    });
    service.watching.applied.send_replace(news.seen.seq);
    service.lease.set_end(Some(end));
    Some(HeldLease {
        node,
        seen: news.seen,
        end,
        was_awaited,
    })
}

/// Ends the lease. If the client `had_lease`, it and its followers forget everything.
async fn give_up_lease(service: &MetadataService, had_lease: bool) {
    service.lease.set_end(None);
    if had_lease {
        service.watching.reset(None);
        service.publish(PathChange::everything());
        // A kernel with millions of names takes longer for this than the next lease would hold.
        service.feed.wait_for_followers().await;
    }
}
