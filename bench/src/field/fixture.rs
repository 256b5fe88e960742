//! The files, in a local directory and in a store, and their mounts.

use std::any::Any;
use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use millpond_process::Size;
use millpond_s3_fixture::{Content, FixtureConfig, Object, Precondition, S3Fixture};
use parking_lot::Mutex;

use super::{FieldArgs, MIB, Setup};
use crate::cluster::{ClusterSpec, MEMORY_BESIDE_LIMIT, StoreMount, peak_rss};
use crate::scenario::Context;
use crate::workload::{FileInfo, SeededFiles, pages};

/// Name of the bucket with the files.
pub(super) const BUCKET: &str = "field";
/// Number of directories with small files.
const DIRS: usize = 20;
/// Size of a small file in bytes.
const SMALL: u64 = 128 << 10;
/// Memory of the mounts that cannot hold all data in it.
const LITTLE: Size = Size::mib(256);
/// Time for which mounts trust attributes, as users would set it for reading datasets.
pub(super) const TTL: [&str; 2] = ["--metadata-ttl", "10m"];

/// Files, store and settings that all mounts share.
pub(super) struct FieldFixture<'a> {
    pub(super) context: &'a Context,
    pub(super) data: SeededFiles,
    large: Vec<PathBuf>,
    small: Vec<FileInfo>,
    pub(super) store: S3Fixture,
    could_not_drop: Mutex<Option<String>>,
}

impl<'a> FieldFixture<'a> {
    /// Writes the files to a local directory and to a store.
    ///
    /// # Errors
    /// If they cannot be written.
    pub(super) fn new(context: &'a Context, args: &FieldArgs) -> Result<Self> {
        let usual = Size::mib(context.pick(256, 64));
        let size = args.size.unwrap_or(usual).bytes();
        // A comparison of products reads one large file, and small ones from a slow store too.
        let (large, small) = match args.peers {
            true => (1, context.pick(400, 100)),
            false => (4, context.pick(2000, 400)),
        };
        let count = args.files.unwrap_or(small);
        context.step("writing the data");
        let large: Vec<FileInfo> = (0..large)
            .map(|number| FileInfo {
                path: format!("big/f{number}.bin"),
                size,
            })
            .collect();
        let small: Vec<FileInfo> = (0..count)
            .map(|number| FileInfo {
                path: format!(
                    "small/d{:02}/s{number:05}.bin",
                    number * DIRS.min(count) / count
                ),
                size: SMALL,
            })
            .collect();
        let files: Arc<[FileInfo]> = large.iter().chain(&small).cloned().collect();
        let data = SeededFiles::write(&context.new_dir("field")?, files, context.seed)?;
        let store = context
            .runtime
            .block_on(S3Fixture::start_with(FixtureConfig {
                // `curl` does not sign its requests. Other products do, and this server then has to check them.
                anonymous: !args.peers,
                ..FixtureConfig::default()
            }));
        // In memory, so that no GET has to compute them.
        data.clone().in_memory().put(&store, BUCKET, "");
        if args.peers {
            // Recent versions of s3fs show only directories that have an object of their own, and earlier ones tell it
            // from a file by its type.
            for dir in parents(data.files()) {
                let marker = Object::new(Content::Bytes(Bytes::new()), HashMap::new())
                    .with_content_type(Some("application/x-directory".to_owned()));
                let key = format!("{dir}/");
                let stored = store
                    .backend()
                    .put(BUCKET, &key, marker, &Precondition::Always);
                stored.map_err(|error| anyhow::anyhow!("cannot store {key}: {error:?}"))?;
            }
        }
        Ok(Self {
            context,
            large: large.into_iter().map(|info| info.path.into()).collect(),
            small,
            data,
            store,
            could_not_drop: Mutex::default(),
        })
    }

    /// Returns the total size of all files in bytes.
    pub(super) fn total_size(&self) -> u64 {
        self.data.files().iter().map(|info| info.size).sum()
    }

    /// Returns the size that caches need for all files.
    pub(super) fn ample_cache(&self) -> Size {
        let total = self.total_size();
        Size::mib((total + total / 4) / MIB + 64)
    }

    /// Returns the paths of the large files below `root`.
    pub(super) fn large(&self, root: &Path) -> Vec<PathBuf> {
        self.large.iter().map(|path| root.join(path)).collect()
    }

    /// Returns the small files.
    pub(super) fn small(&self) -> &[FileInfo] {
        &self.small
    }

    /// Returns the URLs of the large files in the store.
    pub(super) fn large_urls(&self) -> Vec<String> {
        self.urls(&self.data.files()[..self.large.len()])
    }

    /// Returns the URLs of the small files in the store.
    pub(super) fn small_urls(&self) -> Vec<String> {
        self.urls(&self.small)
    }

