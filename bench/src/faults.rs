//! `millpond-bench faults`: shows how readers are affected when a node is killed, hangs, is cut off or becomes slow.
//!
//! | module | contains |
//! |---|---|
//! | `network` | a network that can be cut and slowed down without root rights |
//! | `read_load` | readers that compare every byte |
//! | `timeline` | every read with its time, and the effects of a fault on them |
//! | `fixture` | cluster, network and readers |
//! | `strain` | the share of the store while all nodes are slow |
//! | `rows` | the figures |

mod fixture;
mod link_conditions;
mod network;
mod read_load;
mod rows;
mod strain;
mod tcp_proxy;
mod timeline;
mod udp_proxy;

use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::Args;
use millpond_process::{Size, UsageError};

use crate::measure::interrupt;
use crate::record::{Row, Status};
use crate::scenario::{CommonArgs, Context, key_value, need_fuse};

use fixture::{Fault, FaultFixture, FaultTimes, NodeAccess};
use rows::{FIGURES, FaultRuns, worst_of};

pub use network::FaultyNetwork;

const SCENARIO: &str = "faults";
/// Case that combines the three faults whose effect on readers must be small.
const TOGETHER: &str = "kill-stop-cut";
/// Maximum size of a read in bytes.
const MAX_READ: u64 = 16 << 20;

/// Kill, stop, cut off and slow down a node while it serves readers.
///
/// Readers read random pieces from nodes that have everything cached, without pauses, and compare every byte. Cases:
/// kill (SIGKILL, then a restart), stop (SIGSTOP, SIGCONT), cut (no packet reaches or leaves the node), slow (all
/// packets are delayed); kill-stop-cut is the worst of the first three.
/// Three more cases measure the share of cached bytes that come from the store: busy
/// (other programs want all CPUs), starved (the nodes run at nice 19 beside them) and loss (1 % of the packets are lost).
///
/// --runs and --duration: number of runs of each fault [default: 1] and their length [default: 12s, with --quick 6s].
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  millpond-bench faults --quick
  millpond-bench faults --mount --case kill --duration 30s
  millpond-bench faults --case slow --delay 100ms --json")]
pub struct FaultsArgs {
    #[command(flatten)]
    #[allow(missing_docs, reason = "flags of their own")]
    pub common: CommonArgs,
    /// Read through a FUSE mount instead of the client library
    #[arg(long)]
    pub mount: bool,
    /// Number of cache nodes
    #[arg(long, value_name = "N", default_value_t = 3)]
    pub nodes: usize,
    /// Number of concurrent readers
    #[arg(long, value_name = "N", default_value_t = 4)]
    pub jobs: usize,
    /// Bytes of one read
    #[arg(long, value_name = "SIZE", default_value = "128KiB")]
    pub read_size: Size,
    /// Delay that `slow` adds to each round trip with the node
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration, default_value = "20ms")]
    pub delay: Duration,
    /// Option of the UFS, such as shape=s3-same-region; may be repeated
    #[arg(long = "option", value_name = "KEY=VALUE", value_parser = key_value)]
    pub options: Vec<(String, String)>,
}

impl FaultsArgs {
    /// Refuses values that the parser accepts but that make no sense.
    fn validate(&self) -> Result<(), UsageError> {
        let wrong = |message: String| Err(UsageError::new(message));
        if !(2..=16).contains(&self.nodes) {
            return wrong(format!("--nodes {} is not in 2..=16", self.nodes));
        }
        if !(1..=256).contains(&self.jobs) {
            return wrong(format!("--jobs {} is not in 1..=256", self.jobs));
        }
        if !(1..=MAX_READ).contains(&self.read_size.bytes()) {
            let size = self.read_size;
            return wrong(format!("--read-size {size} is not in 1B..=16MiB"));
        }
        Ok(())
    }
}

