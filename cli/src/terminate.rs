//! The orderly end of a child process.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::process::Child;

/// Sends SIGTERM to `child`. Does nothing if it has ended.
pub(crate) fn terminate(child: &Child) {
    // A child without an ID has ended. Its number may belong to another process by now.
    if let Some(id) = child.id().and_then(|id| i32::try_from(id).ok()) {
        let _ = kill(Pid::from_raw(id), Signal::SIGTERM);
    }
}
