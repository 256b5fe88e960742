//! Describes a job in text.

use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use millpond_proto::cached::Percent;
use millpond_proto::job::{Job, JobKind, JobPhase, JobProgress, JobState};

use crate::output::{self, human, printable};

/// Returns the state of a job, and for a running one its step.
pub(super) fn state(job: &Job) -> String {
    match (job.state, job.progress.phase) {
        (JobState::Running, JobPhase::Listing) => "listing".to_owned(),
        (JobState::Running, JobPhase::Checking) => "checking".to_owned(),
        (state, _) => state.to_string(),
    }
}

/// Returns the finished share of a job; a dash while its total is not known.
pub(super) fn share(progress: &JobProgress) -> String {
    match (progress.phase, progress.total_bytes) {
        (JobPhase::Listing, _) => "-".to_owned(),
        (_, 0) => Percent::of(
            progress.done_files,
            progress.total_files + progress.failed_paths,
        )
        .to_string(),
        (_, total) => Percent::of(progress.done_bytes, total).to_string(),
    }
}

/// Returns the progress of a job in one line.
pub(super) fn progress(job: &Job) -> String {
    let progress = &job.progress;
    if let (JobState::Queued, Some(reason)) = (job.state, &job.waits_for) {
        return format!("waits for {reason}");
    }
    let mut line = match (job.state, progress.phase) {
        (JobState::Queued, _) => return "queued".to_owned(),
        (_, JobPhase::Listing) => format!(
            "found {} files, {}",
            progress.total_files,
            human(progress.total_bytes)
        ),
        _ => format!(
            "{} of {} ({}), {} of {} files, {}/s",
            human(progress.done_bytes),
            human(progress.total_bytes),
            share(progress),
            progress.done_files,
            progress.total_files,
            human(progress.bytes_per_second)
        ),
    };
    match (job.state, progress.phase, progress.seconds_left) {
        (JobState::Running, JobPhase::Checking, _) => line.push_str(", checking"),
        (JobState::Running, _, Some(seconds)) => {
            line.push_str(&format!(", {} left", duration(seconds)))
        }
        _ => {}
    }
    if progress.failed_paths > 0 {
        line.push_str(&format!(", {} failed", progress.failed_paths));
    }
    if let Some(reason) = &job.waits_for {
        line.push_str(&format!(", waits for {}", printable(reason)));
    }
    line
}

/// Returns a number of seconds such as `3m 20s`.
pub(super) fn duration(seconds: u64) -> String {
    humantime::format_duration(Duration::from_secs(seconds)).to_string()
}

/// Returns a time in Unix milliseconds as a date and time in UTC.
pub(super) fn time(ms: u64) -> String {
    let time: SystemTime = UNIX_EPOCH + Duration::from_millis(ms);
    humantime::format_rfc3339_seconds(time).to_string()
}

/// Prints everything about a job.
pub(super) fn print(job: &Job) -> io::Result<()> {
    let (spec, failures) = (&job.spec, &job.progress.failures);
    let field = |name: &str, text: &str| output::line(format!("{name:<9}{}", printable(text)));
    field(
        "job",
        &format!("{}: {} {}", job.id, spec.kind, spec.describe_paths()),
    )?;
    let options = [
        (spec.replicas > 1).then(|| format!("{} replicas", spec.replicas)),
        spec.pin.then(|| "pinned".to_owned()),
        spec.metadata_only.then(|| "only metadata".to_owned()),
        spec.max_rate
            .map(|rate| format!("at most {}/s", human(rate))),
    ];
    let options: Vec<String> = options.into_iter().flatten().collect();
    if !options.is_empty() {
        field("options", &options.join(", "))?;
    }
    field(
        "ordered",
        &format!("{} by {}", time(job.created_ms), job.by),
    )?;
    let place = job
        .node
        .map(|node| format!(" on {node}"))
        .unwrap_or_default();
    let end = job
        .ended_ms
        .map(|ms| format!(" at {}", time(ms)))
        .unwrap_or_default();
    field("state", &format!("{}{place}{end}", state(job)))?;
    field("progress", &progress(job))?;
    let changed = match spec.kind {
        JobKind::Load => "read from the store",
        JobKind::Free => "freed",
        JobKind::Pin => "pinned",
        JobKind::Unpin => "unpinned",
    };
    field(
        "changed",
        &format!("{} {changed}", human(job.progress.changed_bytes)),
    )?;
    for failure in failures {
        let separator = if failure.path.is_empty() { "" } else { ": " };
        field(
            "failed",
            &format!("{}{separator}{}", failure.path, failure.reason),
        )?;
    }
    match job
        .progress
        .failed_paths
        .saturating_sub(failures.len() as u64)
    {
        0 => Ok(()),
        more => field("failed", &format!("{more} more")),
    }
}
