//! Renews the [lease](millpond_proto::lease) under which this client caches metadata, and carries
//! out what the [`Reader`](crate::coherence::reader::Reader) makes of each answer.

use std::ops::ControlFlow;
use std::sync::{Arc, Weak};
use std::time::Duration;

use millpond_names::calls::paths::Lease;
use millpond_net::block_client::PeerAddr;
use millpond_net::clock::{self, Age as _, BootTime};
use millpond_proto::backoff::{Backoff, jittered};
use millpond_proto::lease::WatchedPaths;
use millpond_proto::{ClusterView, PathChange};
use rand::seq::IteratorRandom as _;
use tokio::time::{sleep, timeout, timeout_at};

use crate::coherence::reader::{Action, Event, MetadataLease};
use crate::metadata::MetadataService;
use crate::metadata::stalls::count_stalls;

/// First pause after a node has granted no lease.
const FIRST_PAUSE: Duration = Duration::from_millis(20);

/// Longest pause after that.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// Pause between two looks at the view while no node is in service.
const PAUSE_WITHOUT_NODES: Duration = Duration::from_millis(100);

/// Time for which a client that is late too often caches nothing.
const SUSPENSION: Duration = Duration::from_secs(30);

impl MetadataService {
    /// Waits a moment for the first lease, if the client has just started.
    pub(crate) async fn wait_for_first_lease(&self) {
        if !self.coherence.is_cache_usable() {
            let _ = timeout(
                self.cluster.timeouts().new_lease(),
                self.first_lease.cancelled(),
            )
            .await;
            self.first_lease.cancel();
        }
    }
}

/// Keeps a lease from one node, and goes over to another node when that fails. Ends with the client.
// One request to one node takes the place of a connection to each.
pub(crate) async fn follow(service: Weak<MetadataService>) {
    let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
    let mut view = None;
    while let Some(service) = service.upgrade() {
        publish_new_mounts(&service, &mut view);
        let held = service.coherence.reader().lease().cloned();
        let node = choose_node(&service, held.as_ref());
        let has_node = node.is_some();
        let event = match node {
            Some(node) => renew(&service, node, held).await,
            None => Event::Lost {
                own_delay: Duration::ZERO,
            },
        };
        if let ControlFlow::Break(watched) = take_event(&service, event).await {
            suspend(service, &watched).await;
            continue;
        }
        let has_lease = service.coherence.reader().lease().is_some();
        drop(service);
        match (has_lease, has_node) {
            (true, _) => backoff.succeed(),
            (false, true) => sleep(jittered(backoff.fail(), rand::random())).await,
            (false, false) => sleep(PAUSE_WITHOUT_NODES).await,
        }
    }
}

/// Gives the reader `event`, and carries out its actions. Breaks if it suspends the client.
async fn take_event(service: &Arc<MetadataService>, event: Event) -> ControlFlow<WatchedPaths> {
    if let Event::Granted { answer, .. } = &event {
        service.hear_notes(answer);
    }
    let mut flow = ControlFlow::Continue(());
    for action in service.coherence.on(event) {
        match action {
            Action::Publish(change) => service.publish_logged(change),
            Action::EmptyCache => service.cache.remove(&PathChange::everything()),
            Action::AwaitFollowers => service.feed.wait_for_followers().await,
            Action::Watch(request) => {
                let in_task = Arc::clone(service);
                service.cluster.tasks.start(async move {
                    in_task.send_watch_request(request).await;
                });
            }
            Action::Suspend(watched) => flow = ControlFlow::Break(watched),
        }
    }
    service.coherence.on(Event::Forgotten);
    service.first_lease.cancel();
    flow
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

/// Waits for [`SUSPENSION`], and counts that time for a mount of the `watched` paths.
async fn suspend(service: Arc<MetadataService>, watched: &WatchedPaths) {
    tracing::warn!(
        seconds = SUSPENSION.as_secs(),
        "this client is late again and again, which holds up writers, so it caches no metadata for a while; give its host more CPU time"
    );
    let snapshot = service.cluster.snapshot();
    let mounts = watched
        .paths()
        .filter_map(|dir| snapshot.view().mounts.resolve(dir));
    let account = mounts
        .last()
        .map(|(mount, _)| service.cluster.accounts.stores.of(mount.id));
    drop(service);
    for _ in 0..SUSPENSION.as_secs() {
        account
            .iter()
            .for_each(|account| account.count_suspended_second());
        sleep(Duration::from_secs(1)).await;
    }
}

/// Returns the node to ask: that of the `held` lease, else any. `None` if it is not in service, since writers do not tell
/// it of their changes then.
fn choose_node(service: &MetadataService, held: Option<&MetadataLease>) -> Option<PeerAddr> {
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

/// Asks `node` for a lease, which confirms the changes that came with the `held` one. So it first
/// waits until the followers have forgotten those.
async fn renew(service: &MetadataService, node: PeerAddr, held: Option<MetadataLease>) -> Event {
    let began = clock::now();
    let lease = service.cluster.timeouts().lease();
    let deadline = began + held.as_ref().map_or(lease, |held| held.end.remaining());
    let confirmed = timeout_at(deadline.into(), service.feed.wait_for_followers()).await;
    let mut own_delay = began.age();
    if confirmed.is_err() {
        return Event::Lost { own_delay };
    }
    let call = Lease {
        seen: held.map(|held| held.seen),
        origin: service.announcements.origin(),
    };
    let asked = BootTime::now();
    let asking = service.ask_node(&node, call, deadline);
    match count_stalls(asking, &mut own_delay).await {
        Ok(answer) => Event::Granted {
            node,
            asked,
            answer,
            own_delay,
        },
        Err(error) => {
            tracing::debug!(node = %node.id, error = &error as &dyn std::error::Error, "this node grants no lease");
            Event::Lost { own_delay }
        }
    }
}
