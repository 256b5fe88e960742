//! The memory that replies keep while they wait for the link.

use async_trait::async_trait;
use futures::future::join_all;
use millpond_net::block_server::{BlockService, Reply};
use tokio_util::sync::CancellationToken;

use super::*;

/// The memory for fills of the nodes in these tests.
const FILL_MEMORY: u32 = 16 << 20;

/// A node on which a peek stands for a reader that has stopped: it keeps the memory of its reply.
struct Blocked {
    service: Arc<NodeService>,
    stopped: CancellationToken,
    resumed: CancellationToken,
}

#[async_trait]
impl BlockService for Blocked {
    fn epoch(&self) -> Epoch {
        self.service.epoch()
    }

    async fn serve(
        &self,
        caller: &PeerIdentity,
        request: NodeRequest,
        mut reply: Reply,
    ) -> Result<(), NetError> {
        if request.op != NodeOp::Peek {
            return self.service.serve(caller, request, reply).await;
        }
        reply.reserve(request.len).await?;
        self.stopped.cancel();
        self.resumed.cancelled().await;
        reply.fail(ErrorKind::NotFound, "resumed").await
    }
}

/// Starts a node that sends one reply at a time. Returns it with the metrics of its server.
async fn narrow_node(world: &World) -> (Node, Arc<Blocked>, Arc<BlockServerMetrics>) {
    node_with_replies(world, 1).await
}

/// Does the same for a node whose replies may take `in_flight_bytes`.
async fn node_with_replies(
    world: &World,
    in_flight_bytes: u64,
) -> (Node, Arc<Blocked>, Arc<BlockServerMetrics>) {
    let mut node = world.node(1).await;
    let identity = world.ca.issue(PeerRole::Node(node.id)).unwrap();
    let endpoint = quic::QuicEndpoint::server("127.0.0.1:0".parse().unwrap(), &identity)
        .unwrap()
        .quinn;
    node.addr = endpoint.local_addr().unwrap().to_string();
    let blocked = Arc::new(Blocked {
        service: Arc::clone(&node.service),
        stopped: CancellationToken::new(),
        resumed: CancellationToken::new(),
    });
    let limits = ServerLimits {
        in_flight_bytes,
        longest_wait: PATIENCE,
        ..ServerLimits::default()
    };
    let metrics = Arc::default();
    let server = BlockServer::start(endpoint, Arc::clone(&blocked), limits, Arc::clone(&metrics));
    std::mem::replace(&mut node.server, server).shutdown().await;
    world.join_all(2, &[&node]);
    (node, blocked, metrics)
}

/// Reads the first block while a stopped reader has the memory of replies, and runs `meanwhile`.
async fn read_behind_stopped_reader(
    world: &World,
    node: &Node,
    blocked: &Blocked,
    meanwhile: impl Future<Output = ()>,
) -> Tier {
    let peek = world.request(NodeOp::Peek, 0);
    let read = async {
        blocked.stopped.cancelled().await;
        world.read(node, 0).await.unwrap()
    };
    let resume = async {
        meanwhile.await;
        blocked.resumed.cancel();
    };
    tokio::join!(world.error_of(node, &peek), read, resume).1
}

