//! Reads from the measured node. They go through the block client of the library, with its connection, its certificate
//! and its verification of checksums.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_client::{ClientConfig, FileSystem};
use millpond_net::block_client::{BlockClient, PeerAddr};
use millpond_proto::wire::frame::{BlockSource, NodeOp, NodeRequest, Tier};
use millpond_proto::{BlockId, BlockSize, Epoch, FileId};
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::cluster::{Cluster, wait_for};
use crate::limits::quinn;
use crate::measure::Sample;
use crate::scenario::Context;
use crate::workload::content::SeededContent;
use crate::workload::workers::{self, Until};

/// Size of the file in bytes, equal to the data of the limit's server. The node holds all of it.
pub(super) const SET: u64 = quinn::SET;

/// Time limit of one request.
const DEADLINE: Duration = Duration::from_secs(30);
/// Number of requests in flight while all bytes are verified.
const CHECKED_AT_ONCE: usize = 16;
/// Time limit for the client to learn of the node and of the mount.
const LEARNS: Duration = Duration::from_secs(20);

/// A connection to one node, and the content that its answers must have.
pub(super) struct NodeReader {
    runtime: Handle,
    client: Arc<RangeClient>,
    content: SeededContent,
    pids: Vec<u32>,
    /// The tier that must answer all reads.
    tier: Tier,
}

/// Requests ranges of one file from a node.
struct RangeClient {
    client: BlockClient,
    peer: PeerAddr,
    epoch: Epoch,
    block_size: BlockSize,
    file: FileId,
    size: u64,
    source: BlockSource,
}

impl NodeReader {
    /// Connects to the only node of `cluster`, and reads the file at `path` until all of it comes from `tier`. `path`
    /// consists of a mount and a name.
    pub(super) fn connect(
        context: &Context,
        cluster: &Cluster,
        path: &str,
        content: SeededContent,
        config: ClientConfig,
        tier: Tier,
    ) -> Result<Self> {
        let filesystem = cluster.client(context, config)?;
        let runtime = &context.runtime;
        let mounted = || runtime.block_on(filesystem.stat(path)).is_ok();
        wait_for(LEARNS, || {
            let node = filesystem.view().serving().next().is_some();
            (node && mounted()).then_some(())
        })
        .context("the client did not learn of the node and the mount in time")?;
        let client = runtime.block_on(RangeClient::new(&filesystem, path))?;
        let node = Self {
            runtime: runtime.clone(),
            client: Arc::new(client),
            content,
            pids: cluster.pids(),
            tier,
        };
        for number in 0..node.blocks() {
            // One after the other: a node keeps blocks that arrive faster than its disk writes them in memory only.
            let read = || runtime.block_on(node.verify_block(number));
            // After the time limit, this read returns the error that names the tier.
            wait_for(LEARNS, || read().ok()).or_else(|_| read())?;
        }
        Ok(node)
    }

    /// Returns the text with which the names of the node's block files begin.
    pub(super) fn block_file_prefix(&self) -> String {
        format!("{}.", self.client.file)
    }

    /// Returns the number of blocks that the file consists of.
    pub(super) fn blocks(&self) -> u64 {
        self.client.block_size.count(self.client.size)
    }

    /// Reads the whole file, and compares every byte. Returns the number of bytes.
    ///
    /// # Errors
    /// If a byte is wrong, or comes from another tier than the required one.
    pub(super) fn verify(&self) -> Result<u64> {
        let total = stream::iter(0..self.blocks())
            .map(|number| self.verify_block(number))
            .buffer_unordered(CHECKED_AT_ONCE)
            .try_fold(0, async |sum, len| Ok(sum + len));
        self.runtime.block_on(total)
    }

    /// Reads one block, and compares every byte. Returns the number of bytes.
    async fn verify_block(&self, number: u64) -> Result<u64> {
        let (expected, len) = (self.tier, self.client.block_size.bytes());
        let offset = number * len;
        let (tier, bytes) = self.client.read_range(offset, len as u32).await?;
        ensure!(
            tier == expected,
            "the node has bytes at {offset} in tier {tier:?}, not {expected:?}"
        );
        let wrong = self.content.mismatches(offset, &bytes);
        ensure!(
            wrong == 0 && bytes.len() as u64 == len,
            "of {} bytes at {offset} {wrong} are wrong",
            bytes.len()
        );
        Ok(len)
    }

    /// Measures requests of `request` bytes for `duration`, of which `in_flight` are in flight at any moment. The
    /// sample includes the CPU time of all processes that take part.
    pub(super) fn run(&self, request: u32, in_flight: usize, duration: Duration) -> Result<Sample> {
        let client = Arc::clone(&self.client);
        let len = u64::from(request);
        let places = SET / len;
        let ask = move |number: u64| {
            let client = Arc::clone(&client);
            async move {
                let (_, bytes) = client.read_range(number % places * len, request).await?;
                Ok(bytes.len() as u64)
            }
        };
        workers::run_requests(
            &self.runtime,
            in_flight,
            Until::Time(duration),
            &self.pids,
            ask,
        )
    }
}

