//! The `millpond fs rm` command.

use crate::output::printable;
use std::time::Duration;

use anyhow::bail;
use futures::StreamExt;
use indicatif::ProgressBar;
use millpond_client::{ClientError, FileSystem, HiddenData, Removal};
use millpond_process::UsageError;
use millpond_proto::{ErrorKind, Refusal};
use parking_lot::Mutex;
use serde::Serialize;

use super::glob;
use super::tree_path::FileTree;
use crate::connect::{ClusterArgs, StorePath, StoreUriArgs, parse_store_path};
use crate::output::{self, PrintArgs};

/// Remove files or directories
///
/// Quoted patterns stand for all paths that they match. A pattern that matches nothing is an error. If something cannot
/// be removed, the error names it, and the rest is still removed.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond fs rm /data/old.bin
  millpond fs rm -r /data/old s3://bucket/older
  millpond fs rm '/logs/2026-*/x?.gz'")]
pub(crate) struct FsRmArgs {
    /// Files and directories
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<String>,
    /// Remove directories with everything below them
    #[arg(short, long)]
    recursive: bool,
    /// Ignore files that do not exist
    #[arg(short, long)]
    force: bool,
    /// Number of files to remove at once
    #[arg(short, long, value_name = "N", default_value = "32", value_parser = clap::value_parser!(u16).range(1..=1024))]
    jobs: u16,
    #[command(flatten)]
    target: StoreUriArgs,
    #[command(flatten)]
    output: PrintArgs,
}

/// Numbers of removed and failed entries.
#[derive(Debug, Default, Serialize)]
struct RemovalCounts {
    files: u64,
    directories: u64,
    failed: u64,
}

/// Runs `millpond fs rm`.
pub(super) async fn run(args: FsRmArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let mut removed = RemovalCounts::default();
    let names = args.paths.iter().map(|text| parse_store_path(text));
    let names: Vec<StorePath> = names.collect::<Result<_, _>>()?;
    args.target.check_options(&names)?;
    let slashes = args.paths.iter().map(|text| text.ends_with('/'));
    let mut paths: Vec<GivenPath> = (names.into_iter().zip(slashes))
        .map(|(name, has_slash)| GivenPath { name, has_slash })
        .collect();
    // A session is open for one store at a time.
    while let Some(first) = paths.first() {
        let store = first.name.store.clone();
        let (now, later): (Vec<_>, _) = paths.into_iter().partition(|it| it.name.store == store);
        paths = later;
        removed.add(&remove_in_store(&args, &now, cluster).await?);
    }
    let (files, directories) = (removed.files, removed.directories);
    let text = format!("removed {files} files and {directories} directories");
    args.output.print(&removed, text)?;
    if let failed @ 1.. = removed.failed {
        bail!("{failed} could not be removed, see above");
    }
    Ok(())
}

/// A path of the command line.
struct GivenPath {
    name: StorePath,
    /// True if it was written with a `/` at its end, so that it names only directories.
    has_slash: bool,
}

/// Removes `paths`, which are all in one store.
async fn remove_in_store(
    args: &FsRmArgs,
    paths: &[GivenPath],
    cluster: &ClusterArgs,
) -> anyhow::Result<RemovalCounts> {
    let remove = async |fs: &FileSystem| {
        let removing = RemovalProgress::new(fs, args);
        let result = removing.remove_all(paths).await;
        removing.line.finish_and_clear();
        result.map(|()| removing.counts.into_inner())
    };
    let first = paths.first().map(|path| &path.name);
    let session = args.target.open(cluster, first, None).await?;
    session.run(remove).await
}

/// A removal in progress: its counters, and its line on the terminal.
struct RemovalProgress<'a> {
    fs: FileSystem,
    args: &'a FsRmArgs,
    line: ProgressBar,
    counts: Mutex<RemovalCounts>,
}

impl<'a> RemovalProgress<'a> {
    /// Starts the line on the terminal, with all counters at 0.
    fn new(fs: &FileSystem, args: &'a FsRmArgs) -> Self {
        let line = ProgressBar::new_spinner();
        line.enable_steady_tick(Duration::from_millis(200));
        Self {
            fs: fs.clone(),
            args,
            line,
            counts: Mutex::default(),
        }
    }

    /// Removes everything that `paths` name. Fails before it removes anything if a path does not exist and `--force`
    /// is not set, or if it is a directory and `--recursive` is not set.
    async fn remove_all(&self, paths: &[GivenPath]) -> anyhow::Result<()> {
        let tree = FileTree::Remote(self.fs.clone());
        let mut found = Vec::new();
        for given in paths {
            let matches = glob::expand_by_slash(&tree, &given.name.path, given.has_slash).await?;
            found.extend(matches.into_iter().map(|path| (path, given.has_slash)));
        }
        let (mut files, mut dirs) = (Vec::new(), Vec::new());
        for (path, has_slash) in found {
            match self.fs.stat(&path).await {
                Ok(attr) if !attr.is_dir() && has_slash => bail!("{path} is not a directory"),
                Ok(attr) if !attr.is_dir() => files.push(path),
                Ok(_) if self.args.recursive => dirs.push(path),
                Ok(_) => bail!(UsageError(format!(
                    "{path} is a directory: remove it with -r"
                ))),
                Err(error) if self.args.force && error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(error.into()),
            }
        }
        let jobs = usize::from(self.args.jobs);
        futures::stream::iter(files)
            .for_each_concurrent(jobs, async |path| {
                let result = self.fs.unlink(&path).await;
                self.count(Removal {
                    path,
                    is_dir: false,
                    result,
                });
            })
            .await;
        // One directory at a time: `remove_all` itself removes `jobs` files at once.
        for dir in dirs {
            let removed = self
                .fs
                .remove_all(&dir, jobs, HiddenData::Remove, |removal| {
                    self.count(removal)
                })
                .await;
            match removed {
                Err(ClientError::Refused {
                    refusal: Refusal::InUse,
                    ..
                }) => bail!(
                    "{dir} is an entry of the mount table: remove its contents with '{}/*', or the entry \
                     with `millpond mounts rm`",
                    dir.trim_end_matches('/')
                ),
                removed => removed?,
            }
        }
        Ok(())
    }

    /// Counts a removed or failed entry, and prints the error if there is one.
    fn count(&self, removal: Removal) {
        let mut counts = self.counts.lock();
        let count = match (&removal.result, removal.is_dir) {
            (Ok(()), true) => &mut counts.directories,
            (Ok(()), false) => &mut counts.files,
            (Err(error), _) => {
                let text = format!("{}: {error}", removal.path);
                // The progress line would otherwise overwrite the message.
                self.line.suspend(|| output::notice(printable(&text)));
                &mut counts.failed
            }
        };
        *count += 1;
        self.line
            .set_message(format!("{count}  {}", printable(&removal.path)));
    }
}

impl RemovalCounts {
    /// Adds the numbers of another removal.
    fn add(&mut self, other: &Self) {
        self.files += other.files;
        self.directories += other.directories;
        self.failed += other.failed;
    }
}