async fn until(what: &str, condition: impl Fn() -> bool) {
    let wait = millpond_test_cluster::Wait::at_most(PATIENCE).every(Duration::from_millis(2));
    wait.until_async(what, async || condition()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_reply_holds_the_memory_of_its_fill_but_holds_up_no_other() {
    let world = World::new(2).await;
    let (node, blocked, _) = narrow_node(&world).await;
    let meanwhile = async {
        let is_stored = || node.store.locate(&world.block(0)) != Tier::None;
        until("the block is filled", is_stored).await;
        node.wait_for_fills().await;
        let all = |patience| node.fills.reserve_memory(FILL_MEMORY, patience);
        assert!(all(Duration::ZERO).await.is_none(), "the block counts");
        assert!(all(PATIENCE).await.is_some(), "the reply gives it up");
    };
    let tier = read_behind_stopped_reader(&world, &node, &blocked, meanwhile).await;
    assert_eq!((tier, node.metrics.ufs_reads.get()), (Tier::Memory, 1));
    node.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_reply_keeps_no_block_that_has_left_the_memory_tier() {
    let world = World::new(2).await;
    let (node, blocked, metrics) = narrow_node(&world).await;
    let data = world.written(0).bytes;
    let block = Block::new(data.clone());
    node.store.insert(world.block(0), block).await;
    let meanwhile = async {
        until("the read waits", || metrics.in_flight.get() >= 2).await;
        node.store.remove(&world.block(0)).await;
        until("the block is freed", || data.is_unique()).await;
    };
    let tier = read_behind_stopped_reader(&world, &node, &blocked, meanwhile).await;
    assert_eq!(tier, Tier::Ufs);
    node.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_go_on_if_fills_and_replies_have_memory_for_one_block_each() {
    let world = World::new(12).await;
    let (node, ..) = narrow_node(&world).await;
    let others = FILL_MEMORY - BLOCK as u32;
    let _others = node.fills.reserve_memory(others, PATIENCE).await;
    for read in join_all((0..24).map(|index| world.read(&node, index / 2))).await {
        read.unwrap();
    }
    assert_eq!(node.metrics.ufs_bytes.get(), world.data.len() as u64);
    node.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_that_has_stopped_leaves_memory_for_the_cold_reads_of_others() {
    let blocks = u64::from(FILL_MEMORY) / BLOCK + 40;
    let world = World::new(blocks).await;
    let (node, blocked, metrics) = node_with_replies(&world, 4 * BLOCK).await;
    let identity = world.ca.issue(PeerRole::Client).unwrap();
    let (stopped, peer) = (
        client(quic::QuicEndpoint::client(&identity).unwrap().quinn),
        node.peer(),
    );
    let ask = async |op, index| {
        let (request, deadline) = (world.request(op, index), Instant::now() + PATIENCE);
        let answer = stopped.request(&peer, &request, deadline.into()).await?;
        answer.read_data().await
    };
    let peeks = join_all((0..8).map(|_| ask(NodeOp::Peek, 0)));
    let reads = async {
        until("the peeks wait", || metrics.in_flight.get() == 8).await;
        join_all((8..blocks).map(|index| ask(NodeOp::Read, index))).await
    };
    let beside = async {
        let is_full = || node.metrics.ufs_bytes.get() >= u64::from(FILL_MEMORY) / 2;
        until("its reads have taken memory for fills", is_full).await;
        for index in 0..8 {
            let request = world.request(NodeOp::Read, index);
            assert_eq!(world.ask(&node, &request).await.unwrap().0, Tier::Ufs);
        }
        blocked.resumed.cancel();
    };
    let (_, reads, ()) = tokio::join!(peeks, reads, beside);
    assert!(reads.iter().all(Result::is_ok), "it goes on afterwards");
    assert_eq!(node.metrics.ufs_bytes.get(), world.data.len() as u64);
    node.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reply_whose_block_was_evicted_does_not_wait_for_the_replies_behind_it() {
    let blocks = u64::from(FILL_MEMORY) / BLOCK * 3 / 4;
    let world = World::new(blocks).await;
    let (node, blocked, metrics) = narrow_node(&world).await;
    let block = Block::new(world.written(0).bytes);
    node.store.insert(world.block(0), block).await;
    let meanwhile = async {
        until("the read waits", || metrics.in_flight.get() >= 2).await;
        node.store.remove(&world.block(0)).await;
        let read = async |index| {
            let request = world.request(NodeOp::Read, index);
            world.ask(&node, &request).await.unwrap();
        };
        let resume = async {
            let is_over_half = || node.metrics.ufs_bytes.get() > u64::from(FILL_MEMORY) / 2;
            until("the later reads hold their blocks", is_over_half).await;
            // The caller lags after half a second.
            tokio::time::sleep(Duration::from_secs(1)).await;
            blocked.resumed.cancel();
        };
        tokio::join!(join_all((1..blocks).map(read)), resume);
    };
    let tier = read_behind_stopped_reader(&world, &node, &blocked, meanwhile).await;
    assert_eq!(tier, Tier::Ufs);
    node.server.shutdown().await;
}
