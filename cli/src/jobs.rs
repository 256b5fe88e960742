//! The commands that run cache jobs: `load`, `free`, `pin`, `unpin` and `job`.
//!
//! | module | holds |
//! |---|---|
//! | this one | the commands that submit a job |
//! | `targets` | their paths and lists |
//! | `manage` | `millpond job` |
//! | `follow` | waits for a job, with a progress bar |
//! | `describe` | a job as text |

mod describe;
mod follow;
mod manage;
mod targets;

use std::time::Duration;

use millpond_net::control::ControlClient;
use millpond_process::Size;
use millpond_proto::job::{JobId, JobKind, JobPhase, JobSpec, JobState};
use tokio::time::{sleep, timeout};

pub(crate) use self::manage::{JobArgs, run};
use self::targets::TargetArgs;
use crate::connect::ClusterArgs;
use crate::look_up_cost::{LookUpCost, MANY_LOOK_UPS};
use crate::output::{self, PrintArgs, printable};

/// Longest time for which a command waits to learn whether its job has many files.
const ADVICE_TIMEOUT: Duration = Duration::from_secs(2);

/// Warm up the cache: start a job that loads files into the cache nodes
///
/// The load job runs in the cluster. It continues if this command, its host, a node or a
/// coordinator dies. Blocks that are already cached are not read again, and no data passes through
/// this host. Without --wait, the command returns at once; follow the job with `millpond job show`.
///
/// To load a model from the Hugging Face Hub, give hf://OWNER/NAME@COMMIT as PATH. The cluster must
/// have the hub: `millpond mounts add /hub hf://`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond load /data/train --wait
  millpond load /data/train --list epoch-3.txt --max-rate 500MiB
  millpond load /models/llama --replicas 2 --pin
  millpond load hf://OWNER/NAME@COMMIT --pin      # a model of the Hugging Face Hub")]
pub(crate) struct LoadArgs {
    #[command(flatten)]
    common: SubmitArgs,
    /// Number of nodes that get each block; the store is still read once
    #[arg(long, value_name = "N", default_value_t = 1)]
    replicas: u8,
    /// Also pin the files, which protects them from eviction; the cluster loads again what it loses
    /// of them, until `millpond unpin`
    #[arg(long)]
    pin: bool,
    /// Cache only metadata (listings, sizes and times), and no file contents
    #[arg(long, conflicts_with_all = ["pin", "replicas", "max_rate"])]
    metadata_only: bool,
    /// Maximum rate at which the job reads from the store, in bytes per second, such as 500MiB
    /// [default: no limit]
    #[arg(long, value_name = "SIZE", value_parser = parse_rate)]
    max_rate: Option<u64>,
    /// Show the progress until the job ends, and exit with 1 unless it succeeds
    #[arg(long)]
    wait: bool,
}

/// Remove files from the cache nodes; the store is not changed
///
/// Blocks of earlier versions and of deleted files below PATH are removed, too.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond free /data/train
  millpond free /models/llama --force")]
pub(crate) struct FreeArgs {
    #[command(flatten)]
    change: ChangeArgs,
    /// Also free pinned files, and remove the pins at and below PATH
    #[arg(long)]
    force: bool,
}

/// Protect files from eviction, or without a PATH list the pins
///
/// A pin protects the blocks at and below PATH: both those that are cached now, and those that are
/// read later. It does not load anything. To load and pin, use `millpond load --pin`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond pin /models/llama
  millpond pin")]
pub(crate) struct PinArgs {
    #[command(flatten)]
    change: ChangeArgs,
}

/// Remove the pins at and below a path; the files stay cached until they are evicted
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond unpin /models/llama")]
pub(crate) struct UnpinArgs {
    #[command(flatten)]
    change: ChangeArgs,
}

/// The flags of all commands that submit a job.
#[derive(Debug, clap::Args)]
struct SubmitArgs {
    #[command(flatten)]
    targets: TargetArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    output: PrintArgs,
}

/// The flags of jobs that read no data. They are short, so their commands wait.
#[derive(Debug, clap::Args)]
struct ChangeArgs {
    #[command(flatten)]
    common: SubmitArgs,
    /// Wait until the job ends, which is the default
    #[arg(long, conflicts_with = "no_wait")]
    wait: bool,
    /// Return as soon as the job is queued
    #[arg(long)]
    no_wait: bool,
}

/// Runs `millpond load`.
pub(crate) async fn load(args: LoadArgs) -> anyhow::Result<()> {
    let spec = JobSpec {
        replicas: args.replicas,
        pin: args.pin,
        metadata_only: args.metadata_only,
        max_rate: args.max_rate,
        ..JobSpec::new(JobKind::Load, Vec::new())
    };
    submit(spec, &args.common, args.wait).await
}

