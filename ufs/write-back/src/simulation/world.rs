//! Four nodes, their leader and store, and the calls between them.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::mem::discriminant;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt as _;
use millpond_net::block_client::{PeerAddr, VerifiedData};
use millpond_net::control::Routing;
use millpond_proto::{
    BlockSize, ClusterId, ClusterView, Epoch, ErrorKind, Member, MemberState, Mount, MountId,
    MountPath, MountTable, NodeId,
};
use millpond_ufs::{Ufs, UfsContext};
use millpond_write_log::{
    BatchAnswer, LogAnswer, LogCall, LogOp, LogPosition, LogRefusal, LogStatus, ShipperReport,
    ShipperReports, WriteLog,
};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::store::{FaultyStore, Tree, Trouble};
use crate::cluster::NodeCall;
use crate::failure::{Failure, Result};
use crate::links::{LeaderLink, NodeLink};
use crate::watched::Watched;
use crate::{Cluster, NodeHooks, ShardConfig, ShardStore, WriteBackNode, ambient};

pub(super) const NODES: u64 = 4;

const MOUNT: MountId = MountId(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StoreKind {
    Objects,
    /// With the option `posix_attributes=full`.
    ObjectsWithAttributes,
    SharedDirectory,
}

/// A cluster with one mount, whose files have two copies.
#[derive(Debug)]
pub(super) struct World {
    pub(super) store: FaultyStore,
    pub(super) log: Watched<WriteLog>,
    /// The calls to the leader and the nodes, with their times.
    pub(super) history: Mutex<Vec<String>>,
    mount: Mount,
    reports: Mutex<ShipperReports>,
    /// The time until which no coordinator leads.
    led_from: Mutex<Instant>,
    /// The view of each process. One channel would wake them in a random order.
    views: Mutex<Vec<watch::Sender<Option<Arc<Routing>>>>>,
    /// The running nodes, each with the token that kills it.
    nodes: Mutex<BTreeMap<NodeId, (Arc<WriteBackNode>, CancellationToken)>>,
    rng: Mutex<StdRng>,
    dir: TempDir,
}

/// One process's way into the world.
#[derive(Debug)]
struct Link(Weak<World>);

impl World {
    pub(super) async fn start(seed: u64, kind: StoreKind) -> Arc<Self> {
        // Syncs cost nothing there.
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
        let dir = dir.unwrap();
        let mut options = BTreeMap::new();
        if kind == StoreKind::ObjectsWithAttributes {
            options.insert("posix_attributes".to_owned(), "full".to_owned());
        }
        let share = dir.path().join("share");
        std::fs::create_dir(&share).unwrap();
        let uri = match kind {
            StoreKind::SharedDirectory => format!("file://{}", share.display()),
            _ => format!("memory:///simulation-{}", rand::random::<u64>()),
        };
        let store = millpond_ufs::open(&uri, &options, UfsContext::detached()).await;
        options.insert("write_back".to_owned(), "2".to_owned());
        let log = Watched::<WriteLog>::default();
        log.change(|log| {
            log.renew_identity(now_ms());
            true
        });
        let world = Arc::new(Self {
            store: FaultyStore::new(store.unwrap(), seed),
            log,
            history: Mutex::default(),
            mount: Mount {
                id: MOUNT,
                path: MountPath::root(),
                // Nodes open this and take `store` instead. Opening a directory would need threads.
                ufs: "memory:///simulation".to_owned(),
                options,
            },
            reports: Mutex::default(),
            led_from: Mutex::new(Instant::now()),
            views: Mutex::default(),
            nodes: Mutex::default(),
            rng: Mutex::new(StdRng::seed_from_u64(seed)),
            dir,
        });
        (1..=NODES).for_each(|node| world.start_node(NodeId(node)));
        // The nodes list the store, and mark a share.
        sleep(Duration::from_secs(3)).await;
        world
    }

    /// Returns the mount as a new host has it.
    pub(super) fn host(self: &Arc<Self>) -> Arc<dyn Ufs> {
        let store: Arc<dyn Ufs> = Arc::new(self.store.clone());
        self.cluster().lay_over(&self.mount, &store).unwrap()
    }

    fn cluster(self: &Arc<Self>) -> Arc<Cluster> {
        let link = || Link(Arc::downgrade(self));
        let mut views = self.views.lock();
        let (sender, view) = watch::channel(views.first().and_then(|it| it.borrow().clone()));
        views.push(sender);
        Cluster::with_links(view, Arc::new(link()), Box::new(link()))
    }

    pub(super) fn start_node(self: &Arc<Self>, id: NodeId) {
        let shards = ShardStore::open(ShardConfig {
            dir: self.shard_dir(id),
            limit: None,
            key: None,
        });
        let node = WriteBackNode::new(id, self.cluster(), shards.unwrap(), 1 << 20);
        node.keep_listings_in(self.dir.path().join(format!("listings-{}", id.0)));
        let kill = CancellationToken::new();
        let work = Arc::clone(&node).run(Arc::new(Link(Arc::downgrade(self))));
        node.cluster()
            .spawn(kill.clone().run_until_cancelled_owned(work).map(drop))
            .detach();
        self.nodes.lock().insert(id, (node, kill));
        self.publish_view();
    }

    /// Kills the node `id`. The others hear of it a second later.
    pub(super) async fn kill_node(&self, id: NodeId) {
        let between_changes = self.store.states.lock().await;
        let (_, kill) = self.nodes.lock().remove(&id).unwrap();
        kill.cancel();
        sleep(Duration::from_millis(1)).await;
        drop(between_changes);
        sleep(Duration::from_secs(1)).await;
        self.publish_view();
    }

    /// Makes all reads and writes of shards fail on the node `id`, which runs on.
    pub(super) fn break_disk(&self, id: NodeId) {
        let _ = std::fs::remove_dir_all(self.shard_dir(id));
        std::fs::write(self.shard_dir(id), "").unwrap();
    }

    fn shard_dir(&self, id: NodeId) -> std::path::PathBuf {
        self.dir.path().join(format!("shards-{}", id.0))
    }

    /// Lets no coordinator lead for `span`. The next leader knows no reports.
    pub(super) fn lose_leader(&self, span: Duration) {
        *self.led_from.lock() = Instant::now() + span;
        *self.reports.lock() = ShipperReports::default();
    }

    fn publish_view(&self) {
        let member = |id| Member {
            id: NodeId(id),
            addr: format!("host-{id}:7100"),
            admin: String::new(),
            zone: String::new(),
            weight: 1,
            capacity: 0,
            state: match self.nodes.lock().contains_key(&NodeId(id)) {
                true => MemberState::Active,
                false => MemberState::Dead,
            },
            incarnation: 1,
        };
        let mut mounts = MountTable::default();
        mounts.add(self.mount.clone()).unwrap();
        let view = ClusterView {
            cluster: ClusterId([1; 16]),
            version: 1,
            epoch: Epoch(1),
            block_size: BlockSize::new(1 << 20).unwrap(),
            members: (1..=NODES).map(member).collect(),
            mounts,
            revoked: Vec::new(),
        };
        let routing = Arc::new(Routing::first(view));
        for view in self.views.lock().iter() {
            view.send_replace(Some(Arc::clone(&routing)));
        }
    }

    fn record(&self, call: impl Debug) {
        self.history.lock().push(format!("{}: {call:?}", now_ms()));
    }

    /// Changes the log as the leader does.
    pub(super) fn apply(&self, op: &LogOp) -> Option<LogRefusal> {
        op.validate().unwrap();
        let mut refusal = None;
        self.log.change(|log| {
            refusal = log.apply(op, now_ms()).err();
            refusal.is_none()
        });
        self.record((discriminant(op), &refusal));
        refusal
    }

    /// Releases the records that were shipped a second ago, as when room is short.
    pub(super) fn release_shipped(&self) {
        self.apply(&LogOp::Tidy { is_short: true });
    }

    pub(super) fn status(&self) -> LogStatus {
        let is_running = |node| self.nodes.lock().contains_key(&node);
        let log = self.log.borrow();
        log.status(&self.mount, is_running, &self.reports.lock(), now_ms())
    }

    /// Ends the store's trouble, and returns its state once it has all changes.
    pub(super) async fn flush(&self) -> Tree {
        self.store.set_trouble(Trouble::None);
        let emptied = timeout(
            Duration::from_secs(600),
            self.log.wait_for(|it| it.backlog() == 0),
        );
        assert!(emptied.await.is_ok(), "{:?}", self.status());
        self.stored().await
    }

    pub(super) async fn stored(&self) -> Tree {
        let _between_changes = self.store.states.lock().await;
        self.store.tree().await.unwrap()
    }

    /// Checks that all records and shards go once the store has everything.
    pub(super) async fn assert_cleans_up(&self) {
        let is_empty = |dir: &Path| {
            std::fs::read_dir(dir)
                .into_iter()
                .flatten()
                .next()
                .is_none()
        };
        for _ in 0..40 {
            sleep(Duration::from_secs(5)).await;
            self.release_shipped();
            if (1..=NODES).all(|node| is_empty(&self.shard_dir(NodeId(node)))) {
                return;
            }
        }
        panic!("shards are left: {:?}", self.status());
    }

    /// Returns the leader's answer to a copy at `known`.
    fn answer(&self, known: LogPosition, refusal: Option<LogRefusal>) -> LogAnswer {
        let mut delta = self.log.borrow().delta(known);
        delta.refused = self.reports.lock().refused(MOUNT, now_ms());
        LogAnswer {
            refusal,
            delta,
            now_ms: now_ms(),
        }
    }
}

impl Link {
    /// Lets a message travel, and returns the world.
    async fn travel(&self) -> Result<Arc<World>> {
        let world = self
            .0
            .upgrade()
            .ok_or_else(|| unavailable("the test has ended"))?;
        let latency = world.rng.lock().random_range(1..8);
        sleep(Duration::from_millis(latency)).await;
        Ok(world)
    }

    /// Does the same for a message to or from the leader, which is lost while there is none.
    async fn travel_if_led(&self) -> Result<Arc<World>> {
        let world = self.travel().await?;
        let is_led = *world.led_from.lock() <= Instant::now();
        is_led
            .then_some(world)
            .ok_or_else(|| unavailable("no coordinator leads"))
    }
}

fn now_ms() -> u64 {
    let since = ambient::now().duration_since(SystemTime::UNIX_EPOCH);
    since.unwrap().as_millis() as u64
}

fn unavailable(cause: &str) -> Failure {
    Failure::new(ErrorKind::Unavailable, cause)
}

#[async_trait]
impl LeaderLink for Link {
    async fn sync(&self, call: &LogCall) -> Result<LogAnswer> {
        let LogCall::Sync {
            known, op, wait_ms, ..
        } = call
        else {
            panic!("{call:?}");
        };
        let world = self.travel_if_led().await?;
        let refusal = op.as_ref().and_then(|op| world.apply(op));
        let news = world.log.wait_for(|log| log.header().position != *known);
        let _ = timeout(Duration::from_millis(*wait_ms), news).await;
        let answer = world.answer(*known, refusal);
        self.travel_if_led().await.map(|_| answer)
    }

    async fn batch(&self, call: &LogCall) -> Result<BatchAnswer> {
        let LogCall::Batch { known, ops, .. } = call else {
            panic!("{call:?}");
        };
        let world = self.travel_if_led().await?;
        let refusals = ops.iter().map(|op| world.apply(op)).collect();
        let answer = BatchAnswer {
            refusals,
            answer: world.answer(*known, None),
        };
        self.travel_if_led().await.map(|_| answer)
    }

    async fn report(&self, report: &ShipperReport) -> Result<()> {
        let world = self.travel_if_led().await?;
        world.reports.lock().add(report.clone(), now_ms());
        Ok(())
    }
}

#[async_trait]
impl NodeLink for Link {
    async fn call(
        &self,
        peer: &PeerAddr,
        _: Epoch,
        mount: MountId,
        call: NodeCall,
        data: Option<&VerifiedData>,
    ) -> Result<Bytes> {
        let dead = || unavailable("the node is dead");
        let world = self.travel().await?;
        world.record((peer.id, discriminant(&call)));
        let found = world.nodes.lock().get(&peer.id).cloned();
        drop(world);
        let (node, kill) = found.ok_or_else(dead)?;
        let work = Box::pin(node.carry_out(mount, call, data.cloned()));
        let answer = kill.run_until_cancelled(work).await.ok_or_else(dead)?;
        self.travel().await?;
        answer
    }

    fn is_down(&self, _: NodeId) -> bool {
        false
    }

    fn end_pause(&self, _: NodeId) {}
}

impl NodeHooks for Link {
    fn context(&self, _: MountId) -> UfsContext {
        UfsContext::detached()
    }

    fn forget(&self, _: String, _: bool) {}

    fn wrap_store(&self, opened: Arc<dyn Ufs>) -> Arc<dyn Ufs> {
        match self.0.upgrade() {
            Some(world) => Arc::new(world.store.clone()),
            None => opened,
        }
    }
}
