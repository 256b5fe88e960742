//! The cluster as one client knows it: the current view, connections to the nodes, and the stores behind the mounts.
//!
//! | module | holds |
//! |---|---|
//! | `connect` | how a client joins a cluster: its certificate, and the views that it follows |
//! | `snapshot`, `namespace` | one view with its ring and stores; which mount holds a path |
//! | `slow_opens` | the finding that readers mostly wait for a store to confirm files |
//! | `target`, `caveats` | the store in which a path is changed; what programs cannot rely on there |
//! | `same_directory` | the proof that this host has the same `file://` store as the nodes |
//! | `peers`, `replicas` | the cache nodes; which owner of a block is asked first |
//! | `pace`, `bypass` | how fast each source answers; when a slow node is bypassed |
//! | `hedge_budget` | how much the store may be read in place of slow nodes |
//! | `through_nodes` | stores that the cache nodes reach for a client without credentials |
//! | `locks` | file locks that hold for all clients |
//! | `hub_notices` | the model hub's pauses, and reads that go past the cache |
//! | `usage_reports` | reports of usage to the coordinators |

pub(crate) mod bypass;
pub(crate) mod caveats;
pub(crate) mod connect;
pub(crate) mod hedge_budget;
mod hub_notices;
pub(crate) mod locks;
pub(crate) mod namespace;
pub(crate) mod pace;
pub(crate) mod peers;
pub(crate) mod replicas;
mod same_directory;
mod slow_opens;
pub(crate) mod snapshot;
pub(crate) mod target;
pub(crate) mod through_nodes;
pub(crate) mod usage_reports;

use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use millpond_net::block_client::PeerAddr;
use millpond_net::control::{Routing, UsageReporter};
use millpond_proto::timeouts::Timeouts;
use millpond_proto::{BlockId, MountId};
use millpond_stack::Role;
use millpond_ufs::{Ufs, UfsContext};
use tokio_util::task::TaskTracker;

use crate::accounts::{Accounts, ReadAccount};
use crate::config::ClientConfig;
use crate::error::ClientError;
use crate::metrics::ClientMetrics;
use crate::read_times::HopClock;
use crate::shareable::shareable;
use crate::sources::OriginBytes;
use crate::tasks::Tasks;
use hub_notices::HubPauses;
use peers::Peers;
use snapshot::Snapshot;

/// The client's knowledge of its cluster, with the settings, metrics and tasks that all services share.
#[derive(Debug)]
pub struct ClusterService {
    /// A reference to this service, for stores that are reached through the nodes.
    // The snapshot owns these stores, so a strong reference would keep the service alive for ever.
    me: Weak<Self>,
    pub(crate) config: ClientConfig,
    pub(crate) metrics: ClientMetrics,
    pub(crate) accounts: Accounts,
    pub(crate) hops: HopClock,
    pub(crate) hub_pauses: HubPauses,
    slow_opens: slow_opens::SlowOpens,
    /// Held during a report, so that the last one cannot overtake another.
    usage_reporter: tokio::sync::Mutex<UsageReporter>,
    pub(crate) tasks: Tasks,
    /// Tracks the tests of stores, so that shutdown can wait until they have removed their objects.
    trials: TaskTracker,
    /// The cache nodes; `None` for a client without a cluster.
    pub(crate) peers: Option<Peers>,
    ufs_context: UfsContext,
    snapshot: ArcSwap<Snapshot>,
}

shareable!(ClusterService {
    me,
    config,
    metrics,
    accounts,
    hops,
    hub_pauses,
    slow_opens,
    usage_reporter,
    tasks,
    trials,
    peers,
    ufs_context,
    snapshot
});

impl ClusterService {
    /// Returns the service for a client that starts with the view `first`.
    pub(crate) fn new(
        config: ClientConfig,
        metrics: ClientMetrics,
        ufs_context: UfsContext,
        peers: Option<Peers>,
        first: Snapshot,
    ) -> Arc<Self> {
        Arc::new_cyclic(|me| Self {
            me: Weak::clone(me),
            accounts: Accounts::default(),
            hops: HopClock::default(),
            hub_pauses: HubPauses::new(),
            slow_opens: Default::default(),
            usage_reporter: usage_reports::reporter(&config).into(),
            ufs_context: ufs_context.with_memory(config.memory),
            config,
            metrics,
            tasks: Tasks::new(),
            trials: TaskTracker::new(),
            peers,
            snapshot: ArcSwap::from_pointee(first),
        })
    }

