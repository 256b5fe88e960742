//! Passes the log of a job's mount to the stderr of the oldest rank that is still there.
//!
//! The mount must not keep the stderr of a rank that has ended. A launcher, or a `tee` in the
//! rank's script, waits for that to close before it learns of the rank's end.

use std::io::{self, PipeReader, PipeWriter, Read as _, Write as _};
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd, RawFd};
use std::sync::Arc;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use parking_lot::Mutex;

/// The way from the stderr of the mount's processes to that of the keeper, which is a rank's.
#[derive(Debug)]
pub(super) struct JobLog {
    input: PipeWriter,
    /// Locked until the bytes that were read are written, so that they keep their order.
    output: Arc<Mutex<PipeReader>>,
    /// The stderr of each rank, oldest first.
    ranks: Mutex<Vec<OwnedFd>>,
}

impl JobLog {
    /// Starts a thread that passes the log on until this process ends.
    pub(super) fn start() -> io::Result<Self> {
        let (output, input) = io::pipe()?;
        rustix::io::ioctl_fionbio(&output, true)?;
        let watched = output.try_clone()?;
        let output = Arc::new(Mutex::new(output));
        let of_thread = Arc::clone(&output);
        std::thread::Builder::new().spawn(move || {
            while pass_on(&of_thread) {
                let waits = &mut [PollFd::new(watched.as_fd(), PollFlags::POLLIN)];
                let _ = poll(waits, PollTimeout::NONE);
            }
        })?;
        Ok(Self {
            input,
            output,
            ranks: Mutex::default(),
        })
    }

    /// Returns the stderr for the mount's processes.
    pub(super) fn input(&self) -> io::Result<PipeWriter> {
        self.input.try_clone()
    }

    /// Returns when all that was logged so far is passed on.
    pub(super) fn flush(&self) {
        pass_on(&self.output);
    }

    /// Adds the `stderr` of a rank, until the result is dropped. The last rank's stays in use.
    pub(super) fn add(&self, stderr: OwnedFd) -> RankLog<'_> {
        let number = stderr.as_raw_fd();
        self.change_ranks(|ranks| ranks.push(stderr));
        RankLog { log: self, number }
    }

    fn change_ranks(&self, change: impl FnOnce(&mut Vec<OwnedFd>)) {
        let mut ranks = self.ranks.lock();
        change(&mut ranks);
        if let Some(oldest) = ranks.first() {
            let _ = nix::unistd::dup2_stderr(oldest);
        }
    }
}

/// Keeps a rank among those that can get the log.
#[derive(Debug)]
pub(super) struct RankLog<'a> {
    log: &'a JobLog,
    number: RawFd,
}

impl Drop for RankLog<'_> {
    fn drop(&mut self) {
        let is_other = |stderr: &OwnedFd| stderr.as_raw_fd() != self.number;
        self.log.change_ranks(|ranks| ranks.retain(is_other));
    }
}

/// Empties the pipe into stderr. Reports whether more can come.
fn pass_on(pipe: &Mutex<PipeReader>) -> bool {
    let mut pipe = pipe.lock();
    // The capacity of a pipe, so that no line is cut.
    let mut bytes = vec![0; 64 << 10];
    loop {
        match pipe.read(&mut bytes) {
            Ok(0) => return false,
            Ok(len) => drop(io::stderr().write_all(&bytes[..len])),
            Err(error) => return error.kind() == io::ErrorKind::WouldBlock,
        }
    }
}
