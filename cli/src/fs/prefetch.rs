//! The `millpond fs prefetch` command: loads files into a cache before they are read.
//!
//! | module | holds |
//! |---|---|
//! | `through_mount` | files that are read through a mount of this host |
//! | `by_nodes` | files of the namespace that cache nodes load |
//! | `progress` | the progress bar and the report |

mod by_nodes;
mod progress;
mod through_mount;

use std::path::{Path, PathBuf};

use anyhow::bail;
use millpond_process::UsageError;

use crate::connect::ClusterArgs;
use crate::local_mount::LocalMount;
use crate::output::PrintArgs;
use crate::path_list::read_list;

/// Warm up a cache: fetch files before programs read them
///
/// If PATH is on a mount of this host, the files are read through the mount. They are then cached
/// in its --cache-dir, or else in this host's memory as far as they fit. Any other PATH is in the
/// cluster's namespace. The cache nodes then fetch the files, and no data passes through this host.
///
/// If a file cannot be fetched, the command names it, fetches the others, and exits with code 1.
///
/// With --list, the command returns at once. The mount then fetches the listed files while programs
/// read them, and stays a limited number of files ahead.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond fs prefetch /mnt/data/train
  millpond fs prefetch /mnt/data --list epoch-3.txt
  millpond fs prefetch /data/train --coordinator 10.0.0.1:7000")]
pub(crate) struct PrefetchArgs {
    /// Files, directories and patterns, all on one mount or all in the namespace
    #[arg(required = true)]
    paths: Vec<PathBuf>,
    /// File with the paths that programs will read, in this order, or - for standard input
    ///
    /// It has one path per line. PATH must be on a mount.
    #[arg(long, value_name = "FILE")]
    list: Option<PathBuf>,
    #[command(flatten)]
    output: PrintArgs,
}

/// Number of files that are loaded at once.
const PARALLEL_FILES: usize = 8;

/// Runs `millpond fs prefetch`.
pub(super) async fn run(args: PrefetchArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let report = match (common_mount(&args.paths)?, &args.list) {
        (Some(mount), Some(list)) => return send_hint_list(&mount, list, args.output),
        (Some(mount), None) => through_mount::read_all(&mount, &args.paths).await?,
        (None, Some(_)) => {
            return Err(UsageError::new("--list needs a mount: give its directory as PATH").into());
        }
        (None, None) => by_nodes::load_all(&args.paths, cluster).await?,
    };
    report.print(args.output)
}

/// Returns the mount that contains all `paths`, or `None` if they are on no mount.
///
/// # Errors
/// If the paths are on different mounts.
fn common_mount(paths: &[PathBuf]) -> anyhow::Result<Option<LocalMount>> {
    let mounts = paths
        .iter()
        .map(|path| Ok(LocalMount::find_for_pattern(path)?.map(|(mount, _)| mount)));
    let mut mounts: Vec<Option<LocalMount>> = mounts.collect::<std::io::Result<_>>()?;
    mounts.dedup();
    if mounts.len() > 1 {
        bail!("the paths are not all on one mount");
    }
    Ok(mounts.pop().flatten())
}

/// Replaces the mount's hint list by the paths in `file`.
fn send_hint_list(mount: &LocalMount, file: &Path, args: PrintArgs) -> anyhow::Result<()> {
    let paths = Vec::from_iter(read_list(file)?.into_iter().map(|(_, path)| path));
    let list = (paths.join("\n") + "\n").into_bytes();
    mount.prefetch(&list)?;
    let lines = list.split(|byte| *byte == b'\n');
    let files = lines
        .filter(|line| !line.is_empty() && !line.starts_with(b"#"))
        .count();
    let json = serde_json::json!({ "mount": mount.dir().to_string_lossy(), "files": files });
    let text = format!(
        "sent {files} paths to the mount at {}, which loads them ahead of the programs that read them; \
         `millpond stats` shows the progress",
        mount.dir().display()
    );
    args.print(&json, text)
}
