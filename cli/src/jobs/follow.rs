//! Waits for the end of a job, and shows its progress meanwhile.

use std::time::{Duration, Instant};

use anyhow::bail;
use indicatif::{ProgressBar, ProgressStyle};
use millpond_net::control::ControlClient;
use millpond_proto::ErrorKind;
use millpond_proto::job::{Job, JobState};

use super::describe;
use crate::output::{self, PrintArgs, printable};

/// First and longest pause between two questions. Short jobs end within the first.
const PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(400));
/// Pause between two lines of progress where standard error is no terminal.
const LINE_PAUSE: Duration = Duration::from_secs(5);
/// Time for which no coordinator may answer before the command gives up. The job does not.
const OUTAGE_PATIENCE: Duration = Duration::from_secs(300);

/// Prints a job that was just queued. If the command `waits`, prints it at its end, and fails unless it is done.
/// Returns the job as it was printed.
pub(super) async fn finish(
    control: &ControlClient,
    job: Job,
    waits: bool,
    format: PrintArgs,
) -> anyhow::Result<Job> {
    let id = job.id;
    let job = match waits {
        true => follow(control, job).await?,
        false => job,
    };
    match (format.is_json(), waits) {
        (true, _) => output::json(&job)?,
        (false, true) => describe::print(&job)?,
        (false, false) => output::line(format!(
            "job {id} will {} {}; `millpond job show {id}` shows its progress",
            job.spec.kind,
            printable(&job.spec.describe_paths())
        ))?,
    }
    match job.state {
        JobState::Failed => {
            bail!("job {id} has failed; `millpond job retry {id}` repeats only what failed")
        }
        JobState::Cancelled => bail!("job {id} was cancelled"),
        JobState::Queued | JobState::Running | JobState::Done => Ok(job),
    }
}

/// Returns the job when it has ended.
async fn follow(control: &ControlClient, mut job: Job) -> anyhow::Result<Job> {
    let bar = ProgressBar::new(0).with_style(ProgressStyle::with_template(
        "job {prefix} {bar:24} {wide_msg}",
    )?);
    bar.set_prefix(job.id.to_string());
    let (mut pause, mut answered, mut printed) = (PAUSES.0, Instant::now(), Instant::now());
    while job.state.is_active() {
        tokio::time::sleep(pause).await;
        pause = PAUSES.1.min(2 * pause);
        match control.jobs(Some(job.id)).await {
            Ok(mut list) => (job, answered) = (list.jobs.pop().unwrap_or(job), Instant::now()),
            Err(error)
                if error.kind() == ErrorKind::Unavailable
                    && answered.elapsed() < OUTAGE_PATIENCE =>
            {
                continue;
            }
            Err(error) => {
                return Err(anyhow::Error::from(error)
                    .context(format!("cannot follow job {}, which goes on", job.id)));
            }
        }
        bar.set_length(job.progress.total_bytes.max(1));
        bar.set_position(job.progress.done_bytes);
        bar.set_message(describe::progress(&job));
        if bar.is_hidden() && printed.elapsed() >= LINE_PAUSE {
            output::notice(format!("job {}: {}", job.id, describe::progress(&job)));
            printed = Instant::now();
        }
    }
    bar.finish_and_clear();
    Ok(job)
}