impl RangeClient {
    /// Prepares requests for the file at `path` to the only node that `filesystem` knows.
    async fn new(filesystem: &FileSystem, path: &str) -> Result<Self> {
        let view = filesystem.view();
        let node = view.serving().next().context("there is no node")?;
        let attr = filesystem.stat(path).await?;
        let (_, name) = path.rsplit_once('/').context("no file")?;
        Ok(Self {
            client: filesystem
                .block_client()
                .context("the client asks no nodes")?,
            peer: PeerAddr {
                id: node.id,
                addr: node.addr.clone(),
            },
            epoch: view.epoch,
            block_size: view.block_size,
            file: attr.file_id.context("the file has no id")?,
            size: attr.size,
            source: BlockSource {
                mount: attr.mount.context("the file has no mount")?,
                path: name.to_owned(),
                version: attr.version.context("the file has no version")?,
            },
        })
    }

    /// Reads `len` bytes at `offset`, which must lie within one block. Returns them with the tier that they came from.
    async fn read_range(&self, offset: u64, len: u32) -> Result<(Tier, Bytes)> {
        let block = self.block_size.bytes();
        let request = NodeRequest {
            offset: (offset % block) as u32,
            len,
            file_size: self.size,
            source: Some(self.source.clone()),
            ..NodeRequest::new(
                NodeOp::Read,
                self.epoch,
                BlockId::new(self.file, offset / block),
            )
        };
        let deadline = Instant::now() + DEADLINE;
        let fetched = self.client.fetch(&self.peer, request, deadline).await?;
        Ok((fetched.head.tier, fetched.data.bytes))
    }
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use millpond_net::block_client::BlockClientConfig;
    use millpond_net::block_server::{BlockServer, BlockService, Reply, ServerLimits};
    use millpond_net::ca::ClusterCa;
    use millpond_net::metrics::{BlockClientMetrics, BlockServerMetrics};
    use millpond_net::tls::{PeerIdentity, PeerRole};
    use millpond_net::{NetError, quic};
    use millpond_proto::checksum::{crc32c, pieces};
    use millpond_proto::{ClusterId, FileVersion, MountId, NodeId};

    use super::*;

    /// A fault of the simulated node.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum Fault {
        None,
        /// A byte changes on its way to the client.
        Corrupt,
        /// The node sends other bytes, with matching checksums.
        Wrong,
        /// The bytes are right, but come from another tier.
        Cold,
    }

    struct Service(Fault, SeededContent);

    #[async_trait]
    impl BlockService for Service {
        fn epoch(&self) -> Epoch {
            Epoch(1)
        }

        async fn serve(
            &self,
            _caller: &PeerIdentity,
            request: NodeRequest,
            reply: Reply,
        ) -> Result<(), NetError> {
            let at = request.block.index * BlockSize::DEFAULT.bytes() + u64::from(request.offset);
            let mut bytes = self.1.bytes(at, request.len as usize);
            let sums = |bytes: &[u8]| -> Vec<u32> {
                pieces(request.offset, request.len)
                    .map(|piece| &bytes[piece.start as usize..][..piece.len as usize])
                    .map(crc32c)
                    .collect()
            };
            let before = sums(&bytes);
            if matches!(self.0, Fault::Corrupt | Fault::Wrong) && at == 0 {
                bytes[100] ^= 1;
            }
            let sums = match self.0 {
                Fault::Corrupt => before,
                _ => sums(&bytes),
            };
            let tier = match self.0 {
                Fault::Cold => Tier::Ufs,
                _ => Tier::Memory,
            };
            reply.send(tier, bytes.into(), &sums).await
        }
    }

    fn read_all(fault: Fault) -> Result<u64> {
        millpond_process::init_crypto();
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let _within = runtime.enter();
        let (ca, id) = (ClusterCa::create(&ClusterId([1; 16])).unwrap(), NodeId(1));
        let identity = ca.issue(PeerRole::Node(id)).unwrap();
        let any = "127.0.0.1:0".parse().unwrap();
        let endpoint = quic::server_endpoint(any, &identity).unwrap();
        let addr = endpoint.local_addr().unwrap().to_string();
        let content = SeededContent::new(3, SET);
        let service = Arc::new(Service(fault, content));
        let (limits, metrics) = (
            ServerLimits::default(),
            Arc::new(BlockServerMetrics::default()),
        );
        let server = BlockServer::start(endpoint, service, limits, metrics);
        let endpoint = quic::client_endpoint(&ca.issue(PeerRole::Client).unwrap()).unwrap();
        let metrics = Arc::new(BlockClientMetrics::default());
        let node = NodeReader {
            runtime: runtime.handle().clone(),
            client: Arc::new(RangeClient {
                client: BlockClient::new(endpoint, BlockClientConfig::default(), metrics),
                peer: PeerAddr { id, addr },
                epoch: Epoch(1),
                block_size: BlockSize::DEFAULT,
                file: FileId([2; 16]),
                size: SET,
                source: BlockSource {
                    mount: MountId(1),
                    path: "file".to_owned(),
                    version: FileVersion::ETag("\"1\"".into()),
                },
            }),
            content,
            pids: Vec::new(),
            tier: Tier::Memory,
        };
        let read = node.verify();
        runtime.block_on(server.shutdown());
        read
    }

    #[test]
    fn a_verification_fails_for_wrong_bytes_and_for_another_tier() {
        assert_eq!(read_all(Fault::None).unwrap(), SET);
        for (fault, says) in [
            (Fault::Corrupt, "checksum"),
            (Fault::Wrong, "1 are wrong"),
            (Fault::Cold, "not Memory"),
        ] {
            let error = format!("{:#}", read_all(fault).unwrap_err());
            assert!(error.contains(says), "{fault:?}: {error}");
        }
    }
}
