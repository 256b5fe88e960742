//! Parallel workers that run and time any workload, as blocking threads or as tasks.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Barrier};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::measure::{CpuMeter, Sample, Series, interrupt};

/// Number of slots in the series of a run with a time limit: about one for each pixel of a small plot.
const SLOTS: u32 = 100;
/// Length of a slot in a run without a time limit.
const OPEN_END_SLOT: Duration = Duration::from_millis(100);
/// Maximum number of slots. Later bytes count in the last one.
const MAX_SLOTS: usize = 600;

/// Bytes that all threads have moved so far, for the progress line. Each adds its own at the end of a slot.
pub(crate) static MOVED_BYTES: AtomicU64 = AtomicU64::new(0);

/// One step of a worker. Returns what it did, or `None` if nothing is left to do. A step that fails must not try the
/// same again.
pub type WorkerStep<'a, T = u64> = Box<dyn FnMut() -> Result<Option<T>> + Send + 'a>;

/// The work of one step. A plain number stands for one operation with that many bytes.
#[derive(Debug, Clone, Copy)]
pub struct Done {
    /// Number of operations.
    pub ops: u64,
    /// Number of bytes.
    pub bytes: u64,
}

impl From<u64> for Done {
    fn from(bytes: u64) -> Self {
        Self { ops: 1, bytes }
    }
}

/// The sample of one worker, with start and end by its own clock.
struct Worker {
    sample: Sample,
    begun: Instant,
    /// The end of a step is also the start of the next, so that each needs only one look at the clock.
    now: Instant,
}

impl Worker {
    fn start() -> Self {
        let (sample, begun) = (Sample::default(), Instant::now());
        Self {
            sample,
            begun,
            now: begun,
        }
    }

    /// Counts a step that has just ended.
    fn record(&mut self, done: Done) {
        let ended = Instant::now();
        self.sample.latency.record(ended - self.now);
        self.sample.ops += done.ops;
        self.sample.bytes += done.bytes;
        self.now = ended;
    }
}

/// Repeats each step on a thread of its own until `duration` has passed or the step has nothing left to do. The sample
/// counts failed steps, and includes the CPU time of the processes `others`.
///
/// # Errors
/// If a thread panics, or when interrupted.
pub fn run_threads<T: Into<Done>>(
    steps: Vec<WorkerStep<'_, T>>,
    duration: Option<Duration>,
    others: &[u32],
) -> Result<Sample> {
    let slot = duration.map_or(OPEN_END_SLOT, |time| time / SLOTS);
    let slot = slot.max(Duration::from_millis(1));
    // Threads that start early would otherwise run without competition, and creating them would count as CPU time.
    let start_line = &Barrier::new(steps.len() + 1);
    let (worked, cpu_seconds) = std::thread::scope(|scope| {
        let start = |step| {
            scope.spawn(move || {
                start_line.wait();
                run_thread(step, duration, slot)
            })
        };
        let running: Vec<_> = steps.into_iter().map(start).collect();
        let cpu = CpuMeter::start(others);
        start_line.wait();
        let worked: Vec<_> = running.into_iter().map(|it| it.join().ok()).collect();
        (worked, cpu.seconds())
    });
    interrupt::check()?;
    let (mut workers, mut bytes) = (Vec::new(), Vec::new());
    for worked in worked {
        let (worker, slots) = worked.context("a worker panicked")?;
        bytes.resize(bytes.len().max(slots.len()), 0);
        bytes
            .iter_mut()
            .zip(slots)
            .for_each(|(sum, own)| *sum += own);
        workers.push(worker);
    }
    let mut sample = merge(workers, cpu_seconds);
    let slot_seconds = slot.as_secs_f64();
    sample.series = (sample.bytes > 0).then_some(Series {
        slot_seconds,
        bytes,
    });
    Ok(sample)
}

/// Repeats `step` until `duration` has passed or nothing is left to do. Returns also the bytes of each `slot`.
fn run_thread<T: Into<Done>>(
    mut step: WorkerStep<'_, T>,
    duration: Option<Duration>,
    slot: Duration,
) -> (Worker, Vec<u64>) {
    let mut worker = Worker::start();
    let deadline = duration.map(|duration| worker.begun + duration);
    let (mut slots, mut in_slot, mut slot_end) = (Vec::new(), 0, worker.begun + slot);
    while deadline.is_none_or(|deadline| worker.now < deadline) && interrupt::check().is_ok() {
        let done = match step() {
            Ok(Some(done)) => done.into(),
            Ok(None) => break,
            Err(error) => {
                worker.sample.fail(format!("{error:#}"));
                Done::from(0)
            }
        };
        worker.record(done);
        while worker.now >= slot_end && slots.len() + 1 < MAX_SLOTS {
            MOVED_BYTES.fetch_add(in_slot, Ordering::Relaxed);
            slots.push(std::mem::take(&mut in_slot));
            slot_end += slot;
        }
        in_slot += done.bytes;
    }
    slots.push(in_slot);
    (worker, slots)
}

