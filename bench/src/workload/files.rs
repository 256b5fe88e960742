//! Work on whole files, by threads that each take one file or directory at a time.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::TryStreamExt as _;
use millpond_client::{FileHandle, FileSystem};

use super::{DataSource, FileInfo, SeededFiles, ShuffledOrder, tree};
use crate::measure::Sample;
use crate::workload::workers::{Done, WorkerStep, run_threads};

/// Most bytes of one read.
const READ: u32 = 1 << 20;
/// Number of attempts to open a file through the library.
const OPEN_ATTEMPTS: usize = 20;

/// The operation on each file or directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileTask {
    /// `stat` of each file by its full path.
    Stat,
    /// Opening and closing of each file.
    Open,
    /// Listing of each directory, with the attributes of each entry. Each entry counts as an operation.
    LongList,
    /// Reading of each file from open to close.
    Read,
}

/// The order in which the workers visit the files.
#[derive(Debug, Clone)]
pub(crate) enum FileOrder {
    /// Each worker has a range of its own, in order.
    Ranges,
    /// Each of n workers has each n-th file of a random order with this seed. Each pass has another order.
    Shuffled(u64),
    /// Each worker takes the next of these indexes when it has finished a file. There is only one pass.
    Queue(Arc<[u32]>),
}

/// A task with the files or directories that each run visits.
#[derive(Debug)]
pub(crate) struct FileWork<'a> {
    task: FileTask,
    source: DataSource,
    /// Paths of the files or directories, with the size that each file must have.
    items: Vec<(PathBuf, u64)>,
    order: FileOrder,
    workers: usize,
    expected: Option<&'a SeededFiles>,
}

impl<'a> FileWork<'a> {
    /// Creates the work that performs `task` on `files` of `source`, or on their directories, by one thread in order.
    pub(crate) fn new(task: FileTask, source: &DataSource, files: &[FileInfo]) -> Self {
        let items = if task == FileTask::LongList {
            let dirs = tree::dirs(files).into_iter();
            dirs.map(|dir| (source.path(&dir), 0)).collect()
        } else {
            let item = |info: &FileInfo| (source.path(&info.path), info.size);
            files.iter().map(item).collect()
        };
        Self {
            task,
            source: source.clone(),
            items,
            order: FileOrder::Ranges,
            workers: 1,
            expected: None,
        }
    }

    /// Creates the work that reads `data` from `source`, and fails for wrong bytes. The comparison is part of the
    /// measured time.
    pub(crate) fn verified_reads(source: &DataSource, data: &'a SeededFiles) -> Self {
        Self {
            expected: Some(data),
            ..Self::new(FileTask::Read, source, data.files())
        }
    }

    /// Sets the number of threads.
    pub(crate) fn workers(self, workers: usize) -> Self {
        Self { workers, ..self }
    }

    /// Sets the order of the files.
    pub(crate) fn order(self, order: FileOrder) -> Self {
        Self { order, ..self }
    }

    /// Performs the task on all items again and again for `time`, or exactly once if that is `None`. The sample counts
    /// failures of single files, and includes the CPU time of the processes `others`.
    ///
    /// # Errors
    /// Fails when interrupted.
    pub(crate) fn run(&self, time: Option<Duration>, others: &[u32]) -> Result<Sample> {
        run_threads(self.steps(time.is_some()), time, others)
    }

    /// Performs the task on all items once, and fails if it does for one.
    pub(crate) fn pass(&self, others: &[u32]) -> Result<Sample> {
        self.run(None, others)?.without_errors()
    }

