//! The user's command. It gets every signal that `millpond run` gets, once.
//!
//! It stays in the process group of `run`, so terminals and shells treat it as they would without.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, ExitStatus};

use millpond_process::{UsageError, shutdown};
use nix::errno::Errno;
use nix::sys::prctl;
use nix::sys::signal::{SigSet, SigmaskHow, Signal, raise};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::{AccessFlags, Pid, access, getpgid, getpgrp};
use tokio::signal::unix::SignalKind;

use super::orphans::Orphans;
use super::terminal;
use super::witness::Witness;
use crate::output::notice;

/// A program that cannot be started.
#[derive(Debug, thiserror::Error)]
#[error("cannot run {}", program.display())]
pub(super) struct CannotRun {
    program: OsString,
    source: io::Error,
}

impl CannotRun {
    /// Returns the exit code that a shell would have.
    pub(super) fn exit_code(&self) -> u8 {
        match self.source.kind() {
            io::ErrorKind::NotFound => 127,
            _ => 126,
        }
    }
}

/// A program with its arguments.
#[derive(Debug)]
pub(super) struct UserCommand<'a> {
    program: &'a OsStr,
    arguments: &'a [OsString],
}

impl<'a> UserCommand<'a> {
    /// Checks that `words` name a program, or one that may come with the mount at `dir`.
    #[allow(clippy::disallowed_methods, reason = "PATH is no setting")]
    pub(super) fn find(words: &'a [OsString], dir: &Path) -> anyhow::Result<Self> {
        let [program, arguments @ ..] = words else {
            let message = "name a command after `--`: `millpond run s3://BUCKET ~/data -- bash`";
            return Err(UsageError::new(message).into());
        };
        let command = Self { program, arguments };
        let places = match std::env::var_os("PATH") {
            _ if program.as_encoded_bytes().contains(&b'/') => vec![PathBuf::from(program)],
            Some(path) => Vec::from_iter(std::env::split_paths(&path).map(|it| it.join(program))),
            None => return Ok(command),
        };
        let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
        let mut failure = Errno::ENOENT;
        for place in places {
            match access(&place, AccessFlags::X_OK) {
                Ok(()) if place.is_dir() => failure = Errno::EISDIR,
                Ok(()) => return Ok(command),
                Err(_) if may_lead_into(&place, &dir) => return Ok(command),
                Err(Errno::EACCES) if place.exists() => failure = Errno::EACCES,
                Err(_) => {}
            }
        }
        Err(command.cannot_run(failure.into()).into())
    }

    /// Runs the command in `work_dir` to its end. Leaves the signals of this process blocked.
    pub(super) fn run(
        &self,
        work_dir: io::Result<PathBuf>,
        orphans: Option<&Orphans>,
    ) -> anyhow::Result<ExitStatus> {
        // By its path, which may now lead into the mount.
        if let Err(error) = work_dir.and_then(std::env::set_current_dir) {
            notice(format!(
                "warning: the command cannot start in the working directory: {error}"
            ));
        }
        let mut signals = SigSet::all();
        // These stop a whole group that uses the terminal from the background.
        signals.remove(Signal::SIGTTIN);
        signals.remove(Signal::SIGTTOU);
        let before = signals.thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
        let received = SignalFd::with_flags(&signals, SfdFlags::SFD_CLOEXEC)?;
        let mut child = self.spawn(before).map_err(|error| self.cannot_run(error))?;
        // Neither this process nor the witness may keep the mount busy.
        std::env::set_current_dir("/")?;
        // After the command, so that it sees no signal that the command has missed.
        let mut witness = Witness::start();
        loop {
            if let Some(status) = child.try_wait()? {
                return Ok(status);
            }
            let signal = match received.read_signal() {
                Ok(Some(signal)) => signal,
                Ok(None) | Err(Errno::EINTR) => continue,
                Err(error) => return Err(error.into()),
            };
            match signal.ssi_signo.cast_signed() {
                libc::SIGCHLD
                    if signal.ssi_code == libc::CLD_STOPPED && signal.ssi_pid == child.id() =>
                {
                    terminal::stop_with(Pid::from_raw(child.id().cast_signed()));
                }
                libc::SIGCHLD => {
                    if let Some(orphans) = orphans {
                        orphans.collect(&[child.id(), witness.id()]);
                    }
                }
                number => pass_on(number, &child, &mut witness),
            }
        }
    }

