//! The `millpond run` command: a mount that lives as long as the programs that use it.
//!
//! Each `run` is one *rank* of a job. The first rank of a host starts a *keeper* in a private
//! namespace, and the keeper starts a supervised mount. Every rank connects to the keeper, enters
//! its namespace and runs the user's command. When the last one has left, the keeper ends the
//! mount, and tells that rank how the uploads went. So no rank has to wait for another, and a batch
//! system learns of a failed one at once.
//!
//! | module | holds |
//! |---|---|
//! | `meeting` | finds or starts the keeper; the messages between it and the ranks |
//! | `marks` | tells which ranks belong together |
//! | `keeper` | counts the ranks, and starts and ends the mount |
//! | `job_dir` | the mount's files; the order to end, and the result |
//! | `log` | passes the mount's log to a rank |
//! | `namespace` | makes and enters the private namespace |
//! | `command` | the user's command, and its signals |
//! | `orphans` | programs that outlive the command, where there is no private namespace |
//! | `terminal` | a command that stops itself while it has the terminal |
//! | `witness` | tells whether the command has got a signal already |

mod command;
mod job_dir;
pub(super) mod keeper;
mod log;
mod marks;
mod meeting;
mod namespace;
mod orphans;
mod terminal;
pub(crate) mod witness;

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{ExitCode, ExitStatus};

use millpond_fuse::{mountinfo, preflight};
use millpond_process::UsageError;
use millpond_process::run::{exit_code, report};

use super::{MountArgs, MountSettings, mount_error};
use command::UserCommand;
pub(super) use job_dir::JobDir;
use meeting::Rank;
use orphans::Orphans;

/// Mount for one command, without root
///
/// The command takes the arguments of `millpond mount`, and after `--` a program. The mount lives
/// as long as that program, and only the program and its children see it. The ranks of a job on one
/// host share a mount.
///
/// Signals go to the program. At its end, `run` waits for all uploads. It then returns the program's
/// status, or fails and names the files that were not stored.
#[derive(Debug, clap::Args)]
#[command(
    override_usage = "millpond run [OPTIONS] [SOURCE] <DIR> -- <COMMAND>...",
    after_long_help = EXAMPLES,
    mut_arg("background", |flag| flag.hide(true)),
    mut_arg("supervise", |flag| flag.hide(true))
)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    mount: MountArgs,
    /// Mount without a private namespace, so that the command keeps all your groups
    ///
    /// This needs fusermount3 or root. All your processes on the host then see the mount, so give
    /// each job its own DIR.
    #[arg(long)]
    no_namespace: bool,
}

/// The only flag of `run` that `mount` lacks.
const NO_NAMESPACE: &str = "--no-namespace";

const EXAMPLES: &str = "\
Examples:
  In each task of a Slurm job:
    srun millpond run s3://bucket/data ~/data -- python train.py
  A shell with a directory of a cluster:
    millpond run coord:7000/train ~/data --token-file ~/token -- bash";

/// Splits a line of `millpond run` at its `--`. Returns the lines of other commands whole.
// clap cannot parse an optional first argument together with a list at the end.
pub(crate) fn split_line(mut line: Vec<OsString>) -> (Vec<OsString>, Vec<OsString>) {
    let is_run = |words: &[OsString]| {
        let parser = crate::command_line().ignore_errors(true);
        (parser.try_get_matches_from(words)).is_ok_and(|it| it.subcommand_name() == Some("run"))
    };
    let end = line.iter().position(|word| word == "--");
    let command = match end.filter(|end| is_run(&line[..*end])) {
        Some(end) => line.drain(end..).skip(1).collect(),
        None => Vec::new(),
    };
    (line, command)
}

/// Runs `millpond run`, whose `line` ends before `command`. The process must have one thread.
pub(crate) fn run(args: &RunArgs, line: &[OsString], command: &[OsString]) -> ExitCode {
    match run_with_mount(args, line, command) {
        Ok(status) => command::end_like(status),
        Err(error) => {
            report(&error);
            let of_command = error.downcast_ref().map(command::CannotRun::exit_code);
            ExitCode::from(of_command.unwrap_or_else(|| exit_code(&error)))
        }
    }
}

/// Returns the status with which this process is to end.
fn run_with_mount(
    run_args: &RunArgs,
    line: &[OsString],
    command: &[OsString],
) -> anyhow::Result<ExitStatus> {
    let args = &run_args.mount;
    args.check_order()?;
    args.check_config_is_file()?;
    let settings = MountSettings::load(args)?;
    if args.print_config {
        return settings.print().map(|()| ExitStatus::default());
    }
    settings.validate()?.apply_arguments(args)?;
    if args.background || args.supervise {
        let message =
            "`run` supervises its mount by itself: leave out --background and --supervise";
        return Err(UsageError::new(message).into());
    }
    // A missing directory is reported by the first rank, with all else that is wrong with it.
    let dir = mountinfo::locate(&args.dir).unwrap_or_else(|_| args.dir.clone());
    let command = UserCommand::find(command, &dir)?;
    match run_args.no_namespace {
        true => preflight::check_right().map_err(mount_error)?,
        false => preflight::check_device().map_err(mount_error)?,
    }
    // If it were ignored, the kernel would drop the status of each child.
    command::restore_default(libc::SIGCHLD);
    let work_dir = std::env::current_dir();
    let mounts = || std::fs::read_link("/proc/self/ns/mnt").ok();
    let of_host = mounts();
    let rank = match Rank::join(line, &args.dir)? {
        Ok(rank) => rank,
        Err(code) => return Ok(ExitStatus::from_raw(i32::from(code) << 8)),
    };
    let orphans = (mounts() == of_host).then(Orphans::adopt).transpose()?;
    let ran = command.run(work_dir, orphans.as_ref());
    if let Some(orphans) = orphans {
        orphans.end();
    }
    match (ran, rank.leave()) {
        (Ok(status), Err(error)) if status.success() => Err(error),
        (ran, Err(error)) => {
            report(&error);
            ran
        }
        (ran, Ok(())) => ran,
    }
}
