//! Ends this process when its parent is gone.

use std::io::Read;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, raise};
use rustix::fs::{FileType, fstat};

use super::sleep_until;

/// Time between SIGTERM and SIGKILL.
const ORDERLY: Duration = Duration::from_secs(15);

/// Starts a thread that ends this process when its parent has ended, in whatever way. Does nothing if stdin is no pipe.
pub fn exit_with_parent() {
    // The parent holds the other end of stdin, which the kernel closes however the parent ends.
    let stdin = std::io::stdin();
    let is_pipe = fstat(&stdin).is_ok_and(|stat| {
        // The type of the field differs between platforms.
        #[allow(clippy::useless_conversion, reason = "it is u32 on some")]
        let mode = stat.st_mode.into();
        FileType::from_raw_mode(mode) == FileType::Fifo
    });
    if is_pipe {
        std::thread::spawn(exit_after_stdin_closes);
    }
}

/// Waits until stdin is closed, then ends this process with SIGTERM, and with SIGKILL if it still runs 15 s later.
fn exit_after_stdin_closes() {
    let mut byte = [0; 64];
    while matches!(std::io::stdin().read(&mut byte), Ok(n) if n > 0) {}
    let _ = raise(Signal::SIGTERM);
    // SIGTERM starts an orderly end, which takes place in other threads while this one waits.
    sleep_until(Instant::now() + ORDERLY);
    let _ = raise(Signal::SIGKILL);
}
