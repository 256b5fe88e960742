//! Tests of several nodes in one process, with real QUIC between them and a local directory as the UFS.

mod access;
mod handed_blocks;
mod peeks;
mod ring;
mod waiting_replies;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};

use millpond_cache_node::drain::Drain;
use millpond_cache_node::fill::Fills;
use millpond_cache_node::metrics::{NodeMetrics, PutOutcome};
use millpond_cache_node::server::NodeService;
use millpond_cache_node::view::CurrentView;
use millpond_net::NetError;
use millpond_net::block_client::{BlockClient, BlockClientConfig, PeerAddr, VerifiedData};
use millpond_net::block_server::{BlockServer, ServerLimits};
use millpond_net::ca::ClusterCa;
use millpond_net::metrics::{BlockClientMetrics, BlockServerMetrics};
use millpond_net::quic;
use millpond_net::tls::{KeyRequest, PeerIdentity, PeerRole};
use millpond_proto::checksum::page_checksums;
use millpond_proto::wire::frame::{BlockSource, NodeOp, NodeRequest, STREAM_FILL_LEN, Tier};
use millpond_proto::{
    BlockId, BlockSize, ClusterId, ClusterView, Epoch, ErrorKind, FileId, FileVersion, Member,
    MemberState, MountId, MountPath, MountTable, NodeId, Revocation, Ring,
};
use millpond_store::disk::{DiskFaults, FileOp};
use millpond_store::{Block, BlockStore, Policy, StoreConfig};
use millpond_ufs::{Ufs, UfsContext};

use super::restart::ScanGate;
use super::support::searching_service;

const CLUSTER: ClusterId = ClusterId([5; 16]);
const BLOCK: u64 = 64 << 10;

/// Longer than any step of these tests takes.
const PATIENCE: Duration = Duration::from_secs(120);

/// A node without a coordinator. The test provides its cluster views.
struct Node {
    id: NodeId,
    addr: String,
    view: Arc<CurrentView>,
    metrics: Arc<NodeMetrics>,
    store: BlockStore,
    fills: Fills,
    service: Arc<NodeService>,
    /// Client with which the node sends requests to other nodes.
    peers: BlockClient,
    server: BlockServer,
}

impl Node {
    /// Starts node number `id`, first with a view that has no members.
    async fn start(ca: &ClusterCa, id: u64, mounts: &MountTable, store: StoreConfig) -> Self {
        let store = BlockStore::open(store).await.unwrap();
        Self::start_searching(ca, id, mounts, store, true)
    }

