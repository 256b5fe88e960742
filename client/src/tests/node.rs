//! A cluster in simulated time whose nodes serve a memory UFS, and misbehave on demand.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use millpond_net::NetError;
use millpond_net::block_client::health::NodeHealth;
use millpond_net::block_server::{BlockServer, BlockService, ExtraListeners, Reply, ServerLimits};
use millpond_net::ca::ClusterCa;
use millpond_net::metrics::BlockServerMetrics;
use millpond_net::tls::{PeerIdentity, PeerRole};
use millpond_proto::checksum::page_checksums;
use millpond_proto::lease::RENEWAL;
use millpond_proto::wire::frame::{BlockSource, NodeOp, NodeRequest, Tier};
use millpond_proto::wire::query::{self, LeaseAnswer, PathQuery, WatchAnswer, WatchPosition};
use millpond_proto::{
    BlockId, ClusterId, ClusterView, Epoch, ErrorKind, Member, MemberState, Mount, MountId,
    MountPath, MountTable, NodeId,
};
use millpond_ufs::{Ufs, UfsContext, read_to_bytes};

use super::real_node::ViewFeed;
use super::simulation::network::{HostId, Socket, address};
use super::simulation::one_runtime::{Frozen, OneRuntime};
use super::simulation::start_client;
use super::*;
use crate::cluster::connect;

pub(super) const CLUSTER: ClusterId = ClusterId([9; 16]);

/// The behaviour of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Manner {
    /// It reads the UFS, and serves blocks.
    Good,
    /// Its data does not match its checksums.
    Corrupt,
    /// It is alive and never answers reads.
    Mute,
    /// It takes this long before it answers a read.
    Slow(Duration),
    /// It answers reads with this error.
    Fails(ErrorKind),
    /// It holds look-ups until its manner changes.
    Hesitant,
    /// It refuses look-ups as busy.
    Quarantined,
}

/// The part of a node that its test can access.
pub(super) struct Shared {
    pub(super) manner: Mutex<Manner>,
    pub(super) reads: AtomicU64,
    /// Look-ups that were held or refused.
    questions: AtomicU64,
    held: Mutex<HashSet<BlockId>>,
    /// Bytes that the node serves instead of those of the UFS.
    kept: Mutex<Option<bytes::Bytes>>,
    peeks: Mutex<HashMap<BlockId, u32>>,
    source: Mutex<Option<BlockSource>>,
    ufs: Arc<dyn Ufs>,
}

#[async_trait]
impl BlockService for Shared {
    fn epoch(&self) -> Epoch {
        Epoch(1)
    }

    async fn serve(
        &self,
        _: &PeerIdentity,
        request: NodeRequest,
        reply: Reply,
    ) -> Result<(), NetError> {
        match request.op {
            NodeOp::Read => self.read(request, reply).await,
            NodeOp::Probe => {
                let held = self.held.lock().contains(&request.block);
                let tier = if held { Tier::Memory } else { Tier::None };
                reply.send(tier, bytes::Bytes::new(), &[]).await
            }
            NodeOp::Peek => {
                let held = self.held.lock().contains(&request.block);
                let good = matches!(*self.manner.lock(), Manner::Good | Manner::Slow(_));
                if !good || held || self.is_in_demand(&request) {
                    return self.read(request, reply).await;
                }
                reply.fail(ErrorKind::NotFound, "not held here").await
            }
            // A lease without changes.
            NodeOp::Watch => {
                if matches!(request.query, Some(PathQuery::Lease { seen: Some(_), .. })) {
                    tokio::time::sleep(RENEWAL).await;
                }
                let news = WatchAnswer {
                    seen: WatchPosition { log: 1, seq: 0 },
                    changes: Some(Vec::new()),
                };
                let pending = Vec::new();
                let answer = match request.query {
                    Some(PathQuery::WatchPaths { .. }) => query::encode(&news.seen.seq),
                    _ => query::encode(&LeaseAnswer { news, pending }),
                };
                let answer = answer.unwrap();
                let sums = page_checksums(&answer);
                reply.send(Tier::Memory, answer.into(), &sums).await
            }
            NodeOp::Stat if *self.manner.lock() == Manner::Hesitant => {
                self.questions.fetch_add(1, Ordering::SeqCst);
                while *self.manner.lock() == Manner::Hesitant {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                reply.fail(ErrorKind::Unsupported, "not here").await
            }
            NodeOp::Stat if *self.manner.lock() == Manner::Quarantined => {
                self.questions.fetch_add(1, Ordering::SeqCst);
                reply.fail(ErrorKind::Busy, "stood still").await
            }
            NodeOp::Stats
            | NodeOp::Stat
            | NodeOp::List
            | NodeOp::Forget
            | NodeOp::Local
            | NodeOp::Put
            | NodeOp::Manage
            | NodeOp::Batch
            | NodeOp::Store => reply.fail(ErrorKind::Unsupported, "not here").await,
        }
    }
}

impl Shared {
    /// Counts a request for a block that the node does not have. Reports whether there were enough of them to fetch it.
    fn is_in_demand(&self, request: &NodeRequest) -> bool {
        if request.source.is_none() {
            return false;
        }
        let mut peeks = self.peeks.lock();
        let count = peeks.entry(request.block).or_default();
        *count += 1;
        *count > 2
    }

