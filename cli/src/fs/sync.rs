//! The `millpond fs sync` command: copies new and changed files from one directory to another.

use anyhow::bail;
use millpond_process::UsageError;

use super::cp::TransferArgs;
use super::overlap::{Removes, check_overlap};
use super::transfer::{self, TransferPair, TransferReport};
use super::tree_path::{LocatedFile, PlainPathRule, TreePath, not_found};
use crate::connect::ClusterArgs;

/// Make a directory equal to another one, copying only files that differ
///
/// Files differ if their size or modification time differs. With --checksum, their contents are
/// compared instead of the times. To resume after an interruption, run the command again: it skips
/// the files that are already equal.
///
/// Paths are written as for `cp`: /PATH is in the cluster's namespace, other paths and file:///DIR
/// are on this host, s3://BUCKET/KEY is in a store. The command compares what is inside SRC and
/// DST, whether or not they end with /.
///
/// Modification times and permissions are copied if DST can store them. An object store needs the
/// option posix_attributes=full for that. Without it, a file of the same size counts as equal if it
/// was uploaded after its source last changed.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond fs sync ./train /data/train
  millpond fs sync /data/runs s3://bucket/runs --exclude '*.tmp' --exclude cache/
  millpond fs sync s3://bucket/set file:///mnt/nvme/set --delete --dry-run
  millpond fs sync . /photos --include '*.jpg' --uri s3://bucket")]
pub(crate) struct SyncArgs {
    /// Source directory
    #[arg(value_name = "SRC")]
    from: String,
    /// Destination directory
    #[arg(value_name = "DST")]
    to: String,
    /// Remove files from DST that SRC does not have; excluded files stay
    #[arg(long)]
    delete: bool,
    #[command(flatten)]
    transfer: TransferArgs,
}

/// Runs `millpond fs sync`, and prints what was copied and removed.
pub(super) async fn run(args: SyncArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let mut trees = args.transfer.trees(cluster);
    let synced = async {
        let from = std::slice::from_ref(&args.from);
        let plain = PlainPathRule::BySlash;
        let (mut from, to) = trees.locate_all(from, plain, &args.to, plain).await?;
        let from = from
            .pop()
            .ok_or_else(|| UsageError::new("SRC is missing"))?;
        sync(from, to, &args).await
    };
    let synced = synced.await;
    trees.close().await;
    synced?.print(args.transfer.output)
}

/// Makes the directory `to` equal to `from`.
async fn sync(from: TreePath, to: TreePath, args: &SyncArgs) -> anyhow::Result<TransferReport> {
    let attr = from.find_attr().await?.ok_or_else(|| not_found(&from))?;
    if !attr.is_dir() {
        bail!(UsageError(format!(
            "{from} is not a directory: copy it with `millpond fs cp --update`"
        )));
    }
    let there = to.find_attr().await?;
    if there.as_ref().is_some_and(|there| !there.is_dir()) {
        bail!(UsageError(format!("{to} is not a directory")));
    }
    let from = LocatedFile { place: from, attr };
    let shown = to.to_string();
    let pairs = vec![TransferPair { from, to, there }];
    let removes = match args.delete {
        true => Removes::OtherFiles,
        false => Removes::Nothing,
    };
    check_overlap(&pairs, removes).await?;
    let settings = args.transfer.settings(true, args.delete);
    let mut report = transfer::run(settings, pairs).await?;
    report.to = shown;
    Ok(report)
}
