//! `millpond-bench herd`: many clients read the same data at once, and nothing is cached.
//!
//! This is the start of a training job: neither the cluster nor any client has a byte of the data. Ideally, the UFS
//! sends each byte once, in one request per block, and the herd takes no longer than a single copy from the UFS.
//!
//! # On one machine
//!
//! All clients, nodes and the UFS share the processors of this machine, while a real herd has a machine for each
//! client. For the UFS to be the bottleneck, as it is in a real herd, `--total-bandwidth` lowers its bandwidth to a
//! fraction of what this machine can copy. The figure `cpu_share` shows whether that was enough: if it is close to 1,
//! the measured time is that of the machine and not of the cluster.

pub(crate) mod readers;

use std::collections::BTreeMap;

use anyhow::Result;
use clap::{Args, ValueEnum};
use millpond_process::{Size, UsageError};

use crate::cluster::{Cluster, ClusterSpec, UfsUsage};
use crate::measure::{Sample, Spread};
use crate::record::{Better, FigureProof, Row, RunDetail, Status};
use crate::scenario::{CommonArgs, Context};
use crate::workload::gets::{GetWorkload, open_store};
use crate::workload::{BlockLayout, first_bytes};

use readers::HerdData;

const SCENARIO: &str = "herd";
const NODES: usize = 3;
const SHAPE: &str = "s3-same-region";
const TOTAL_BANDWIDTH: Size = Size(32_000_000);
/// Numbers of parallel GETs that are tried for the UFS alone. The herd is compared with the fastest.
const PARALLEL: [usize; 3] = [8, 32, 64];
/// Maximum number of bytes that each of these trials reads.
const TRIAL: u64 = 32 << 20;
/// Minimum memory of a node in bytes. Five eighths of it are the memory tier.
const LEAST_NODE_MEMORY: u64 = 128 << 20;

/// Read the same data with many clients at once, while nothing is cached.
///
/// Each client is a library client with a cache of its own. The cluster has three nodes without any of the data. The
/// case N-clients has these figures: bytes (read from the UFS, over unique bytes), gets (ranged reads of the UFS, over
/// blocks), and time (over the time of one copy from the UFS alone, in parallel ranged reads, measured in turn). Every
/// byte is compared.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  millpond-bench herd
  millpond-bench herd --clients 32 --size 256MiB --mode shuffled
  millpond-bench herd --shape s3-cross-region --json")]
pub struct HerdArgs {
    /// Number of clients
    #[arg(long, value_name = "N", default_value_t = 16)]
    pub clients: usize,
    /// Total size of all files [default: 128MiB, with --quick 32MiB]
    #[arg(long, value_name = "SIZE")]
    pub size: Option<Size>,
    /// Number of files
    #[arg(long, value_name = "N", default_value_t = 4)]
    pub files: usize,
    /// Order in which each client reads the files
    #[arg(long, value_enum, value_name = "MODE", default_value_t = HerdMode::Together)]
    pub mode: HerdMode,
    /// Latency shape of the UFS, see "Shapes" in `docs/reference/settings.md`
    #[arg(long, value_name = "PRESET", default_value = SHAPE)]
    pub shape: String,
    /// Total bandwidth of the UFS per second. Must be low enough for this machine to copy to all clients
    #[arg(long, value_name = "SIZE", default_value_t = TOTAL_BANDWIDTH)]
    pub total_bandwidth: Size,
    /// Share of the UFS requests that fail, 0 to 1
    #[arg(long, value_name = "SHARE", default_value_t = 0.0)]
    pub error_rate: f64,
    /// Block size of the cluster
    #[arg(long, value_name = "SIZE", default_value = "4MiB")]
    pub block_size: Size,
    #[command(flatten)]
    #[allow(missing_docs, reason = "flags of their own")]
    pub common: CommonArgs,
}

/// Order in which each client reads the files. Each file is read from start to end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum HerdMode {
    /// All clients use the same order
    Together,
    /// Each client has an order of its own
    Shuffled,
}

