//! Flags of `millpond-bench small-files`.

use std::path::PathBuf;

use clap::Args;
use millpond_process::{Size, UsageError};

use crate::scenario::CommonArgs;

/// Maximum number of threads.
const MAX_WORKERS: usize = 1024;
/// Maximum number of files that are created.
const MAX_FILES: usize = 10_000_000;
/// Maximum size in bytes of a file that counts as small.
const MAX_SIZE: u64 = 64 << 20;

const EXAMPLES: &str = "\
Examples:
  2,000 files of 128 KiB in 20 directories, on a mount of its own:
    millpond-bench small-files
  More and smaller ones, through the nodes of a cluster:
    millpond-bench small-files --files 20000 --size 4KiB --dirs 200 --nodes 3
  Whatever is on another product's mount:
    millpond-bench small-files --dir /mnt/other --workers 1,8,32";

/// List, stat and read many small files, in turn with the same files on the local file system. Without --dir, the files
/// are on a mount of their own, through which they are also written, in turn with as many PUTs.
#[derive(Debug, Clone, Args)]
#[command(after_help = EXAMPLES)]
pub struct SmallFilesArgs {
    #[command(flatten)]
    #[allow(missing_docs, reason = "flags of their own")]
    pub common: CommonArgs,
    /// Directory whose files are read: a mount of any product, or a local directory
    #[arg(long, value_name = "DIR", conflicts_with_all = ["files", "size", "dirs", "nodes"])]
    pub dir: Option<PathBuf>,
    /// Number of files [default: 2000, with --quick 600]
    #[arg(long, value_name = "N")]
    pub files: Option<usize>,
    /// Bytes of each file
    #[arg(long, value_name = "SIZE", default_value = "128KiB")]
    pub size: Size,
    /// Number of directories that contain them [default: one for 100 files]
    #[arg(long, value_name = "N")]
    pub dirs: Option<usize>,
    /// Number of reading threads; several are measured one after the other [default: 1,8,32]
    #[arg(long, value_name = "N,…", value_delimiter = ',')]
    pub workers: Vec<usize>,
    /// Mount a cluster of this many cache nodes instead of the store itself; case names then begin with `cluster`
    /// instead of `fuse`
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub nodes: usize,
}

impl SmallFilesArgs {
    /// Refuses values that the parser accepts but that make no sense.
    ///
    /// # Errors
    /// [`UsageError`] that names the flag.
    pub(super) fn validate(&self) -> Result<(), UsageError> {
        let wrong = |message: String| Err(UsageError::new(message));
        if let Some(dir) = &self.dir
            && !dir.is_dir()
        {
            return wrong(format!("{} is not a directory", dir.display()));
        }
        if let Some(files) = self.files.filter(|files| !(1..=MAX_FILES).contains(files)) {
            return wrong(format!("--files {files} is not in 1..={MAX_FILES}"));
        }
        if !(1..=MAX_SIZE).contains(&self.size.bytes()) {
            return wrong(format!("--size {} is not in 1B..=64MiB", self.size));
        }
        if self.dirs == Some(0) {
            return wrong("--dirs must be at least 1".to_owned());
        }
        let workers = self.workers.iter().find(|n| !(1..=MAX_WORKERS).contains(n));
        if let Some(workers) = workers {
            return wrong(format!("--workers {workers} is not in 1..={MAX_WORKERS}"));
        }
        if self.nodes > 64 {
            return wrong(format!("--nodes {} is more than 64", self.nodes));
        }
        Ok(())
    }

    /// Returns the numbers of reading threads to measure.
    pub(super) fn workers(&self) -> &[usize] {
        match &*self.workers {
            [] => &[1, 8, 32],
            given => given,
        }
    }
}
