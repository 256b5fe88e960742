//! The `millpond fs mv` command.

use std::collections::HashMap;
use std::sync::Arc;

use anyhow::bail;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_client::{Attr, RenameMode};
use millpond_proto::Refusal;

use super::cp::{MissingParents, expand, pair_with_destinations};
use super::overlap::{Removes, check_overlap};
use super::transfer::{
    self, PathFilter, SameFileRule, TransferPair, TransferReport, TransferSettings,
};
use super::tree_path::{FileTree, LocatedFile, OpenTrees, PlainPathRule, TreePath};
use crate::connect::{ClusterArgs, StoreUriArgs};
use crate::output::PrintArgs;

/// Rename files and directories, or move them to another store
///
/// Within one store, the command uses the store's own rename if it has one. Otherwise it copies
/// everything, and removes the sources once all copies have succeeded.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond fs mv /data/a.bin /data/b.bin
  millpond fs mv '/data/*.bin' /archive/
  millpond fs mv /data/old s3://cold-storage/data/")]
pub(crate) struct MvArgs {
    /// Files or directories to move, then the destination
    ///
    /// If the destination is a directory or ends with /, they are moved into it.
    #[arg(required = true, num_args = 2.., value_name = "SRC… DST")]
    paths: Vec<String>,
    /// Do not replace existing files
    #[arg(short, long)]
    no_clobber: bool,
    /// Number of files to copy at once, where copying is needed
    #[arg(short, long, value_name = "N", default_value = "16", value_parser = clap::value_parser!(u16).range(1..=1024))]
    jobs: u16,
    #[command(flatten)]
    target: StoreUriArgs,
    #[command(flatten)]
    output: PrintArgs,
}

/// Runs `millpond fs mv`.
pub(super) async fn run(mut args: MvArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let to = args.paths.pop().unwrap_or_default();
    let mut trees = OpenTrees::new(cluster, &args.target, &[]);
    let moved = async {
        let plain = PlainPathRule::Namespace;
        let (from, to) = trees.locate_all(&args.paths, plain, &to, plain).await?;
        let pairs =
            pair_with_destinations(expand(from).await?, &to, MissingParents::Refuse).await?;
        check_overlap(&pairs, Removes::Sources).await?;
        move_all(pairs, &to, &args).await
    };
    // The result is examined only after the stores are closed, because a failed move leaves them open, too.
    let moved = moved.await;
    trees.close().await;
    match moved? {
        Some(report) => report.print(args.output),
        None => Ok(()),
    }
}

/// Renames what can be renamed, and copies the rest. Returns a report of the copies, or `None` if there were none.
async fn move_all(
    pairs: Vec<TransferPair>,
    to: &TreePath,
    args: &MvArgs,
) -> anyhow::Result<Option<TransferReport>> {
    let mode = match args.no_clobber {
        true => RenameMode::NoReplace,
        false => RenameMode::Replace,
    };
    let mut rest = Vec::new();
    for pair in pairs {
        if let (FileTree::Remote(a), FileTree::Remote(b)) = (&pair.from.place.tree, &pair.to.tree)
            && a.is_same(b)
        {
            // Unlike a copy, a rename needs its directory in an object store, too.
            if pair.to.path != to.path && to.find_attr().await?.is_none() {
                to.create_dir().await?;
            }
            match a.rename(&pair.from.place.path, &pair.to.path, mode).await {
                // Between two entries of the mount table, only copying works.
                Err(error) if error.refusal() == Some(Refusal::OtherMount) => {}
                renamed => {
                    renamed?;
                    continue;
                }
            }
        }
        if args.no_clobber && pair.there.is_some() {
            bail!("{} exists already", pair.to);
        }
        if pair.there.as_ref().is_some_and(Attr::is_dir) {
            bail!("{} exists already, and is a directory", pair.to);
        }
        rest.push(pair);
    }
    let Some(first) = rest.first() else {
        return Ok(None);
    };
    let shown = first.to.to_string();
    let sources: Vec<_> = rest.iter().map(|pair| pair.from.clone()).collect();
    let listings =
        stream::iter(sources.clone()).map(|source| async move { files_of(&source).await });
    let copied: Vec<_> = listings.buffered(args.jobs.into()).try_collect().await?;
    let settings = TransferSettings {
        jobs: usize::from(args.jobs),
        compare: SameFileRule::Never,
        verify: false,
        filter: PathFilter::default(),
        delete: false,
        dry_run: false,
        output: args.output,
    };
    let mut report = transfer::run(settings, rest).await?;
    report.to = shown;
    // After a failure all sources stay, so that the command can be repeated.
    if report.failed == 0 && !report.interrupted {
        for (source, copied) in sources.iter().zip(&copied) {
            check_unchanged(source, copied).await?;
            source.place.remove(&source.attr).await?;
        }
    }
    Ok(Some(report))
}

/// Files and links by their paths.
type Files = HashMap<String, Arc<Attr>>;

/// Returns the file `source`, or all that its store has below that directory now.
async fn files_of(source: &LocatedFile) -> anyhow::Result<Files> {
    if !source.attr.is_dir() {
        return Ok([(source.place.path.clone(), Arc::new(source.attr.clone()))].into());
    }
    if let FileTree::Remote(fs) = &source.place.tree {
        fs.refresh(&source.place.path, true).await?;
    }
    let mut files = Files::new();
    let mut dirs = vec![source.place.clone()];
    while let Some(dir) = dirs.pop() {
        for entry in dir.tree.list(&dir.path).try_concat().await? {
            let place = dir.entry(&entry.name);
            if entry.attr.is_dir() {
                dirs.push(place);
            } else {
                files.insert(place.path, entry.attr);
            }
        }
    }
    Ok(files)
}

/// Fails if `source` has a file that is not among those that were `copied`, or another version.
async fn check_unchanged(source: &LocatedFile, copied: &Files) -> anyhow::Result<()> {
    let place = source.place.clone();
    if let FileTree::Remote(fs) = &place.tree {
        fs.refresh(&place.path, false).await?;
    }
    let Some(attr) = place.find_attr().await? else {
        return Ok(());
    };
    for (path, now) in files_of(&LocatedFile { place, attr }).await? {
        let was_copied = |attr: &Attr| {
            copied
                .get(&path)
                .is_some_and(|old| match (&old.version, &attr.version) {
                    // The removal of one hard link gives the others a new version.
                    (Some(version), Some(new)) if old.nlink.unwrap_or(1) == 1 => version == new,
                    _ => old.size == attr.size && old.mtime == attr.mtime,
                })
        };
        if was_copied(&now) {
            continue;
        }
        // Write-back gives a file another version when it ships it.
        if let FileTree::Remote(fs) = &source.place.tree
            && fs
                .former_attr(&path, &now)
                .await
                .is_some_and(|it| was_copied(&it))
        {
            continue;
        }
        bail!(
            "{} was written during the copy, so {} stays: copy it again when its writer is done",
            source.place.at(path),
            source.place
        );
    }
    Ok(())
}
