//! The `millpond fs cp`, `get` and `put` commands.

use anyhow::bail;
use millpond_client::Attr;
use millpond_process::UsageError;

use super::glob::{self, FilterPattern};
use super::overlap::{Removes, check_overlap};
use super::transfer::{
    self, PathFilter, SameFileRule, TransferPair, TransferReport, TransferSettings,
};
use super::tree_path::PlainPathRule::{BySlash, Local, Namespace};
use super::tree_path::{FileTree, LocatedFile, OpenTrees, PlainPathRule, TreePath, not_found};
use crate::connect::{ClusterArgs, StoreUriArgs};
use crate::options::parse_option;
use crate::output::PrintArgs;

/// Copy files or directories between this host, the namespace and stores
///
/// A path that begins with / is in the cluster's namespace. Any other path, and file:///DIR, is on this host.
/// s3://BUCKET/KEY and other URIs name a path in a store. Quoted patterns ('*', '?', '[a-z]', '**') stand for all paths
/// that they match.
///
/// If DST is a directory or ends with /, the files are copied into it. Otherwise DST is the name of the copy. A / at
/// the end of SRC has no effect, except that a pattern then matches only directories.
///
/// A copy within one store is made by the store itself. A file appears under its name only when it is complete. An
/// interrupted download of a long file continues where it stopped.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond fs cp ./model.bin /data/
  millpond fs cp -r /data/train s3://bucket/backup/
  millpond fs cp 's3://logs/2026-*/*.gz' ./logs/ --option region=eu-central-1
  millpond fs cp -r /data/runs/7 /data/runs/best")]
pub(crate) struct CpArgs {
    /// Files or directories to copy, then the destination
    #[arg(required = true, num_args = 2.., value_name = "SRC… DST")]
    paths: Vec<String>,
    #[command(flatten)]
    copy_args: CopyArgs,
}

/// Copy files or directories to this host
///
/// The same as `cp` with a DST on this host.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond fs get /data/model.bin
  millpond fs get -r /data/train /mnt/nvme/
  millpond fs get --checksum s3://bucket/model.bin /tmp/model.bin")]
pub(crate) struct GetArgs {
    /// Files or directories to copy, then the destination [default: the current directory]
    #[arg(required = true, value_name = "SRC… [DST]")]
    paths: Vec<String>,
    #[command(flatten)]
    copy_args: CopyArgs,
}

/// Copy files or directories from this host
///
/// The same as `cp` with each SRC on this host.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond fs put model.bin /data/
  millpond fs put -r /mnt/nvme/train /data/train
  millpond fs put -u a.txt b.txt /notes/ --uri s3://bucket/prefix")]
pub(crate) struct PutArgs {
    /// Files or directories to copy, then the destination
    #[arg(required = true, num_args = 2.., value_name = "SRC… DST")]
    paths: Vec<String>,
    #[command(flatten)]
    copy_args: CopyArgs,
}

/// Flags of the commands that copy files once.
#[derive(Debug, clap::Args)]
struct CopyArgs {
    /// Copy directories with everything below them
    #[arg(short, long)]
    recursive: bool,
    /// Skip files that the destination already has with the same size and modification time
    ///
    /// Use this to resume an interrupted copy. With --checksum, the contents are compared instead
    /// of the times.
    #[arg(short, long)]
    update: bool,
    #[command(flatten)]
    transfer: TransferArgs,
}

