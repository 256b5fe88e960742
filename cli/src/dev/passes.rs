//! Parallel reading of the dataset, with every byte checked.

use std::fs::File;
use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use anyhow::{Context, bail};
use indicatif::{ProgressBar, ProgressStyle};
use millpond_client::{FileHandle, FileSystem};
use millpond_proto::checksum::crc32c;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::report::{PassFigures, PassSources};
use super::source::{READ_SIZE, SourceFile};

/// Number of problems that the report describes.
const MAX_PROBLEMS: usize = 10;

/// The way in which files are read.
#[derive(Debug, Clone)]
pub(crate) enum ReadAccess {
    /// As files below this directory of the mount.
    Mount(PathBuf),
    /// Through the client library, below this path of the namespace.
    Library(FileSystem, String),
}

/// The files that each pass reads, and everything needed to read them.
#[derive(Debug)]
pub(crate) struct DevWorkload {
    pub(crate) fs: FileSystem,
    pub(crate) access: ReadAccess,
    pub(crate) files: Vec<SourceFile>,
    /// The source's checksums of each of `files`.
    pub(crate) checksums: Vec<Vec<u32>>,
    pub(crate) readers: usize,
    pub(crate) stop: CancellationToken,
}

impl DevWorkload {
    /// Returns the size of all files together, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.size).sum()
    }

    /// Reads all files once. Runs `midway` in parallel after a quarter of the bytes.
    ///
    /// # Errors
    /// If the pass was interrupted, or `midway` failed. Problems with files are only counted.
    pub(crate) async fn pass(
        self: &Arc<Self>,
        name: &'static str,
        midway: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<PassFigures> {
        let before = self.fs.sources();
        let progress = Arc::new(PassProgress::new(name, self.bytes())?);
        let started = Instant::now();
        let reading = self.read_all(&progress);
        let midway = async {
            progress.quarter.notified().await;
            midway.await
        };
        let (results, midway) = tokio::join!(reading, midway);
        midway?;
        let mut pass = results?;
        pass.seconds = started.elapsed().as_secs_f64();
        progress.bar.finish_and_clear();
        if self.stop.is_cancelled() {
            bail!("interrupted");
        }
        pass.sources = PassSources::between(&before, &self.fs.sources(), pass.bytes);
        Ok(pass)
    }

    /// Drops the dataset from the kernel's page cache, so that the next read reaches the mount.
    pub(crate) async fn drop_page_cache(self: &Arc<Self>) -> anyhow::Result<()> {
        let workload = Arc::clone(self);
        let drop_all = move || {
            let ReadAccess::Mount(dir) = &workload.access else {
                return Ok(());
            };
            for file in &workload.files {
                let path = dir.join(&file.path);
                let cannot = || format!("cannot drop the page cache of {}", path.display());
                let file = File::open(&path).with_context(cannot)?;
                // Unlike /proc/sys/vm/drop_caches, this needs no root and leaves the pages of other files alone.
                let advice = PosixFadviseAdvice::POSIX_FADV_DONTNEED;
                posix_fadvise(&file, 0, 0, advice).with_context(cannot)?;
            }
            Ok(())
        };
        tokio::task::spawn_blocking(drop_all).await?
    }

    /// Runs all readers, and adds up their results.
    async fn read_all(
        self: &Arc<Self>,
        progress: &Arc<PassProgress>,
    ) -> anyhow::Result<PassFigures> {
        let next = Arc::new(AtomicUsize::new(0));
        let mut readers = JoinSet::new();
        for _ in 0..self.readers {
            let (workload, next, progress) =
                (Arc::clone(self), Arc::clone(&next), Arc::clone(progress));
            let runtime = Handle::current();
            readers.spawn_blocking(move || workload.reader(&next, &progress, &runtime));
        }
        let mut results = PassFigures::default();
        while let Some(reader) = readers.join_next().await {
            results.add(reader?);
        }
        // With unreadable files, a quarter of the bytes may never come. `midway` must not wait for it.
        progress.quarter.notify_one();
        Ok(results)
    }

    /// Reads files until none is left. Blocks, so it needs a thread of its own.
    fn reader(&self, next: &AtomicUsize, progress: &PassProgress, runtime: &Handle) -> PassFigures {
        let mut results = PassFigures::default();
        let mut buffer = vec![0; READ_SIZE];
        while !self.stop.is_cancelled() {
            let index = next.fetch_add(1, Ordering::Relaxed);
            let Some(file) = self.files.get(index) else {
                break;
            };
            match self.check(index, &mut buffer, &mut results.bytes, progress, runtime) {
                Ok(None) => {}
                Ok(Some(at)) => {
                    results.mismatches += 1;
                    results.add_problem(format!(
                        "{}: differs from the source in the MiB from byte {at}",
                        file.path
                    ));
                }
                Err(_) if self.stop.is_cancelled() => {}
                Err(error) => {
                    results.errors += 1;
                    let error = millpond_process::run::chain(&error);
                    results.add_problem(format!("{}: {error}", file.path));
                }
            }
        }
        results
    }

    /// Reads the file with `index` to its end. Returns the offset of the first piece whose checksum is not the
    /// source's, or `None` if all are.
    fn check(
        &self,
        index: usize,
        buffer: &mut [u8],
        bytes: &mut u64,
        progress: &PassProgress,
        runtime: &Handle,
    ) -> anyhow::Result<Option<u64>> {
        let mut opened = self.access.open(&self.files[index].path, runtime)?;
        let mut expected = self.checksums[index].iter();
        let (mut at, mut wrong) = (0, None);
        loop {
            if self.stop.is_cancelled() {
                bail!("interrupted");
            }
            let read = opened.read(at, buffer, runtime)?;
            // After a difference, the rest of the file is still read, so that the figures cover whole files.
            if expected.next().copied() != (read > 0).then(|| crc32c(&buffer[..read])) {
                wrong.get_or_insert(at);
            }
            if read == 0 {
                return Ok(wrong);
            }
            *bytes += read as u64;
            progress.add(read as u64);
            at += read as u64;
        }
    }
}

