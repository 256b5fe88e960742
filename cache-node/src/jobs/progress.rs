//! Counts the progress and the failures of one job.

use std::collections::{HashSet, VecDeque};
use std::time::{Duration, Instant};

use millpond_net::clock::{self, Age as _};
use millpond_proto::job::{JobFailure, JobPhase, JobProgress, MAX_SHOWN_FAILURES};
use parking_lot::Mutex;

/// Time over which the rate is averaged.
const RATE_WINDOW: Duration = Duration::from_secs(10);
/// Most failed paths that are kept for a retry. With more, a retry repeats the whole job.
const MAX_FAILED_PATHS: usize = 1_000_000;
/// Most bytes of a path or a reason in the record of a job.
const MAX_TEXT: usize = 1024;

/// The progress of a job that this node runs.
#[derive(Debug)]
pub(super) struct ProgressCounter(Mutex<Counts>);

#[derive(Debug)]
struct Counts {
    now: JobProgress,
    /// The progress that an earlier node reported. Until this one has caught up, it does not report less.
    earlier: JobProgress,
    failed: HashSet<String>,
    /// Recent times with the bytes done by then, oldest first.
    samples: VecDeque<(Instant, u64)>,
    started: Instant,
}

impl ProgressCounter {
    /// Starts to count a job whose last reported progress is `earlier`.
    pub(super) fn new(earlier: JobProgress) -> Self {
        Self(Mutex::new(Counts {
            now: JobProgress {
                changed_bytes: earlier.changed_bytes,
                ..JobProgress::default()
            },
            earlier,
            failed: HashSet::new(),
            samples: VecDeque::new(),
            started: clock::now(),
        }))
    }

    /// Changes the counts.
    pub(super) fn update(&self, change: impl FnOnce(&mut JobProgress)) {
        change(&mut self.0.lock().now);
    }

    /// Records that `path` has failed. Only its first failure counts; an empty path stands for the whole job.
    pub(super) fn fail(&self, path: &str, reason: &str) {
        let mut counts = self.0.lock();
        if counts.failed.len() <= MAX_FAILED_PATHS && !counts.failed.insert(path.to_owned()) {
            return;
        }
        counts.now.failed_paths += 1;
        if counts.now.failures.len() < MAX_SHOWN_FAILURES {
            counts.now.failures.push(JobFailure {
                path: shortened(path),
                reason: shortened(reason),
            });
        }
    }

    /// Reports whether `path` has failed.
    pub(super) fn has_failed(&self, path: &str) -> bool {
        self.0.lock().failed.contains(path)
    }

    /// Returns the paths that a retry has to repeat, sorted; `None` if there are none, or it has to repeat everything.
    pub(super) fn failed_paths(&self) -> Option<Vec<String>> {
        let failed = &self.0.lock().failed;
        let is_usable = (1..=MAX_FAILED_PATHS).contains(&failed.len()) && !failed.contains("");
        let mut paths: Vec<String> = is_usable.then(|| failed.iter().cloned().collect())?;
        paths.sort_unstable();
        Some(paths)
    }

    /// Returns the progress of the running job at `now`.
    pub(super) fn snapshot(&self, now: Instant) -> JobProgress {
        let counts = &mut *self.0.lock();
        let (own, earlier) = (&counts.now, &counts.earlier);
        let is_behind = own.phase == JobPhase::Listing && earlier.phase != JobPhase::Listing;
        let mut shown = if is_behind {
            earlier.clone()
        } else {
            own.clone()
        };
        shown.done_bytes = own
            .done_bytes
            .max(earlier.done_bytes)
            .min(shown.total_bytes);
        shown.done_files = own
            .done_files
            .max(earlier.done_files)
            .min(shown.total_files);
        if shown.phase == JobPhase::Listing {
            return shown;
        }
        counts.samples.push_back((now, shown.done_bytes));
        // Where blocks take longer than the window, it reaches back to the last progress.
        while counts
            .samples
            .get(1)
            .is_some_and(|(at, done)| now - *at > RATE_WINDOW && *done < shown.done_bytes)
        {
            counts.samples.pop_front();
        }
        let (since, before) = counts.samples[0];
        shown.bytes_per_second = rate(shown.done_bytes.saturating_sub(before), now - since);
        let left = shown.total_bytes - shown.done_bytes;
        shown.seconds_left =
            (shown.bytes_per_second > 0).then(|| left.div_ceil(shown.bytes_per_second));
        shown
    }

    /// Returns the progress of the job at its end.
    pub(super) fn outcome(&self) -> JobProgress {
        let counts = self.0.lock();
        let own_bytes = counts
            .now
            .done_bytes
            .saturating_sub(counts.earlier.done_bytes);
        JobProgress {
            bytes_per_second: rate(own_bytes, counts.started.age()),
            ..counts.now.clone()
        }
    }
}

/// Returns bytes per second; 0 for no time.
fn rate(bytes: u64, time: Duration) -> u64 {
    (u128::from(bytes) * 1000)
        .checked_div(time.as_millis())
        .unwrap_or(0) as u64
}

/// Returns `text` within [`MAX_TEXT`]. It loses its middle, because a reason ends with its cause.
fn shortened(text: &str) -> String {
    if text.len() <= MAX_TEXT {
        return text.to_owned();
    }
    let half = (MAX_TEXT - '…'.len_utf8()) / 2;
    let start = &text[..text.floor_char_boundary(half)];
    let end = &text[text.ceil_char_boundary(text.len() - half)..];
    format!("{start}…{end}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn working(done_bytes: u64) -> JobProgress {
        JobProgress {
            phase: JobPhase::Working,
            total_bytes: 1000,
            done_bytes,
            ..JobProgress::default()
        }
    }

    #[test]
    fn a_job_that_is_taken_over_never_reports_less_and_estimates_by_new_progress_alone() {
        let (counter, start) = (ProgressCounter::new(working(400)), Instant::now());
        let at = |seconds| counter.snapshot(start + Duration::from_secs(seconds));
        assert_eq!(at(0), working(400));
        counter.update(|progress| *progress = working(100));
        assert_eq!(at(1), working(400));
        counter.update(|progress| progress.done_bytes = 600);
        let shown = at(2);
        assert_eq!((shown.bytes_per_second, shown.seconds_left), (100, Some(4)));
    }

    #[test]
    fn the_record_stays_small_and_a_retry_gets_every_failed_path() {
        let counter = ProgressCounter::new(JobProgress::default());
        for n in (0..1000).chain(0..1000) {
            counter.fail(
                &format!("/{n}"),
                &format!("{}: the cause", "é".repeat(5000)),
            );
        }
        let outcome = counter.outcome();
        assert_eq!(
            (outcome.failed_paths, outcome.failures.len()),
            (1000, MAX_SHOWN_FAILURES)
        );
        let reason = &outcome.failures[0].reason;
        assert!(reason.len() <= MAX_TEXT && reason.ends_with(": the cause"));
        assert_eq!(counter.failed_paths().unwrap().len(), 1000);
        counter.fail("", "the whole job");
        assert_eq!(counter.failed_paths(), None);
    }
}
