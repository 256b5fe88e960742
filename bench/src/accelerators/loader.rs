//! Simulated accelerators, and the readers that feed them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{self, Builder};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::model::ScaledModel;
use super::sample::read_sample;
use super::utilization::{ComputeSteps, CountedTime, utilization};
use crate::cluster::sleep_until;
use crate::measure::{CpuMeter, Sample};
use crate::workload::{DataSource, SeededFiles};

/// Number of batches that are read ahead, as in PyTorch's loader for each worker.
const AHEAD: u64 = 2;
/// Share of a run that passes before its steps count.
const WARM_UP: f64 = 0.25;
/// Stack size of a thread in bytes.
// There are up to 64 accelerators with 8 readers each, and their threads need little.
const STACK: usize = 512 << 10;

/// The parameters of one run.
#[derive(Debug)]
pub(super) struct LoaderRun<'a> {
    pub(super) store: &'a DataSource,
    pub(super) work: &'a ScaledModel,
    pub(super) data: &'a SeededFiles,
    pub(super) accelerators: usize,
    /// Number of readers of each accelerator.
    pub(super) readers: usize,
    /// Number of samples in a batch.
    pub(super) batch: u64,
    /// Time that a batch takes to compute.
    pub(super) compute: Duration,
    pub(super) length: Duration,
    /// Ids of other processes that take part.
    pub(super) others: &'a [u32],
}

impl LoaderRun<'_> {
    /// Runs accelerators and readers for the length of the run. Returns the utilisation of the accelerators, and the
    /// sample of the readers.
    ///
    /// # Errors
    /// If a thread cannot be started. Failed reads are counted instead.
    pub(super) fn run(&self) -> Result<(f64, Sample)> {
        let cpu = CpuMeter::start(self.others);
        let start = Instant::now();
        let end = start + self.length;
        let counters: Vec<AtomicU64> = (0..self.accelerators).map(|_| AtomicU64::new(0)).collect();
        let (steps, mut total) = thread::scope(|scope| -> Result<_> {
            let (mut accelerators, mut readers) = (Vec::new(), Vec::new());
            for (number, counter) in counters.iter().enumerate() {
                // The capacity of the queue limits how far the readers read ahead.
                let (full, queue) = sync_channel((AHEAD * self.batch) as usize);
                for _ in 0..self.readers {
                    let full = full.clone();
                    let read = move || self.read_samples(number as u64, counter, &full, end);
                    // If this fails, the threads that have started end by themselves.
                    readers.push(spawn_small_thread(scope, read)?);
                }
                accelerators.push(spawn_small_thread(scope, move || {
                    self.compute(&queue, start, end)
                })?);
            }
            let mut steps = Vec::with_capacity(accelerators.len());
            for accelerator in accelerators {
                steps.push(accelerator.join().ok().context("an accelerator panicked")?);
            }
            let mut total = Sample::default();
            for reader in readers {
                total.merge(reader.join().ok().context("a reader panicked")?);
            }
            Ok((steps, total))
        })?;
        total.elapsed = start.elapsed();
        total.cpu_seconds = cpu.seconds();
        let to = self.length.as_secs_f64();
        let window = CountedTime {
            from: to * WARM_UP,
            to,
        };
        Ok((
            utilization(&steps, self.compute.as_secs_f64(), window),
            total,
        ))
    }

    /// Reads samples for accelerator `number` until `end`: each n-th of all samples, for n accelerators. All readers of
    /// an accelerator share `next`, the number of its next sample. `full` receives a message for each sample.
    fn read_samples(
        &self,
        number: u64,
        next: &AtomicU64,
        full: &SyncSender<()>,
        end: Instant,
    ) -> Sample {
        let mut sample = Sample::default();
        let mut buffer = Vec::new();
        loop {
            let begun = Instant::now();
            if begun >= end {
                return sample;
            }
            let turn = next.fetch_add(1, Ordering::Relaxed);
            let place = self
                .work
                .sample_at(turn * self.accelerators as u64 + number);
            sample.ops += 1;
            match read_sample(self.store, self.data, place, &mut buffer) {
                Ok(()) => sample.bytes += place.len as u64,
                Err(error) => sample.fail(format!("{error:#}")),
            }
            sample.latency.record(begun.elapsed());
            if full.send(()).is_err() {
                return sample;
            }
        }
    }

    /// Acts as one accelerator until `end`: waits for a batch of samples from `queue`, then sleeps for the time that
    /// its computation would take. Returns the start of each step.
    fn compute(&self, queue: &Receiver<()>, start: Instant, end: Instant) -> ComputeSteps {
        let mut steps = ComputeSteps::default();
        loop {
            for _ in 0..self.batch {
                let left = end.saturating_duration_since(Instant::now());
                if left.is_zero() || queue.recv_timeout(left).is_err() {
                    return steps;
                }
            }
            let begun = Instant::now();
            steps.starts.push((begun - start).as_secs_f64());
            sleep_until((begun + self.compute).min(end));
        }
    }
}

/// Starts a thread with a small stack.
fn spawn_small_thread<'scope, T: Send + 'scope>(
    scope: &'scope thread::Scope<'scope, '_>,
    run: impl FnOnce() -> T + Send + 'scope,
) -> Result<thread::ScopedJoinHandle<'scope, T>> {
    let builder = Builder::new().stack_size(STACK);
    builder
        .spawn_scoped(scope, run)
        .context("cannot start a thread")
}
