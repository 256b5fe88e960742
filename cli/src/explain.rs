//! The `millpond explain` command: says at which hop reads spend their time, and what to change.
//!
//! | module | holds |
//! |---|---|
//! | `through_mount` | measures a mount of this host: its programs' reads, or a sample |
//! | `through_client` | measures a sample that a client in this process reads |
//! | `observation` | divides the measured time among the hops |
//! | `read_ahead` | how much of the read-ahead was used |
//! | `advice` | the sentence for the slowest hop |

mod advice;
mod counters;
mod cpu_time;
mod observation;
mod read_ahead;
mod through_client;
mod through_mount;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::bail;
use millpond_net::control::{ClusterStatus, NodeStatus};
use millpond_proto::reachability::UnreachableNode;
use millpond_proto::usage::UsageTables;
use millpond_proto::{MountPath, NodeId};
use serde::Serialize;

use self::advice::LookUps;
use self::observation::{Hop, Observation};
use self::read_ahead::ReadAheadUse;
use crate::connect::ClusterArgs;
use crate::local_mount::LocalMount;
use crate::namespace_paths::PathResolver;
use crate::node_transport::NodeTransport;
use crate::output::{self, PrintArgs, human, printable};

/// Most files that a sample is drawn from.
const SAMPLE_FILES: usize = 2000;
/// Most bytes that a sample reads of one file.
const SAMPLE_FILE_BYTES: u64 = 32 << 20;
/// Most bytes that a sample reads.
const SAMPLE_BYTES: u64 = 1 << 30;
/// Length of each read of a sample.
const SAMPLE_READ: usize = 1 << 20;

/// Say why reads are slow, and what to change
///
/// If PATH is on a mount of this host and programs are reading there, the command measures their
/// reads. Otherwise it reads a sample of the files at PATH itself, through the mount or from the
/// cluster. Like any read, that fills the cache.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond explain /mnt/data
  millpond explain /data/train --duration 10s --json")]
pub(crate) struct ExplainArgs {
    /// Mount point, path on a mount of this host, or path in the cluster's namespace
    path: PathBuf,
    /// Longest time for which reads are measured
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = humantime::parse_duration)]
    duration: Duration,
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    output: PrintArgs,
}

/// The result of the command.
#[derive(Debug, Serialize)]
struct Explanation {
    path: PathBuf,
    /// The reads that were measured, in words.
    measured: &'static str,
    bytes: u64,
    seconds: f64,
    /// The share of the readers' time at each hop, from 0 to 1.
    shares: BTreeMap<Hop, f64>,
    slowest: Hop,
    /// The node that takes most of the time at that hop, if the hop is at nodes or on the way to them.
    node: Option<NodeId>,
    /// The use of read-ahead on a mount, if it has fetched or used any.
    read_ahead: Option<ReadAheadUse>,
    /// The transports to the nodes, with their reasons.
    transports: Vec<NodeTransport>,
    /// The nodes that this host cannot reach.
    unreachable: Vec<UnreachableNode>,
    advice: String,
}

/// Runs `millpond explain`.
pub(crate) async fn run(args: ExplainArgs) -> anyhow::Result<()> {
    let (mut observed, measured, cluster) = observe(&args).await?;
    if observed.bytes == 0 && observed.total() == 0.0 {
        bail!(
            "{} has no data to read, and no program reads there",
            args.path.display()
        );
    }
    let mut look_ups = LookUps::Unknown;
    if let Some((cluster, path)) = cluster
        && let Some((status, usage)) = cluster_reports(&cluster).await
    {
        look_ups = LookUps::at(&path, &status.view.mounts, &usage);
        observed.has_other_nodes = status.view.serving().count() > 1;
        for NodeStatus { node, stats, .. } in status.nodes {
            observed.blame_starved_node(node, stats.stalled_permille.min(1000) as f64 / 1000.0);
            if stats.disks_not_read > 0 {
                observed.blame_bypassed_disk(node);
            } else if stats.memory_blocks >= stats.disk_blocks.max(1) {
                observed.nodes_with_all_in_memory.push(node);
            }
        }
    }
    let slowest = observed.slowest();
    let explanation = Explanation {
        path: args.path,
        measured,
        bytes: observed.bytes,
        seconds: observed.elapsed.as_secs_f64(),
        shares: observed.shares(),
        slowest,
        node: observed.slowest_node(slowest),
        advice: advice::text(&observed, slowest, &look_ups),
        read_ahead: observed.read_ahead,
        transports: observed.transports,
        unreachable: observed.unreachable,
    };
    match args.output.is_json() {
        true => output::json(&explanation),
        false => Ok(print(&explanation)?),
    }
}

