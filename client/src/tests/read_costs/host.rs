//! The client of a reader, with its store and perhaps a node.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use millpond_cache_node::node::serving::ServingNode;
use millpond_net::block_server::ServerLimits;
use millpond_net::ca::ClusterCa;
use millpond_net::tls::PeerRole;
use millpond_proto::{BlockSize, ErrorKind, NodeId};
use millpond_ufs::UfsOp;
use millpond_ufs::memory::{MemoryStore, RequestGate};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::tests::node::{CLUSTER, member, mounts_with, view_of};
use crate::tests::real_node::{ViewFeed, start_limited_node};
use crate::tests::simulation::network::address;
use crate::tests::simulation::one_runtime::OneRuntime;
use crate::tests::simulation::start_client;
use crate::tests::{MIB, fresh_store, standalone, standalone_with};
use crate::{ClientConfig, FileSystem};

/// A store that answers after 30 ms, and then sends 85 MB/s for each request.
#[derive(Debug, Default)]
pub(super) struct SlowStore {
    pub(super) requests: AtomicU64,
    gets: AtomicU64,
    /// The bytes that were asked for, also by requests that were cancelled.
    bytes: AtomicU64,
    /// The link that all answers cross in turn, with its bytes per microsecond if it is narrow.
    pub(super) link: tokio::sync::Mutex<Option<u64>>,
}

#[async_trait]
impl RequestGate for SlowStore {
    async fn before(&self, op: UfsOp, len: u64) -> Result<(), ErrorKind> {
        self.gets
            .fetch_add((op == UfsOp::Read).into(), Ordering::Relaxed);
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(len, Ordering::Relaxed);
        sleep(Duration::from_micros(30_000 + len / 85)).await;
        let link = self.link.lock().await;
        if let Some(rate) = *link {
            sleep(Duration::from_micros(len / rate)).await;
        }
        Ok(())
    }

    async fn after(&self, _: UfsOp) -> Result<(), ErrorKind> {
        Ok(())
    }
}

/// A client that usually has 1 GiB of memory, and its store.
pub(super) struct Host {
    pub(super) fs: FileSystem,
    pub(super) objects: Arc<MemoryStore>,
    pub(super) store: Arc<SlowStore>,
    /// The time from which on the costs count.
    began: Mutex<Instant>,
    _cluster: Option<(ServingNode, ViewFeed, OneRuntime)>,
}

impl Host {
    pub(super) async fn start(options: &[(&str, &str)]) -> Self {
        Self::with_memory(options, 1024 * MIB).await
    }

    pub(super) async fn with_memory(options: &[(&str, &str)], memory: u64) -> Self {
        let (objects, uri) = fresh_store();
        let options = options
            .iter()
            .map(|&(key, value)| (key.into(), value.into()));
        let fs = standalone_with(&uri, options.collect(), config(memory)).await;
        Self::new(fs, objects, None)
    }

    pub(super) async fn with_disk(dir: &Path, memory: u64) -> Self {
        let (objects, uri) = fresh_store();
        let config = ClientConfig {
            disk: Some((dir.to_owned(), 256 * MIB)),
            ..config(memory)
        };
        Self::new(standalone(&uri, config).await, objects, None)
    }

    /// Starts a client of one node that caches `capacity` bytes with this `profile`.
    pub(super) async fn with_node(capacity: u64, profile: &str) -> Self {
        Self::with_node_and_memory(capacity, profile, 1024 * MIB).await
    }

    pub(super) async fn with_node_and_memory(capacity: u64, profile: &str, memory: u64) -> Self {
        let runtime = OneRuntime::start();
        let (objects, uri) = fresh_store();
        let ca = ClusterCa::create(&CLUSTER).unwrap();
        let me = member(NodeId(1), address(1));
        let mounts = mounts_with(&[("/", &uri)], &[("cache_profile", profile)]);
        let mut view = view_of(vec![me.clone()], mounts);
        view.block_size = BlockSize::DEFAULT;
        let views = ViewFeed::fixed(view);
        let endpoint = runtime
            .socket(1)
            .endpoint(&ca.issue(PeerRole::Node(me.id)).unwrap());
        let limits = ServerLimits::default();
        let (node, _) = start_limited_node(&me, endpoint, &views, limits, capacity).await;
        node.wait_for_admission().await;
        let socket = runtime.new_client_socket();
        let fs = start_client(&socket, &ca, &views, config(memory), &Mutex::default()).await;
        Self::new(fs, objects, Some((node, views, runtime)))
    }

    fn new(
        fs: FileSystem,
        objects: Arc<MemoryStore>,
        cluster: Option<(ServingNode, ViewFeed, OneRuntime)>,
    ) -> Self {
        let store = Arc::new(SlowStore::default());
        objects.set_gate(Arc::<SlowStore>::clone(&store));
        Self {
            fs,
            objects,
            store,
            began: Mutex::new(Instant::now()),
            _cluster: cluster,
        }
    }

    /// Forgets the costs so far.
    pub(super) fn begin_count(&self) {
        self.store.gets.store(0, Ordering::Relaxed);
        self.store.bytes.store(0, Ordering::Relaxed);
        *self.began.lock() = Instant::now();
    }

    /// Returns the MiB that the store was asked for, once all read-ahead has ended.
    pub(super) async fn fetched_mib(&self) -> u64 {
        sleep(Duration::from_secs(10)).await;
        self.store.bytes.load(Ordering::Relaxed).div_ceil(MIB)
    }

    /// Compares the costs of `reader` with its `row`.
    pub(super) async fn check(&self, reader: &str, row: [u64; 3]) {
        let millis = self.began.lock().elapsed().as_millis() as u64;
        let mib = self.fetched_mib().await;
        let gets = self.store.gets.load(Ordering::Relaxed);
        println!("{reader}: {gets} GETs, {mib} MiB, {millis} ms;");
        let mut costs = [gets, mib, millis].into_iter().zip(row);
        assert!(
            costs.all(|(cost, usual)| cost <= usual + usual / 10),
            "the table has {row:?}"
        );
    }
}

fn config(memory: u64) -> ClientConfig {
    ClientConfig {
        memory,
        readahead: memory / 4,
        ..ClientConfig::default()
    }
}