/// The end of a run of requests.
#[derive(Debug, Clone, Copy)]
pub enum Until {
    /// After this time.
    Time(Duration),
    /// After this number of requests.
    Count(u64),
}

/// Calls `request` again and again, by tasks of `runtime`, so that `in_flight` calls are in progress at any moment.
/// `request` gets consecutive numbers from 0 on, and returns the number of bytes that it moved. The sample includes the
/// CPU time of the processes `others`. Blocks, so it must not run on a thread of the runtime.
///
/// # Errors
/// The first error of a request, which ends all others.
pub fn run_requests<F, A>(
    runtime: &Handle,
    in_flight: usize,
    until: Until,
    others: &[u32],
    request: F,
) -> Result<Sample>
where
    F: Fn(u64) -> A + Send + Sync + 'static,
    A: Future<Output = Result<u64>> + Send + 'static,
{
    let shared = Arc::new((request, AtomicU64::new(0)));
    let cpu = CpuMeter::start(others);
    let mut tasks = JoinSet::new();
    for _ in 0..in_flight {
        let shared = Arc::clone(&shared);
        let work = async move {
            let ((request, next), mut worker) = (&*shared, Worker::start());
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                match until {
                    Until::Time(time) if worker.now - worker.begun >= time => break,
                    Until::Count(count) if number >= count => break,
                    _ => worker.record(request(number).await?.into()),
                }
            }
            anyhow::Ok(worker)
        };
        tasks.spawn_on(work, runtime);
    }
    let mut workers = Vec::new();
    while let Some(worked) = runtime.block_on(tasks.join_next()) {
        workers.push(worked.context("a worker panicked")??);
    }
    Ok(merge(workers, cpu.seconds()))
}

/// Merges the samples of all workers. The elapsed time is that from the first start to the last end, by the clocks of
/// the workers: the thread that waits for them may wake up long after they have ended.
fn merge(workers: Vec<Worker>, cpu_seconds: f64) -> Sample {
    let begun = workers.iter().map(|worker| worker.begun).min();
    let ended = workers.iter().map(|worker| worker.now).max();
    let mut all = Sample {
        elapsed: begun.zip(ended).map_or(Duration::ZERO, |(a, b)| b - a),
        cpu_seconds,
        ..Sample::default()
    };
    for worker in workers {
        all.merge(worker.sample);
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_add_up_count_errors_and_end_with_their_work() {
        let countdown = |mut left: u64| -> WorkerStep<'static> {
            Box::new(move || {
                left = left.saturating_sub(1);
                anyhow::ensure!(left != 5, "the cable is out");
                Ok((left > 0).then_some(10))
            })
        };
        let sample = run_threads(vec![countdown(4), countdown(8)], None, &[]).unwrap();
        assert_eq!((sample.ops, sample.bytes, sample.errors), (10, 90, 1));
        assert_eq!(sample.first_error.unwrap(), "the cable is out");
        assert_eq!(sample.series.unwrap().bytes.iter().sum::<u64>(), 90);

        let brief = Duration::from_millis(5);
        let endless = run_threads(vec![Box::new(|| Ok(Some(1)))], Some(brief), &[]).unwrap();
        assert!(endless.ops > 0 && endless.elapsed >= brief);
        assert!(endless.series.unwrap().bytes.len() > 5, "slots of 1 ms");
    }

    #[test]
    fn requests_are_numbered_and_their_errors_found() {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let run = |until| {
            run_requests(runtime.handle(), 3, until, &[], async |number| {
                anyhow::ensure!(number < 5, "number {number} is too many");
                Ok(number)
            })
        };
        let sample = run(Until::Count(5)).unwrap();
        assert_eq!((sample.ops, sample.bytes), (5, 10));
        let error = run(Until::Time(Duration::from_secs(60))).unwrap_err();
        assert!(error.to_string().contains("too many"));
    }
}
