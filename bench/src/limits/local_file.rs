//! Cases of a local file: in the page cache and on the disk.

use std::any::Any;
use std::cell::Cell;
use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::fs::statfs;

use super::case_group::{BYTES, LimitBench, LimitCase, READS};
use crate::measure::Sample;
use crate::record::{FigureProof, KernelCache};
use crate::scenario::Impossible;
use crate::workload::content::SeededContent;
use crate::workload::{
    Access, DataSource, FileInfo, FileTask, FileWork, ReadPattern, ReadShape, ReadWorkload,
    RunLength,
};

/// Reads of a file that is in the page cache.
pub(super) const PAGE_CACHE: &[LimitCase] = &[
    ("seq-1m-1job", BYTES),
    ("seq-1m-4jobs", BYTES),
    ("seq-128k-1job", BYTES),
    ("mmap-1job", BYTES),
    ("rand-4k-1job", READS),
    ("rand-4k-4jobs", READS),
];
/// Reads of a file that is not in the page cache.
pub(super) const DISK: &[LimitCase] = &[
    ("seq-1m-1job", BYTES),
    ("seq-1m-4jobs", BYTES),
    ("rand-4k-1job", READS),
    ("rand-4k-4jobs", READS),
];

/// Use of the page cache by the reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CacheUse {
    /// The file is in the page cache.
    Cached,
    /// The reads go through the page cache, from which the file was dropped.
    Buffered,
    /// The reads bypass the page cache.
    Direct,
}

/// A file on any file system, and the way in which it is read.
pub(super) struct FileBench {
    path: PathBuf,
    size: u64,
    cache: CacheUse,
    seed: u64,
    /// The result of the last drop of the kernel's pages.
    dropped: Cell<Option<KernelCache>>,
    /// The id of the process that serves the file system, and the value with which it ends.
    pub(super) server: Option<(u32, Box<dyn Any>)>,
    /// The file that this one is compared with.
    pub(super) backing: Option<Box<Self>>,
}

/// Numbers by which statfs(2) identifies file systems without a disk.
const TMPFS: u64 = 0x0102_1994;
const RAMFS: u64 = 0x8584_58f6;

impl FileBench {
    /// Verifies that the file `path` has `size` bytes of `content`. `seed` determines the order of random reads.
    pub(super) fn new(
        path: &Path,
        size: u64,
        content: SeededContent,
        cache: CacheUse,
        seed: u64,
    ) -> Result<Self> {
        content.verify(path, size)?;
        Ok(Self {
            path: path.to_owned(),
            size,
            cache,
            seed,
            dropped: Cell::default(),
            server: None,
            backing: None,
        })
    }

    /// Prepares a file of `size` bytes at `path`, and verifies it. An existing file is used as it is.
    ///
    /// # Errors
    /// [`Impossible`] if the file system has no disk, or cannot bypass the page cache as requested.
    pub(super) fn local(path: &Path, size: u64, cache: CacheUse, seed: u64) -> Result<Self> {
        let content = SeededContent::new(seed, size);
        if !path.exists() {
            content.write(path, size)?;
        }
        if cache != CacheUse::Cached {
            ensure_on_disk(path)?;
        }
        if cache == CacheUse::Direct {
            let mut options = OpenOptions::new();
            let direct = options.read(true).custom_flags(libc::O_DIRECT).open(path);
            direct.map_err(|error| {
                Impossible(format!(
                    "the file system of {} does not support O_DIRECT: {error}",
                    path.display()
                ))
            })?;
        }
        Self::new(path, size, content, cache, seed)
    }
}

/// Fails with [`Impossible`] if the file system of `path` keeps its files in memory.
fn ensure_on_disk(path: &Path) -> Result<()> {
    let stat = statfs(path)
        .with_context(|| format!("cannot identify the file system of {}", path.display()))?;
    // The type of the field differs between platforms.
    let kind = stat.f_type as u64 & 0xffff_ffff;
    if kind == TMPFS || kind == RAMFS {
        let why = format!(
            "{} is in memory, not on a disk: choose another --work-dir",
            path.display()
        );
        return Err(Impossible(why).into());
    }
    Ok(())
}

/// Returns the reads with a name like `seq-1m-4jobs`.
fn shape_named(name: &str) -> Option<ReadShape> {
    let short = ReadShape::new(ReadPattern::Sequential, 128 << 10, 1);
    let known = [
        ReadShape::SEQUENTIAL,
        ReadShape::MAPPED,
        ReadShape::RANDOM_4K,
        short,
    ];
    let mut all = known.into_iter().flat_map(|shape| [shape, shape.by(4)]);
    all.find(|shape| shape.name() == name)
}

impl LimitBench for FileBench {
    fn measure(&self, case: &str, duration: Duration) -> Result<Sample> {
        let root = DataSource::Dir("/".into());
        let file = FileInfo::single(&self.path.to_string_lossy(), self.size);
        let pids: Vec<_> = self.server.iter().map(|(pid, _)| *pid).collect();
        if case == "stat" {
            return FileWork::new(FileTask::Stat, &root, &file).run(Some(duration), &pids);
        }
        let mut shape = shape_named(case).context("no such reads")?;
        if self.cache == CacheUse::Direct {
            shape.access = Access::Direct;
        }
        let reads = ReadWorkload::new(&file, shape, self.seed);
        if self.cache != CacheUse::Buffered {
            return reads.run(&root, RunLength::Time(duration), &pids);
        }
        let (sample, dropped) = reads.run_dropped(&root, duration, &pids)?;
        self.dropped.set(dropped);
        Ok(sample)
    }

    fn limit(&self) -> Option<(&str, &dyn LimitBench)> {
        Some(("the backing file, read likewise", self.backing.as_deref()?))
    }

    fn proof(&self) -> FigureProof {
        FigureProof {
            kernel_cache: self.dropped.take(),
            ..FigureProof::verified(self.size)
        }
    }

    fn note(&self) -> Option<String> {
        let note = "caches below the file system (of the disk, of a hypervisor) were not dropped";
        (self.cache != CacheUse::Cached && self.server.is_none()).then(|| note.to_owned())
    }
}
