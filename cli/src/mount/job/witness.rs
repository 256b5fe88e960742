//! A process beside the user's command that tells which signals both have got.
//!
//! A terminal signals a whole process group, and some batch systems every process of a job. Others
//! signal only the process that they have started. The receiver cannot tell which. But a signal
//! must not be passed on to a command that has it already: at the second, many programs give up
//! their last save.

use std::ffi::OsString;
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::Pid;

/// The witness's whole command line. A signal for all processes named `millpond` has to miss it, as
/// it misses the command.
const NAME: &str = "signal-witness";

/// Longest time between a signal to `run` and the same to the witness.
const SPREAD: Duration = Duration::from_millis(50);

/// The witness of this process; `None` if it could not be started.
#[derive(Debug)]
pub(super) struct Witness(Option<Child>);

impl Witness {
    /// Starts the witness. The caller must have blocked the signals that it will ask about.
    pub(super) fn start() -> Self {
        let mut command = Command::new("/proc/self/exe");
        command.arg0(NAME).stderr(Stdio::null());
        Self(
            command
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .ok(),
        )
    }

    /// Returns its process ID, or 0 if there is no witness.
    pub(super) fn id(&self) -> u32 {
        self.0.as_ref().map_or(0, Child::id)
    }

    /// Reports whether the witness has got `signal` since the last question about it.
    pub(super) fn has_got(&mut self, signal: i32) -> bool {
        if signal == libc::SIGCONT {
            // The witness may be stopped, and a second SIGCONT does no harm.
            if let Some(child) = &self.0 {
                let _ = kill(Pid::from_raw(child.id().cast_signed()), Signal::SIGCONT);
            }
            return false;
        }
        let mut ask = || {
            let (child, mut answer) = (self.0.as_mut()?, [0]);
            child.stdin.as_mut()?.write_all(&[signal as u8]).ok()?;
            child.stdout.as_mut()?.read_exact(&mut answer).ok()?;
            Some(answer == [1])
        };
        ask().unwrap_or(false)
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        if let Some(child) = &mut self.0 {
            let _ = (child.kill(), child.wait());
        }
    }
}

/// Reports whether a process that was started under the name `program` is a witness.
pub(crate) fn is_witness(program: Option<&OsString>) -> bool {
    program.is_some_and(|it| it == NAME)
}

/// Answers each signal's number on stdin with a byte on stdout, until `run` ends.
pub(crate) fn serve() -> ExitCode {
    let flags = SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK;
    let Ok(received) = SignalFd::with_flags(&SigSet::all(), flags) else {
        return ExitCode::FAILURE;
    };
    let mut seen = [false; 256];
    for signal in io::stdin().lock().bytes().map_while(Result::ok) {
        let signal = usize::from(signal);
        loop {
            while let Ok(Some(got)) = received.read_signal() {
                seen[usize::from(got.ssi_signo as u8)] = true;
            }
            let waits = &mut [PollFd::new(received.as_fd(), PollFlags::POLLIN)];
            let limit = PollTimeout::try_from(SPREAD).unwrap_or(PollTimeout::ZERO);
            if seen[signal] || poll(waits, limit) != Ok(1) {
                break;
            }
        }
        let answer = u8::from(std::mem::take(&mut seen[signal]));
        let _ = (io::stdout().write_all(&[answer]), io::stdout().flush());
    }
    ExitCode::SUCCESS
}
