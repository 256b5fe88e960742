//! Several clients of real cache nodes: the requests that they cost the store, and the changes that they hear of.

mod names;
mod outage;
mod refusals;
mod sharing;
mod watching;

use futures::TryStreamExt as _;
use millpond_cache_node::node::serving::ServingNode;
use millpond_net::ca::ClusterCa;
use millpond_net::tls::PeerRole;
use millpond_proto::{BlockId, NodeId};
use millpond_store::BlockStore;
use millpond_ufs::UfsOp;

use super::node::{BLOCK, CLUSTER, member, mounts_with, view_of};
use super::real_node::{ViewFeed, start_node};
use super::simulation::network::{HostId, address};
use super::simulation::one_runtime::OneRuntime;
use super::simulation::start_client;
use super::simulation::store::SimulatedStore;
use super::*;

/// A store, cache nodes, and the authority that certifies their clients. All run in simulated time.
struct TestCluster {
    store: SimulatedStore,
    ca: ClusterCa,
    views: ViewFeed,
    nodes: Vec<RealNode>,
    runtime: OneRuntime,
}

/// A cache node in this process.
struct RealNode {
    store: BlockStore,
    server: Option<ServingNode>,
}

impl TestCluster {
    /// Starts `count` nodes, and a store that is mounted at `/data` with `options`.
    async fn start(count: HostId, options: &[(&str, &str)]) -> Self {
        let runtime = OneRuntime::start();
        let store = SimulatedStore::new(&runtime.network, 0);
        let ca = ClusterCa::create(&CLUSTER).unwrap();
        let members: Vec<_> = (1..=count)
            .map(|id| member(NodeId(id.into()), address(id)))
            .collect();
        let mounts = mounts_with(&[("/data", &store.uri)], options);
        let views = ViewFeed::fixed(view_of(members.clone(), mounts));
        let mut nodes = Vec::new();
        for (me, host) in members.iter().zip(1..) {
            let identity = ca.issue(PeerRole::Node(me.id)).unwrap();
            let endpoint = runtime.socket(host).endpoint(&identity);
            let (node, _) = start_node(me, endpoint, &views).await;
            nodes.push(RealNode {
                store: node.service.store.clone(),
                server: Some(node),
            });
        }
        for node in nodes.iter().flat_map(|node| &node.server) {
            node.wait_for_admission().await;
        }
        Self {
            store,
            ca,
            views,
            nodes,
            runtime,
        }
    }

    async fn client(&self) -> FileSystem {
        self.client_with(small()).await
    }

    async fn client_with(&self, config: ClientConfig) -> FileSystem {
        let socket = self.runtime.new_client_socket();
        start_client(&socket, &self.ca, &self.views, config, &Mutex::default()).await
    }

    async fn clients(&self, count: usize) -> Vec<FileSystem> {
        futures::future::join_all((0..count).map(|_| self.client())).await
    }
}

#[tokio::test(start_paused = true)]
async fn many_clients_that_stat_the_same_files_cost_about_one_request_per_file() {
    const FILES: u64 = 100;
    let cluster = TestCluster::start(2, &[("metadata_ttl", "1h")]).await;
    for i in 0..FILES {
        cluster
            .store
            .put(&format!("d/f{i:03}"), vec![b'x'; i as usize]);
    }
    let clients = cluster.clients(10).await;
    cluster.store.forget_requests();
    let all = clients.iter().enumerate().map(|(at, fs)| async move {
        for i in 0..FILES {
            // Some clients ask for the same file at the same time, others do not.
            let i = (i + at as u64 / 2 * 37) % FILES;
            let attr = fs.stat(&format!("/data/d/f{i:03}")).await.unwrap();
            assert_eq!(attr.size, i);
        }
        let absent = fs.look_up("/data/d/none").await.unwrap();
        assert!(absent.attr.is_none());
    });
    futures::future::join_all(all).await;
    let asked = cluster.store.requests().len() as u64;
    assert!(asked <= (FILES + 1) * 105 / 100, "{asked}");
}

