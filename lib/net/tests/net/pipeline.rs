//! Tests reads from a far node, which share a TCP connection.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::try_join_all;
use millpond_net::NetError;
use millpond_net::block_client::PeerAddr;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::support::{Behaviour, NODE, Node, TestClient, ca, content, deadline_in, read};
use super::tcp::{connects, over_tcp};

const LEN: u32 = 300_000;

/// Far longer than even a busy machine takes for an answer, so that the node counts as far.
const DELAY: Duration = Duration::from_millis(200);

/// A node behind a slow relay, and a client that has one connection to it.
struct FarNode {
    node: Node,
    client: TestClient,
    peer: PeerAddr,
    /// Makes the relay close its connections.
    cut: Arc<Notify>,
    _relay: JoinSet<()>,
}

impl FarNode {
    async fn start() -> Self {
        let ca = ca();
        let node = Node::start(&ca, Behaviour::LackFirstRange);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let cut = Arc::new(Notify::new());
        let mut relay = JoinSet::new();
        relay.spawn(relay_all(listener, node.addr, Arc::clone(&cut)));
        let far = Self {
            node,
            client: over_tcp(&ca),
            peer: PeerAddr { id: NODE, addr },
            cut,
            _relay: relay,
        };
        // The first read connects, and the others show how fast the connection is.
        for _ in 0..3 {
            far.read(1).await.unwrap();
        }
        far
    }

    /// Reads at `offset`, and checks the bytes.
    async fn read(&self, offset: u32) -> Result<(), NetError> {
        let fetching = self
            .client
            .inner
            .fetch(&self.peer, read(offset, LEN), deadline_in(20_000));
        assert!(fetching.await?.data.bytes == content((offset + LEN) as usize)[offset as usize..]);
        Ok(())
    }

    async fn read_at_once(&self, count: u32) -> Result<(), NetError> {
        try_join_all((1..=count).map(|offset| self.read(offset)))
            .await
            .map(drop)
    }
}

async fn relay_all(listener: TcpListener, node: SocketAddr, cut: Arc<Notify>) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => drop(connections.spawn(relay_one(accepted.unwrap().0, node))),
            () = cut.notified() => connections.abort_all(),
        }
    }
}

/// Passes bytes on, those of the client after [`DELAY`], until either end closes.
async fn relay_one(mut client: TcpStream, node: SocketAddr) -> std::io::Result<()> {
    let (mut from_node, mut to_node) = TcpStream::connect(node).await?.into_split();
    let (mut from_client, mut to_client) = client.split();
    let requests = async {
        let mut bytes = [0; 4096];
        while let len @ 1.. = from_client.read(&mut bytes).await? {
            tokio::time::sleep(DELAY).await;
            to_node.write_all(&bytes[..len]).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = requests => ended,
        ended = tokio::io::copy(&mut from_node, &mut to_client) => ended.map(drop),
    }
}

#[tokio::test]
async fn a_few_reads_share_one_connection_and_many_get_more() {
    let far = FarNode::start().await;
    far.read_at_once(4).await.unwrap();
    assert_eq!(connects(&far.client), 1);
    far.read_at_once(10).await.unwrap();
    assert!(connects(&far.client) > 1);
}

#[tokio::test]
async fn a_read_that_is_given_up_leaves_the_connection_to_the_next_ones() {
    let far = FarNode::start().await;
    assert!(far.read(77).now_or_never().is_none());
    far.read_at_once(3).await.unwrap();
    assert_eq!(connects(&far.client), 1);
}

#[tokio::test]
async fn a_read_that_waits_for_the_store_holds_up_no_other() {
    let far = FarNode::start().await;
    tokio::select! {
        biased;
        missing = far.read(0) => panic!("it did not wait for the store: {missing:?}"),
        cached = far.read_at_once(3) => cached.unwrap(),
    }
}

#[tokio::test]
async fn reads_go_on_after_a_lost_connection_and_after_half_an_answer() {
    let far = FarNode::start().await;
    let (read, ()) = tokio::join!(far.read_at_once(3), async { far.cut.notify_one() });
    read.unwrap();
    far.node.behave(Behaviour::DropHalfWay);
    far.read_at_once(3).await.unwrap_err();
    far.node.behave(Behaviour::Serve);
    far.read_at_once(3).await.unwrap();
}