    /// Starts the command with the signals `blocked`.
    fn spawn(&self, blocked: SigSet) -> io::Result<Child> {
        let mut command = Command::new(self.program);
        let prepare = move || {
            // SIGKILL cannot be passed on otherwise.
            prctl::set_pdeathsig(Signal::SIGKILL)?;
            Ok(blocked.thread_set_mask()?)
        };
        #[allow(unsafe_code, reason = "a new process cannot be prepared otherwise")]
        // SAFETY: the closure only makes two system calls.
        unsafe {
            command.pre_exec(prepare)
        };
        command.args(self.arguments).spawn()
    }

    fn cannot_run(&self, source: io::Error) -> CannotRun {
        let program = self.program.to_owned();
        CannotRun { program, source }
    }
}

/// Reports whether the missing file `path` may exist once something is mounted at `dir`.
fn may_lead_into(path: &Path, dir: &Path) -> bool {
    let path = std::path::absolute(path).unwrap_or_default();
    let is_dangling = |part: &Path| part.is_symlink() && !part.exists();
    (path.ancestors())
        .any(|part| is_dangling(part) || part.canonicalize().is_ok_and(|it| it == dir))
}

/// Sends `signal` to `child`, unless its sender has done so.
fn pass_on(signal: i32, child: &Child, witness: &mut Witness) {
    let pid = Pid::from_raw(child.id().cast_signed());
    if !(witness.has_got(signal) && getpgid(Some(pid)) == Ok(getpgrp())) {
        send(pid, signal);
    }
    if signal == libc::SIGTSTP {
        // A shell takes its terminal back only when its own child stops.
        let stop = SigSet::from(Signal::SIGTSTP);
        let _ = raise(Signal::SIGTSTP);
        let _ = (stop.thread_unblock(), stop.thread_block());
    }
}

/// Reports whether Ctrl-C was pressed since the last call. SIGINT must be blocked.
///
/// A script's `run &` ignores SIGINT, and so is not meant. A blocked signal arrives all the same.
pub(super) fn take_ctrl_c() -> bool {
    let flags = SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK;
    let received = SignalFd::with_flags(&Signal::SIGINT.into(), flags);
    let signal = received.and_then(|received| received.read_signal());
    matches!(signal, Ok(Some(signal)) if signal.ssi_code == libc::SI_KERNEL)
        && !shutdown::is_ignored(SignalKind::interrupt())
}

/// Ends this process in the way in which the command has ended. A shell script goes on after a
/// Ctrl-C unless its child has died of it.
pub(super) fn end_like(status: ExitStatus) -> ExitCode {
    let Some(signal) = status.signal() else {
        return ExitCode::from(status.code().unwrap_or(1) as u8);
    };
    // A core file of this process could replace that of the command.
    let _ = prctl::set_dumpable(false);
    if let Ok(known) = Signal::try_from(signal) {
        restore_default(signal);
        let _ = (raise(known), SigSet::from(known).thread_unblock());
    }
    ExitCode::from(128 + signal as u8)
}

#[allow(unsafe_code, reason = "the safe wrappers lack the real-time signals")]
fn send(pid: Pid, signal: i32) {
    // SAFETY: the call uses no memory.
    unsafe { libc::kill(pid.as_raw(), signal) };
}

#[allow(unsafe_code, reason = "there is no safe wrapper")]
pub(super) fn restore_default(signal: i32) {
    // SAFETY: the default action runs no code of this process.
    unsafe { libc::signal(signal, libc::SIG_DFL) };
}
