//! Reads from three nodes that hold all data in memory, by clients whose own memory is too small for it.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result};
use millpond_client::ClientConfig;
use millpond_process::Size;

use super::{GoalFixture, SCENARIO, ServedBytes};
use crate::cluster::{Cluster, ClusterSpec, LONG_TTL, MountProcess, memory_limit_for};
use crate::limits::QuinnLimit;
use crate::measure::{Arm, Sample, Spread, interleave};
use crate::read::target_cases::best_per_round;
use crate::record::{Better, Figure, FigureProof, Row};
use crate::scenario::{Context, need_fuse};
use crate::workload::{
    DataSource, FileInfo, ReadPattern, ReadShape, ReadWorkload, RunLength, SeededFiles, verify,
};

/// Name of the reads over plain quinn in rows.
const QUINN: &str = "plain quinn, same settings, 4 requests of 1 MiB in flight";
const FOUR_JOBS: &str = "fuse/ring/seq-1m-4jobs";
const ONE_THREAD: &str = "fuse/ring/one-thread";
const RANDOM: &str = "fuse/ring/rand-256k-1job";
const THROUGHPUT: Figure = Figure::Throughput;

/// A cluster that has room for all data in memory, and the server of plain quinn that it is compared with.
struct WarmCluster<'a> {
    context: &'a Context,
    cluster: Cluster,
    quinn: QuinnLimit,
    data: SeededFiles,
    /// Memory of each client, which is too small for the data.
    memory: Size,
}

/// Measures the wanted cases that read through a mount, and returns their rows.
pub(super) fn through_mount(fixture: &GoalFixture<'_>) -> Result<Vec<Row>> {
    let figures = [
        (FOUR_JOBS, "throughput"),
        (ONE_THREAD, "ratio"),
        (RANDOM, "throughput"),
    ];
    fixture.context.measure(SCENARIO, figures, || {
        need_fuse()?;
        WarmCluster::start(fixture)?.measure_mount()
    })
}

/// Measures reads through the client library, in turn with plain quinn, and returns the row.
pub(super) fn through_library(fixture: &GoalFixture<'_>) -> Result<Vec<Row>> {
    let (context, case) = (fixture.context, "library/ring/seq-1m-4jobs");
    context.measure(SCENARIO, [(case, "throughput")], || {
        let ring = WarmCluster::start(fixture)?;
        let config = ClientConfig {
            memory: ring.memory.bytes(),
            metadata_ttl: Duration::from_secs(3600),
            ..ClientConfig::default()
        };
        let source = DataSource::library(
            &ring.cluster.client(context, config)?,
            "/data",
            &context.runtime,
        );
        ring.warm_up(&source, &[])?;
        let (workload, pids) = (
            ring.workload(ReadShape::SEQUENTIAL.by(4)),
            ring.cluster.pids(),
        );
        let before = ring.cluster.ufs_usage(&[])?;
        let ours = |_| workload.run(&source, RunLength::Time(context.duration), &pids);
        let compared = context.compare((case, ours), (QUINN, |_| ring.run_quinn()))?;
        let proof = FigureProof::of_caches(ring.cluster.ufs_usage(&[])? - before, None);
        let mut rows =
            vec![with_cpu_bound_ratio(compared.row(SCENARIO, THROUGHPUT)).with_proof(proof)];
        verify::add_to_rows(&verify::compare_with_seed(&source, &ring.data), &mut rows);
        Ok(rows)
    })
}

impl<'a> WarmCluster<'a> {
    /// Writes data of its own and starts a cluster with room for it, which has read nothing yet.
    fn start(fixture: &GoalFixture<'a>) -> Result<Self> {
        let (context, size) = (fixture.context, 2 * fixture.size());
        context.step("writing the data of the ring");
        let data = SeededFiles::write(
            &context.new_dir("ring")?,
            FileInfo::single("file", size),
            context.seed + 1,
        )?;
        // The memory tier is two thirds of a node's memory, and no node owns more than twice its share of the blocks.
        let cluster =
            Cluster::start_in(context, ClusterSpec::measured(3, Size(size.max(128 << 20))))?;
        cluster.add_ufs("/data", &data.uri(), &BTreeMap::new())?;
        Ok(Self {
            context,
            cluster,
            quinn: QuinnLimit::start(&context.runtime, context.seed)?,
            data,
            memory: Size::mib((size >> 22).max(16)),
        })
    }

    /// Reads all data through `source` until the nodes have it in memory. `mounts` are the mounts that take part.
    fn warm_up(&self, source: &DataSource, mounts: &[&MountProcess]) -> Result<()> {
        self.context.step("warming the nodes");
        self.cluster.warm_up(mounts, || {
            source.drop_pages(self.data.files())?;
            self.workload(ReadShape::SEQUENTIAL).pass(source).map(drop)
        })
    }