/// Flags of all commands that copy files.
#[derive(Debug, clap::Args)]
pub(super) struct TransferArgs {
    /// Number of files to copy at once
    ///
    /// In addition, each large file is copied in parallel parts.
    #[arg(short, long, value_name = "N", default_value = "16", value_parser = clap::value_parser!(u16).range(1..=1024))]
    jobs: u16,
    /// Verify each copy against its source, and compare existing files by content instead of time
    ///
    /// If a store's ETags are MD5 sums of the contents, its files are not downloaded for this.
    #[arg(short, long)]
    checksum: bool,
    /// Skip files and directories that match; may be repeated
    ///
    /// A pattern without / matches file and directory names at any depth. A pattern with / matches
    /// the path below SRC.
    #[arg(long, value_name = "GLOB")]
    exclude: Vec<FilterPattern>,
    /// Copy files that match even if --exclude matches; may be repeated
    ///
    /// Without --exclude, only matching files are copied.
    #[arg(long, value_name = "GLOB")]
    include: Vec<FilterPattern>,
    /// Only print what would be done
    #[arg(short = 'n', long)]
    dry_run: bool,
    /// Store option for the destination, to which --option then does not apply; may be repeated
    #[arg(long = "to-option", value_name = "KEY=VALUE", value_parser = parse_option)]
    to_options: Vec<(String, String)>,
    #[command(flatten)]
    pub(super) target: StoreUriArgs,
    #[command(flatten)]
    pub(super) output: PrintArgs,
}

impl TransferArgs {
    /// Returns the trees in which the command's paths lie. None is open yet.
    pub(super) fn trees<'a>(&'a self, cluster: &'a ClusterArgs) -> OpenTrees<'a> {
        OpenTrees::new(cluster, &self.target, &self.to_options)
    }

    /// Returns the settings of the copy. `is_update` skips files that are the same already; `delete` removes files that
    /// the source does not have.
    pub(super) fn settings(&self, is_update: bool, delete: bool) -> TransferSettings {
        TransferSettings {
            jobs: usize::from(self.jobs),
            compare: match (is_update, self.checksum) {
                (false, _) => SameFileRule::Never,
                (true, false) => SameFileRule::SameTime,
                (true, true) => SameFileRule::SameContents,
            },
            verify: self.checksum,
            filter: PathFilter {
                include: self.include.clone(),
                exclude: self.exclude.clone(),
            },
            delete,
            dry_run: self.dry_run,
            output: self.output,
        }
    }
}

/// Runs `millpond fs cp`.
pub(super) async fn cp(args: CpArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    run(args.paths, args.copy_args, BySlash, BySlash, cluster).await
}

/// Runs `millpond fs get`.
pub(super) async fn get(args: GetArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let mut paths = args.paths;
    if paths.len() == 1 {
        paths.push("./".to_owned());
    }
    run(paths, args.copy_args, Namespace, Local, cluster).await
}

/// Runs `millpond fs put`.
pub(super) async fn put(args: PutArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    run(args.paths, args.copy_args, Local, Namespace, cluster).await
}

/// Copies all `paths` but the last one to the last one. `plain` and `plain_to` say where paths without a URI scheme
/// are.
async fn run(
    mut paths: Vec<String>,
    copy_args: CopyArgs,
    plain: PlainPathRule,
    plain_to: PlainPathRule,
    cluster: &ClusterArgs,
) -> anyhow::Result<()> {
    let to = paths.pop().unwrap_or_default();
    let mut trees = copy_args.transfer.trees(cluster);
    let copied = async {
        let (from, to) = trees.locate_all(&paths, plain, &to, plain_to).await?;
        // A `cp` to the namespace may be a mistyped local path. The parent directory must exist then, so that the
        // mistake is noticed.
        let parents_must_exist = plain_to == BySlash && !to.is_local();
        copy(from, &to, &copy_args, parents_must_exist).await
    };
    let copied = copied.await;
    trees.close().await;
    copied?.print(copy_args.transfer.output)
}

