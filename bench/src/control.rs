//! `millpond-bench control`: measures how many changes the coordinators accept per second, and how long they accept
//! none when their leader is killed.
//!
//! Several clients change and read options of a few mounts. Each call goes to one coordinator and is never repeated.
//! The calls and their results can be saved (`--history`), and any checker can test them for linearizability.
//!
//! | module | contains |
//! |---|---|
//! | `clients` | the clients |
//! | [`history`] | their calls and results, as JSON lines |

mod clients;
pub mod history;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use clap::Args;
use millpond_net::control::{ControlAccess, ControlClient, ControlConfig};
use millpond_process::UsageError;

use crate::cluster::{Binaries, CoordinatorGroup, CoordinatorPlace, wait_for};
use crate::measure::{Sample, Spread, interrupt};
use crate::record::{Better, Figure, Row};
use crate::scenario::{CommonArgs, Context};

pub use clients::ControlClients;

const SCENARIO: &str = "control";
/// Number of coordinators in a group that the scenario starts.
const COORDINATORS: usize = 3;
/// Time limit for a group to elect a leader, and to accept a change after that.
const PATIENCE: Duration = Duration::from_secs(60);

/// Change and read the mount table from several clients.
///
/// Without --coordinator, the scenario starts a group of three coordinators and kills the leader once in each run.
/// Figures: changes per second (acknowledged by the disks of a majority), reads per second (of current data, from the
/// leader), and the time from the kill to the first change that is accepted again.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  millpond-bench control
  millpond-bench control --history control.jsonl
  millpond-bench control --coordinator 10.0.0.1:7000,10.0.0.2:7000 --token-file operator.token")]
pub struct ControlArgs {
    /// Coordinators of a running cluster, in which the mounts /bench-control/… are created and removed
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',')]
    pub coordinator: Vec<String>,
    /// File with a token of the role operator, for coordinators on other machines
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Number of clients
    #[arg(long, value_name = "N", default_value_t = 4)]
    pub clients: u32,
    /// File for the calls of all clients and their results, one JSON object per line
    #[arg(long, value_name = "FILE")]
    pub history: Option<PathBuf>,
    #[command(flatten)]
    #[allow(missing_docs, reason = "flags of their own")]
    pub common: CommonArgs,
}

/// Measures the selected cases and returns their rows.
///
/// # Errors
/// [`UsageError`] for flags that make no sense, or if no coordinator accepts changes.
pub fn run(context: &Context, args: &ControlArgs) -> Result<Vec<Row>> {
    if !(1..=256).contains(&args.clients) {
        let why = format!("--clients {} is not in 1..=256", args.clients);
        return Err(UsageError(why).into());
    }
    let cases = ["changes", "reads", "failover"];
    if !cases.iter().any(|case| context.wanted.wants(case)) {
        return Ok(Vec::new());
    }
    let mut group = match args.coordinator.is_empty() {
        true => {
            context.step("control: starting coordinators");
            let places = CoordinatorPlace::on_loopback(COORDINATORS, context.dir());
            let binaries = Binaries::here()?;
            Some(CoordinatorGroup::start(&binaries, context.dir(), places)?)
        }
        false => None,
    };
    let group_addrs = group.as_ref().map(CoordinatorGroup::addrs);
    let addrs = group_addrs.unwrap_or_else(|| args.coordinator.clone());
    let access = ControlAccess::from_saved(args.token_file.as_deref(), None);
    let access = access.map_err(|error| UsageError(format!("--token-file: {error}")))?;
    let clients = ControlClients::start(&context.runtime, &addrs, &access, args.clients)?;
    let (mut changes, mut reads, mut failovers) = (Vec::new(), Vec::new(), Vec::new());
    for run in 0..context.runs {
        interrupt::check()?;
        context.step(format!("control: run {run}"));
        let (changed, read) = clients.measure(context.duration);
        changes.push(changed);
        reads.push(read);
        if let Some(group) = &mut group {
            failovers.push(measure_failover(context, group, &clients)?.as_secs_f64());
        }
    }
    let history = clients.stop();
    if let Some(path) = &args.history {
        history::write(path, &history)?;
    }
    Ok(rows(context, &changes, &reads, failovers))
}

/// Returns the rows of the wanted cases. `failovers` are seconds.
fn rows(context: &Context, changes: &[Sample], reads: &[Sample], failovers: Vec<f64>) -> Vec<Row> {
    let rate = |case: &str, unit, samples| {
        let row = Row::measured(SCENARIO, case, Figure::Ops(unit), samples);
        context.wanted.wants(case).then_some(row)
    };
    let failover = Spread::of(failovers).map(|time| {
        let row = Row::computed(SCENARIO, "failover", "seconds", "s", Better::Lower, time);
        row.with_note("from the end of the leader's process to the first change that is taken")
    });
    let failover = failover.filter(|_| context.wanted.wants("failover"));
    let rates = [
        rate("changes", "changes/s", changes),
        rate("reads", "reads/s", reads),
    ];
    rates.into_iter().chain([failover]).flatten().collect()
}

/// Kills the leader of the group, waits until `clients` make a change again, and restarts the killed coordinator.
/// Returns the time from the kill to the acknowledgement of the first change that was requested after it.
fn measure_failover(
    context: &Context,
    group: &mut CoordinatorGroup,
    clients: &ControlClients,
) -> Result<Duration> {
    let leader = leader_with_access(&context.runtime, group, &ControlAccess::default())?;
    group.kill(leader);
    let killed = Instant::now();
    let taken = wait_for(PATIENCE, || clients.first_change_after(killed));
    let taken = taken.context("the group accepted no change after its leader was killed")?;
    // Without it, the next kill would leave the group without a majority.
    group.restart(leader)?;
    Ok(taken)
}

/// Waits until the group has a leader, and returns its index. Identifies itself to the coordinators by `access`.
///
/// # Errors
/// If the group has no leader for a minute.
pub fn leader_with_access(
    runtime: &tokio::runtime::Handle,
    group: &CoordinatorGroup,
    access: &ControlAccess,
) -> Result<usize> {
    let config = ControlConfig::default();
    let control = {
        let _entered = runtime.enter();
        ControlClient::with_access(group.addrs(), config, access.clone())?
    };
    let found = wait_for(PATIENCE, || {
        let members = runtime.block_on(control.coordinators()).ok()?;
        let leader = members.iter().find(|member| member.leads)?;
        group.index_at(&leader.addr)
    });
    found.context("no coordinator leads")
}