/// Measures reads. Returns them, their description, and their cluster and path there if they have one.
async fn observe(
    args: &ExplainArgs,
) -> anyhow::Result<(Observation, &'static str, Option<(ClusterArgs, MountPath)>)> {
    let mut resolver = PathResolver::default();
    let Some((mount, _)) = LocalMount::find(&args.path)? else {
        let path = resolver.resolve(&args.path)?;
        let observed = through_client::sample(&args.cluster, &path, args.duration).await?;
        return Ok((
            observed,
            "a sample from the namespace",
            Some((args.cluster.clone(), path)),
        ));
    };
    // A mount without a cluster has no path in a namespace.
    let in_cluster = resolver
        .resolve(&args.path)
        .ok()
        .map(|path| (resolver.cluster(&args.cluster), path));
    let cluster = in_cluster.clone();
    let (path, duration) = (args.path.clone(), args.duration);
    let (mut observed, is_sample) =
        tokio::task::spawn_blocking(move || through_mount::observe(&mount, &path, duration))
            .await??;
    if !is_sample {
        return Ok((observed, "the reads of programs on the mount", cluster));
    }
    // This host has cached the sample, which then says nothing about the nodes. They serve all that does not fit here.
    if let Some((cluster, path)) = in_cluster.filter(|_| observed.is_local()) {
        match through_client::sample(&cluster, &path, args.duration).await {
            Ok(remote) => {
                observed.extend_to(&remote);
                return Ok((
                    observed,
                    "a sample through the mount, and past its caches",
                    Some((cluster, path)),
                ));
            }
            Err(error) => output::notice(format!(
                "this host has cached the sample, and the nodes cannot be measured: {error:#}"
            )),
        }
    }
    Ok((observed, "a sample through the mount", cluster))
}

/// Returns the status, and the usage if the caller may see it; `None` if no coordinator answers.
async fn cluster_reports(cluster: &ClusterArgs) -> Option<(ClusterStatus, UsageTables)> {
    let control = cluster.control().ok()?;
    let (status, usage) = tokio::join!(control.status(), control.usage());
    Some((status.ok()?, usage.unwrap_or_default()))
}

/// Prints the shares as bars, and the advice.
fn print(explanation: &Explanation) -> std::io::Result<()> {
    let (measured, bytes, seconds) = (explanation.measured, explanation.bytes, explanation.seconds);
    let rate = human((bytes as f64 / seconds.max(1e-6)) as u64);
    output::line(format!(
        "{measured}: {} in {seconds:.2} s, {rate}/s\n",
        human(bytes)
    ))?;
    for (hop, share) in &explanation.shares {
        let line = format!(
            "{:<12}{:>4.0} %  {}",
            hop.name(),
            100.0 * share,
            "█".repeat((40.0 * share).round() as usize)
        );
        output::line(line.trim_end())?;
    }
    if let Some(read_ahead) = explanation.read_ahead {
        output::line(format!("\n{:<12}{read_ahead}", "read-ahead"))?;
    }
    for (number, transport) in explanation.transports.iter().enumerate() {
        let (gap, text) = (if number == 0 { "\n" } else { "" }, transport.to_string());
        output::line(format!("{gap}{:<12}{}", "transport", printable(&text)))?;
    }
    output::line(format!("\n{}", printable(&explanation.advice)))
}