#[tokio::test(start_paused = true)]
async fn a_page_of_a_listing_is_fetched_once_for_all_clients() {
    let cluster = TestCluster::start(2, &[("metadata_ttl", "1h")]).await;
    for i in 0..2500 {
        cluster.store.put(&format!("d/f{i:04}"), "x");
    }
    let clients = cluster.clients(6).await;
    cluster.store.forget_requests();
    let lists = clients.iter().map(|fs| listed_names(fs, "/data/d"));
    let expected: Vec<String> = (0..2500).map(|i| format!("f{i:04}")).collect();
    for listed in futures::future::join_all(lists).await {
        assert!(listed == expected, "{} entries", listed.len());
    }
    assert_eq!(cluster.store.requests().len(), 3);
    for fs in &clients {
        assert_eq!(fs.stat("/data/d/f0007").await.unwrap().size, 1);
        assert!(fs.is_known_absent("/data/d/none"));
    }
    // The same holds for a client that starts later.
    assert_eq!(
        listed_names(&cluster.client().await, "/data/d").await,
        expected
    );
    assert_eq!(cluster.store.requests().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn metadata_from_a_node_is_valid_for_the_rest_of_its_ttl() {
    let cluster = TestCluster::start(1, &[("metadata_ttl", "1h")]).await;
    cluster.store.put("f", "x");
    let clients = cluster.clients(2).await;
    let hour = Duration::from_secs(3600);
    let first = clients[0].look_up("/data/f").await.unwrap();
    assert!(first.valid <= hour);
    let pause = Duration::from_secs(1);
    tokio::time::sleep(pause).await;
    let second = clients[1].look_up("/data/f").await.unwrap();
    assert!(
        second.valid <= hour - pause + Duration::from_millis(1),
        "{:?}",
        second.valid
    );
    assert!(second.valid > hour / 2);
}

#[tokio::test(start_paused = true)]
async fn a_refresh_through_one_client_is_seen_by_the_others() {
    let cluster = TestCluster::start(2, &[("metadata", "immutable")]).await;
    cluster.store.put("d/f", "old");
    let clients = cluster.clients(3).await;
    for fs in &clients {
        assert_eq!(fs.stat("/data/d/f").await.unwrap().size, 3);
        assert_eq!(listed_names(fs, "/data/d").await, ["f"]);
        assert!(fs.is_known_absent("/data/d/g"));
    }
    let mut changes: Vec<_> = clients
        .iter()
        .map(|fs| fs.services.metadata.feed.follow())
        .collect();
    // A client that does not follow a node yet would only hear that it missed changes.
    for fs in &clients {
        wait_for("a node to be followed", || fs.hears_changes()).await;
    }
    cluster.store.put("d/f", "newer");
    cluster.store.put("d/g", "1");
    for fs in &clients {
        assert_eq!(
            fs.stat("/data/d/f").await.unwrap().size,
            3,
            "an immutable mount asked the store"
        );
    }
    let refreshed = clients[0].refresh("/data/d", true).await.unwrap();
    assert_eq!(refreshed.told.len(), 2);
    assert_eq!(refreshed.silent, []);
    for (fs, changes) in clients.iter().zip(&mut changes) {
        let next = tokio::time::timeout(Duration::from_secs(20), changes.next());
        let change = next.await.expect("the node pushes the change").unwrap();
        assert!(change.concerns("/data/d/f") && change.recursive);
        assert_eq!(fs.stat("/data/d/f").await.unwrap().size, 5);
        assert_eq!(listed_names(fs, "/data/d").await, ["f", "g"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_that_finds_its_file_replaced_informs_other_clients() {
    let cluster = TestCluster::start(2, &[("metadata", "immutable")]).await;
    cluster.store.put("f", "old content");
    let clients = cluster.clients(2).await;
    let file = clients[0].open("/data/f").await.unwrap();
    clients[1].stat("/data/f").await.unwrap();
    wait_for("a node to be followed", || clients[1].hears_changes()).await;
    let mut changes = clients[1].services.metadata.feed.follow();
    cluster.store.put("f", "new and longer content");
    let error = file.read(0, 100).await.unwrap_err();
    assert_eq!(error.kind(), millpond_proto::ErrorKind::Stale);
    let again = clients[0].open("/data/f").await.unwrap();
    assert_eq!(again.read(0, 100).await.unwrap(), "new and longer content");
    let next = tokio::time::timeout(Duration::from_secs(20), changes.next());
    assert_eq!(
        next.await
            .expect("the node pushes the change")
            .unwrap()
            .path,
        "/data/f"
    );
    assert_eq!(clients[1].stat("/data/f").await.unwrap().size, 22);
}

#[tokio::test(start_paused = true)]
async fn look_ups_and_listings_succeed_without_any_node() {
    let mut cluster = TestCluster::start(2, &[]).await;
    for i in 0..1500 {
        cluster.store.put(&format!("d/f{i:04}"), "x");
    }
    let fs = cluster.client().await;
    let mut pages = fs.pages("/data/d");
    let first = pages.try_next().await.unwrap().unwrap();
    for node in &mut cluster.nodes {
        node.server.take().unwrap().shutdown().await;
    }
    // The first listing continues, and others start.
    let rest: Vec<_> = pages.try_collect().await.unwrap();
    let rest = rest.iter().map(|page| page.entries().len());
    assert_eq!(first.entries().len() + rest.sum::<usize>(), 1500);
    assert_eq!(fs.stat("/data/d/f0001").await.unwrap().size, 1);
    assert_eq!(listed_names(&fs, "/data").await, ["d"]);
    let refreshed = fs.refresh("/data", true).await.unwrap();
    assert_eq!(refreshed.silent.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn writes_succeed_while_nodes_are_unreachable() {
    let mut cluster = TestCluster::start(2, &[("cache_writes", "true")]).await;
    let writer = cluster.client().await;
    let data = pattern(1, 8 * BLOCK + 3);
    assert_eq!(
        write_and_read(&cluster, &writer, "/data/both", &data).await,
        9
    );
    // The other node takes the blocks of the first one; then there is no node.
    for (left, path) in [(1, "/data/one"), (0, "/data/none")] {
        cluster.nodes[left].server.take().unwrap().shutdown().await;
        let cached = write_and_read(&cluster, &writer, path, &data).await;
        assert_eq!(cached, 9 * left, "{path}");
    }
    assert!(cluster.store.bytes_read() >= data.len() as u64);
}

/// Writes `data` to `path`, and reads it through a new client. Returns the number of blocks that nodes had cached
/// before that.
async fn write_and_read(cluster: &TestCluster, fs: &FileSystem, path: &str, data: &[u8]) -> usize {
    let none = crate::Attributes::default();
    let writer = fs.create(path, none, false).await.unwrap();
    let written = writer.write(0, bytes::Bytes::copy_from_slice(data)).await;
    written.unwrap();
    writer.close().await.unwrap();
    let reader = cluster.client().await;
    let blocks = reader
        .reading()
        .locate(path, 0..u64::MAX)
        .await
        .unwrap()
        .blocks;
    let file = reader.open(path).await.unwrap();
    let read = file.read(0, data.len() as u32).await.unwrap();
    assert!(read == data, "{path}");
    let cached = blocks.iter().filter(|block| !block.cached.is_empty());
    cached.count()
}

#[tokio::test(start_paused = true)]
#[ignore = "long"]
async fn blocks_read_by_many_clients_are_cached_by_more_than_one_node() {
    const BLOCKS: u64 = 24;
    let cluster = TestCluster::start(3, &[]).await;
    let data = pattern(7, BLOCKS * BLOCK);
    for name in ["one-reader", "all-readers"] {
        cluster.store.put(name, data.clone());
    }
    // Returns the number of nodes that have each block of a file.
    let holders = async |path: &str| {
        let attr = cluster.client().await.stat(path).await.unwrap();
        let file = attr.file_id.unwrap();
        let has = |node: &&RealNode, index| {
            node.store.locate(&BlockId::new(file, index)) != millpond_proto::wire::frame::Tier::None
        };
        let nodes = |index| cluster.nodes.iter().filter(|node| has(node, index)).count();
        (0..BLOCKS).map(nodes).collect::<Vec<_>>()
    };
    let read = async |fs: &FileSystem, path: &str| {
        let file = fs.open(path).await.unwrap();
        for index in 0..BLOCKS {
            let read = file.read(index * BLOCK, BLOCK as u32).await.unwrap();
            let from = (index * BLOCK) as usize;
            assert!(read == data[from..from + BLOCK as usize], "block {index}");
        }
    };
    read(&cluster.clients(1).await[0], "/data/one-reader").await;
    let once = holders("/data/one-reader").await;
    assert!(once.iter().all(|nodes| *nodes <= 1), "{once:?}");

    let clients = cluster.clients(64).await;
    let all = clients.iter().map(|fs| read(fs, "/data/all-readers"));
    futures::future::join_all(all).await;
    let often = holders("/data/all-readers").await;
    assert!(often.iter().any(|nodes| *nodes > 1), "{often:?}");
}

#[tokio::test(start_paused = true)]
async fn each_stat_in_a_strict_mount_asks_the_store() {
    let cluster = TestCluster::start(1, &[("metadata", "strict")]).await;
    let clients = cluster.clients(2).await;
    for size in 1..4 {
        cluster.store.put("f", vec![b'x'; size]);
        for fs in &clients {
            assert_eq!(fs.stat("/data/f").await.unwrap().size, size as u64);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_directory_that_another_caller_made_first_can_be_used_at_once() {
    let cluster = TestCluster::start(2, &[("metadata", "immutable")]).await;
    let (fs, none) = (&cluster.clients(1).await[0], crate::Attributes::default());
    fs.stat("/data/d").await.unwrap_err();
    // The other caller has not told the nodes yet.
    cluster.store.put("d/", "");
    let refused = fs.mkdir("/data/d", &none).await.unwrap_err();
    assert_eq!(refused.refusal(), Some(millpond_proto::Refusal::Exists));
    fs.mkdir("/data/d/below", &none).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn changes_through_one_client_are_seen_by_the_others() {
    let cluster = TestCluster::start(2, &[("metadata", "immutable")]).await;
    cluster.store.put("d/old", "x");
    let clients = cluster.clients(2).await;
    let (one, other) = (&clients[0], &clients[1]);
    assert_eq!(listed_names(other, "/data/d").await, ["old"]);
    wait_for("a node to be followed", || other.hears_changes()).await;
    let none = crate::Attributes::default();
    one.mkdir("/data/d/new", &none).await.unwrap();
    let (from, to) = ("/data/d/old", "/data/d/new/moved");
    let renamed = one.rename(from, to, crate::RenameMode::Replace).await;
    renamed.unwrap();
    let writer = one.create("/data/d/file", none, true).await.unwrap();
    let written = writer.write(0, bytes::Bytes::from_static(b"y")).await;
    written.unwrap();
    writer.close().await.unwrap();
    assert_eq!(listed_names(one, "/data/d").await, ["file", "new"]);
    assert_eq!(listed_names(other, "/data/d").await, ["file", "new"]);
    assert_eq!(listed_names(other, "/data/d/new").await, ["moved"]);
    assert!(other.stat(from).await.is_err());
}
