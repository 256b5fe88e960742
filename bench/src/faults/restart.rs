//! Restart of a node with many blocks on disk: the time from the start of its process to the first bytes of a block
//! from its disk.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use millpond_client::ClientConfig;
use millpond_net::block_client::{BlockClient, BlockClientConfig, PeerAddr};
use millpond_net::control::ControlClient;
use millpond_net::metrics::{BlockClientMetrics, Component};
use millpond_net::quic;
use millpond_net::tls::{KeyRequest, TlsIdentity};
use millpond_process::Size;
use millpond_proto::wire::frame::{NodeOp, NodeRequest, Tier};
use millpond_proto::{BlockId, ClusterId, Epoch, FileId};
use millpond_s3_fixture::{S3Fixture, pattern};
use millpond_store::{Admission, Block, DiskConfig, DiskTier};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant as AsyncInstant, sleep};

use super::{FaultsArgs, SCENARIO};
use crate::cluster::{Cluster, ClusterSpec, wait_until};
use crate::measure::{Spread, interrupt};
use crate::record::{Better, FigureProof, Row};
use crate::scenario::Context;
use crate::workload::pages;

const CASE: &str = "restart";
const FIGURE: &str = "seconds";
/// Block size in bytes, the smallest that a cluster accepts. Only the number of blocks matters here.
const BLOCK: u64 = 64 << 10;
/// Size of all other blocks on the disk in bytes.
const FILLER: usize = 64;
/// Number of blocks per file, which share a directory. Equals 128 MiB in blocks of the usual 4 MiB.
const BLOCKS_OF_A_FILE: u64 = 32;
/// Time limit for writing the blocks of a quick run. A slow disk then gets fewer, and the note says so.
const QUICK_WRITES: Duration = Duration::from_secs(10);
const SEED: u64 = 77;
const BUCKET: &str = "lake";
/// Time limit for the node to answer.
const PATIENCE: Duration = Duration::from_secs(120);
/// Interval between requests, each on a new connection.
// A connection that was started before the node listened repeats its first packet after longer and longer pauses, and
// would notice the node too late.
const ASK: Duration = Duration::from_millis(25);
/// Time limit of one connection attempt.
const TRY: Duration = Duration::from_secs(1);

/// Measures the case `restart` and returns its row. A failure leaves a row that describes it.
pub(super) fn run(context: &Context, args: &FaultsArgs) -> Result<Vec<Row>> {
    context.measure(SCENARIO, [(CASE, FIGURE)], || {
        Ok(vec![measure(context, args)?])
    })
}

/// Fills the disk of a node with blocks, restarts the node several times, and returns the row with the times.
fn measure(context: &Context, args: &FaultsArgs) -> Result<Row> {
    let s3 = context.runtime.block_on(S3Fixture::start());
    s3.create_bucket(BUCKET);
    s3.put_generated(BUCKET, "file", BLOCK, SEED);
    let spec = ClusterSpec::measured(1, Size::mib(128)).with_disk(Size::gib(64));
    let mut cluster = Cluster::start_in(context, spec.with_blocks(Size(BLOCK)))?;
    cluster.add_ufs("/data", &format!("s3://{BUCKET}"), &s3.options())?;
    let probe = ProbeBlock::store(context, &cluster)?;
    cluster.node(0).kill9();
    context.step(format!("restart: writing {} blocks", args.blocks));
    let dir = cluster.dir().join("node-0").join("blocks");
    let wrote = Instant::now();
    let end = context.quick.then(|| wrote + QUICK_WRITES);
    let filled = 1 + write_filler_blocks(&dir, probe.cluster, args.blocks - 1, context.seed, end)?;
    let wrote = wrote.elapsed();

    let requests = s3.counters().requests;
    let mut seconds = Vec::new();
    for run in 0..context.runs {
        interrupt::check()?;
        context.step(format!("restart: start {} of {}", run + 1, context.runs));
        if args.drop_caches {
            pages::drop_system_caches()?;
        }
        seconds.push(time_restart(context, &mut cluster, &probe)?);
    }
    wait_until(PATIENCE, || {
        let metrics = cluster.node_metrics(0);
        metrics.is_ok_and(|m| m.sum("millpond_node_disks_scanning", &[]) == 0.0)
    })
    .context("the scan of the disk does not end")?;
    let used = cluster.node_metrics(0)?;
    let blocks = used.sum("millpond_node_cached_blocks", &["tier=\"disk\""]);
    ensure!(
        blocks == filled as f64,
        "the node found {blocks} of {filled} blocks"
    );
    let cache = if args.drop_caches {
        "the page cache was dropped before each start"
    } else {
        "directories and inodes were in the kernel's memory (--drop-caches would drop them)"
    };
    let value = Spread::of(seconds).context("no start was timed")?;
    let fewer = if filled < args.blocks {
        format!(
            " (not {}: this disk took no more in {QUICK_WRITES:?})",
            args.blocks
        )
    } else {
        String::new()
    };
    let note = format!(
        "{filled} blocks{fewer}, {BLOCKS_OF_A_FILE} of each file; from the start of the process, \
         killed before by SIGKILL, to the first block from its disk; {cache}"
    );
    Ok(
        Row::computed(SCENARIO, CASE, FIGURE, "s", Better::Lower, value)
            .with_extra("blocks", filled as f64)
            .with_extra("seconds_to_write_them", wrote.as_secs_f64())
            .with_proof(FigureProof {
                verified_bytes: Some(BLOCK * context.runs as u64),
                mismatches: Some(0),
                ufs_requests: Some(s3.counters().requests - requests),
                ..FigureProof::default()
            })
            .with_note(note),
    )
}