    /// Returns the URLs of `files` in the store.
    fn urls(&self, files: &[FileInfo]) -> Vec<String> {
        let endpoint = self.store.endpoint();
        let url = |info: &FileInfo| format!("{endpoint}/{BUCKET}/{}", info.path);
        files.iter().map(url).collect()
    }

    /// Makes the kernel drop all its pages, dentries and inodes. A failure is only recorded for
    /// [`could_not_drop`](Self::could_not_drop).
    pub(super) fn drop_caches(&self) {
        self.context.step("dropping the page cache");
        if let Err(error) = pages::drop_system_caches() {
            self.could_not_drop
                .lock()
                .get_or_insert(format!("{error:#}"));
        }
    }

    /// Returns the message of the first failure of [`drop_caches`](Self::drop_caches), or `None` if there was none.
    pub(super) fn could_not_drop(&self) -> Option<String> {
        self.could_not_drop.lock().clone()
    }

    /// Starts a new mount that has read nothing yet, with a new cluster if `setup` needs one.
    ///
    /// # Errors
    /// If a process does not start.
    pub(super) fn mount(&self, setup: Setup) -> Result<FieldMount> {
        let uri = format!("s3://{BUCKET}");
        let ample = self.ample_cache();
        // Without credentials, like curl, because the store accepts requests without signatures.
        let mut options = self.store.options();
        options.retain(|key, _| !key.contains("key"));
        options.insert("credentials".to_owned(), "anonymous".to_owned());
        let memory = match setup {
            Setup::Memory => ample,
            Setup::Disk | Setup::Cluster => LITTLE,
        };
        let memory = Size(memory.bytes() + millpond::MEMORY_BESIDE_DATA.bytes());
        let cache = tempfile::tempdir_in(self.context.dir())?;
        let dir = cache.path().join("tier");
        let (dir, limit, capacity) = (dir.to_string_lossy(), memory.to_string(), ample.to_string());
        let mut flags = [&TTL, &["--read-only", "--memory-limit", &limit][..]].concat();
        if setup == Setup::Disk {
            flags.extend(["--cache-dir", &dir, "--cache-size", &capacity]);
        }
        let spec = ClusterSpec::measured(3, Size::mib(ample.bytes() / MIB / 2));
        let cluster = (setup == Setup::Cluster).then_some(spec);
        let mount = StoreMount::start(self.context, (&uri, &options), cluster, &flags)?;
        Ok(FieldMount::of_millpond(mount, memory, cache))
    }
}

/// Returns all directories that `files` are in, without the root.
fn parents(files: &[FileInfo]) -> BTreeSet<&str> {
    let mut dirs = BTreeSet::new();
    for info in files {
        let slashes = info.path.match_indices('/');
        dirs.extend(slashes.map(|(at, _)| &info.path[..at]));
    }
    dirs
}

/// A mount, with everything that serves it.
pub(super) struct FieldMount {
    /// Directory in the mount that contains the files.
    pub(super) root: PathBuf,
    /// Ids of the processes whose memory is that of the mount.
    pub(super) mount: Vec<u32>,
    /// Ids of the further processes that serve the mount.
    pub(super) cluster: Vec<u32>,
    /// Memory limit of the mount in bytes.
    pub(super) limit: u64,
    /// Ends the processes, unmounts and removes caches when it is dropped.
    pub(super) _server: Box<dyn Any>,
}

impl FieldMount {
    /// Describes a mount by Millpond with the memory limit `limit`. The directory `cache` is removed with it.
    pub(super) fn of_millpond(mount: StoreMount, limit: Size, cache: tempfile::TempDir) -> Self {
        Self {
            root: mount.root.clone(),
            mount: vec![mount.process.pid()],
            cluster: mount.cluster.iter().flat_map(|it| it.pids()).collect(),
            limit: limit.bytes(),
            _server: Box::new((mount, cache)),
        }
    }

    /// Returns the ids of all processes that serve the mount.
    pub(super) fn pids(&self) -> Vec<u32> {
        [&self.cluster[..], &self.mount].concat()
    }

    /// Returns the peak memory of the mount's processes.
    ///
    /// # Errors
    /// If one of them has ended.
    pub(super) fn memory(&self) -> Result<PeakMemory> {
        let peaks = self.mount.iter().map(|pid| peak_rss(*pid));
        let bytes = peaks.sum::<Result<u64>>().context("the mount ended")?;
        let allowed = self.limit + MEMORY_BESIDE_LIMIT;
        Ok(PeakMemory { bytes, allowed })
    }
}

/// The peak of a mount's resident memory.
#[derive(Debug, Clone, Copy)]
pub(super) struct PeakMemory {
    pub(super) bytes: u64,
    /// Memory in bytes that the limit of the mount allows.
    pub(super) allowed: u64,
}
