//! One process of a supervised mount.

use std::fmt;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context as _;
use millpond_fuse::takeover::KeptMount;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use tokio::time::Instant;

use super::Program;
use crate::mount::background::MountProcessRole;
use crate::mount::link::{Link, Order};

/// A process that serves the mount, or is about to.
// Known by its number alone, because it stays the supervisor's child when that changes its own program.
#[derive(Debug)]
pub(super) struct MountChild {
    pub(super) pid: Pid,
    pub(super) link: Link,
    pub(super) role: MountProcessRole,
    pub(super) started: Instant,
    /// True once it has reported that the mount answers.
    pub(super) is_serving: bool,
    /// The error that it has reported.
    pub(super) failure: Option<String>,
}

/// The way in which a process has ended.
#[derive(Debug)]
pub(super) struct Ending {
    /// `None` if one of its threads is still in the kernel.
    pub(super) status: Option<WaitStatus>,
    pub(super) role: MountProcessRole,
    pub(super) life: Duration,
    pub(super) was_serving: bool,
    pub(super) failure: Option<String>,
}

impl MountChild {
    /// Starts `program` to continue the mount `kept`, or to make a new one.
    pub(super) async fn start(
        program: &Program,
        role: MountProcessRole,
        kept: Option<&KeptMount>,
    ) -> anyhow::Result<Self> {
        let (link, other_end) = Link::pair().context("cannot make a socket")?;
        let sent = match kept {
            Some(kept) => link.send(&Order::TakeOver, &kept.descriptors()).await,
            None => link.send(&Order::Mount, &[]).await,
        };
        sent.context("cannot pass the mount to its next process")?;
        let mut command = program.command();
        command.args(role.arguments()).stdin(other_end);
        if role != MountProcessRole::Mount {
            // Only the first process prints the line that reports the mount as ready.
            command.stdout(Stdio::null());
        }
        let child = command
            .spawn()
            .context("cannot start the mount's process")?;
        Ok(Self::new(
            Pid::from_raw(child.id().cast_signed()),
            link,
            role,
        ))
    }

    /// Returns the child `pid`, which has just started.
    pub(super) fn new(pid: Pid, link: Link, role: MountProcessRole) -> Self {
        Self {
            pid,
            link,
            role,
            started: Instant::now(),
            is_serving: false,
            failure: None,
        }
    }

    /// Sends `order`. If the process has ended, its link tells.
    pub(super) async fn order(&self, order: &Order) {
        let _ = self.link.send(order, &[]).await;
    }

    /// Sends `signal`. The number is the child's until it is reaped.
    pub(super) fn signal(&self, signal: Signal) {
        let _ = kill(self.pid, signal);
    }

    /// Collects the status of the process, whose link has ended.
    ///
    /// While the mount `is_kept`, a thread of the process may wait in the kernel for an answer that only the next one
    /// can give. Such a process is added to `unreaped`.
    pub(super) async fn reap(self, is_kept: bool, unreaped: &mut Vec<Pid>) -> Ending {
        let ended = Instant::now();
        let status = loop {
            let status = try_reap(self.pid);
            if status.is_some() || (is_kept && ended.elapsed() >= REAP_TIME) {
                break status;
            }
            tokio::time::sleep(REAP_PAUSE).await;
        };
        if status.is_none() {
            // A program that has only closed the link must not use the records beside the next one.
            self.signal(Signal::SIGKILL);
            unreaped.push(self.pid);
        }
        Ending {
            status,
            role: self.role,
            life: ended - self.started,
            was_serving: self.is_serving,
            failure: self.failure,
        }
    }
}

/// Returns the status of the child `pid` if it has ended.
pub(super) fn try_reap(pid: Pid) -> Option<WaitStatus> {
    match waitpid(pid, Some(WaitPidFlag::WNOHANG)) {
        Ok(WaitStatus::StillAlive) => None,
        Ok(status) => Some(status),
        // The kernel has reaped it, because whoever started the supervisor ignores SIGCHLD.
        Err(_) => Some(WaitStatus::Exited(pid, 0)),
    }
}

impl Ending {
    /// Returns the exit code; `None` after a signal.
    pub(super) const fn code(&self) -> Option<i32> {
        match self.status {
            Some(WaitStatus::Exited(_, code)) => Some(code),
            _ => None,
        }
    }

    /// Reports whether the process was killed from outside, and did not fail by itself.
    pub(super) const fn was_killed(&self) -> bool {
        matches!(
            self.status,
            None | Some(WaitStatus::Signaled(_, Signal::SIGKILL, _))
        )
    }
}

impl fmt::Display for Ending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.failure, self.status) {
            (Some(failure), _) => f.write_str(failure),
            (None, Some(WaitStatus::Exited(_, code))) => write!(f, "exit code {code}"),
            (None, Some(WaitStatus::Signaled(_, signal, _))) => write!(f, "signal {signal}"),
            (None, _) => f.write_str("killed"),
        }
    }
}

/// Longest wait for the status of a process while programs wait for its successor.
const REAP_TIME: Duration = Duration::from_millis(200);

/// Pause between two checks of its status.
const REAP_PAUSE: Duration = Duration::from_millis(2);