impl HerdArgs {
    /// Refuses values that the parser accepts but that make no sense.
    fn validate(&self) -> Result<(), UsageError> {
        let wrong = |message: String| Err(UsageError::new(message));
        if !(1..=256).contains(&self.clients) {
            return wrong(format!("--clients {} is not in 1..=256", self.clients));
        }
        if !(1..=10_000).contains(&self.files) {
            return wrong(format!("--files {} is not in 1..=10000", self.files));
        }
        if let Some(size) = self.size
            && !(self.files as u64..=1 << 34).contains(&size.bytes())
        {
            return wrong(format!(
                "--size {size} is not between a byte for each file and 16GiB"
            ));
        }
        if !(0.0..=0.9).contains(&self.error_rate) {
            return wrong(format!(
                "--error-rate {} is not in 0..=0.9",
                self.error_rate
            ));
        }
        Ok(())
    }

    /// Returns the options of a UFS of which the share `error_rate` of the requests fails.
    fn ufs_options(&self, error_rate: f64) -> BTreeMap<String, String> {
        [
            ("shape", self.shape.clone()),
            ("shape.error_rate", error_rate.to_string()),
            ("shape.seed", self.common.seed.to_string()),
        ]
        .map(|(key, value)| (key.to_owned(), value))
        .into()
    }
}

/// Measures the selected cases and returns their rows.
///
/// # Errors
/// [`UsageError`] for flags that make no sense. Any other failure becomes a row that describes it.
pub fn run(context: &Context, args: &HerdArgs) -> Result<Vec<Row>> {
    args.validate()?;
    let case = format!("{}-clients", args.clients);
    let figures = ["bytes", "gets", "time"].map(|figure| (&case, figure));
    context.measure(SCENARIO, figures, || {
        Ok(rows(&case, &measure(context, args)?))
    })
}

/// Samples and counts of all runs.
struct HerdRuns {
    herd: Vec<Sample>,
    alone: Vec<Sample>,
    used: Vec<UfsUsage>,
    unique_bytes: u64,
    blocks: u64,
    parallel: usize,
}

/// Starts a cluster, and measures the herd in turn with a copy from the UFS alone.
fn measure(context: &Context, args: &HerdArgs) -> Result<HerdRuns> {
    context.step("herd: writing the data");
    let size = args
        .size
        .map_or_else(|| context.pick(128 << 20, 32 << 20), Size::bytes);
    let data = HerdData::new(context, size, args.files);
    data.store
        .faults()
        .set_total_bandwidth(Some(args.total_bandwidth.bytes().max(1)));
    // Failed requests are only for the cluster to handle.
    let (uri, options) = data.new_bucket("alone", &args.ufs_options(0.0));
    let (ufs, part) = (
        open_store(&context.runtime, &uri, &options)?,
        args.block_size.bytes(),
    );
    let mut alone = GetWorkload::new(&context.runtime, &ufs, data.files.files(), part)?;
    alone.expected = Some(data.files.clone());
    context.step("herd: how the UFS alone is fastest");
    let trial = GetWorkload::new(
        &context.runtime,
        &ufs,
        &first_bytes(data.files.files(), TRIAL),
        part,
    )?;
    let mut best = (0.0, PARALLEL[0]);
    for parallel in PARALLEL {
        let speed = trial.pass(parallel)?.gb_per_second();
        if speed > best.0 {
            best = (speed, parallel);
        }
    }

    // Each node can hold all of the data, because the distribution of the blocks is not measured here.
    let spec = ClusterSpec::measured(NODES, Size(LEAST_NODE_MEMORY.max(size * 2)));
    let cluster = Cluster::start_in(context, spec.with_blocks(args.block_size))?;
    let mut used = Vec::new();
    let herd = |round| {
        let name = format!("round-{round}");
        data.add_to(&cluster, &name, &args.ufs_options(args.error_rate))?;
        let clients = data.connect(&cluster, &name, args.clients)?;
        let before = cluster.ufs_usage(&[])?;
        let sample = data.read(&cluster, &clients, args.mode)?;
        cluster.end_clients()?;
        used.push(cluster.ufs_usage(&[])? - before);
        Ok(sample)
    };
    let compared = context.compare(
        ("the herd", herd),
        ("the UFS alone", |_| alone.pass(best.1)),
    )?;
    Ok(HerdRuns {
        herd: compared.ours,
        alone: compared.limit,
        used,
        unique_bytes: size,
        blocks: BlockLayout::new(data.files.files(), part).blocks(),
        parallel: best.1,
    })
}

