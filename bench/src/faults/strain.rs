//! Measures how much of the cached data is read from the store while all nodes are slow, but none has failed.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, setpriority_process};

use super::fixture::{FaultFixture, NodeAccess};
use super::read_load::{ReadLoad, read_all};
use super::{FaultsArgs, SCENARIO};
use crate::measure::Spread;
use crate::record::{Better, FigureProof, Row, Status};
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
pub(super) fn run(context: &Context, args: &FaultsArgs) -> Vec<Row> {
    let cases = [
        ("busy", Strain::Busy),
        ("starved", Strain::Starved),
        ("loss", Strain::Loss),
    ];
    let row = |(case, strain)| {
        let failed = |error| format!("{error:#}");
        measure(context, args, case, strain).unwrap_or_else(|error| {
            Row::unmeasured(SCENARIO, case, FIGURE, Status::Failed, failed(error))
        })
    };
    let wanted = (cases.into_iter()).filter(|(case, _)| context.wanted.wants(case));
    wanted.map(row).collect()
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
    let (access, dataset) = (fixture.access(), fixture.dataset);
    let before = fixture.s3.counters().get_bytes;
    let read_size = u32::try_from(args.read_size.bytes())?;
    let load = ReadLoad::start(&access, dataset, args.jobs, read_size, context.seed)?;
    let in_order = match strain {
        Strain::Loss => read_all(&access, &dataset),
        Strain::Busy | Strain::Starved => with_busy_cpus(|| read_all(&access, &dataset)),
    };
    let (took, random) = (load.elapsed(), load.stop()?);
    in_order?;
    ensure!(random.errors == 0, random.first_error.unwrap_or_default());
    let from_store = fixture.s3.counters().get_bytes - before;
    let read = dataset.files * dataset.size + random.verified;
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