impl ReadAccess {
    /// Opens a file of the dataset.
    fn open(&self, path: &str, runtime: &Handle) -> anyhow::Result<OpenDatasetFile> {
        match self {
            Self::Mount(dir) => Ok(OpenDatasetFile::File(File::open(dir.join(path))?)),
            Self::Library(fs, root) => {
                let path = format!("{root}/{path}");
                Ok(OpenDatasetFile::Handle(runtime.block_on(fs.open(&path))?))
            }
        }
    }
}

/// A file that is open through the mount or the client library.
enum OpenDatasetFile {
    File(File),
    Handle(Arc<FileHandle>),
}

impl OpenDatasetFile {
    /// Reads the next bytes, which begin at the offset `at`. Returns their number, which is below
    /// [`READ_SIZE`] only at the end of the file.
    fn read(&mut self, at: u64, buffer: &mut [u8], runtime: &Handle) -> anyhow::Result<usize> {
        match self {
            Self::File(file) => Ok(file.read(buffer)?),
            Self::Handle(handle) => {
                // Data in memory needs no task on the runtime.
                let data = match handle.try_read(at, READ_SIZE as u32) {
                    Some(data) => data,
                    None => runtime.block_on(handle.read(at, READ_SIZE as u32))?,
                };
                buffer[..data.len()].copy_from_slice(&data);
                Ok(data.len())
            }
        }
    }
}

impl PassFigures {
    /// Adds the description of a problem, unless there are enough.
    fn add_problem(&mut self, problem: String) {
        if self.problems.len() < MAX_PROBLEMS {
            self.problems.push(problem);
        }
    }

    /// Adds the results of another reader.
    fn add(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.errors += other.errors;
        self.mismatches += other.mismatches;
        other
            .problems
            .into_iter()
            .for_each(|problem| self.add_problem(problem));
    }
}

/// The progress of a pass: a bar on the terminal, and a notification after a quarter of the bytes.
struct PassProgress {
    bar: ProgressBar,
    done: AtomicU64,
    quarter_at: u64,
    quarter: Notify,
}

impl PassProgress {
    /// Shows a progress bar for `total` bytes.
    fn new(name: &'static str, total: u64) -> anyhow::Result<Self> {
        let style = "{msg:>10} {bar:40} {binary_bytes}/{binary_total_bytes} {binary_bytes_per_sec}";
        let bar = ProgressBar::new(total).with_style(ProgressStyle::with_template(style)?);
        Ok(Self {
            bar: bar.with_message(name),
            done: AtomicU64::new(0),
            quarter_at: total / 4,
            quarter: Notify::new(),
        })
    }

    /// Counts `bytes` more bytes.
    fn add(&self, bytes: u64) {
        let before = self.done.fetch_add(bytes, Ordering::Relaxed);
        // Each thread gets another value of `before`, so exactly one of them sees that the quarter is reached.
        if before < self.quarter_at && before + bytes >= self.quarter_at {
            self.quarter.notify_one();
        }
        self.bar.inc(bytes);
    }
}