    /// Answers `request` with bytes of the UFS, as the present behaviour says.
    async fn read(&self, request: NodeRequest, reply: Reply) -> Result<(), NetError> {
        self.reads.fetch_add(1, Ordering::SeqCst);
        let manner = *self.manner.lock();
        match manner {
            Manner::Mute => std::future::pending().await,
            Manner::Fails(kind) => return reply.fail(kind, "as told").await,
            Manner::Slow(pause) => tokio::time::sleep(pause).await,
            Manner::Good | Manner::Corrupt | Manner::Hesitant | Manner::Quarantined => {}
        }
        let start = request.block.index * BLOCK + u64::from(request.offset);
        let range = start..start + u64::from(request.len);
        // A request for a cached block need not name its source. It is the last one, since a test has one file.
        let known = self.source.lock().clone();
        let source = request.source.clone().or(known).unwrap();
        *self.source.lock() = Some(source.clone());
        let kept = self.kept.lock().clone();
        let data = match kept {
            Some(kept) => Ok(kept.slice(range.start as usize..range.end as usize)),
            None => read_to_bytes(&*self.ufs, &source.path, &source.version, range).await,
        };
        let data = match data {
            Ok(data) => data,
            Err(error) => return reply.fail(error.kind(), error.to_string()).await,
        };
        let mut checksums = page_checksums(&data);
        if manner == Manner::Corrupt {
            checksums[0] ^= 1;
        }
        let known = !self.held.lock().insert(request.block);
        let tier = if known { Tier::Memory } else { Tier::Ufs };
        reply.send(tier, data, &checksums).await
    }
}

/// The block size of the test cluster.
pub(super) const BLOCK: u64 = 256 * KIB;

pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) shared: Arc<Shared>,
    socket: Socket,
    server: Option<BlockServer>,
}

impl Node {
    async fn start(id: NodeId, ca: &ClusterCa, uri: &str, socket: Socket) -> Self {
        let identity = ca.issue(PeerRole::Node(id)).unwrap();
        let ufs = millpond_ufs::open(uri, &BTreeMap::new(), UfsContext::detached())
            .await
            .unwrap();
        let shared = Arc::new(Shared {
            manner: Mutex::new(Manner::Good),
            reads: AtomicU64::new(0),
            questions: AtomicU64::new(0),
            held: Mutex::default(),
            kept: Mutex::default(),
            peeks: Mutex::default(),
            source: Mutex::default(),
            ufs,
        });
        let metrics = Arc::new(BlockServerMetrics::new(&mut Registry::default()));
        let limits = ServerLimits {
            drain_timeout: Duration::from_millis(10),
            ..ServerLimits::default()
        };
        let endpoint = socket.endpoint(&identity);
        let service = Arc::clone(&shared);
        let server = BlockServer::start_with(
            endpoint,
            ExtraListeners::default(),
            service,
            limits,
            metrics,
        );
        Self {
            id,
            shared,
            socket,
            server: Some(server),
        }
    }

    /// Makes the node as silent as SIGSTOP does, until the returned value is dropped.
    pub(super) fn freeze(&self) -> Frozen {
        Frozen::new(&self.socket)
    }

    /// Returns what the client of `fs` has observed of the node.
    pub(super) fn health(&self, fs: &FileSystem) -> Arc<NodeHealth> {
        let cluster = &fs.services.cluster;
        let peer = cluster.snapshot().peer(self.id).unwrap();
        cluster.peers.as_ref().unwrap().client.health(&peer)
    }

    pub(super) fn behave(&self, manner: Manner) {
        *self.shared.manner.lock() = manner;
    }

    /// Makes the node serve `data` from now on, instead of the bytes of the UFS.
    pub(super) fn serve_bytes(&self, data: &[u8]) {
        *self.shared.kept.lock() = Some(bytes::Bytes::copy_from_slice(data));
    }

    pub(super) fn reads(&self) -> u64 {
        self.shared.reads.load(Ordering::SeqCst)
    }

    pub(super) fn questions(&self) -> u64 {
        self.shared.questions.load(Ordering::SeqCst)
    }