/// Measures the selected cases and returns their rows.
///
/// # Errors
/// [`UsageError`] for flags that make no sense, or when interrupted. Any other failure becomes a row that describes it.
pub fn run(context: &Context, args: &FaultsArgs) -> Result<Vec<Row>> {
    args.validate()?;
    let wanted = &context.wanted;
    let all = [
        Fault::Kill,
        Fault::Stop,
        Fault::Cut,
        Fault::Slow(args.delay),
    ];
    let faults: Vec<Fault> = all
        .into_iter()
        .filter(|fault| wanted.wants(fault.name()) || fault.is_combined() && wanted.wants(TOGETHER))
        .collect();
    let of_faults = context.measure(SCENARIO, figures(&faults), || {
        if args.mount {
            need_fuse().context("leave out --mount")?;
        }
        let mut fixture = FaultFixture::start(context, args, NodeAccess::Proxied)?;
        run_faults(context, args, &mut fixture, &faults)
    })?;
    Ok([of_faults, strain::run(context, args)?].concat())
}

/// Applies each of `faults` as often as the flags say, and returns their rows. If all of them were measured, adds those
/// of the combined case.
fn run_faults(
    context: &Context,
    args: &FaultsArgs,
    fixture: &mut FaultFixture<'_>,
    faults: &[Fault],
) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    let mut combined = Vec::new();
    for (number, fault) in faults.iter().enumerate() {
        let times = fault_times(context, args, *fault);
        // Each fault hits another node.
        let victim = number % args.nodes;
        let runs: Result<Vec<_>> = (0..args.common.runs.unwrap_or(1))
            .map(|_| fixture.run(*fault, victim, times))
            .collect();
        interrupt::check()?;
        match runs {
            Ok(runs) => {
                let what = describe_reads(args, times);
                let runs = FaultRuns {
                    fault: *fault,
                    runs,
                    what,
                };
                rows.extend(runs.rows());
                combined.extend(fault.is_combined().then_some(runs));
            }
            // The cluster may stay broken. Later faults would be blamed for the effects of this one.
            Err(error) => {
                let why = format!("{error:#}");
                let row =
                    |(case, figure)| Row::unmeasured(SCENARIO, case, figure, Status::Failed, &why);
                rows.extend(figures(&faults[number..]).map(row));
                return Ok(rows);
            }
        }
    }
    if combined.len() == 3 {
        rows.extend(worst_of(TOGETHER, &combined.iter().collect::<Vec<_>>()));
    }
    Ok(rows)
}

/// Returns for how long readers run before, during and after `fault`.
fn fault_times(context: &Context, args: &FaultsArgs, fault: Fault) -> FaultTimes {
    let slow = matches!(fault, Fault::Slow(_));
    let lasts = match (context.quick, slow) {
        (true, true) => 2500,
        // Longer than the cluster takes to declare a node dead.
        (true, false) => 5500,
        (false, _) => 12_000,
    };
    let lasts = Duration::from_millis(lasts);
    FaultTimes {
        before: context.pick(Duration::from_secs(6), Duration::from_millis(1600)),
        fault: args.common.duration.unwrap_or(lasts),
        after: context.pick(Duration::from_secs(8), Duration::from_millis(1600)),
    }
}

/// Returns a description of readers, nodes and UFS, for the notes of the rows.
fn describe_reads(args: &FaultsArgs, times: FaultTimes) -> String {
    let access = if args.mount {
        "a FUSE mount"
    } else {
        "the client library"
    };
    let ufs = match &args.options[..] {
        [] => "S3 on this machine, not slowed down".to_owned(),
        options => {
            let list: Vec<_> = options.iter().map(|(k, v)| format!("{k}={v}")).collect();
            format!("S3 on this machine with {}", list.join(" "))
        }
    };
    format!(
        "{} readers of {} at random from {} warm nodes through {access}; the fault lasts {:.1} s; \
         dead after 5 s; UFS: {ufs}",
        args.jobs,
        args.read_size,
        args.nodes,
        times.fault.as_secs_f64()
    )
}

/// Returns case and name of the figures of `faults`, and of the combined case.
fn figures(faults: &[Fault]) -> impl Iterator<Item = (&'static str, &'static str)> {
    let own = faults
        .iter()
        .flat_map(|fault| FIGURES.map(|it| (fault.name(), it)));
    let is_combined = faults.iter().any(|fault| fault.is_combined());
    let combined = FIGURES[..3].iter().filter(move |_| is_combined);
    own.chain(combined.map(|it| (TOGETHER, *it)))
}
