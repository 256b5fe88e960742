//! A cluster behind a network that can be cut, and its readers.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use millpond_client::{ClientConfig, FileSystem};
use millpond_process::Size;
use millpond_s3_fixture::S3Fixture;

use super::FaultsArgs;
use super::network::FaultyNetwork;
use super::read_load::{LoadResult, ReadLoad};
use super::timeline::Timeline;
use crate::cluster::{Cluster, ClusterSpec, MountProcess, wait_until};
use crate::measure::{Sample, interrupt};
use crate::scenario::Context;
use crate::workload::{Access, DataSource, FileInfo, ReadShape, ReadWorkload, SeededFiles};

/// Memory of the client in bytes.
// It is small, so that almost every read reaches a node.
const CLIENT_MEMORY: u64 = 16 << 20;
const BUCKET: &str = "lake";
/// Time limit for the cluster to have all nodes and all data cached again.
const HEALS_WITHIN: Duration = Duration::from_secs(60);

/// A fault of a node that serves readers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// SIGKILL. Ends with a restart from the same disk.
    Kill,
    /// SIGSTOP. Ends with SIGCONT.
    Stop,
    /// No packet reaches or leaves the node.
    Cut,
    /// All round trips with the node take this much longer.
    Slow(Duration),
}

/// The way from clients to the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NodeAccess {
    /// Through a network that can fail. It carries only UDP.
    Proxied,
    /// To their own addresses.
    Direct,
}

/// Length of each part of a run.
#[derive(Debug, Clone, Copy)]
pub(super) struct FaultTimes {
    pub(super) before: Duration,
    pub(super) fault: Duration,
    pub(super) after: Duration,
}

/// The results of one run.
#[derive(Debug)]
pub(super) struct FaultRun {
    pub(super) timeline: Timeline,
    pub(super) outcome: LoadResult,
    /// Requests to the UFS before the fault. Zero proves that everything was cached.
    pub(super) ufs_requests_before: u64,
    /// Requests to the UFS from the fault on.
    pub(super) ufs_requests_after: u64,
    /// Bytes from the UFS from the fault on.
    pub(super) ufs_bytes_after: u64,
    /// Start and end of the fault, in seconds since the start of the run.
    pub(super) at: (f64, f64),
}

/// Cluster, network, store and readers.
#[derive(Debug)]
pub(super) struct FaultFixture<'a> {
    context: &'a Context,
    args: &'a FaultsArgs,
    // Order matters: readers end before the nodes that they read from.
    mount: Option<MountProcess>,
    fs: FileSystem,
    pub(super) cluster: Cluster,
    pub(super) network: FaultyNetwork,
    dataset: SeededFiles,
    pub(super) s3: S3Fixture,
}

impl Fault {
    /// Reports whether the case that combines several faults includes this one.
    pub(super) const fn is_combined(self) -> bool {
        !matches!(self, Self::Slow(_))
    }

    /// Returns the name of the fault's case.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Stop => "stop",
            Self::Cut => "cut",
            Self::Slow(_) => "slow",
        }
    }
}

impl<'a> FaultFixture<'a> {
    /// Starts an S3 server with files, a cluster of `args.nodes` nodes, and a client or a
    /// mount.
    ///
    /// # Errors
    /// If a process does not start.
    pub(super) fn start(
        context: &'a Context,
        args: &'a FaultsArgs,
        nodes: NodeAccess,
    ) -> Result<Self> {
        let s3 = context.runtime.block_on(S3Fixture::start());
        let files = FileInfo::numbered("part-", 8, context.pick(32 << 20, 16 << 20));
        let dataset = SeededFiles::new(files, context.seed << 20);
        dataset.put(&s3, BUCKET, "");
        let proxied = match nodes {
            NodeAccess::Proxied => args.nodes,
            NodeAccess::Direct => 0,
        };
        // Proxied nodes are added below, because each needs the addresses of its proxies.
        let spec = ClusterSpec::measured(args.nodes - proxied, Size::mib(256));
        let spec = spec.with_blocks(Size::mib(1)).with_disk(Size::gib(2));
        let mut cluster = Cluster::start_in(context, spec)?;
        let mut network = FaultyNetwork::new(&context.runtime, cluster.coordinator_addr())?;
        for _ in 0..proxied {
            let index = network.add()?;
            let (control, blocks) = (
                network.coordinator_addr(index),
                network.advertised_addr(index),
            );
            // With several endpoints, a node would not send from the address that the proxies know.
            let advertise = ["--advertise", &blocks.to_string(), "--quic-endpoints", "1"];
            cluster.add_node_with(&control.to_string(), &advertise)?;
            let listen = cluster.node(index).ready_field("listen");
            network.set_target(index, listen.parse().context("a node's address")?);
        }
        let mut options: BTreeMap<_, _> = s3.options();
        options.extend(args.options.iter().cloned());
        cluster.add_ufs("/data", &format!("s3://{BUCKET}"), &options)?;
        let fs = cluster.client(
            context,
            ClientConfig {
                memory: CLIENT_MEMORY,
                ..ClientConfig::default()
            },
        )?;
        let mount = match args.mount {
            true => Some(cluster.new_mount(&["--memory-limit", "48MiB"])?),
            false => None,
        };
        Ok(Self {
            context,
            args,
            mount,
            fs,
            cluster,
            network,
            dataset,
            s3,
        })
    }

