//! `millpond-bench soak`: all kinds of operations and faults at once, for a long time.
//!
//! | module | contains |
//! |---|---|
//! | `store` | the files, whose bytes identify file, version and position |
//! | `readers` | threads that read and list |
//! | `writers` | a mount that is written to, and its memory |

mod readers;
mod store;
mod writers;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use clap::Args;
use millpond_fuse::preflight;

use crate::cluster::{Cluster, ClusterSpec, MEMORY_BESIDE_LIMIT, MountProcess, rss};
use crate::measure::{Spread, interrupt};
use crate::record::{Better, FigureProof, Row, Status};
use crate::scenario::{CommonArgs, Context};

use readers::SoakTally;
use store::{CHANGING, SoakStore};

const SCENARIO: &str = "soak";
const CASE: &str = "mixed";
const MIB: u64 = 1 << 20;
/// Memory limit of each mount in bytes.
const LIMIT: u64 = 256 * MIB;
/// Number of readers of each mount.
const READERS: u64 = 3;
/// Interval between changes of the store and the cluster.
const CHURN: Duration = Duration::from_millis(700);

/// Read, list, replace files and kill nodes, all at random and at once, and compare every byte.
///
/// A cluster of three nodes with little memory and disk has two mounts, one of them with a local disk tier, and each
/// mount has three readers. Meanwhile files are replaced in the store, and nodes are killed and restarted, one at a
/// time. The scenario detects wrong bytes, errors, memory use above the limit, and file descriptors that are never
/// closed.
///
/// Before that, in the case `writers`, three programs write, change, read, list and remove files of mixed lengths on a
/// mount of a local directory. Its memory use must stay below its limit plus 64 MiB, and must not grow.
///
/// --duration is the length of each case [default: 10m, with --quick 10s].
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  millpond-bench soak --quick
  millpond-bench soak --case writers --duration 5m
  millpond-bench soak --duration 2h --seed 7 --json")]
pub struct SoakArgs {
    #[command(flatten)]
    #[allow(missing_docs, reason = "flags of their own")]
    pub common: CommonArgs,
}

/// Memory and open file descriptors of a process at one moment.
#[derive(Debug, Clone, Copy, Default)]
struct ProcessUsage {
    rss: u64,
    descriptors: u64,
}

impl ProcessUsage {
    /// Returns the present usage of the process `pid`. Fails if it has ended.
    fn of(pid: u32) -> Result<Self> {
        let open = std::fs::read_dir(format!("/proc/{pid}/fd")).context("a mount ended")?;
        Ok(Self {
            rss: rss(pid)?,
            descriptors: open.count() as u64,
        })
    }
}

/// Peak values over all mounts, for each quarter of the run.
#[derive(Debug, Default)]
struct UsageByQuarter([ProcessUsage; 4]);

impl UsageByQuarter {
    /// Raises the peaks of one quarter to `usage`, if that is higher. `passed` is the share of the run that is over,
    /// and determines the quarter.
    fn record(&mut self, passed: f64, usage: ProcessUsage) {
        let quarter = ((passed * 4.0) as usize).min(3);
        let peak = &mut self.0[quarter];
        peak.rss = peak.rss.max(usage.rss);
        peak.descriptors = peak.descriptors.max(usage.descriptors);
    }
}

/// Measures the selected cases and returns their rows.
///
/// # Errors
/// If a cluster does not start, a killed node does not come back, or when interrupted.
pub fn run(context: &Context, args: &SoakArgs) -> Result<Vec<Row>> {
    let wanted: Vec<&str> = [writers::CASE, CASE]
        .into_iter()
        .filter(|case| context.wanted.wants(case))
        .collect();
    if let Err(why) = preflight::check_right() {
        let without = |case: &&str| {
            let why = why.to_string();
            Row::unmeasured(SCENARIO, *case, "errors", Status::Impossible, why)
        };
        return Ok(wanted.iter().map(without).collect());
    }
    let usual = Duration::from_secs(context.pick(600, 10));
    let time = args.common.duration.unwrap_or(usual);
    let mut rows = Vec::new();
    for case in wanted {
        rows.append(&mut match case {
            writers::CASE => writers::run(context, time)?,
            _ => run_mixed(context, time)?,
        });
    }
    Ok(rows)
}

/// Measures the case `mixed`: reads from a cluster through two mounts, while files are replaced and nodes killed.
fn run_mixed(context: &Context, time: Duration) -> Result<Vec<Row>> {
    context.step("writing the data");
    let root = context.new_dir("lake")?;
    let store = SoakStore::write(&root)?;
    let spec = ClusterSpec {
        nodes: 3,
        block_size: "1MiB".to_owned(),
        node_memory: "64MiB".to_owned(),
        node_disk: "128MiB".to_owned(),
        log_level: "error".to_owned(),
        one_host: true,
        ..ClusterSpec::default()
    };
    let mut cluster = Cluster::start_in(context, spec)?;
    let uri = format!("file://{}", root.display());
    cluster.add_ufs("/lake", &uri, &BTreeMap::new())?;
    let limit = format!("{}MiB", LIMIT / MIB);
    let tier = context.new_dir("tier")?;
    let tier = tier.to_string_lossy();
    // Files change every 0.7 s, so the mounts must not trust metadata for long.
    let plain = ["--memory-limit", &limit, "--metadata-ttl", "200ms"];
    let tiered = [
        &plain[..],
        &["--cache-dir", &tier, "--cache-size", "100MiB"],
    ]
    .concat();
    let mounts = [cluster.new_mount(&plain)?, cluster.new_mount(&tiered)?];
    let (tally, quarters, changes) =
        read_while_changing(context, &mut cluster, &mounts, &store, time)?;
    Ok(rows(tally, &quarters, changes, time))
}

