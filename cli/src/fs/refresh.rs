//! The `millpond fs refresh` command.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::bail;
use millpond_client::Refreshed;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::connect::{ClusterArgs, namespace_path};
use crate::local_mount::LocalMount;
use crate::output::PrintArgs;

/// Discard cached metadata of a path, so that a change in its store is seen at once
///
/// Clients and cache nodes then ask the store again for the path's metadata (sizes, times and
/// listings), even with metadata=immutable. Open files keep the version that was opened. Cached
/// file contents are kept: they belong to one version of a file, and are never served for another.
///
/// If PATH is on a mount of this host, that mount is refreshed, and it tells the cache nodes of its
/// cluster. Any other PATH is in the cluster's namespace.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  One object was replaced:
    millpond fs refresh /mnt/data/labels.csv
  A whole dataset was written anew:
    millpond fs refresh /data -r --coordinator 10.0.0.1:7000")]
pub(crate) struct RefreshArgs {
    /// Path on a mount of this host or in the namespace; nothing needs to exist there
    path: PathBuf,
    /// Refresh everything below the path, too
    #[arg(short, long)]
    recursive: bool,
    #[command(flatten)]
    output: PrintArgs,
}

/// The result of a refresh, as it is printed.
#[derive(Debug, Serialize)]
struct RefreshReport {
    /// Mount point of the mount that was refreshed. `None` for a path of the namespace.
    mount: Option<PathBuf>,
    path: String,
    recursive: bool,
    /// Cache nodes that have discarded the metadata.
    told: Vec<String>,
    /// Cache nodes that did not answer.
    silent: Vec<String>,
}

/// Runs `millpond fs refresh`.
pub(super) async fn run(args: RefreshArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    match LocalMount::find_for_name(&args.path)? {
        Some((mount, below)) => refresh_through_mount(&mount, &below, &args).await,
        None => refresh_namespace(&args, cluster).await,
    }
}

/// Time that a mount has to carry out the refresh: the time limit of one of its own calls.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(30);

/// Refreshes a path through its mount.
async fn refresh_through_mount(
    mount: &LocalMount,
    below: &Path,
    args: &RefreshArgs,
) -> anyhow::Result<()> {
    let before = mount.stats()?.refreshed;
    mount.refresh(below, args.recursive)?;
    let deadline = Instant::now() + REFRESH_TIMEOUT;
    let after = loop {
        // Only the mount's counters say when and how the request was carried out.
        sleep(Duration::from_millis(20)).await;
        let after = mount.stats()?.refreshed;
        if after.paths > before.paths {
            break after;
        }
        if Instant::now() >= deadline {
            bail!(
                "the mount at {} did not answer; its log may say why",
                mount.dir().display()
            );
        }
    };
    let report = RefreshReport {
        mount: Some(mount.dir().to_owned()),
        path: args.path.display().to_string(),
        recursive: args.recursive,
        told: Vec::new(),
        silent: Vec::new(),
    };
    let (path, dir) = (&report.path, mount.dir().display());
    let text = format!("{path}: the mount at {dir} asks the store again");
    args.output.print(&report, text)?;
    if after.bad_lines > before.bad_lines {
        bail!("the mount refused the path: its log says why");
    }
    if after.silent_nodes > before.silent_nodes {
        bail!(
            "some nodes did not answer (the mount's log names them): they may serve old metadata \
             until it expires; repeat the command when they are back"
        );
    }
    Ok(())
}

/// Refreshes a path of the namespace.
async fn refresh_namespace(args: &RefreshArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let path = namespace_path(&args.path)?;
    let session = cluster.file_system().await?;
    let refreshed = session.fs().refresh(&path, args.recursive).await;
    session.close().await;
    let Refreshed { told, silent } = refreshed?;
    let names = |nodes: &[millpond_proto::NodeId]| nodes.iter().map(ToString::to_string).collect();
    let report = RefreshReport {
        mount: None,
        path,
        recursive: args.recursive,
        told: names(&told),
        silent: names(&silent),
    };
    let (path, nodes) = (&report.path, told.len());
    let text = format!("{path}: {nodes} nodes and the clients that they serve ask the store again");
    args.output.print(&report, text)?;
    if !silent.is_empty() {
        bail!(
            "no answer from {}: they may serve old metadata until it expires; repeat the command when \
             they are back",
            report.silent.join(", ")
        );
    }
    Ok(())
}