/// Copies `from` to `to`. With `parents_must_exist`, the parent directory of `to` is not created.
async fn copy(
    from: Vec<TreePath>,
    to: &TreePath,
    copy_args: &CopyArgs,
    parents_must_exist: bool,
) -> anyhow::Result<TransferReport> {
    let from = expand(from).await?;
    if let Some(dir) = from
        .iter()
        .find(|one| one.attr.is_dir() && !copy_args.recursive)
    {
        let dir = &dir.place;
        bail!(UsageError(format!("{dir} is a directory: copy it with -r")));
    }
    let settings = copy_args.transfer.settings(copy_args.update, false);
    let missing = match (settings.dry_run, parents_must_exist) {
        (true, _) => MissingParents::Leave,
        (false, true) => MissingParents::Refuse,
        (false, false) => MissingParents::Create,
    };
    let pairs = pair_with_destinations(from, to, missing).await?;
    check_overlap(&pairs, Removes::Nothing).await?;
    let mut report = transfer::run(settings, pairs).await?;
    report.to = to.to_string();
    Ok(report)
}

/// Treatment of missing directories above the destination of a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MissingParents {
    /// Creates them.
    Create,
    /// Fails if the destination is a path of the cluster without its parent. Creates them elsewhere.
    Refuse,
    /// Does nothing, for a copy that only reports its work.
    Leave,
}

/// Expands the patterns in `places` and looks up each path.
///
/// # Errors
/// If a path does not exist, or a pattern matches nothing.
pub(super) async fn expand(places: Vec<TreePath>) -> anyhow::Result<Vec<LocatedFile>> {
    let mut found = Vec::new();
    for place in places {
        for path in glob::expand_by_slash(&place.tree, &place.path, place.is_dir).await? {
            let place = place.at(path);
            let attr = place.find_attr().await?;
            let attr = attr.ok_or_else(|| not_found(&place))?;
            found.push(LocatedFile { place, attr });
        }
    }
    Ok(found)
}

/// Returns a source and destination path for each entry of `from`. If `to` is or becomes a directory, they are copied
/// into it.
///
/// Treats missing directories above `to` as `missing` says.
pub(super) async fn pair_with_destinations(
    from: Vec<LocatedFile>,
    to: &TreePath,
    missing: MissingParents,
) -> anyhow::Result<Vec<TransferPair>> {
    let there = to.find_attr().await?;
    let is_dir = there.as_ref().is_some_and(Attr::is_dir);
    if there.is_some() && !is_dir && (to.is_dir || from.len() > 1) {
        bail!(UsageError(format!("{to} is a file, not a directory")));
    }
    let into = is_dir || to.is_dir || from.len() > 1;
    if there.is_none() && missing != MissingParents::Leave {
        create_parents(to, into, missing == MissingParents::Refuse).await?;
    }
    let mut pairs = Vec::new();
    for from in from {
        let (to, there) = match from.place.name().filter(|_| into) {
            Some(name) => {
                let to = to.entry(name);
                let there = if is_dir { to.find_attr().await? } else { None };
                (to, there)
            }
            None => (to.clone(), there.clone()),
        };
        if let Some(there) = &there
            && there.is_dir() != from.attr.is_dir()
        {
            let kinds = if there.is_dir() {
                ("directory", "file")
            } else {
                ("file", "directory")
            };
            bail!("{to} is a {}, and {} is a {}", kinds.0, from.place, kinds.1);
        }
        pairs.push(TransferPair { from, to, there });
    }
    Ok(pairs)
}

/// Creates the directories that `to` needs. `into` says that `to` itself becomes a directory.
async fn create_parents(to: &TreePath, into: bool, parents_must_exist: bool) -> anyhow::Result<()> {
    let parent = to.parent();
    if let Some(parent) = parent
        .as_ref()
        .filter(|_| parents_must_exist && has_no_scheme(to))
        && parent.find_attr().await?.is_none()
    {
        bail!("{}; `millpond fs mkdir -p` creates it", not_found(parent));
    }
    // In other stores a directory exists as soon as there is an object below it.
    if !to.features().await?.directories {
        return Ok(());
    }
    match parent {
        _ if into => to.create_dir().await,
        Some(parent) => parent.create_dir().await,
        None => Ok(()),
    }
}

/// Reports whether the path was written without a URI scheme and is not on this host.
fn has_no_scheme(place: &TreePath) -> bool {
    matches!(place.tree, FileTree::Remote(_)) && !place.to_string().contains("://")
}
