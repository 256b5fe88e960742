//! Measures how much of the cached data is read from the store while all nodes are slow, but none has failed.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, setpriority_process};

use super::fixture::{FaultFixture, NodeAccess};
use super::{FaultsArgs, SCENARIO};
use crate::measure::Spread;
use crate::record::{Better, FigureProof, Row};
use crate::scenario::Context;

const FIGURE: &str = "store-share";

/// Threads for each CPU that keep it busy.
const BUSY_THREADS: usize = 2;

/// A condition that slows all nodes down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Strain {
    /// Other programs keep all CPUs busy.
    Busy,
    /// The same, and the nodes have the lowest priority.
    Starved,
    /// One packet in a hundred is lost.
    Loss,
}

/// Measures the wanted cases, each with a cluster of its own, and returns their rows.
pub(super) fn run(context: &Context, args: &FaultsArgs) -> Result<Vec<Row>> {
    let cases = [
        ("busy", Strain::Busy),
        ("starved", Strain::Starved),
        ("loss", Strain::Loss),
    ];
    let mut rows = Vec::new();
    for (case, strain) in cases {
        let row = || Ok(vec![measure(context, args, case, strain)?]);
        rows.extend(context.measure(SCENARIO, [(case, FIGURE)], row)?);
    }
    Ok(rows)
}

/// Reads all files in order under `strain`, beside the readers of random pieces.
fn measure(context: &Context, args: &FaultsArgs, case: &str, strain: Strain) -> Result<Row> {
    let nodes = match strain {
        Strain::Loss => NodeAccess::Proxied,
        Strain::Busy | Strain::Starved => NodeAccess::Direct,
    };
    let mut fixture = FaultFixture::start(context, args, nodes)?;
    context.step(format!("{case}: warming up"));
    fixture.wait_until_warm()?;
    for node in 0..args.nodes {
        match strain {
            Strain::Busy => {}
            Strain::Starved => lower_priority(fixture.cluster.node(node).pid())?,
            Strain::Loss => fixture.network.lose(node, 100),
        }
    }
    context.step(format!("{case}: reading"));
    let (read_all, before) = (fixture.reader_of_all(), fixture.s3.counters().get_bytes);
    let load = fixture.start_load()?;
    let in_order = match strain {
        Strain::Loss => read_all(),
        Strain::Busy | Strain::Starved => with_busy_cpus(read_all),
    };
    let (took, random) = (load.elapsed(), load.stop()?);
    ensure!(random.errors == 0, random.first_error.unwrap_or_default());
    let from_store = fixture.s3.counters().get_bytes - before;
    let read = in_order?.bytes + random.verified;
    let share = Spread::once(from_store as f64 / read as f64);
    let proof = FigureProof {
        verified_bytes: Some(read),
        mismatches: Some(random.mismatches),
        ufs_bytes: Some(from_store),
        ..FigureProof::default()
    };
    let row = Row::computed(SCENARIO, case, FIGURE, "of bytes", Better::Lower, share);
    let row = row.with_extra("bytes_per_second", read as f64 / took.as_secs_f64());
    let note = format!(
        "1 reader in order and {} at random, of cached data",
        args.jobs
    );
    Ok(row.with_proof(proof).with_note(note))
}

/// Gives all threads of the process `pid` the lowest priority. Those that they start later inherit it.
fn lower_priority(pid: u32) -> Result<()> {
    for task in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        let tid = task?.file_name().to_string_lossy().parse()?;
        match setpriority_process(Some(Pid::from_raw(tid).context("a thread 0")?), 19) {
            Ok(()) | Err(rustix::io::Errno::SRCH) => {}
            Err(errno) => return Err(errno).context("lowering the priority of a node"),
        }
    }
    Ok(())
}

/// Runs `work` while other threads keep all CPUs busy.
fn with_busy_cpus<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let cpus = thread::available_parallelism().map_or(1, usize::from);
    let has_ended = AtomicBool::new(false);
    let outcome = thread::scope(|scope| {
        for _ in 0..cpus * BUSY_THREADS {
            scope.spawn(|| {
                while !has_ended.load(Ordering::Relaxed) {
                    std::hint::black_box(());
                }
            });
        }
        // In a thread, so that the others also end after a panic.
        let outcome = scope.spawn(work).join();
        has_ended.store(true, Ordering::Relaxed);
        outcome
    });
    outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
