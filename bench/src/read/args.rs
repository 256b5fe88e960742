//! Flags of `millpond-bench read`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::{ArgGroup, Args};
use millpond_process::{Size, UsageError};

use crate::scenario::{CommonArgs, key_value};
use crate::workload::{Access, ReadPattern, ReadShape};

/// Maximum number of reading threads.
const MAX_JOBS: usize = 1024;
/// Default size of a single read.
const DEFAULT_BLOCK: Size = Size::mib(1);
/// Maximum size of a single read in bytes.
const MAX_BLOCK: u64 = 1 << 30;

const EXAMPLES: &str = "\
Examples:
  Another product's mount, in three orders by one reader and by four:
    millpond-bench read --dir /mnt/other --pattern sequential,random,strided --jobs 1,4
  The same cold, every byte compared with the source:
    millpond-bench read --dir /mnt/other --cold --verify-against /srv/source
  A store through the client library, without a mount:
    millpond-bench read --uri s3://bucket/prefix --option region=eu-central-1
  A running cluster, through a mount of its own:
    millpond-bench read --coordinator coord:7000 --path /data --mount";

/// Read a directory, a store or a cluster, in turn with the same reads of local files.
#[derive(Debug, Clone, Args)]
#[command(after_help = EXAMPLES)]
#[command(group = ArgGroup::new("target").args(["dir", "uri", "coordinator"]).required(true))]
pub struct ReadArgs {
    #[command(flatten)]
    #[allow(missing_docs, reason = "flags of their own")]
    pub common: CommonArgs,
    /// Directory to read: a mount of any product, or a local directory
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Store to read through the client library, without a mount
    #[arg(long, value_name = "URI")]
    pub uri: Option<String>,
    /// Option of the store; may be repeated
    #[arg(long = "option", value_name = "KEY=VALUE", requires = "uri", value_parser = key_value)]
    pub options: Vec<(String, String)>,
    /// Running cluster to read through the client library
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',')]
    pub coordinator: Vec<String>,
    /// Path in the cluster's namespace [default: /]
    #[arg(long, value_name = "PATH", requires = "coordinator")]
    pub path: Option<String>,
    /// Read the cluster through a mount of its own instead of the library
    #[arg(long, requires = "coordinator")]
    pub mount: bool,
    /// Memory of the client library or of the mount [default: 256MiB]
    #[arg(long, value_name = "SIZE")]
    pub memory: Option<Size>,
    /// Order of the reads; several are measured one after the other [default: sequential]
    #[arg(long, value_enum, value_name = "ORDER,…", value_delimiter = ',')]
    pub pattern: Vec<ReadPattern>,
    /// Bytes of one read; several are measured one after the other [default: 1MiB]
    #[arg(long, value_name = "SIZE,…", value_delimiter = ',')]
    pub block_size: Vec<Size>,
    /// Number of reading threads; several are measured one after the other [default: 1]
    #[arg(long, value_name = "N,…", value_delimiter = ',')]
    pub jobs: Vec<usize>,
    /// Blocks from one strided read to the next [default: 16]
    #[arg(long, value_name = "N")]
    pub stride: Option<u64>,
    /// Copy from mappings of the files instead of reading them; an error of the file system then ends this program with
    /// SIGBUS
    #[arg(long)]
    pub mmap: bool,
    /// Drop caches before each run; a run is then one pass over the data
    #[arg(long, conflicts_with = "warm")]
    pub cold: bool,
    /// Read everything once before the runs [the default]
    #[arg(long)]
    pub warm: bool,
    /// With --cold: also drop the page cache of the whole machine (root only)
    #[arg(long, requires = "cold")]
    pub drop_caches: bool,
    /// Make each run one pass over the data, however long it takes [default with --cold]
    #[arg(long)]
    pub pass: bool,
    /// Compare every byte with the files of this directory, after the runs
    #[arg(long, value_name = "DIR")]
    pub verify_against: Option<PathBuf>,
}

/// The kind of target that the user names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TargetKind {
    Dir,
    Uri,
    Cluster,
}

impl ReadArgs {
    /// Returns the kind of target that the user names.
    pub(super) const fn target(&self) -> TargetKind {
        if self.dir.is_some() {
            TargetKind::Dir
        } else if self.uri.is_some() {
            TargetKind::Uri
        } else {
            TargetKind::Cluster
        }
    }

    /// Refuses values that the parser accepts but that make no sense.
    ///
    /// # Errors
    /// [`UsageError`] that names the flag.
    pub(super) fn validate(&self) -> Result<(), UsageError> {
        let wrong = |message: String| Err(UsageError::new(message));
        for size in &self.block_size {
            if !(1..=MAX_BLOCK).contains(&size.bytes()) {
                return wrong(format!("--block-size {size} is not in 1B..=1GiB"));
            }
        }
        if let Some(jobs) = self.jobs.iter().find(|jobs| !(1..=MAX_JOBS).contains(jobs)) {
            return wrong(format!("--jobs {jobs} is not in 1..={MAX_JOBS}"));
        }
        if self.stride == Some(0) {
            return wrong("--stride must be at least 1".to_owned());
        }
        if self.mmap && !(self.dir.is_some() || self.mount) {
            return wrong(
                "--mmap needs files to map; read a directory with --dir, or a cluster with --mount"
                    .to_owned(),
            );
        }
        if self.drop_caches && !nix::unistd::geteuid().is_root() {
            return wrong(
                "--drop-caches needs root; without it --cold drops the pages of the files that \
                 are read"
                    .to_owned(),
            );
        }
        // Clap does not enforce `requires` if the required flag conflicts with another given one.
        if self.uri.is_none() && !self.options.is_empty() {
            return wrong("--option needs --uri".to_owned());
        }
        if self.coordinator.is_empty() && (self.path.is_some() || self.mount) {
            return wrong("--path and --mount need --coordinator".to_owned());
        }
        for dir in [&self.dir, &self.verify_against].into_iter().flatten() {
            if !dir.is_dir() {
                return wrong(format!("{} is not a directory", dir.display()));
            }
        }
        Ok(())
    }

    /// Returns all combinations of the orders, sizes and numbers of jobs that the user names.
    pub(super) fn shapes(&self) -> Vec<ReadShape> {
        let patterns: &[ReadPattern] = match &*self.pattern {
            [] => &[ReadPattern::Sequential],
            given => given,
        };
        let sizes: &[Size] = match &*self.block_size {
            [] => &[DEFAULT_BLOCK],
            given => given,
        };
        let jobs: &[usize] = match &*self.jobs {
            [] => &[1],
            given => given,
        };
        let access = if self.mmap {
            Access::Mapped
        } else {
            Access::Buffered
        };
        let mut shapes = Vec::new();
        for pattern in patterns {
            for size in sizes {
                for jobs in jobs {
                    shapes.push(ReadShape::new(*pattern, size.bytes(), *jobs).with(access));
                }
            }
        }
        shapes
    }

    /// Returns the options of the store that the user names.
    pub(super) fn ufs_options(&self) -> BTreeMap<String, String> {
        self.options.iter().cloned().collect()
    }

    /// Returns the memory of the client library or of the mount.
    pub(super) fn memory(&self) -> Size {
        self.memory.unwrap_or(Size::mib(256))
    }
}