    /// Returns the step of each worker. If it `repeats`, it starts over after its last item.
    pub(crate) fn steps(&self, repeats: bool) -> Vec<WorkerStep<'_, Done>> {
        let next = Arc::default();
        let step = |worker| -> WorkerStep<'_, Done> {
            let (mut share, mut buffer) = (self.share(worker, repeats, &next), Vec::new());
            Box::new(move || {
                let perform = |item: usize| {
                    let done = self.perform(item, &mut buffer);
                    done.with_context(|| self.items[item].0.display().to_string())
                };
                share.next().map(perform).transpose()
            })
        };
        (0..self.workers).map(step).collect()
    }

    /// Returns the indexes of the items that `worker` visits. All workers share `next`, their position in a queue.
    fn share(
        &self,
        worker: usize,
        repeats: bool,
        next: &Arc<AtomicUsize>,
    ) -> Box<dyn Iterator<Item = usize> + Send + '_> {
        let (items, workers) = (self.items.len(), self.workers);
        // A worker without items would repeat nothing without end.
        let rounds = |has_items: bool| 0..if repeats && has_items { u64::MAX } else { 1 };
        match &self.order {
            FileOrder::Ranges => {
                let range = items * worker / workers..items * (worker + 1) / workers;
                Box::new(rounds(!range.is_empty()).flat_map(move |_| range.clone()))
            }
            FileOrder::Shuffled(seed) => Box::new(rounds(worker < items).flat_map(move |round| {
                let order = ShuffledOrder::new(items as u64, seed.wrapping_add(round));
                let mine = (worker..items).step_by(workers);
                mine.map(move |at| order.get(at as u64) as usize)
            })),
            FileOrder::Queue(queue) => {
                let next = Arc::clone(next);
                let take = move || Some(*queue.get(next.fetch_add(1, Ordering::Relaxed))? as usize);
                Box::new(std::iter::from_fn(take))
            }
        }
    }

    /// Performs the task on one item.
    fn perform(&self, item: usize, buffer: &mut Vec<u8>) -> Result<Done> {
        let path = &self.items[item].0;
        match &self.source {
            DataSource::Dir(_) => self.perform_by_calls(item, path, buffer),
            DataSource::Library(library) => {
                let path = path.to_string_lossy();
                let performing = self.perform_by_library(item, &path, &library.filesystem);
                library.runtime.block_on(performing)
            }
        }
    }

    fn perform_by_calls(&self, item: usize, path: &Path, buffer: &mut Vec<u8>) -> Result<Done> {
        let (mut ops, mut bytes) = (1, 0);
        match self.task {
            FileTask::Stat => self.check_size(item, fs::metadata(path)?.len())?,
            FileTask::Open => drop(File::open(path)?),
            FileTask::LongList => {
                let entries = fs::read_dir(path)?.map(|entry| entry?.metadata().map(|_| 1));
                ops = entries.sum::<std::io::Result<u64>>()?;
            }
            FileTask::Read => {
                // A read into an empty buffer returns 0, as at the end of the file.
                buffer.resize(self.items[item].1.clamp(1, READ.into()) as usize, 0);
                let mut file = File::open(path)?;
                while let len @ 1.. = file.read(buffer)? {
                    self.check_bytes(item, bytes, &buffer[..len])?;
                    bytes += len as u64;
                }
                self.check_size(item, bytes)?;
            }
        }
        Ok(Done { ops, bytes })
    }

    async fn perform_by_library(
        &self,
        item: usize,
        path: &str,
        client: &FileSystem,
    ) -> Result<Done> {
        let (mut ops, mut bytes) = (1, 0);
        match self.task {
            FileTask::Stat => self.check_size(item, client.stat(path).await?.size)?,
            FileTask::Open => drop(open_persistently(client, path).await?),
            FileTask::LongList => {
                let add = async |count, page: Vec<_>| Ok(count + page.len() as u64);
                ops = client.list(path).try_fold(0, add).await?;
            }
            FileTask::Read => {
                let file = open_persistently(client, path).await?;
                self.check_size(item, file.attr().size)?;
                while bytes < file.attr().size {
                    let found = file.read(bytes, READ).await?;
                    ensure!(!found.is_empty(), "no bytes at {bytes}");
                    self.check_bytes(item, bytes, &found)?;
                    bytes += found.len() as u64;
                }
            }
        }
        Ok(Done { ops, bytes })
    }

    fn check_size(&self, item: usize, found: u64) -> Result<()> {
        let size = self.items[item].1;
        ensure!(found == size, "{found} bytes in place of {size}");
        Ok(())
    }

    fn check_bytes(&self, item: usize, offset: u64, found: &[u8]) -> Result<()> {
        (self.expected).map_or(Ok(()), |data| data.check(item, offset, found))
    }
}

/// Opens the file `path`, with several attempts if the store fails. The client does not repeat failed requests for
/// metadata, so an application that reads from an unreliable store has to.
async fn open_persistently(client: &FileSystem, path: &str) -> Result<Arc<FileHandle>> {
    for _ in 1..OPEN_ATTEMPTS {
        match client.open(path).await {
            Err(error) if error.kind().try_next_source() => {}
            opened => return Ok(opened?),
        }
    }
    Ok(client.open(path).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dataset(dir: &Path) -> SeededFiles {
        SeededFiles::write(dir, tree::files(30, 1000, 4), 1).unwrap()
    }

    #[test]
    fn one_pass_does_everything_once_and_a_time_limit_repeats_it() {
        let dir = tempfile::tempdir().unwrap();
        let data = dataset(dir.path());
        for (task, bytes) in [
            (FileTask::Stat, 0),
            (FileTask::LongList, 0),
            (FileTask::Read, 30_000),
        ] {
            for (workers, order) in [(3, FileOrder::Shuffled(1)), (40, FileOrder::Ranges)] {
                let work = FileWork::new(task, &data.source(), data.files());
                let work = work.workers(workers).order(order);
                let sample = work.pass(&[]).unwrap();
                assert_eq!((sample.ops, sample.bytes), (30, bytes));
                let time = Duration::from_millis(10);
                assert!(work.run(Some(time), &[]).unwrap().elapsed >= time);
            }
        }
    }

    #[test]
    fn short_missing_and_wrong_files_are_errors() {
        let dir = tempfile::tempdir().unwrap();
        let data = dataset(dir.path());
        let path = |index: usize| dir.path().join(&data.files()[index].path);
        fs::write(path(3), "short").unwrap();
        fs::remove_file(path(7)).unwrap();
        fs::write(path(9), [0; 1000]).unwrap();
        for task in [FileTask::Stat, FileTask::Read] {
            let work = FileWork::new(task, &data.source(), data.files());
            let sample = work.run(None, &[]).unwrap();
            assert_eq!((sample.ops, sample.errors), (30, 2), "{sample:?}");
            let first = sample.first_error.unwrap();
            assert!(first.contains("5 bytes in place of 1000"), "{first}");
        }
        let verified = FileWork::verified_reads(&data.source(), &data);
        assert_eq!(verified.run(None, &[]).unwrap().errors, 3);
    }

    proptest::proptest! {
        #[test]
        fn the_shares_of_all_workers_are_everything_once(items in 0u32..200, workers in 1usize..40) {
            let files = FileInfo::numbered("", items.into(), 0);
            for order in [FileOrder::Ranges, FileOrder::Shuffled(3), FileOrder::Queue((0..items).rev().collect())] {
                let work = FileWork::new(FileTask::Stat, &DataSource::Dir(PathBuf::new()), &files);
                let (work, next) = (work.workers(workers).order(order), Arc::default());
                let mut all: Vec<_> = (0..workers).flat_map(|worker| work.share(worker, false, &next)).collect();
                all.sort_unstable();
                proptest::prop_assert_eq!(all, (0..items as usize).collect::<Vec<_>>());
            }
        }
    }
}