/// A block that the node has on its disk, and everything that is needed to request it.
struct ProbeBlock {
    cluster: ClusterId,
    peer: PeerAddr,
    request: NodeRequest,
    identity: TlsIdentity,
}

impl ProbeBlock {
    /// Makes the node fetch a block from the UFS, and waits until it is on the node's disk.
    fn store(context: &Context, cluster: &Cluster) -> Result<Self> {
        let fs = cluster.client(context, ClientConfig::default())?;
        let runtime = &context.runtime;
        let file = runtime.block_on(fs.open("/data/file"))?;
        let bytes = runtime.block_on(file.read(0, BLOCK as u32))?;
        ensure!(bytes == pattern(SEED, 0, BLOCK as usize), "wrong bytes");
        wait_until(PATIENCE, || {
            let metrics = cluster.node_metrics(0);
            metrics.is_ok_and(|m| m.sum("millpond_node_cached_blocks", &["tier=\"disk\""]) > 0.0)
        })
        .context("the node does not write its block to disk")?;
        let view = fs.view();
        let member = view.serving().next().context("there is no node")?;
        let identity = async {
            let control = ControlClient::new(vec![cluster.coordinator_addr().to_owned()])?;
            let key = KeyRequest::generate()?;
            let certified = control.certify(&key.csr_pem).await?;
            Ok::<_, anyhow::Error>(key.certified(certified.ca_pem, certified.cert_pem))
        };
        Ok(Self {
            cluster: view.cluster,
            peer: PeerAddr {
                id: member.id,
                addr: member.addr.clone(),
            },
            request: NodeRequest {
                len: BLOCK as u32,
                file_size: BLOCK,
                // A peek never makes the node read from the UFS, so an answer proves that the block
                // was there.
                ..NodeRequest::new(NodeOp::Peek, Epoch(0), BlockId::new(file.file_id(), 0))
            },
            identity: runtime.block_on(identity)?,
        })
    }

    /// Requests the block once, on a new connection. Returns the tier that it came from.
    async fn request(
        &self,
        endpoint: quinn::Endpoint,
        metrics: Arc<BlockClientMetrics>,
    ) -> Result<Tier> {
        let config = BlockClientConfig {
            connect_timeout: TRY,
            ..BlockClientConfig::default()
        };
        let client = BlockClient::new(endpoint, config, metrics);
        let deadline = AsyncInstant::now() + PATIENCE;
        let response = client.request(&self.peer, &self.request, deadline).await?;
        let tier = response.head.tier;
        let data = response.read_data().await?;
        ensure!(
            data.bytes == pattern(SEED, 0, BLOCK as usize),
            "wrong bytes"
        );
        Ok(tier)
    }