    /// Ends the node and closes its port.
    pub(super) async fn kill(&mut self) {
        self.server.take().unwrap().shutdown().await;
        self.socket.close();
    }
}

/// A client and its nodes.
pub(super) struct Cluster {
    pub(super) fs: FileSystem,
    pub(super) nodes: Vec<Node>,
    pub(super) registry: Mutex<Registry>,
    pub(super) runtime: OneRuntime,
}

impl Cluster {
    /// Starts `count` nodes, and a client that mounts `uri` at `/data`.
    pub(super) async fn start(count: u64, uri: &str) -> Self {
        Self::start_with(count, uri, false, &[], small()).await
    }

    /// Does the same as [`start`](Self::start), for a mount with `options` and a client with `config`. If the nodes
    /// `have_tcp`, a frozen one looks like one without CPU time, and otherwise like one that is cut off.
    pub(super) async fn start_with(
        count: u64,
        uri: &str,
        have_tcp: bool,
        options: &[(&str, &str)],
        config: ClientConfig,
    ) -> Self {
        let runtime = OneRuntime::start();
        let ca = ClusterCa::create(&CLUSTER).unwrap();
        let (mut nodes, mut members) = (Vec::new(), Vec::new());
        for id in 1..=count {
            let host = id as HostId;
            nodes.push(Node::start(NodeId(id), &ca, uri, runtime.socket(host)).await);
            members.push(member(NodeId(id), address(host)));
            if !have_tcp {
                runtime.network.lock().without_tcp.insert(host);
            }
        }
        let views = ViewFeed::fixed(view_of(members, mounts_with(&[("/data", uri)], options)));
        let config = ClientConfig {
            memory: 32 * MIB,
            ..config
        };
        let registry = Mutex::new(Registry::default());
        Self {
            fs: start_client(&runtime.new_client_socket(), &ca, &views, config, &registry).await,
            nodes,
            registry,
            runtime,
        }
    }

    /// Returns the value of a metric of the client; 0 if there is none.
    pub(super) fn metric(&self, line: &str) -> u64 {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &self.registry.lock()).unwrap();
        let value = text
            .lines()
            .find_map(|l| l.strip_prefix(line)?.strip_prefix(' ')?.parse().ok());
        value.unwrap_or(0)
    }

    /// Returns the number of reads that all nodes were asked for.
    pub(super) fn node_reads(&self) -> u64 {
        self.nodes.iter().map(Node::reads).sum()
    }
}

/// Returns a mount table of the given paths and URIs. The ids start at 1.
pub(super) fn mounts(entries: &[(&str, &str)]) -> MountTable {
    mounts_with(entries, &[])
}

/// Does the same as [`mounts`], with these `options` for each.
pub(super) fn mounts_with(entries: &[(&str, &str)], options: &[(&str, &str)]) -> MountTable {
    let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
    let mut table = MountTable::default();
    for (i, (path, uri)) in entries.iter().enumerate() {
        let mount = Mount {
            id: MountId(i as u64 + 1),
            path: MountPath::parse(path).unwrap(),
            ufs: (*uri).to_owned(),
            options: options.iter().map(owned).collect(),
        };
        table.add(mount).unwrap();
    }
    table
}

pub(super) fn member(id: NodeId, addr: SocketAddr) -> Member {
    Member {
        id,
        addr: addr.to_string(),
        admin: String::new(),
        zone: String::new(),
        weight: 100,
        capacity: 1 << 30,
        state: MemberState::Active,
        incarnation: 1,
    }
}

/// Returns the first view of a cluster.
pub(super) fn view_of(members: Vec<Member>, mounts: MountTable) -> ClusterView {
    ClusterView {
        cluster: CLUSTER,
        version: 1,
        epoch: Epoch(1),
        block_size: BlockSize::new(BLOCK).unwrap(),
        members,
        mounts,
        revoked: Vec::new(),
    }
}

/// Starts a client with these mounts and without nodes.
pub(super) async fn client_of(mounts: MountTable) -> FileSystem {
    client_with(mounts, small()).await
}

/// Starts a client with these mounts and settings, and without nodes.
pub(super) async fn client_with(mounts: MountTable, config: ClientConfig) -> FileSystem {
    let ca = ClusterCa::create(&CLUSTER).unwrap();
    let identity = ca.issue(PeerRole::Client).unwrap();
    let watch = ViewFeed::fixed(view_of(Vec::new(), mounts)).watch();
    let registry = Mutex::new(Registry::default());
    let cluster = connect::start(config, &identity, watch, &registry).await;
    FileSystem::start(cluster.unwrap()).await.unwrap()
}