/// Returns the rows `bytes`, `gets` and `time`.
fn rows(case: &str, runs: &HerdRuns) -> Vec<Row> {
    let cpus = std::thread::available_parallelism().map_or(1, usize::from) as f64;
    let median = |of: &dyn Fn(&Sample) -> f64| {
        Spread::of(runs.herd.iter().map(of)).map_or(f64::NAN, |spread| spread.median)
    };
    let cpu_share = median(&|sample| sample.cpu_seconds / sample.seconds() / cpus);
    let proof = FigureProof {
        verified_bytes: Some(runs.herd.iter().map(|sample| sample.bytes).sum()),
        mismatches: Some(0),
        ufs_requests: Some(runs.used.iter().map(|used| used.requests).sum()),
        ufs_bytes: Some(runs.used.iter().map(|used| used.bytes).sum()),
        kernel_cache: None,
    };
    let row = |figure: &str, values: Vec<f64>, note: &str| {
        let Some(spread) = Spread::of(values) else {
            let why = "a run has no result";
            return Row::unmeasured(SCENARIO, case, figure, Status::Failed, why);
        };
        let mut row = Row::computed(SCENARIO, case, figure, "ratio", Better::Lower, spread);
        row.detail = RunDetail::of(&runs.herd);
        row.with_extra("cpu_share", cpu_share)
            .with_proof(proof.clone())
            .with_note(note)
    };
    let used = |of: &dyn Fn(&UfsUsage) -> u64, by: u64| {
        let ratio = |used: &UfsUsage| of(used) as f64 / by as f64;
        runs.used.iter().map(ratio).collect()
    };
    let pairs = runs.herd.iter().zip(&runs.alone);
    let time = pairs.map(|(herd, alone)| herd.seconds() / alone.seconds());
    let alone = Spread::of(runs.alone.iter().map(Sample::seconds));
    vec![
        row(
            "bytes",
            used(&|used| used.bytes, runs.unique_bytes),
            "bytes from the UFS over unique bytes",
        ),
        row(
            "gets",
            used(&|used| used.gets, runs.blocks),
            "ranged reads of the UFS over blocks of the data",
        ),
        row(
            "time",
            time.collect(),
            &format!(
                "over the time of one copy from the UFS alone, in {} ranged reads at a time",
                runs.parallel
            ),
        )
        .with_extra("herd_seconds", median(&Sample::seconds))
        .with_extra(
            "alone_seconds",
            alone.map_or(f64::NAN, |spread| spread.median),
        ),
    ]
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn each_figure_is_a_quotient_of_the_same_run() {
        let sample = |millis| Sample {
            elapsed: Duration::from_millis(millis),
            bytes: 32,
            ..Sample::default()
        };
        let used = |requests, gets, bytes| UfsUsage {
            requests,
            gets,
            bytes,
        };
        let runs = HerdRuns {
            herd: vec![sample(400), sample(200)],
            alone: vec![sample(100), sample(200)],
            used: vec![used(9, 8, 200), used(5, 4, 100)],
            unique_bytes: 100,
            blocks: 4,
            parallel: 8,
        };
        let rows = rows("2-clients", &runs);
        let values = |row: &Row| row.value.clone().unwrap().values;
        assert_eq!(rows[0].id(), "herd/2-clients/bytes");
        assert_eq!(values(&rows[0]), [2.0, 1.0]);
        assert_eq!(values(&rows[1]), [2.0, 1.0]);
        assert_eq!(values(&rows[2]), [4.0, 1.0]);
        assert_eq!(rows[2].proof.ufs_bytes, Some(300));
        assert!(rows.iter().all(|row| row.better == Better::Lower));
    }
}