    /// Waits until no fill runs. A fill answers its readers before it stores the block.
    async fn wait_for_fills(&self) {
        let deadline = Instant::now() + PATIENCE;
        while self.metrics.fills_in_flight.get() > 0 {
            assert!(Instant::now() < deadline, "a fill does not end");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Starts a node that looks for blocks in other zones if it `crosses_zones`.
    fn start_searching(
        ca: &ClusterCa,
        id: u64,
        mounts: &MountTable,
        store: BlockStore,
        crosses_zones: bool,
    ) -> Self {
        let id = NodeId(id);
        let identity = ca.issue(PeerRole::Node(id)).unwrap();
        let endpoint = quic::QuicEndpoint::server("127.0.0.1:0".parse().unwrap(), &identity)
            .unwrap()
            .quinn;
        let addr = endpoint.local_addr().unwrap().to_string();
        let first = view(1, &[], mounts);
        let peers = client(endpoint.clone());
        let service = Arc::new(searching_service(
            id,
            first,
            store.clone(),
            peers.clone(),
            crosses_zones,
        ));
        let server_metrics = Arc::new(BlockServerMetrics::default());
        let limits = ServerLimits::default();
        let server = BlockServer::start(endpoint, Arc::clone(&service), limits, server_metrics);
        Self {
            id,
            addr,
            view: Arc::clone(&service.view),
            metrics: Arc::clone(&service.metrics),
            store,
            fills: service.fills.clone(),
            service,
            peers,
            server,
        }
    }

    fn peer(&self) -> PeerAddr {
        PeerAddr {
            id: self.id,
            addr: self.addr.clone(),
        }
    }
}

/// Creates a client that sends its requests through `endpoint`.
fn client(endpoint: impl Into<quic::QuicEndpoint>) -> BlockClient {
    let metrics = Arc::new(BlockClientMetrics::default());
    BlockClient::new(endpoint, BlockClientConfig::default(), metrics)
}

/// Returns a view with these nodes and mounts, whose epoch equals its version.
fn view(version: u64, nodes: &[&Node], mounts: &MountTable) -> Arc<ClusterView> {
    let member = |node: &&Node| Member {
        id: node.id,
        addr: node.addr.clone(),
        admin: String::new(),
        zone: String::new(),
        weight: 100,
        capacity: 64 << 20,
        state: MemberState::Active,
        incarnation: 1,
    };
    Arc::new(ClusterView {
        cluster: CLUSTER,
        version,
        epoch: Epoch(version),
        block_size: BlockSize::MIN,
        members: nodes.iter().map(member).collect(),
        mounts: mounts.clone(),
        revoked: Vec::new(),
    })
}

/// A file in a directory, a client, and an authority that issues certificates to nodes.
struct World {
    dir: tempfile::TempDir,
    ca: ClusterCa,
    mounts: MountTable,
    client: BlockClient,
    data: Vec<u8>,
    ufs: Arc<dyn Ufs>,
    version: FileVersion,
}

const FILE: &str = "a file";

impl World {
    /// Creates a file of this many blocks, in a mount without options.
    async fn new(blocks: u64) -> Self {
        Self::with_options(blocks, &[]).await
    }

    /// Creates a file of this many blocks, in a mount with these options.
    async fn with_options(blocks: u64, mount_options: &[(&str, &str)]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let len = blocks * BLOCK - 13;
        let data: Vec<u8> = (0..len).map(|i| (i * 7 / 3 % 253) as u8).collect();
        std::fs::write(dir.path().join(FILE), &data).unwrap();
        let uri = format!("file://{}", dir.path().display());
        let options = BTreeMap::new();
        let ufs = millpond_ufs::open(&uri, &options, UfsContext::detached());
        let ufs = ufs.await.unwrap();
        let ca = ClusterCa::create(&CLUSTER).unwrap();
        let identity = ca.issue(PeerRole::Client).unwrap();
        Self {
            client: client(quic::QuicEndpoint::client(&identity).unwrap().quinn),
            mounts: MountTable::standalone(
                uri,
                mount_options
                    .iter()
                    .map(|(k, v)| ((*k).into(), (*v).into()))
                    .collect(),
            ),
            version: ufs.stat(FILE).await.unwrap().version.unwrap(),
            dir,
            ca,
            data,
            ufs,
        }
    }

    /// Sends `request` with a certificate for the identity `holder`. Returns the kind of the error, or `None` after a
    /// success.
    async fn error_as(
        &self,
        holder: &PeerIdentity,
        node: &Node,
        request: &NodeRequest,
    ) -> Option<ErrorKind> {
        let key = KeyRequest::generate().unwrap();
        let signed = self.ca.sign_csr(&key.csr_pem, holder, 10 * PATIENCE);
        let identity = key.certified(self.ca.cert_pem().to_owned(), signed.unwrap());
        let client = client(quic::QuicEndpoint::client(&identity).unwrap().quinn);
        let deadline = Instant::now() + Duration::from_secs(30);
        let peer = node.peer();
        let answer = client.request(&peer, request, deadline.into());
        answer.await.err().map(|error| error.kind())
    }

    /// Returns the path of the file.
    fn path(&self) -> std::path::PathBuf {
        Path::new(self.dir.path()).join(FILE)
    }

    /// Starts node number `id` with a memory tier.
    async fn node(&self, id: u64) -> Node {
        let store = StoreConfig::new(64 << 20, None, None);
        Node::start(&self.ca, id, &self.mounts, store).await
    }

    /// Gives `nodes` a view with all of them as members. Returns its ring.
    fn join_all(&self, version: u64, nodes: &[&Node]) -> Ring {
        self.set_members(version, nodes, nodes)
    }

    /// Gives `nodes` a view with these members. Returns its ring.
    fn set_members(&self, version: u64, members: &[&Node], nodes: &[&Node]) -> Ring {
        let view = view(version, members, &self.mounts);
        for node in nodes {
            let ring = Arc::new(Ring::new(view.epoch, &view.members));
            assert!(node.view.advance(Arc::clone(&view), ring, Instant::now()));
        }
        Ring::new(view.epoch, &view.members)
    }

    /// Returns the id of block `index`.
    fn block(&self, index: u64) -> BlockId {
        let size = self.data.len() as u64;
        let file = FileId::derive(&self.ufs.object_uri(FILE), &self.version, size);
        BlockId::new(file, index)
    }

    /// Returns a request about the whole of block `index`.
    fn request(&self, op: NodeOp, index: u64) -> NodeRequest {
        NodeRequest {
            len: BlockSize::MIN.block_len(index, self.data.len() as u64),
            file_size: self.data.len() as u64,
            source: matches!(op, NodeOp::Read | NodeOp::Put).then(|| BlockSource {
                mount: MountId(0),
                path: FILE.to_owned(),
                version: self.version.clone(),
            }),
            ..NodeRequest::new(op, Epoch(1), self.block(index))
        }
    }

    /// Sends a request. Returns the answered tier and bytes.
    async fn ask(&self, node: &Node, request: &NodeRequest) -> Result<(Tier, Bytes), NetError> {
        let deadline = Instant::now() + Duration::from_secs(30);
        let answer = self
            .client
            .request(&node.peer(), request, deadline.into())
            .await?;
        let tier = answer.head.tier;
        assert_eq!(answer.head.epoch, node.view.load().epoch());
        Ok((tier, answer.read_data().await?.bytes))
    }

    /// Reads block `index`, checks its bytes, and lets the node store them. Returns the tier that they
    /// came from.
    async fn read(&self, node: &Node, index: u64) -> Result<Tier, NetError> {
        let (tier, bytes) = self.ask(node, &self.request(NodeOp::Read, index)).await?;
        let from = (index * BLOCK) as usize;
        assert!(
            bytes[..] == self.data[from..][..bytes.len()],
            "block {index} is wrong"
        );
        node.wait_for_fills().await;
        Ok(tier)
    }

    /// Returns block `index` as its writer offers it.
    fn written(&self, index: u64) -> VerifiedData {
        let from = index * BLOCK;
        let to = (from + BLOCK).min(self.data.len() as u64);
        let bytes = Bytes::copy_from_slice(&self.data[from as usize..to as usize]);
        let checksums = page_checksums(&bytes);
        VerifiedData { bytes, checksums }
    }

    /// Offers a block to the node. Returns the tier that then has it.
    async fn put(
        &self,
        node: &Node,
        request: &NodeRequest,
        block: &VerifiedData,
    ) -> Result<Tier, ErrorKind> {
        let deadline = Instant::now() + Duration::from_secs(30);
        let peer = node.peer();
        let put = self.client.put(&peer, request, block, deadline.into());
        put.await.map_err(|error| error.kind())
    }

    /// Sends a request that must fail. Returns the kind of the error.
    async fn error_of(&self, node: &Node, request: &NodeRequest) -> ErrorKind {
        self.ask(node, request).await.unwrap_err().kind()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_joining_node_gets_blocks_from_their_previous_owner() {
    let world = World::new(40).await;
    let (one, two) = (world.node(1).await, world.node(2).await);
    // A joining node first sees the cluster without itself.
    world.set_members(2, &[&one], &[&one, &two]);
    for index in 0..40 {
        assert_eq!(world.read(&one, index).await.unwrap(), Tier::Ufs);
    }
    let ring = world.join_all(3, &[&one, &two]);
    let moved: Vec<u64> = (0..40)
        .filter(|i| ring.owner(&world.block(*i)) == Some(two.id))
        .collect();
    assert!(!moved.is_empty());
    for &index in &moved {
        assert_eq!(world.read(&two, index).await.unwrap(), Tier::Peer);
        assert_eq!(world.read(&two, index).await.unwrap(), Tier::Memory);
    }
    assert_eq!(two.metrics.ufs_bytes.get(), 0);
    assert!(two.metrics.peer_bytes.get() > 0);
    assert_eq!(one.metrics.ufs_bytes.get(), world.data.len() as u64);
    // After the previous owner has gone, the UFS still has the blocks.
    one.server.shutdown().await;
    let fresh = world.node(3).await;
    let nodes = [&two, &fresh];
    let ring = world.join_all(4, &nodes);
    for index in 0..40 {
        let owner = if ring.owner(&world.block(index)) == Some(two.id) {
            &two
        } else {
            &fresh
        };
        world.read(owner, index).await.unwrap();
    }
    two.server.shutdown().await;
    fresh.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_clients_of_an_uncached_block_cost_one_read_from_the_ufs() {
    let world = World::new(4).await;
    let node = world.node(1).await;
    world.join_all(2, &[&node]);
    let reads = (0..64).map(|i| world.read(&node, i % 4));
    for tier in futures::future::join_all(reads).await {
        assert!(matches!(tier.unwrap(), Tier::Ufs | Tier::Memory));
    }
    // Adjacent blocks that wait for the store together share a read.
    assert!((1..=4).contains(&node.metrics.ufs_reads.get()));
    assert_eq!(node.metrics.ufs_bytes.get(), world.data.len() as u64);
    node.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mount_keeps_no_more_than_its_quota() {
    for (profile, kept) in [("default", [4, 5, 6, 7]), ("dataset", [0, 1, 2, 3])] {
        let options = [("cache_quota", "512KiB"), ("cache_profile", profile)];
        let world = World::with_options(9, &options).await;
        let (one, two) = (world.node(1).await, world.node(2).await);
        // The node owns half of the ring, so half of the quota is its share: four blocks.
        world.join_all(2, &[&one, &two]);
        for index in 0..8 {
            assert_eq!(world.read(&one, index).await.unwrap(), Tier::Ufs);
        }
        let is_here = |index: &u64| one.store.locate(&world.block(*index)) != Tier::None;
        let here = || (0..8).filter(is_here).collect::<Vec<_>>();
        assert_eq!(here(), kept, "{profile}");
        // A block that is read again stays, whatever else is read.
        for index in [kept[0], 8] {
            world.read(&one, index).await.unwrap();
        }
        assert!(here().contains(&kept[0]), "{profile}");
        one.server.shutdown().await;
        two.server.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_owner_of_a_hot_block_tells_clients_how_many_owners_serve_it() {
    let world = World::new(8).await;
    let (one, two) = (world.node(1).await, world.node(2).await);
    let ring = world.join_all(2, &[&one, &two]);
    let (owner, other) = match ring.owner(&world.block(0)) {
        Some(id) if id == one.id => (&one, &two),
        _ => (&two, &one),
    };
    let serving = async |node: &Node| {
        let deadline = Instant::now() + PATIENCE;
        let (peer, request) = (node.peer(), world.request(NodeOp::Read, 0));
        let asked = world.client.request(&peer, &request, deadline.into());
        let answer = asked.await.unwrap();
        let owners = answer.head.owners;
        answer.read_data().await.unwrap();
        owners
    };
    assert_eq!(serving(owner).await, 1);
    // Repeated until the owner has seen enough reads within its half-life, however slow the machine is.
    let mut owners = 1;
    while owners < 2 {
        let reads = (0..64).map(|_| serving(owner));
        let said = futures::future::join_all(reads).await;
        owners = said.into_iter().max().unwrap();
    }
    assert_eq!(serving(other).await, 0, "only the first owner counts");
    one.server.shutdown().await;
    two.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_that_contradict_themselves_are_refused_and_read_nothing() {
    let world = World::new(3).await;
    let node = world.node(1).await;
    world.join_all(2, &[&node]);
    let good = world.request(NodeOp::Read, 0);
    // The bytes of one object under the id of another.
    let mut forged = good.clone();
    forged.block.file = FileId([9; 16]);
    assert_eq!(world.error_of(&node, &forged).await, ErrorKind::Invalid);
    let mut resized = good.clone();
    resized.file_size += 1;
    assert_eq!(world.error_of(&node, &resized).await, ErrorKind::Invalid);
    let outside = NodeRequest {
        offset: 1,
        ..good.clone()
    };
    assert_eq!(world.error_of(&node, &outside).await, ErrorKind::Invalid);
    let sourceless = NodeRequest {
        source: None,
        query: None,
        ..good.clone()
    };
    assert_eq!(world.error_of(&node, &sourceless).await, ErrorKind::Invalid);
    // An unknown mount is a shortcoming of the node, not a mistake of the caller.
    let mut elsewhere = good.clone();
    elsewhere.source.as_mut().unwrap().mount = MountId(77);
    assert_eq!(
        world.error_of(&node, &elsewhere).await,
        ErrorKind::Unavailable
    );
    assert_eq!(node.metrics.ufs_reads.get(), 0);
    node.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_file_is_stale_but_its_cached_blocks_stay_readable() {
    let world = World::new(3).await;
    let node = world.node(1).await;
    world.join_all(2, &[&node]);
    assert_eq!(world.read(&node, 0).await.unwrap(), Tier::Ufs);
    let other = world.dir.path().join("other");
    std::fs::write(&other, vec![b'x'; world.data.len()]).unwrap();
    std::fs::rename(&other, world.path()).unwrap();
    assert_eq!(world.read(&node, 0).await.unwrap(), Tier::Memory);
    assert_eq!(
        world.error_of(&node, &world.request(NodeOp::Read, 1)).await,
        ErrorKind::Stale
    );
    node.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_block_that_its_writer_sends_is_served_without_the_ufs() {
    let world = World::with_options(3, &[("cache_writes", "true")]).await;
    let node = world.node(1).await;
    world.join_all(2, &[&node]);
    for index in 0..3 {
        let (request, block) = (world.request(NodeOp::Put, index), world.written(index));
        assert_eq!(world.put(&node, &request, &block).await, Ok(Tier::Memory));
        // The second offer is answered without sending the block.
        assert_eq!(world.put(&node, &request, &block).await, Ok(Tier::Memory));
        assert_eq!(world.read(&node, index).await.unwrap(), Tier::Memory);
    }
    let counted = [PutOutcome::Kept, PutOutcome::Present].map(|put| node.metrics.put_count(put));
    assert_eq!(counted, [3, 3]);
    assert_eq!(node.metrics.ufs_reads.get(), 0);
    node.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_and_mismatched_blocks_are_refused_and_counted() {
    let world = World::with_options(3, &[("cache_writes", "true")]).await;
    let node = world.node(1).await;
    world.join_all(2, &[&node]);
    let (good, block) = (world.request(NodeOp::Put, 0), world.written(0));

    let mut damaged = block.clone();
    damaged.checksums[0] ^= 1;
    let refused = world.put(&node, &good, &damaged).await;
    assert_eq!(refused, Err(ErrorKind::Corrupt));
    let short = VerifiedData {
        bytes: block.bytes.slice(1..),
        ..block.clone()
    };
    let refused = world.put(&node, &good, &short).await;
    assert_eq!(refused, Err(ErrorKind::Invalid));
    let part = NodeRequest {
        len: good.len - 1,
        ..good.clone()
    };
    assert_eq!(
        world.put(&node, &part, &short).await,
        Err(ErrorKind::Invalid)
    );
    let mut forged = good.clone();
    forged.block.file = FileId([9; 16]);
    assert_eq!(
        world.put(&node, &forged, &block).await,
        Err(ErrorKind::Invalid)
    );

    // Fills reserve all of the memory for incoming blocks.
    let all = node
        .fills
        .reserve_memory(u32::MAX, Duration::ZERO)
        .await
        .unwrap();
    assert_eq!(world.put(&node, &good, &block).await, Err(ErrorKind::Busy));
    drop(all);

    let counted = |kind| node.metrics.put_count(PutOutcome::Refused(kind));
    let kinds = [ErrorKind::Corrupt, ErrorKind::Invalid, ErrorKind::Busy];
    assert_eq!(kinds.map(counted), [1, 3, 1]);
    assert_eq!(node.store.locate(&good.block), Tier::None);
    assert_eq!(world.put(&node, &good, &block).await, Ok(Tier::Memory));
    node.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocks_are_accepted_only_from_clients_and_with_cache_writes() {
    let world = World::new(3).await;
    let node = world.node(1).await;
    world.join_all(2, &[&node]);
    let (request, block) = (world.request(NodeOp::Put, 0), world.written(0));
    let refused = world.put(&node, &request, &block).await;
    assert_eq!(
        refused,
        Err(ErrorKind::Denied),
        "the mount lacks cache_writes"
    );

    let world = World::with_options(3, &[("cache_writes", "true")]).await;
    let node = world.node(1).await;
    world.join_all(2, &[&node]);
    let other = world.ca.issue(PeerRole::Node(NodeId(2))).unwrap();
    let other = client(quic::QuicEndpoint::client(&other).unwrap().quinn);
    let request = world.request(NodeOp::Put, 0);
    let deadline = Instant::now() + Duration::from_secs(30);
    let (peer, block) = (node.peer(), world.written(0));
    let put = other.put(&peer, &request, &block, deadline.into());
    let refused = put.await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Denied, "from a node");
    node.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_draining_node_hands_its_blocks_over_with_their_policy() {
    let world = World::with_options(6, &[("cache_profile", "pin")]).await;
    let (leaves, stays) = (world.node(1).await, world.node(2).await);
    world.set_members(2, &[&leaves], &[&leaves, &stays]);
    for index in 0..6 {
        assert_eq!(world.read(&leaves, index).await.unwrap(), Tier::Ufs);
    }
    let mut drains = (*view(3, &[&leaves, &stays], &world.mounts)).clone();
    drains.members[0].state = MemberState::Draining;
    let ring = Arc::new(Ring::new(drains.epoch, &drains.members));
    let drains = Arc::new(drains);
    // The new owner gets the view later.
    for node in [&leaves, &stays] {
        node.view
            .advance(Arc::clone(&drains), Arc::clone(&ring), Instant::now());
    }
    let drain = Drain {
        service: Arc::clone(&leaves.service),
        peers: leaves.peers.clone(),
        rate: 1 << 30,
    };
    drain.run().await;
    let told = leaves.metrics.node_stats(&leaves.store);
    assert_eq!((told.drained, told.drain_left), (6, 0));
    for index in 0..6 {
        assert_eq!(world.read(&stays, index).await.unwrap(), Tier::Memory);
    }
    assert_eq!(stays.metrics.ufs_reads.get(), 0);
    let held = stays.store.stats().memory_held;
    assert!(held > 5 * BLOCK, "not pinned: {held}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_node_does_not_wait_for_owners_of_its_blocks() {
    let world = World::new(6).await;
    let last = world.node(1).await;
    world.join_all(2, &[&last]);
    for index in 0..6 {
        world.read(&last, index).await.unwrap();
    }
    let mut drains = (*view(3, &[&last], &world.mounts)).clone();
    drains.members[0].state = MemberState::Draining;
    let ring = Arc::new(Ring::new(drains.epoch, &drains.members));
    last.view.advance(Arc::new(drains), ring, Instant::now());
    let drain = Drain {
        service: Arc::clone(&last.service),
        peers: last.peers.clone(),
        rate: 1 << 30,
    };
    // The retries for a single block take longer than this.
    let ended = tokio::time::timeout(Duration::from_secs(8), drain.run()).await;
    assert!(ended.is_ok());
    let told = last.metrics.node_stats(&last.store);
    assert_eq!((told.drained, told.drain_left), (0, 0));
}

/// A disk whose reads hang when a test says so.
#[derive(Debug, Default)]
struct HangingDisk {
    hangs: Mutex<bool>,
    changed: Condvar,
}

impl HangingDisk {
    fn set_hanging(&self, hangs: bool) {
        *self.hangs.lock() = hangs;
        self.changed.notify_all();
    }
}

impl DiskFaults for HangingDisk {
    fn before(&self, op: FileOp, _: &Path) -> std::io::Result<()> {
        let mut hangs = self.hangs.lock();
        while *hangs && op == FileOp::Read {
            self.changed.wait(&mut hangs);
        }
        Ok(())
    }
}

/// Ends the fault when it is dropped. Hanging threads would keep the runtime from ending.
struct HealOnDrop(Arc<HangingDisk>);

impl Drop for HealOnDrop {
    fn drop(&mut self) {
        self.0.set_hanging(false);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hanging_disk_fails_no_read() {
    let world = World::new(6).await;
    let dir = tempfile::tempdir().unwrap();
    let disk = HealOnDrop(Arc::default());
    let mut config = StoreConfig::new(0, Some((dir.path().join("blocks"), 64 << 20)), None);
    config.disks[0].faults = Some(Arc::clone(&disk.0) as Arc<dyn DiskFaults>);
    let node = Node::start(&world.ca, 1, &world.mounts, config).await;
    world.join_all(2, &[&node]);
    for index in 0..6 {
        assert_eq!(world.read(&node, index).await.unwrap(), Tier::Ufs);
    }
    node.store.flush().await;
    let from_disk = async {
        // On a busy machine the disk may seem to hang already.
        while world.read(&node, 0).await.unwrap() != Tier::Disk {}
    };
    assert!(tokio::time::timeout(PATIENCE, from_disk).await.is_ok());

    disk.0.set_hanging(true);
    let reads = (0..6).map(|index| world.read(&node, index));
    for tier in futures::future::join_all(reads).await {
        assert!(matches!(tier.unwrap(), Tier::Ufs | Tier::Memory));
    }
    let stats = node.metrics.node_stats(&node.store);
    assert_eq!((stats.disks_not_read, stats.errors), (1, 0));

    disk.0.set_hanging(false);
    let back = async {
        while world.read(&node, 0).await.unwrap() != Tier::Disk {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    assert!(tokio::time::timeout(PATIENCE, back).await.is_ok());
    node.server.shutdown().await;
}

#[tokio::test]
async fn a_block_is_filled_ahead_only_where_it_stays_and_its_first_read_is_no_hit() {
    for (options, answer) in [
        (&[][..], Tier::Ufs),
        (&[("cache_quota", "1GiB")], Tier::None),
    ] {
        let world = World::with_options(2, options).await;
        let node = world.node(1).await;
        world.join_all(1, &[&node]);
        let mut probe = world.request(NodeOp::Read, 0);
        probe.op = NodeOp::Probe;
        assert_eq!(world.ask(&node, &probe).await.unwrap().0, Tier::None);
        probe.cached_only = true;
        assert_eq!(
            world.ask(&node, &probe).await.unwrap(),
            (answer, Bytes::new())
        );
        node.wait_for_fills().await;
        for counted_as in [Tier::Ufs, Tier::Memory] {
            assert_eq!(world.read(&node, 0).await.unwrap(), counted_as);
        }
    }
}

#[tokio::test]
async fn a_stream_has_only_so_much_filled_as_memory_keeps_and_a_load_more() {
    let world = World::with_options(200, &[]).await;
    let dir = tempfile::tempdir().unwrap();
    let store = StoreConfig::new(64 * BLOCK, Some((dir.path().into(), 1 << 30)), None);
    let node = Node::start(&world.ca, 1, &world.mounts, store).await;
    world.join_all(1, &[&node]);
    for (blocks, len, expected) in [(0..100, STREAM_FILL_LEN, 16), (100..200, 100, 100)] {
        let mut filled = 0;
        for index in blocks {
            let mut probe = world.request(NodeOp::Read, index);
            (probe.op, probe.cached_only, probe.len) = (NodeOp::Probe, true, len);
            filled += u32::from(world.ask(&node, &probe).await.unwrap().0 == Tier::Ufs);
            node.wait_for_fills().await;
        }
        assert_eq!(filled, expected);
    }
}

#[tokio::test]
async fn fills_ahead_evict_no_pinned_or_held_block() {
    for options in [&[][..], &[("cache_profile", "dataset")]] {
        let world = World::with_options(400, options).await;
        let store = StoreConfig::new(128 * BLOCK, None, None);
        let node = Node::start(&world.ca, 1, &world.mounts, store).await;
        world.join_all(1, &[&node]);
        let kept = (0..64).map(|index| BlockId::new(FileId([9; 16]), index));
        for (id, policy) in kept.clone().zip([Policy::Pin, Policy::Hold].repeat(32)) {
            let block = Block::new(vec![1; BLOCK as usize].into());
            node.store.insert(id, block.with_policy(policy)).await;
        }
        let mut filled = 0;
        for index in 0..400 {
            let mut probe = world.request(NodeOp::Read, index);
            probe.op = NodeOp::Probe;
            probe.cached_only = true;
            if world.ask(&node, &probe).await.unwrap().0 == Tier::Ufs {
                filled += 1;
                // That makes room for further unread blocks.
                world.read(&node, index).await.unwrap();
            }
        }
        assert!(filled >= 32, "{filled} with {options:?}");
        for id in kept {
            assert_eq!(
                node.store.locate(&id),
                Tier::Memory,
                "{id} with {options:?}"
            );
        }
    }
}