    /// Has local directories take this client's changes as an object store does: each survives a power failure when it
    /// returns, unless the store has `gateway_sync=false`, and a new file brings its directories along.
    pub fn serve_objects(&self) {
        (self.ufs_context.serves_objects).store(true, std::sync::atomic::Ordering::Relaxed);
    }

    /// Reports whether [`serve_objects`](Self::serve_objects) was called.
    pub(crate) fn serves_objects(&self) -> bool {
        (self.ufs_context.serves_objects).load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Reports whether `mount` has the option `write_back`.
    pub(crate) fn writes_back(&self, mount: MountId) -> bool {
        let snapshot = self.snapshot();
        snapshot.store(mount).is_some_and(|it| it.log.is_some())
    }

    /// Reports whether a directory of `mount` disappears with its last file, unless it has a marker.
    pub(crate) fn has_implicit_directories(&self, mount: MountId) -> bool {
        let snapshot = self.snapshot();
        let mount = snapshot.view().mounts.by_id(mount);
        let mode = mount.and_then(|mount| mount.options.get("directories"));
        mode.is_some_and(|mode| mode.trim().eq_ignore_ascii_case("implicit"))
    }

    pub(crate) fn timeouts(&self) -> Timeouts {
        self.peers
            .as_ref()
            .map_or(Timeouts::USUAL, |peers| peers.client.timeouts())
    }

    /// Returns the current view with its ring and stores.
    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        self.snapshot.load_full()
    }

    /// Replaces the current view by that of `routing`, which is later. Forgets nodes and mounts that it lacks.
    pub(crate) fn advance(&self, routing: Arc<Routing>) {
        let before = self.snapshot();
        if let Some(peers) = &self.peers {
            peers.retain(before.view(), &routing.view);
        }
        self.snapshot.store(Arc::new(before.next(routing)));
        if let Some(peers) = &self.peers {
            let bypassed = peers.bypassed_nodes().len() as i64;
            self.metrics.bypassed_nodes.set(bypassed);
        }
    }

    /// Returns the store behind `mount`. It is opened on its first use.
    pub(crate) async fn open_store(
        &self,
        snapshot: &Snapshot,
        mount: MountId,
    ) -> Result<Arc<dyn Ufs>, ClientError> {
        let store = snapshot.store(mount).ok_or_else(|| ClientError::NotFound {
            path: format!("mount {mount}"),
        })?;
        if let Some(ufs) = store.opened() {
            return Ok(Arc::clone(ufs));
        }
        let usage = self.accounts.stores.of(mount);
        let context = self.ufs_context.counted_in(Arc::clone(&usage));
        let write_back = self.peers.as_ref().map(|peers| &peers.write_back);
        let role = Role::Serve {
            mount: snapshot.view().mounts.by_id(mount).zip(write_back),
            is_read_only: self.config.read_only,
        };
        let cache = self.peers.as_ref().map(|peers| &peers.files);
        let opened = store.open(context, role, cache, &self.me).await;
        Ok(opened.inspect_err(|error| usage.count_result(Err(error)))?)
    }

    /// Counts bytes that a reader got, in the metrics and in the `account` of their file.
    pub(crate) fn count_read(&self, account: &ReadAccount, bytes: OriginBytes, blocks_begun: u64) {
        self.metrics.count_read(bytes);
        account.count_read(bytes, blocks_begun);
    }

    /// Returns the node that this client asks first for `block`, leaving aside the replicas of popular files; `None` if
    /// there is no node.
    pub(crate) fn first_owner(&self, block: &BlockId) -> Option<PeerAddr> {
        let peers = self.peers.as_ref()?;
        let owners = peers.owners(&self.snapshot(), block, &self.config.zone, true);
        owners.peers.into_iter().next()
    }

    /// Returns the error of a call that used up the client's deadline. `action` is a verb, as in "reading".
    pub(crate) fn timeout_error(&self, action: &'static str, path: &str) -> ClientError {
        ClientError::Timeout {
            action,
            path: path.to_owned(),
            after: self.config.deadline,
        }
    }

    /// Returns 95 % of the client's deadline. Inner calls use it so that their own error arrives before the caller
    /// times out.
    pub(crate) fn inner_deadline(&self) -> Duration {
        self.config.deadline - self.config.deadline / 20
    }
}

impl Drop for ClusterService {
    fn drop(&mut self) {
        self.tasks.cancel();
    }
}