    /// Requests the block every 25 ms until an answer arrives. Returns the moment of that answer. Fails if the block
    /// did not come from the node's disk.
    async fn first_answer(&self) -> Result<Instant> {
        let endpoint = quic::client_endpoint(&self.identity)?;
        let registry = millpond_process::shared_registry();
        let metrics = Arc::new(BlockClientMetrics::new(
            &mut registry.lock(),
            Component::Client,
        ));
        let mut requests = FuturesUnordered::new();
        let deadline = AsyncInstant::now() + PATIENCE;
        let mut last = anyhow!("no request was sent");
        while AsyncInstant::now() < deadline {
            requests.push(self.request(endpoint.clone(), Arc::clone(&metrics)));
            let tick = sleep(ASK);
            tokio::pin!(tick);
            loop {
                tokio::select! {
                    Some(answer) = requests.next() => match answer {
                        Ok(tier) => {
                            ensure!(tier == Tier::Disk, "the block came from {tier:?}");
                            return Ok(Instant::now());
                        }
                        Err(error) => last = error,
                    },
                    () = &mut tick => break,
                }
            }
        }
        Err(last.context(format!("the node did not answer within {PATIENCE:?}")))
    }
}

/// Kills the node and starts it again. Returns the seconds from the start of its process to its first answer.
fn time_restart(context: &Context, cluster: &mut Cluster, probe: &ProbeBlock) -> Result<f64> {
    cluster.node(0).kill9();
    std::thread::scope(|scope| {
        // On a thread of its own: `restart` returns only at the ready line, and the node may answer before that.
        let answered = scope.spawn(|| context.runtime.block_on(probe.first_answer()));
        let start = Instant::now();
        let started = cluster.node(0).restart();
        let answered = answered.join();
        started?;
        let answered = answered.map_err(|_| anyhow!("the requests panicked"))??;
        Ok(answered.duration_since(start).as_secs_f64())
    })
}

/// Writes `count` small blocks into the directory `dir` of a node that does not run. Stops early when the moment `end`
/// has passed. Returns the number of blocks written.
fn write_filler_blocks(
    dir: &Path,
    cluster: ClusterId,
    count: u64,
    seed: u64,
    end: Option<Instant>,
) -> Result<u64> {
    let config = DiskConfig::new(dir.to_owned(), 64 << 30, Some(cluster));
    let tier = DiskTier::open(config)?;
    let block = Block::new(vec![7; FILLER].into());
    let next = AtomicU64::new(0);
    let write = || -> Result<u64> {
        let mut written = 0;
        loop {
            interrupt::check()?;
            let first = next.fetch_add(BLOCKS_OF_A_FILE, Ordering::Relaxed);
            if first >= count || end.is_some_and(|end| Instant::now() > end) {
                return Ok(written);
            }
            let file = FileId(StdRng::seed_from_u64(seed ^ first).random());
            for index in 0..BLOCKS_OF_A_FILE.min(count - first) {
                let admission = tier.write_blocking(BlockId::new(file, index), &block);
                ensure!(admission == Admission::Accepted, "a block: {admission:?}");
                written += 1;
            }
        }
    };
    std::thread::scope(|scope| {
        let other = scope.spawn(write);
        let mine = write()?;
        let theirs = other.join().map_err(|_| anyhow!("writing panicked"))??;
        Ok(mine + theirs)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tier_finds_all_filler_blocks() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = ClusterId([3; 16]);
        let filled = write_filler_blocks(dir.path(), cluster, 1001, 1, None).unwrap();
        let config = DiskConfig::new(dir.path().to_owned(), 1 << 30, Some(cluster));
        assert_eq!(
            (filled, DiskTier::open(config).unwrap().blocks()),
            (1001, 1001)
        );
    }

    #[test]
    fn writing_stops_at_the_end_of_the_time_and_returns_the_lower_number() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = ClusterId([3; 16]);
        let filled =
            write_filler_blocks(dir.path(), cluster, 1001, 1, Some(Instant::now())).unwrap();
        assert!(filled < 1001, "{filled}");
    }
}