/// Runs `millpond free`.
pub(crate) async fn free(args: FreeArgs) -> anyhow::Result<()> {
    let spec = JobSpec {
        force: args.force,
        ..JobSpec::new(JobKind::Free, Vec::new())
    };
    submit(spec, &args.change.common, !args.change.no_wait).await
}

/// Runs `millpond pin`.
pub(crate) async fn pin(PinArgs { change }: PinArgs) -> anyhow::Result<()> {
    if !change.common.targets.is_empty() {
        return submit(
            JobSpec::new(JobKind::Pin, Vec::new()),
            &change.common,
            !change.no_wait,
        )
        .await;
    }
    let pins = change.common.cluster.control()?.jobs(None).await?.pins;
    if change.common.output.is_json() {
        return output::json(&pins);
    }
    if pins.is_empty() {
        output::notice("no path is pinned");
    }
    Ok(pins
        .iter()
        .try_for_each(|pin| output::line(printable(pin.as_str())))?)
}

/// Runs `millpond unpin`.
pub(crate) async fn unpin(UnpinArgs { change }: UnpinArgs) -> anyhow::Result<()> {
    submit(
        JobSpec::new(JobKind::Unpin, Vec::new()),
        &change.common,
        !change.no_wait,
    )
    .await
}

/// Submits `spec` for the paths in `args`.
async fn submit(mut spec: JobSpec, args: &SubmitArgs, waits: bool) -> anyhow::Result<()> {
    let (cluster, list_within) = args.targets.add_to(&mut spec, &args.cluster).await?;
    let control = cluster.control()?;
    let may_be_idle = spec.kind == JobKind::Unpin && !names_a_pin(&control, &spec).await?;
    let job = control.submit_job(&spec, &list_within).await?;
    let id = job.id;
    let job = follow::finish(&control, job, waits, args.output).await?;
    // The pins of lists and links are only in the blocks.
    if may_be_idle && job.state == JobState::Done && job.progress.changed_bytes == 0 {
        let paths = spec.describe_paths();
        output::notice(printable(&format!(
            "nothing was changed: there was no pin of {paths}"
        )));
    }
    if matches!(spec.kind, JobKind::Load | JobKind::Pin) {
        // The job goes on, whether or not the coordinators answer these questions.
        let _ = timeout(ADVICE_TIMEOUT, advise(&control, &spec, id)).await;
    }
    Ok(())
}

/// Reports whether the coordinators know a pin at or below one of the paths of `spec`.
async fn names_a_pin(control: &ControlClient, spec: &JobSpec) -> anyhow::Result<bool> {
    let pins = control.jobs(None).await?.pins;
    let mut paths = spec.paths.iter();
    Ok(paths.any(|path| pins.iter().any(|pin| path.covers(pin.as_str()))))
}

/// Names the option that saves look-ups, for each mount whose store would be asked for the files of the job.
async fn advise(control: &ControlClient, spec: &JobSpec, id: JobId) -> Option<()> {
    let mounts = control.status().await.ok()?.view.mounts;
    let concerned = mounts
        .iter()
        .filter(|mount| spec.paths.iter().any(|path| path.overlaps(&mount.path)));
    let advice = concerned.filter_map(|mount| {
        let cost = LookUpCost::of(mount)?;
        // Loaded metadata is lost on such a mount, whatever its size and price.
        let in_vain = || format!("{} keeps attributes only briefly", mount.path);
        let reason = cost
            .forecast()
            .or_else(|| spec.metadata_only.then(in_vain))?;
        Some(format!("{reason}: {}", cost.remedy()))
    });
    let advice: Vec<_> = advice.collect();
    if !advice.is_empty() && (spec.metadata_only || has_many_files(control, id).await?) {
        for line in advice {
            output::notice(printable(&line));
        }
    }
    Some(())
}

/// Waits until a job has found many files, or all of them. Returns `None` if it cannot be followed.
async fn has_many_files(control: &ControlClient, id: JobId) -> Option<bool> {
    loop {
        let job = control.jobs(Some(id)).await.ok()?.jobs.pop()?;
        let has_many = job.progress.total_files >= MANY_LOOK_UPS;
        if has_many || !job.state.is_active() || job.progress.phase != JobPhase::Listing {
            return Some(has_many);
        }
        sleep(ADVICE_TIMEOUT / 20).await;
    }
}

/// Parses bytes per second, with or without `/s`.
fn parse_rate(text: &str) -> Result<u64, String> {
    let size: Size = text
        .strip_suffix("/s")
        .unwrap_or(text)
        .parse()
        .map_err(|error| format!("{error}"))?;
    Ok(size.bytes())
}
