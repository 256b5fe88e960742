//! A node that holds blocks of one file, with a client.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use millpond_net::NetError;
use millpond_net::block_client::{BlockClient, BlockClientConfig, PeerAddr};
use millpond_net::block_server::{BlockServer, ExtraListeners, LocalSocket, ServerLimits};
use millpond_net::ca::ClusterCa;
use millpond_net::metrics::{BlockClientMetrics, BlockServerMetrics, DataTransport};
use millpond_net::quic;
use millpond_net::tcp::{self, Encryption};
use millpond_net::tls::PeerRole;
use millpond_proto::wire::frame::{NodeOp, NodeRequest, Tier};
use millpond_proto::{
    BlockId, BlockSize, ClusterId, ClusterView, Epoch, FileId, MountTable, NodeId,
};
use millpond_store::{Block, BlockStore, StoreConfig};

use super::support::node_service;

/// Bytes of each block.
pub(super) const BLOCK: usize = 1 << 20;
const NODE: NodeId = NodeId(1);

/// A node with a client on the same host.
pub(super) struct OneNode {
    pub(super) peer: PeerAddr,
    pub(super) store: BlockStore,
    pub(super) client: BlockClient,
    pub(super) metrics: Arc<BlockClientMetrics>,
    pub(super) server: BlockServer,
    dir: tempfile::TempDir,
}

impl OneNode {
    /// Starts a node with tiers of these sizes, which answers on all transports, and a client with the settings
    /// `config`.
    pub(super) async fn start(memory: u64, disk: u64, config: BlockClientConfig) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let disk = (disk > 0).then(|| (dir.path().to_owned(), disk));
        let store = BlockStore::open(StoreConfig::new(memory, disk, None))
            .await
            .unwrap();
        Self::with_store(store, dir, config)
    }

    /// Does the same with an open `store`, whose disk is `dir`.
    pub(super) fn with_store(
        store: BlockStore,
        dir: tempfile::TempDir,
        config: BlockClientConfig,
    ) -> Self {
        let ca = ClusterCa::create(&ClusterId([5; 16])).unwrap();
        let identity = ca.issue(PeerRole::Node(NODE)).unwrap();
        let any = "127.0.0.1:0".parse().unwrap();
        let (endpoint, tcp) = tcp::listen(any, &identity, Encryption::Off).unwrap();
        let endpoint = endpoint.quinn;
        let addr = endpoint.local_addr().unwrap().to_string();
        let peers = BlockClient::new(
            endpoint.clone(),
            BlockClientConfig::default(),
            Arc::default(),
        );
        let service = node_service(NODE, Arc::new(empty_view()), store.clone(), peers);
        let server = BlockServer::start_with(
            endpoint,
            ExtraListeners {
                socket: Some(LocalSocket::bind(NODE, Vec::new()).unwrap()),
                tcp: Some(tcp),
            },
            Arc::new(service),
            ServerLimits::default(),
            Arc::new(BlockServerMetrics::default()),
        );
        let identity = ca.issue(PeerRole::Client).unwrap();
        let endpoint = quic::QuicEndpoint::client(&identity).unwrap().quinn;
        let metrics = Arc::new(BlockClientMetrics::default());
        let client = BlockClient::new(endpoint, config, Arc::clone(&metrics));
        client.replace_identity(&identity).unwrap();
        Self {
            peer: PeerAddr { id: NODE, addr },
            store,
            client,
            metrics,
            server,
            dir,
        }
    }

    /// Puts block `index` into the node's store.
    pub(super) async fn insert(&self, index: u64) {
        Self::insert_into(&self.store, index).await;
    }

    /// Puts block `index` into `store`.
    pub(super) async fn insert_into(store: &BlockStore, index: u64) {
        store.insert(id(index), Block::new(content(index))).await;
        store.flush().await;
    }

    /// Peeks at a range of a block and checks the bytes. Returns the tier that they came from.
    pub(super) async fn peek(&self, index: u64, offset: u32, len: u32) -> Result<Tier, NetError> {
        let request = NodeRequest {
            offset,
            len,
            file_size: 1 << 40,
            ..NodeRequest::new(NodeOp::Peek, Epoch(1), id(index))
        };
        let deadline = Instant::now() + Duration::from_secs(60);
        let asked = self
            .client
            .request(&self.peer, &request, deadline.into())
            .await;
        let response = asked?;
        let tier = response.head.tier;
        let data = response.read_data().await?;
        let end = (offset + len) as usize;
        assert!(data.bytes == content(index).slice(offset as usize..end));
        Ok(tier)
    }

    /// Peeks until bytes arrive over `transport`. The client connects to the socket in the background.
    pub(super) async fn peek_until(&self, index: u64, transport: DataTransport) -> Tier {
        let before = self.bytes(transport);
        let deadline = Instant::now() + Duration::from_secs(60);
        loop {
            let tier = self.peek(index, 0, BLOCK as u32).await.unwrap();
            if self.bytes(transport) > before {
                return tier;
            }
            assert!(Instant::now() < deadline, "no bytes over {transport:?}");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    /// Returns the number of block bytes that the client has received over `transport`.
    pub(super) fn bytes(&self, transport: DataTransport) -> u64 {
        let labels = [("transport", transport)];
        self.metrics.read_bytes.get_or_create(&labels).get()
    }

    /// Returns the path of the file of block `index`.
    pub(super) fn file(&self, index: u64) -> PathBuf {
        let name = id(index).to_string();
        Path::new(self.dir.path()).join("07/07").join(name)
    }
}

pub(super) fn id(index: u64) -> BlockId {
    BlockId::new(FileId([7; 16]), index)
}

/// Returns the bytes of block `index`.
pub(super) fn content(index: u64) -> Bytes {
    (0..BLOCK as u64)
        .map(|i| (((i + index) * 31) >> 5) as u8)
        .collect()
}

/// Returns a view without members, in which blocks have [`BLOCK`] bytes.
fn empty_view() -> ClusterView {
    ClusterView {
        cluster: ClusterId([5; 16]),
        version: 1,
        epoch: Epoch(1),
        block_size: BlockSize::new(BLOCK as u64).unwrap(),
        members: Vec::new(),
        mounts: MountTable::default(),
        revoked: Vec::new(),
    }
}
