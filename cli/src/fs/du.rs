//! The command `millpond du`, which is also `millpond fs du`.

mod cached;

use crate::output::printable;
use futures::TryStreamExt;
use millpond_client::FileSystem;
use millpond_proto::change::is_below;
use serde::Serialize;

use super::glob;
use crate::connect::{ClusterArgs, StoreUriArgs};
use crate::output::{self, PrintArgs, human};

/// Sum up file sizes below a path, or show how much of it is cached
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond du --cached /data/train
  millpond du --cached hf://         # the cached models of the Hugging Face Hub
  millpond fs du /data
  millpond fs du -s --bytes /data/train
  millpond fs du / --uri s3://bucket/prefix -o json")]
pub(crate) struct DuArgs {
    /// Directories and files
    #[arg(default_value = "/", value_name = "PATH")]
    paths: Vec<String>,
    /// Show how much of each PATH is cached, in memory, on disk and on each node
    ///
    /// PATH may also be on a mount of this host.
    #[arg(long, conflicts_with_all = ["uri", "options"])]
    cached: bool,
    /// Print only the total of each PATH
    #[arg(short, long)]
    summarize: bool,
    /// Print sizes in bytes, not in KiB, MiB, …
    #[arg(short, long)]
    bytes: bool,
    #[command(flatten)]
    target: StoreUriArgs,
    #[command(flatten)]
    output: PrintArgs,
}

/// The size of everything below one directory, at any depth.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct DirectoryUsage {
    path: String,
    bytes: u64,
    files: u64,
    directories: u64,
}

/// Runs `millpond fs du`.
pub(crate) async fn run(args: DuArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    if args.cached {
        return cached::run(&args.paths, cluster, args.bytes, args.output).await;
    }
    let usage = glob::with_matches(&args.target, cluster, &args.paths, async |fs, paths| {
        let mut usage = Vec::new();
        for path in &paths {
            let rows = measure(fs, path).await?;
            // The total comes last, after the directories below it.
            let skipped = if args.summarize { rows.len() - 1 } else { 0 };
            usage.extend(rows.into_iter().skip(skipped));
        }
        Ok(usage)
    })
    .await?;
    if args.output.is_json() {
        return output::json(&usage);
    }
    for row in usage {
        let size = if args.bytes {
            row.bytes.to_string()
        } else {
            human(row.bytes)
        };
        output::line(format!(
            "{size:>12}  {:>9} files  {}",
            row.files,
            printable(&row.path)
        ))?;
    }
    Ok(())
}

/// Returns the sizes below `path`, the total last.
async fn measure(fs: &FileSystem, path: &str) -> anyhow::Result<Vec<DirectoryUsage>> {
    let (mut sums, mut entries) = (UsageWalk::new(path), fs.walk_in_order(path));
    while let Some((found, attr)) = entries.try_next().await? {
        if found != path || !attr.is_dir() {
            sums.add(&found, attr.is_dir(), attr.size);
        }
    }
    Ok(sums.finish())
}

/// Sums up a directory walk in which each directory comes before its contents.
struct UsageWalk {
    /// The directories between the root and the current position of the walk.
    open: Vec<DirectoryUsage>,
    /// The directories that the walk has left. Subdirectories come first.
    done: Vec<DirectoryUsage>,
}

impl UsageWalk {
    /// Begins a walk at the directory `root`.
    fn new(root: &str) -> Self {
        Self {
            open: vec![DirectoryUsage::new(root)],
            done: Vec::new(),
        }
    }

    /// Adds an entry of the walk.
    fn add(&mut self, path: &str, is_dir: bool, size: u64) {
        while self.open.len() > 1 && !self.open.last().is_some_and(|u| is_below(path, &u.path)) {
            self.close();
        }
        if is_dir {
            self.open.push(DirectoryUsage::new(path));
        } else if let Some(dir) = self.open.last_mut() {
            dir.files += 1;
            dir.bytes += size;
        }
    }

    /// Ends the deepest open directory, and adds its sums to its parent's.
    fn close(&mut self) {
        let Some(left) = self.open.pop() else { return };
        if let Some(parent) = self.open.last_mut() {
            parent.bytes += left.bytes;
            parent.files += left.files;
            parent.directories += left.directories + 1;
        }
        self.done.push(left);
    }

    /// Returns all directories, the root last.
    fn finish(mut self) -> Vec<DirectoryUsage> {
        while !self.open.is_empty() {
            self.close();
        }
        self.done
    }
}

impl DirectoryUsage {
    /// Returns the size of an empty directory.
    fn new(path: &str) -> Self {
        Self {
            path: path.to_owned(),
            bytes: 0,
            files: 0,
            directories: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_counts_everything_below_it() {
        let mut sums = UsageWalk::new("/d");
        for (path, is_dir, size) in [
            ("/d/a", true, 0),
            ("/d/a/1", false, 10),
            ("/d/a/b", true, 0),
            ("/d/a/b/2", false, 5),
            ("/d/ab", false, 1),
            ("/d/c", true, 0),
        ] {
            sums.add(path, is_dir, size);
        }
        let rows: Vec<_> = sums
            .finish()
            .into_iter()
            .map(|u| (u.path, u.bytes, u.files, u.directories))
            .collect();
        let row = |path: &str, bytes, files, dirs| (path.to_owned(), bytes, files, dirs);
        let expected = [
            row("/d/a/b", 5, 1, 0),
            row("/d/a", 15, 2, 1),
            row("/d/c", 0, 0, 0),
            row("/d", 16, 3, 3),
        ];
        assert_eq!(rows, expected);
    }
}
