//! Threads that read without pauses, compare every byte, and record the time of each read.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::timeline::TimedRead;
use crate::workload::{Access, BlockLayout, BlockReader, DataSource, SeededFiles};

/// Pause of a worker after a failed read.
// Errors that return at once would otherwise outnumber all other reads.
const REST: Duration = Duration::from_millis(20);

/// Reads and errors of all workers.
#[derive(Debug, Default)]
pub(super) struct LoadResult {
    pub(super) reads: Vec<TimedRead>,
    pub(super) verified: u64,
    pub(super) mismatches: u64,
    pub(super) errors: u64,
    pub(super) first_error: Option<String>,
}

/// Workers in progress.
#[derive(Debug)]
pub(super) struct ReadLoad {
    stop: Arc<AtomicBool>,
    workers: Vec<JoinHandle<LoadResult>>,
    start: Instant,
}

impl ReadLoad {
    /// Opens all files, and starts `workers` threads that read and verify random pieces of `len` bytes until
    /// [`stop`](Self::stop). They bypass the kernel's page cache.
    ///
    /// # Errors
    /// If a file cannot be opened.
    pub(super) fn start(
        source: &DataSource,
        dataset: &SeededFiles,
        workers: usize,
        len: u64,
        seed: u64,
    ) -> Result<Self> {
        // All files are opened before the first worker starts, so that no timed read competes with an open.
        let layout = BlockLayout::new(dataset.files(), len);
        let open = |_| {
            let mut reader = source.reader(&layout, Access::Direct);
            (0..dataset.files().len()).try_for_each(|file| reader.open(file))?;
            Ok(reader)
        };
        let readers = (0..workers).map(open).collect::<Result<Vec<_>>>()?;
        let stop = Arc::new(AtomicBool::new(false));
        let start = Instant::now();
        let spawn = |(number, reader): (usize, BlockReader)| {
            let worker = LoadWorker {
                reader,
                dataset: dataset.clone(),
                layout: layout.clone(),
                start,
                stop: Arc::clone(&stop),
                rng: StdRng::seed_from_u64(seed.wrapping_add(number as u64)),
            };
            std::thread::spawn(move || worker.run())
        };
        let workers = readers.into_iter().enumerate().map(spawn).collect();
        Ok(Self {
            stop,
            workers,
            start,
        })
    }

    /// Returns the time since the start.
    pub(super) fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    /// Ends the workers after their current reads, and returns their results.
    ///
    /// # Errors
    /// If a worker panicked.
    pub(super) fn stop(mut self) -> Result<LoadResult> {
        self.stop.store(true, Ordering::Relaxed);
        let mut all = LoadResult::default();
        for worker in std::mem::take(&mut self.workers) {
            let one = worker.join().map_err(|_| anyhow!("a reader panicked"))?;
            all.reads.extend(one.reads);
            all.verified += one.verified;
            all.mismatches += one.mismatches;
            all.errors += one.errors;
            all.first_error = all.first_error.or(one.first_error);
        }
        Ok(all)
    }
}

impl Drop for ReadLoad {
    fn drop(&mut self) {
        // The workers end by themselves after their current reads.
        self.stop.store(true, Ordering::Relaxed);
    }
}

struct LoadWorker {
    reader: BlockReader,
    dataset: SeededFiles,
    layout: BlockLayout,
    start: Instant,
    stop: Arc<AtomicBool>,
    rng: StdRng,
}

impl LoadWorker {
    /// Reads and verifies random pieces until the load is stopped. Returns every read.
    fn run(mut self) -> LoadResult {
        let mut outcome = LoadResult::default();
        while !self.stop.load(Ordering::Relaxed) {
            let piece = self
                .layout
                .position(self.rng.random_range(0..self.layout.blocks()));
            let begin = Instant::now();
            let read = self.reader.read(piece).and_then(|found| {
                ensure!(
                    found.len() == piece.len,
                    "{} bytes of {piece:?}",
                    found.len()
                );
                Ok(found)
            });
            let took = begin.elapsed();
            let end = begin.duration_since(self.start) + took;
            let bytes = match &read {
                Ok(bytes) => bytes.len() as u32,
                Err(_) => 0,
            };
            outcome.reads.push(TimedRead { end, took, bytes });
            match read {
                Ok(bytes) => {
                    outcome.verified += bytes.len() as u64;
                    outcome.mismatches += self.dataset.mismatches(piece.file, piece.offset, bytes);
                }
                Err(error) => {
                    outcome.errors += 1;
                    outcome
                        .first_error
                        .get_or_insert_with(|| format!("{error:#}"));
                    std::thread::park_timeout(REST);
                }
            }
        }
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::FileInfo;

    #[test]
    fn right_bytes_wrong_ones_and_failed_reads_are_counted() {
        let dir = tempfile::tempdir().unwrap();
        let dataset = SeededFiles::write(dir.path(), FileInfo::single("file", 8192), 5).unwrap();
        let run = || loop {
            let load = ReadLoad::start(&dataset.source(), &dataset, 2, 4096, 1).unwrap();
            std::thread::yield_now();
            let outcome = load.stop().unwrap();
            if !outcome.reads.is_empty() {
                break outcome;
            }
        };
        let right = run();
        assert_eq!((right.errors, right.mismatches), (0, 0));
        assert_eq!(right.verified, right.reads.len() as u64 * 4096);

        std::fs::write(dir.path().join("file"), [0; 8192]).unwrap();
        assert!(run().mismatches > 0);
        std::fs::write(dir.path().join("file"), []).unwrap();
        assert!(run().first_error.is_some());
    }
}
