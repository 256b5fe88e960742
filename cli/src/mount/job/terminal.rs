//! Stops `run` together with a command that has taken the terminal, as a shell does at `suspend`.

use std::fs::File;
use std::os::fd::AsRawFd as _;

use nix::sys::signal::{Signal, raise};
use nix::unistd::{Pid, getpgid, getpgrp};

/// Stops this process if the `stopped` command has the terminal in a process group of its own,
/// where no key would reach anybody. Gives it the terminal back when this process goes on.
pub(super) fn stop_with(stopped: Pid) {
    let (Ok(terminal), Ok(group)) = (File::open("/dev/tty"), getpgid(Some(stopped))) else {
        return;
    };
    if group == getpgrp() || foreground(&terminal) != group {
        return;
    }
    // The shell above takes its terminal back only when its own child stops.
    let _ = raise(Signal::SIGSTOP);
    if foreground(&terminal) == getpgrp() {
        set_foreground(&terminal, group);
    }
}

#[allow(unsafe_code, reason = "the safe wrapper needs a further feature")]
fn foreground(terminal: &File) -> Pid {
    // SAFETY: the call uses no memory.
    Pid::from_raw(unsafe { libc::tcgetpgrp(terminal.as_raw_fd()) })
}

#[allow(unsafe_code, reason = "the safe wrapper needs a further feature")]
fn set_foreground(terminal: &File, group: Pid) {
    // SAFETY: the call uses no memory.
    unsafe { libc::tcsetpgrp(terminal.as_raw_fd(), group.as_raw()) };
}