/// Runs all readers for `time`, while this thread changes files and nodes. Returns the results of the readers, the
/// resources that the mounts used, and the number of changes.
fn read_while_changing(
    context: &Context,
    cluster: &mut Cluster,
    mounts: &[MountProcess],
    store: &SoakStore,
    time: Duration,
) -> Result<(SoakTally, UsageByQuarter, u64)> {
    let stop = AtomicBool::new(false);
    let roots: Vec<_> = mounts
        .iter()
        .map(|mount| mount.path().join("lake"))
        .collect();
    let workers = roots
        .iter()
        .flat_map(|root| (0..READERS).map(move |_| root.as_path()));
    let workers: Vec<&Path> = workers.collect();
    let start_line = Barrier::new(workers.len() + 1);
    std::thread::scope(|scope| {
        let (stop, start_line) = (&stop, &start_line);
        let running: Vec<_> = workers
            .iter()
            .enumerate()
            .map(|(number, root)| {
                let seed = context.seed.wrapping_add(number as u64);
                scope.spawn(move || {
                    start_line.wait();
                    readers::run(root, store, seed, stop)
                })
            })
            .collect();
        start_line.wait();
        let churned = change_cluster(context, cluster, mounts, store, time);
        stop.store(true, Ordering::Relaxed);
        let mut tally = SoakTally::default();
        for reader in running {
            tally.add(reader.join().map_err(|_| anyhow!("a reader panicked"))?);
        }
        let (quarters, changes) = churned?;
        Ok((tally, quarters, changes))
    })
}

/// Replaces files, and kills and restarts nodes, for `time`. Returns the resources that the mounts used meanwhile, and
/// the number of replaced files.
fn change_cluster(
    context: &Context,
    cluster: &mut Cluster,
    mounts: &[MountProcess],
    store: &SoakStore,
    time: Duration,
) -> Result<(UsageByQuarter, u64)> {
    let mut quarters = UsageByQuarter::default();
    let begun = Instant::now();
    let mut changes = 0;
    let mut killed = None;
    while begun.elapsed() < time {
        interrupt::check()?;
        std::thread::park_timeout(CHURN.min(time.saturating_sub(begun.elapsed())));
        context.step(format!("soaking for {} s", begun.elapsed().as_secs()));
        store.replace(changes % CHANGING.count)?;
        // Of every four steps, the second kills a node and the fourth restarts it.
        match (changes % 4, killed) {
            (1, None) => {
                let node = (changes / 4 % 3) as usize;
                cluster.node(node).kill9();
                killed = Some(node);
            }
            (3, Some(node)) => {
                cluster.node(node).restart()?;
                killed = None;
            }
            _ => {}
        }
        changes += 1;
        for mount in mounts {
            let passed = begun.elapsed().as_secs_f64() / time.as_secs_f64();
            quarters.record(passed, ProcessUsage::of(mount.pid())?);
        }
    }
    Ok((quarters, changes))
}

/// Returns the rows `errors`, `rss` and `descriptors` of the case `mixed`.
fn rows(tally: SoakTally, quarters: &UsageByQuarter, changes: u64, time: Duration) -> Vec<Row> {
    let lower = |figure: &str, unit: &str, value: f64| {
        Row::computed(
            SCENARIO,
            CASE,
            figure,
            unit,
            Better::Lower,
            Spread::once(value),
        )
    };
    let peak = quarters
        .0
        .iter()
        .map(|usage| usage.rss)
        .max()
        .unwrap_or_default();
    let [_, early, _, late] = quarters.0;
    let more = late.descriptors as f64 / (early.descriptors as f64).max(1.0);
    let mut errors = lower("errors", "errors", tally.errors as f64)
        .with_extra("replaced", changes as f64)
        .with_extra("said_stale", tally.stale as f64);
    let what = format!(
        "{} s of 6 readers on 2 mounts while files were replaced and nodes killed",
        time.as_secs()
    );
    errors = errors.with_note(match &tally.first {
        Some(first) => format!("{first}; {what}"),
        None => what,
    });
    errors.detail.ops = tally.ops;
    errors.detail.bytes = tally.bytes;
    errors.detail.errors = tally.errors;
    errors.detail.first_error = tally.first;
    let proof = FigureProof {
        verified_bytes: Some(tally.bytes),
        mismatches: Some(tally.mismatches),
        ..FigureProof::default()
    };
    let allowed = (LIMIT + MEMORY_BESIDE_LIMIT) as f64;
    let rss = lower("rss", "ratio", peak as f64 / allowed);
    let descriptors = lower("descriptors", "ratio", more);
    vec![
        errors.with_proof(proof),
        rss.with_note("most resident memory of a mount, by its limit and 64 MiB"),
        descriptors.with_note("open file descriptors in the last quarter, by those in the second"),
    ]
}