    /// Fills the cache of the nodes, then reads without pause while `fault` is applied to the node `victim` and ended
    /// again. `times` says when. Returns all reads with their times.
    ///
    /// # Errors
    /// If the fault cannot be applied, or the cluster does not recover from an earlier one.
    pub(super) fn run(
        &mut self,
        fault: Fault,
        victim: usize,
        times: FaultTimes,
    ) -> Result<FaultRun> {
        let name = fault.name();
        self.context.step(format!("{name}: warming up"));
        self.wait_until_warm()?;
        self.context.step(format!("{name}: reading before it"));
        let load = self.start_load()?;
        // All files are open from here on, so only reads can cause requests to the UFS.
        let at_start = self.s3.counters();
        interrupt::sleep(times.before)?;
        let at_fault = self.s3.counters();
        self.context.step(format!("{name}: reading while it lasts"));
        let fault_at = load.elapsed();
        self.inject(fault, victim)?;
        interrupt::sleep(times.fault)?;
        self.context.step(format!("{name}: reading after it"));
        let heal_at = load.elapsed();
        self.heal(fault, victim)?;
        interrupt::sleep(times.after)?;
        let end = load.elapsed();
        let outcome = load.stop()?;
        let at_end = self.s3.counters();
        Ok(FaultRun {
            timeline: Timeline::new(outcome.reads.clone(), fault_at, heal_at, end),
            outcome,
            ufs_requests_before: at_fault.requests - at_start.requests,
            ufs_requests_after: at_end.requests - at_fault.requests,
            ufs_bytes_after: at_end.get_bytes - at_fault.get_bytes,
            at: (fault_at.as_secs_f64(), heal_at.as_secs_f64()),
        })
    }

    /// Returns how the readers reach the files: through the mount if there is one, otherwise through the client.
    fn source(&self) -> DataSource {
        match &self.mount {
            Some(mount) => DataSource::Dir(mount.path().join("data")),
            None => DataSource::library(&self.fs, "/data", &self.context.runtime),
        }
    }

    /// Starts the readers of random pieces.
    pub(super) fn start_load(&self) -> Result<ReadLoad> {
        let (jobs, len) = (self.args.jobs, self.args.read_size.bytes());
        ReadLoad::start(&self.source(), &self.dataset, jobs, len, self.context.seed)
    }

    /// Returns a function that reads all files in order, bypassing the kernel's page cache, and compares every byte.
    pub(super) fn reader_of_all(&self) -> impl Fn() -> Result<Sample> + Send {
        let (source, shape) = (self.source(), ReadShape::SEQUENTIAL.with(Access::Direct));
        let reads = ReadWorkload::verified(&self.dataset, shape, 0);
        move || reads.pass(&source)
    }

    /// Applies `fault` to the node `victim`.
    fn inject(&mut self, fault: Fault, victim: usize) -> Result<()> {
        match fault {
            Fault::Kill => self.cluster.node(victim).kill9(),
            Fault::Stop => self.cluster.node(victim).freeze()?,
            Fault::Cut => self.network.cut(victim),
            // The delay applies to each direction, and the flag is about a round trip.
            Fault::Slow(delay) => self.network.slow(victim, delay / 2),
        }
        Ok(())
    }

    /// Ends `fault` of the node `victim`.
    fn heal(&mut self, fault: Fault, victim: usize) -> Result<()> {
        match fault {
            Fault::Kill => self.cluster.node(victim).restart()?,
            Fault::Stop => self.cluster.node(victim).resume()?,
            Fault::Cut | Fault::Slow(_) => self.network.restore(victim),
        }
        Ok(())
    }

    /// Waits until all nodes serve, then reads all data until a pass needs nothing from the UFS.
    pub(super) fn wait_until_warm(&self) -> Result<()> {
        let whole = || self.fs.view().serving().count() == self.args.nodes;
        // An interrupt ends the wait. The loop below reports it.
        let done = || interrupt::check().is_err() || whole();
        wait_until(HEALS_WITHIN, done).context("a node does not come back")?;
        let read_all = self.reader_of_all();
        let deadline = Instant::now() + HEALS_WITHIN;
        loop {
            interrupt::check()?;
            let before = self.s3.counters().get_bytes;
            read_all().context("warming up")?;
            let read = self.s3.counters().get_bytes - before;
            if read == 0 {
                return Ok(());
            }
            if Instant::now() > deadline {
                bail!("a pass over cached data still reads {read} bytes from the UFS");
            }
        }
    }
}