    /// Describes reads of the data in the order and size of `shape`.
    fn workload(&self, shape: ReadShape) -> ReadWorkload<'_> {
        ReadWorkload::new(self.data.files(), shape, self.context.seed)
    }

    /// Measures reads over plain quinn once. They show what the network can do without Millpond's protocol.
    fn run_quinn(&self) -> Result<Sample> {
        self.quinn.run(1 << 20, 4, self.context.duration)
    }

    /// Measures the wanted cases that read through a mount, in turn with plain quinn, and returns their rows.
    fn measure_mount(&self) -> Result<Vec<Row>> {
        let memory = memory_limit_for(self.memory);
        let mount = self
            .cluster
            .new_mount(&[LONG_TTL, ["--memory-limit", &memory]].concat())?;
        let pids = [self.cluster.pids(), vec![mount.pid()]].concat();
        let source = DataSource::Dir(mount.path().join("data"));
        self.warm_up(&source, &[&mount])?;

        // The cases share their arms, each of which is run once. An arm that no wanted case needs does nothing.
        let is_needed = |cases: &[&str]| cases.iter().any(|case| self.context.wanted.wants(case));
        let shapes: [(_, &[&str]); 4] = [
            (ReadShape::SEQUENTIAL, &[ONE_THREAD, RANDOM]),
            (ReadShape::SEQUENTIAL.by(4), &[ONE_THREAD, FOUR_JOBS]),
            (ReadShape::SEQUENTIAL.by(32), &[ONE_THREAD]),
            (ReadShape::new(ReadPattern::Random, 256 << 10, 1), &[RANDOM]),
        ];
        let dropped = std::cell::Cell::new(None);
        let read = |shape: ReadShape| {
            self.context.step(format!("fuse/ring/{}", shape.name()));
            let (sample, last) =
                self.workload(shape)
                    .run_dropped(&source, self.context.duration, &pids)?;
            dropped.set(last);
            Ok(sample)
        };
        let nothing = || Ok(Sample::default());
        let mut arms = Vec::from(shapes.map(|(shape, cases)| {
            Arm::new(shape.name(), move |_| {
                if is_needed(cases) {
                    read(shape)
                } else {
                    nothing()
                }
            })
        }));
        arms.push(Arm::new(QUINN, |_| {
            if is_needed(&[FOUR_JOBS]) {
                self.run_quinn()
            } else {
                nothing()
            }
        }));
        let (used, served) = (
            self.cluster.ufs_usage(&[&mount])?,
            ServedBytes::of_mount(&mount)?,
        );
        let samples = interleave(self.context.runs, &mut arms)?;
        let proof =
            FigureProof::of_caches(self.cluster.ufs_usage(&[&mount])? - used, dropped.take());
        let (memory, peer) = ServedBytes::of_mount(&mount)?.shares_since(served);

        let four_jobs = Row::measured(SCENARIO, FOUR_JOBS, THROUGHPUT, &samples[1]);
        let mut rows = vec![with_cpu_bound_ratio(four_jobs.with_limit(
            QUINN,
            THROUGHPUT,
            &samples[4],
        ))];
        if is_needed(&[ONE_THREAD]) {
            rows.push(one_thread_row(&samples[..3])?);
        }
        let random = Row::measured(SCENARIO, RANDOM, THROUGHPUT, &samples[3]);
        rows.push(random.with_limit("the same mount, sequential, 1 job", THROUGHPUT, &samples[0]));
        let complete = |row: Row| {
            let row = row.with_extra("from_memory_tier", memory);
            row.with_extra("from_peers", peer).with_proof(proof.clone())
        };
        let mut rows: Vec<_> = rows.into_iter().map(complete).collect();
        source.drop_pages(self.data.files())?;
        verify::add_to_rows(&verify::compare_with_seed(&source, &self.data), &mut rows);
        Ok(rows)
    }
}

/// Returns the row that compares the first of `samples`, of one job, with the best of all.
fn one_thread_row(samples: &[Vec<Sample>]) -> Result<Row> {
    let throughput = |samples: &Vec<Sample>| Spread::of(samples.iter().map(Sample::gb_per_second));
    let all: Vec<_> = samples.iter().filter_map(throughput).collect();
    let ratio = best_per_round(&all).and_then(|best| Spread::ratio(&all[0], &best));
    let ratio = ratio.context("nothing came from the ring")?;
    let mut row = Row::computed(
        SCENARIO,
        ONE_THREAD,
        "ratio",
        "ratio",
        Better::Higher,
        ratio,
    );
    row.detail.errors = samples.iter().flatten().map(|sample| sample.errors).sum();
    Ok(row.with_note("1 job against the best of 1, 4 and 32 jobs, 1 MiB, sequential"))
}

/// Adds the value `cpu_bound_ratio` to the row: the ratio to its limit on a machine whose processors are the bottleneck
/// of both. It is the CPU time per GB of the limit, divided by that of the row.
fn with_cpu_bound_ratio(row: Row) -> Row {
    let ours = row.detail.cpu_seconds_per_gb.as_ref().map(|cpu| cpu.median);
    let limit = row.limit.as_ref();
    let theirs = limit.and_then(|limit| Some(limit.detail.cpu_seconds_per_gb.as_ref()?.median));
    match ours.zip(theirs) {
        Some((ours, theirs)) => row.with_extra("cpu_bound_ratio", theirs / ours),
        None => row,
    }
}
