//! Reads of pieces of files, by threads that each have a share of all pieces.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::order::BlockOrder;
use super::{BlockLayout, DataSource, FileInfo, ReadShape, SeededFiles};
use crate::measure::Sample;
use crate::workload::workers::{WorkerStep, run_threads};

/// The end of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RunLength {
    /// Ends when each block was read once.
    Pass,
    /// Ends after this time, and starts over at the end of the data.
    Time(Duration),
    /// Ends when each block was read once, but after this time at the latest.
    PassWithin(Duration),
}

/// The reads that each run consists of.
#[derive(Debug)]
pub(crate) struct ReadWorkload<'a> {
    layout: BlockLayout,
    shape: ReadShape,
    /// Seed of a random order.
    seed: u64,
    /// Distance of strided reads in blocks.
    pub(crate) stride: u64,
    expected: Option<&'a SeededFiles>,
}

impl<'a> ReadWorkload<'a> {
    /// Describes reads of `files` in the order, size and parallelism of `shape`. `seed` determines a random order.
    pub(crate) fn new(files: &Arc<[FileInfo]>, shape: ReadShape, seed: u64) -> Self {
        Self {
            layout: BlockLayout::new(files, shape.block),
            shape,
            seed,
            stride: 16,
            expected: None,
        }
    }

    /// Describes reads of `data` that fail for wrong bytes. The comparison is part of the measured time.
    pub(crate) fn verified(data: &'a SeededFiles, shape: ReadShape, seed: u64) -> Self {
        Self {
            expected: Some(data),
            ..Self::new(data.files(), shape, seed)
        }
    }

    /// Reads from `source` for `length`. The sample counts failed reads, and includes the CPU time of the processes
    /// `others`.
    ///
    /// # Errors
    /// Fails when interrupted.
    pub(crate) fn run(
        &self,
        source: &DataSource,
        length: RunLength,
        others: &[u32],
    ) -> Result<Sample> {
        let (repeats, time) = match length {
            RunLength::Pass => (false, None),
            RunLength::Time(time) => (true, Some(time)),
            RunLength::PassWithin(time) => (false, Some(time)),
        };
        let steps = (0..self.shape.jobs as u64).map(|job| self.step(source, job, repeats));
        run_threads(steps.collect(), time, others)
    }

    /// Reads everything once, and fails if a read does.
    pub(crate) fn pass(&self, source: &DataSource) -> Result<Sample> {
        self.run(source, RunLength::Pass, &[])?.without_errors()
    }

    /// Returns the step that reads the next block of `job`. If it `repeats`, it starts over after the last one.
    fn step(&self, source: &DataSource, job: u64, repeats: bool) -> WorkerStep<'_> {
        let (blocks, jobs) = (self.layout.blocks(), self.shape.jobs as u128);
        // The product of blocks and jobs may exceed 64 bits.
        let first = |job: u64| (u128::from(blocks) * u128::from(job) / jobs) as u64;
        let share = first(job)..first(job + 1);
        // A job without blocks would repeat nothing without end.
        let rounds = if repeats && !share.is_empty() {
            u64::MAX
        } else {
            1
        };
        let mut numbers = (0..rounds).flat_map(move |round| {
            let seed = self.seed.wrapping_add(round);
            let order = BlockOrder::new(self.shape.pattern, blocks, seed, self.stride);
            share.clone().map(move |index| order.get(index))
        });
        let mut reader = source.reader(&self.layout, self.shape.access);
        Box::new(move || {
            let Some(piece) = numbers.next().map(|number| self.layout.position(number)) else {
                return Ok(None);
            };
            let checked = reader.read(piece).and_then(|found| {
                ensure!(
                    found.len() == piece.len,
                    "{} of {} bytes",
                    found.len(),
                    piece.len
                );
                let check = |data: &SeededFiles| data.check(piece.file, piece.offset, found);
                self.expected.map_or(Ok(()), check)
            });
            let path = &self.layout.files[piece.file].path;
            checked.with_context(|| format!("{path} at {}", piece.offset))?;
            Ok(Some(piece.len as u64))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_reads_every_byte_once_and_finds_wrong_and_missing_ones() {
        let dir = tempfile::tempdir().unwrap();
        let data = SeededFiles::write(dir.path(), FileInfo::numbered("", 3, 40_000), 9).unwrap();
        let run = |shape| {
            let workload = ReadWorkload::verified(&data, shape, 1);
            let sample = workload.run(&data.source(), RunLength::Pass, &[]).unwrap();
            (sample.bytes, sample.errors)
        };
        for shape in [
            ReadShape::new(crate::workload::ReadPattern::Random, 4096, 1),
            ReadShape::SEQUENTIAL,
            ReadShape::MAPPED,
        ] {
            assert_eq!(run(shape.by(5)), (120_000, 0), "{shape:?}");
        }
        std::fs::write(dir.path().join("000000"), [0; 40_000]).unwrap();
        std::fs::write(dir.path().join("000001"), "short").unwrap();
        assert_eq!(run(ReadShape::SEQUENTIAL), (40_000, 2));
    }
}
