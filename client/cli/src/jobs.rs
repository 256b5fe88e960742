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

use millpond_process::Size;
use millpond_proto::job::{JobKind, JobSpec};
use millpond_proto::{MetadataMode, MetadataOptions};

pub(crate) use self::manage::{JobArgs, run};
use self::targets::TargetArgs;
use crate::connect::ClusterArgs;
use crate::output::{self, PrintArgs, printable};

/// Load files into the cache nodes, as a job of the cluster
///
/// The job goes on if this command, its host, a node or a coordinator dies. Blocks that are cached already are not read
/// again, and no data passes through this host.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond load /data/train --wait
  millpond load /data/train --list epoch-3.txt --max-rate 500MiB
  millpond load /models/llama --replicas 2 --pin")]
pub(crate) struct LoadArgs {
    #[command(flatten)]
    common: SubmitArgs,
    /// Number of nodes that get each block; the store is still read once
    #[arg(long, value_name = "N", default_value_t = 1)]
    replicas: u8,
    /// Pin the files, too
    #[arg(long)]
    pin: bool,
    /// Cache only listings and attributes
    #[arg(long, conflicts_with_all = ["pin", "replicas", "max_rate"])]
    metadata_only: bool,
    /// Most bytes per second that are read from the store, such as 500MiB [default: no limit]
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
    /// Also end the pins at and below PATH
    #[arg(long)]
    force: bool,
}

/// Protect files from eviction, or without a PATH list the pins
///
/// A pin applies at once to cached blocks, and to all that are read later at or below PATH. It loads nothing:
/// `millpond load --pin` does both.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond pin /models/llama
  millpond pin")]
pub(crate) struct PinArgs {
    #[command(flatten)]
    change: ChangeArgs,
}

/// End the pins at and below a path; the blocks stay cached until others need the room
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
    let LoadArgs {
        replicas,
        pin,
        metadata_only,
        max_rate,
        ..
    } = args;
    let spec = JobSpec {
        replicas,
        pin,
        metadata_only,
        max_rate,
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
    let cluster = args.targets.add_to(&mut spec, &args.cluster).await?;
    let control = cluster.control()?;
    let job = control.submit_job(&spec).await?;
    if spec.metadata_only
        && let Ok(status) = control.status().await
    {
        let mounts = status
            .view
            .mounts
            .iter()
            .filter(|mount| spec.paths.iter().any(|path| path.overlaps(&mount.path)));
        for mount in mounts {
            let options = MetadataOptions::from_options(&mount.options).unwrap_or_default();
            if options.ttl.is_none() && options.mode != Some(MetadataMode::Immutable) {
                output::notice(format!(
                    "clients trust the metadata of {0} only briefly; `millpond mounts update {0} --option metadata_ttl=1h` makes it last",
                    printable(mount.path.as_str())
                ));
            }
        }
    }
    follow::finish(&control, job, waits, args.output).await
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
