//! `millpond-bench memory`: checks that a mount keeps to its `--memory-limit` and a node to its `--memory`, whatever is
//! read.

mod patterns;

use anyhow::{Context as _, Result, anyhow};
use clap::Args;
use millpond_process::{Size, UsageError};
use millpond_proto::BlockSize;
use millpond_s3_fixture::S3Fixture;

use crate::cluster::{ClusterSpec, MEMORY_BESIDE_LIMIT, StoreMount, peak_rss};
use crate::measure::{Sample, Spread};
use crate::record::{Better, FigureProof, Row};
use crate::scenario::{CommonArgs, Context, need_fuse};

use patterns::{MemoryLoadPlan, PATTERNS};

const SCENARIO: &str = "memory";
const FIGURE: &str = "rss";
const MIB: u64 = 1 << 20;
/// Name, memory limit, and size of the large files in full and in quick runs, in bytes, of each case.
const CASES: [(&str, u64, u64, u64); 3] = [
    ("64m", 64 * MIB, 512 * MIB, 192 * MIB),
    ("256m", 256 * MIB, 1024 * MIB, 384 * MIB),
    ("1g", 1024 * MIB, 2560 * MIB, 640 * MIB),
];

/// Check that a mount and a node keep to their memory limits under load.
///
/// Each case starts a cluster of one node and a mount, with --memory and --memory-limit at the limit, and reads through
/// the mount: large files from start to end by 4 jobs, twice; pieces of 128 KiB at random; small files; listings; and
/// 1,000 files that are open at the same time, with 64 readers. The figure is the larger of the two peaks of resident
/// memory (VmHWM) over the limit plus 64 MiB.
///
/// --runs and --duration: number of clusters for each case [default: 1] and time for random reads [default: 8s, with
/// --quick 1s].
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  millpond-bench memory --quick
  millpond-bench memory --case 64m --block-size 1MiB
  millpond-bench memory --runs 3 --json")]
pub struct MemoryArgs {
    #[command(flatten)]
    #[allow(missing_docs, reason = "flags of their own")]
    pub common: CommonArgs,
    /// Block size of the clusters
    #[arg(long, value_name = "SIZE", default_value = "4MiB")]
    pub block_size: Size,
    /// Total size of the large files of each case [default: 512MiB, 1GiB, 2.5GiB; with --quick 192MiB, 384MiB, 640MiB]
    #[arg(long, value_name = "SIZE")]
    pub dataset: Option<Size>,
}

impl MemoryArgs {
    /// Refuses values that the parser accepts but that make no sense.
    fn validate(&self) -> Result<(), UsageError> {
        BlockSize::new(self.block_size.bytes())
            .map_err(|error| UsageError::new(format!("--block-size: {error}")))?;
        if self.dataset.is_some_and(|size| size < Size::mib(4)) {
            return Err(UsageError::new("--dataset must be at least 4MiB"));
        }
        Ok(())
    }
}

/// Peak memory of both processes in one run of a case.
struct MemoryPeaks {
    reads: Sample,
    client: u64,
    node: u64,
    /// Peak memory of each process after each pattern, by name.
    on_the_way: Vec<(String, u64)>,
}

/// Measures the selected cases and returns their rows.
///
/// # Errors
/// [`UsageError`] for flags that make no sense, or when interrupted. Any other failure becomes a row that describes it.
pub fn run(context: &Context, args: &MemoryArgs) -> Result<Vec<Row>> {
    args.validate()?;
    let mut rows = Vec::new();
    for (case, limit, full, quick) in CASES {
        let bytes = context.pick(full, quick);
        let bytes = args.dataset.map_or(bytes, Size::bytes);
        rows.extend(context.measure(SCENARIO, [(case, FIGURE)], || {
            need_fuse()?;
            let row = measure(context, args, case, limit, bytes);
            Ok(vec![row.map_err(|error| {
                anyhow!(startup_failure(&format!("{error:#}")))
            })?])
        })?);
    }
    Ok(rows)
}

