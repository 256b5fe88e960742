//! The `millpond job` command.

use anyhow::Context as _;
use millpond_proto::job::{Job, JobId};

use super::{describe, follow};
use crate::connect::ClusterArgs;
use crate::output::{self, PrintArgs, human, printable};

/// List, show, cancel and retry the jobs of `load`, `free`, `pin` and `unpin`
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond job ls
  millpond job show 7 --wait
  millpond job retry 7")]
pub(crate) struct JobArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(subcommand)]
    command: JobCommand,
}

#[derive(Debug, clap::Subcommand)]
enum JobCommand {
    /// List the active jobs and the last 200 others
    #[command(after_help = "Examples:
  millpond job ls
  millpond job ls --json")]
    Ls {
        #[command(flatten)]
        output: PrintArgs,
    },
    /// Show the progress and the failures of a job
    #[command(after_help = "Examples:
  millpond job show 7
  millpond job show 7 --wait")]
    Show(FollowArgs),
    /// Cancel a job; what it has done so far is not undone
    #[command(after_help = "Examples:
  millpond job cancel 7")]
    Cancel(OneJobArgs),
    /// Retry the paths that failed in a job, or resume a cancelled job
    #[command(after_help = "Examples:
  millpond job retry 7 --wait")]
    Retry(FollowArgs),
}

/// The flags that name a job.
#[derive(Debug, clap::Args)]
struct OneJobArgs {
    /// Number of the job
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    id: u64,
    #[command(flatten)]
    output: PrintArgs,
}

/// The flags of commands that can wait for a job.
#[derive(Debug, clap::Args)]
struct FollowArgs {
    #[command(flatten)]
    job: OneJobArgs,
    /// Show the progress until the job ends, and exit with 1 unless it succeeds
    #[arg(long)]
    wait: bool,
}

/// Runs `millpond job`.
pub(crate) async fn run(args: JobArgs) -> anyhow::Result<()> {
    let control = args.cluster.control()?;
    let (job, format) = match args.command {
        JobCommand::Ls { output } => return print_list(&control.jobs(None).await?.jobs, output),
        JobCommand::Show(FollowArgs { job, wait }) => {
            let OneJobArgs { id, output } = job;
            let job = control.jobs(Some(JobId(id))).await?.jobs.pop();
            let job = job.context("the coordinator returned no job")?;
            if wait {
                return follow::finish(&control, job, true, output).await.map(drop);
            }
            (job, output)
        }
        JobCommand::Cancel(OneJobArgs { id, output }) => {
            (control.cancel_job(JobId(id)).await?, output)
        }
        JobCommand::Retry(FollowArgs { job, wait }) => {
            let retried = control.retry_job(JobId(job.id)).await?;
            follow::finish(&control, retried, wait, job.output).await?;
            return Ok(());
        }
    };
    match format.is_json() {
        true => output::json(&job),
        false => Ok(describe::print(&job)?),
    }
}

/// Prints one line for each job.
fn print_list(jobs: &[Job], format: PrintArgs) -> anyhow::Result<()> {
    if format.is_json() {
        return output::json(&jobs);
    }
    if jobs.is_empty() {
        return Ok(output::line("no jobs; `millpond load PATH` starts one")?);
    }
    let mut table = output::table(&[
        ">job", "kind", "paths", "state", ">done", ">bytes", ">files", ">rate", ">left", ">failed",
    ]);
    for job in jobs {
        let progress = &job.progress;
        table.add_row([
            job.id.to_string(),
            job.spec.kind.to_string(),
            printable(&job.spec.describe_paths()),
            describe::state(job),
            describe::share(progress),
            format!(
                "{} / {}",
                human(progress.done_bytes),
                human(progress.total_bytes)
            ),
            format!("{} / {}", progress.done_files, progress.total_files),
            format!("{}/s", human(progress.bytes_per_second)),
            progress
                .seconds_left
                .map_or_else(|| "-".to_owned(), describe::duration),
            progress.failed_paths.to_string(),
        ]);
    }
    Ok(output::line(table.to_string())?)
}
