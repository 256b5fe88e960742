//! The process that keeps the mount of `millpond run` for as long as a rank needs it.
//!
//! It starts with all signals blocked, and the mount's processes inherit that.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context as _, anyhow};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use millpond_fuse::{mountinfo, preflight};
use millpond_process::run::{chain, exit_code, report};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::UnixListener;
use tokio::process::{Child, Command};

use super::log::JobLog;
use super::meeting::{self, Joining, KeeperSays, Leaving};
use super::{JobDir, namespace};
use crate::mount::ending::{check_stored_so_far, let_closes_arrive};
use crate::mount::link::{self, Link};

/// The flag of `millpond mount` that makes a process the keeper.
pub(super) const FLAG: &str = "--job-keeper";

/// Keeps a mount at `dir` for the ranks that connect to stdin. Its files go below `staging_dir`, or
/// else below the directory for temporary files.
pub(in crate::mount) async fn run(dir: &Path, staging_dir: Option<&Path>) -> anyhow::Result<()> {
    let listener = link::into_listener(io::stdin().as_fd().try_clone_to_owned()?)?;
    // The first rank has connected already.
    let first = Link::accept(&listener).await?;
    let log = JobLog::start()?;
    let mut mount = match JobMount::start(dir, staging_dir, &log) {
        Ok(mount) => mount,
        Err(error) => {
            report(&error);
            let refusal = KeeperSays::NotMounted(exit_code(&error));
            return Ok(first.send(&refusal, &[]).await?);
        }
    };
    let last = serve_ranks(&listener, first, &mut mount, &log).await;
    let problem = mount.end().await.err();
    log.flush();
    let answer = farewell(problem.as_ref());
    match last {
        Some(last) if last.send(&answer, &[]).await.is_ok() => Ok(()),
        _ => problem.map_or(Ok(()), Err),
    }
}

/// Most characters of a problem's description. The mount's log names all files.
const MAX_MESSAGE: usize = 4000;

/// Returns the answer to a rank that leaves a mount with this `problem`.
fn farewell(problem: Option<&anyhow::Error>) -> KeeperSays {
    KeeperSays::Left(problem.map(|it| format!("{:.MAX_MESSAGE$}", chain(it))))
}

/// Tells the ranks of the mount, and returns when all have left. Returns the last one, if it waits.
async fn serve_ranks(
    listener: &UnixListener,
    first: Link,
    mount: &mut JobMount,
    log: &JobLog,
) -> Option<Link> {
    let (outcome, started) = tokio::sync::watch::channel(None);
    let namespace = namespace::descriptors();
    let dir = mount.dir.clone();
    let serve = async |rank: Link| {
        let (Joining, mut stderr) = rank.receive().await?;
        let _log = log.add(stderr.pop()?);
        let mut started = started.clone();
        let failure: Option<u8> = tokio::select! {
            outcome = started.wait_for(Option::is_some) => outcome.ok()?.flatten(),
            // A signal has ended the rank before its command has started.
            _ = rank.receive::<Leaving>() => return None,
        };
        if let Some(code) = failure {
            rank.send(&KeeperSays::NotMounted(code), &[]).await.ok()?;
            return None;
        }
        let namespace = Vec::from_iter(namespace.iter().map(|it| it.as_fd()));
        rank.send(&KeeperSays::Mounted, &namespace).await.ok()?;
        rank.receive::<Leaving>().await.map(|_| rank)
    };
    let mut ranks = FuturesUnordered::from_iter([serve(first)]);
    let mut start = std::pin::pin!(mount.wait_until_mounted());
    loop {
        tokio::select! {
            biased;
            Ok(rank) = Link::accept(listener) => {
                if rank.peer_user().ok() == Some(rustix::process::geteuid().as_raw()) {
                    ranks.push(serve(rank));
                }
            }
            failure = &mut start, if outcome.borrow().is_none() => {
                log.flush();
                outcome.send_replace(Some(failure.err()));
            }
            left = ranks.next() => match left.flatten() {
                left if ranks.is_empty() => return left,
                // The record does not say whose file is lost, and the others may be unrelated jobs.
                Some(rank) => {
                    let dir = dir.clone();
                    let check = tokio::task::spawn_blocking(move || check_stored_so_far(&dir));
                    let problem = check.await.ok().and_then(Result::err);
                    drop(rank.send(&farewell(problem.as_ref()), &[]).await);
                }
                None => {}
            },
        }
    }
}

/// The supervised mount of a job.
#[derive(Debug)]
struct JobMount {
    supervisor: Child,
    dir: std::path::PathBuf,
    job_dir: JobDir,
    /// The mount ends when this is closed.
    lifeline: OwnedFd,
    /// Keeps other jobs from a mount point that the whole host sees.
    _claim: Option<OwnedFd>,
    has_served: bool,
}

impl JobMount {
    fn start(dir: &Path, staging_dir: Option<&Path>, log: &JobLog) -> anyhow::Result<Self> {
        let dir = dir.canonicalize()?;
        let is_private =
            mountinfo::mount_at(&dir)?.is_some_and(|it| it.source == preflight::PLACEHOLDER);
        let claim = (!is_private).then(|| claim(&dir)).transpose()?;
        let job_dir = JobDir::create(staging_dir)?;
        let lifeline = job_dir.lifeline()?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(std::env::args_os().skip(1).filter(|word| word != FLAG));
        command
            .args(["--supervise", "--job-dir"])
            .arg(job_dir.path());
        command.stderr(log.input()?);
        let supervisor = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
        Ok(Self {
            supervisor: supervisor.context("cannot start the mount")?,
            dir,
            job_dir,
            lifeline,
            _claim: claim,
            has_served: false,
        })
    }

    /// Waits for the mount's line `ready`. If it ends before that, returns its exit code.
    async fn wait_until_mounted(&mut self) -> Result<(), u8> {
        if let Some(stdout) = self.supervisor.stdout.take()
            && let Ok(Some(_)) = BufReader::new(stdout).lines().next_line().await
        {
            self.has_served = true;
            return Ok(());
        }
        let status = self.supervisor.wait().await.ok();
        // Before the ranks end, and a batch system kills this process.
        self.job_dir.remove();
        let code = status.and_then(|it| u8::try_from(it.code()?).ok());
        Err(code.unwrap_or(1).max(1))
    }

    /// Ends the mount, and waits for its uploads.
    async fn end(mut self) -> anyhow::Result<()> {
        if self.has_served {
            let dir = self.dir.clone();
            tokio::task::spawn_blocking(move || let_closes_arrive(&dir)).await?;
        }
        drop(self.lifeline);
        self.supervisor.wait().await?;
        if self.has_served {
            self.job_dir.check_result()?;
        }
        self.job_dir.remove();
        Ok(())
    }
}

/// Reserves the mount point `dir` among the jobs of this host, until the result is closed.
fn claim(dir: &Path) -> anyhow::Result<OwnedFd> {
    let namespace = std::fs::read_link("/proc/self/ns/mnt").unwrap_or_default();
    link::bind(&meeting::address("mount-point", [&namespace, dir])?).map_err(|error| {
        anyhow!(error).context(format!(
            "another job mounts at {}: give each job its own",
            dir.display()
        ))
    })
}