/// Measures a case as often as the flags say, and returns its row. `limit` is the memory limit of both processes, and
/// `bytes` the size of the large files.
fn measure(
    context: &Context,
    args: &MemoryArgs,
    case: &str,
    limit: u64,
    bytes: u64,
) -> Result<Row> {
    let plan = MemoryLoadPlan::new(context, args, bytes);
    let runs: Vec<MemoryPeaks> = (0..args.common.runs.unwrap_or(1))
        .map(|_| measure_once(context, args, case, limit, &plan))
        .collect::<Result<_>>()?;
    let allowed = (limit + MEMORY_BESIDE_LIMIT) as f64;
    let ratio = |peak: u64| peak as f64 / allowed;
    let worst = runs.iter().map(|run| ratio(run.client.max(run.node)));
    let value = Spread::of(worst).context("no run")?;
    let most = |peak: fn(&MemoryPeaks) -> u64| runs.iter().map(peak).max().unwrap_or_default();
    let (client, node) = (most(|run| run.client), most(|run| run.node));
    let mut row = Row::computed(SCENARIO, case, FIGURE, "ratio", Better::Lower, value)
        .with_extra("client_ratio", ratio(client))
        .with_extra("node_ratio", ratio(node))
        .with_extra("client_peak_mib", (client / MIB) as f64)
        .with_extra("node_peak_mib", (node / MIB) as f64)
        .with_extra("limit_mib", (limit / MIB) as f64);
    for (name, peak) in runs.iter().flat_map(|run| &run.on_the_way) {
        row = row.with_extra(name, (peak / MIB) as f64);
    }
    row.detail.bytes = runs.iter().map(|run| run.reads.bytes).sum();
    row.detail.ops = runs.iter().map(|run| run.reads.ops).sum();
    let fits = if bytes <= limit {
        " (less than the limit: nothing is evicted)"
    } else {
        ""
    };
    let note = format!(
        "peak resident memory over {} MiB, the worse of a mount and a node with --memory-limit and \
         --memory {} MiB; {}{fits}; blocks of {}",
        (limit + MEMORY_BESIDE_LIMIT) / MIB,
        limit / MIB,
        plan.describe(),
        args.block_size
    );
    let proof = FigureProof::verified(row.detail.bytes);
    Ok(row.with_proof(proof).with_note(note))
}

/// Reads by all patterns through a new mount of a new cluster with one node, and returns the peak memory of both
/// processes.
fn measure_once(
    context: &Context,
    args: &MemoryArgs,
    case: &str,
    limit: u64,
    plan: &MemoryLoadPlan,
) -> Result<MemoryPeaks> {
    let s3 = context.runtime.block_on(S3Fixture::start());
    plan.put(&s3);
    let memory = Size(limit);
    let spec = ClusterSpec::measured(1, memory).with_disk(Size::gib(8));
    let mut mount = StoreMount::start(
        context,
        (&format!("s3://{}", patterns::BUCKET), &s3.options()),
        Some(spec.with_blocks(args.block_size)),
        &["--read-only", "--memory-limit", &memory.to_string()],
    )?;
    let node = mount.cluster.as_mut().context("no cluster")?.node(0).pid();
    let (client, mut reads, mut on_the_way) = (mount.process.pid(), Sample::default(), Vec::new());
    for (pattern, read) in PATTERNS {
        context.step(format!("{case}: {pattern}"));
        reads.append(read(plan, &mount.source()).with_context(|| format!("reading: {pattern}"))?);
        for (process, pid) in [("client", client), ("node", node)] {
            // The kernel's peak value never falls, so each one includes the earlier patterns.
            on_the_way.push((format!("{process}_mib_after_{pattern}"), peak_rss(pid)?));
        }
    }
    Ok(MemoryPeaks {
        reads,
        client: peak_rss(client)?,
        node: peak_rss(node)?,
        on_the_way,
    })
}

/// Shortens the error of a process that did not start to the reason: the first line of the log in `error` that begins
/// with `error: `. Returns other errors as they are.
fn startup_failure(error: &str) -> String {
    let reason = error.lines().find_map(|line| line.strip_prefix("error: "));
    reason.map_or_else(
        || error.to_owned(),
        |reason| format!("it does not start: {reason}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_startup_failure_is_shortened_to_its_reason() {
        let error = "node-0 did not start\n--- log of node-0 (2 lines)\nready\n\
                     error: memory of 1MiB is too little\n---: it ended";
        assert_eq!(
            startup_failure(error),
            "it does not start: memory of 1MiB is too little"
        );
        assert_eq!(startup_failure("other"), "other");
    }
}
