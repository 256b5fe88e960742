//! Probes a failing disk, and reopens a block directory that was removed.

use std::io;
use std::time::Instant;

use millpond_disk::{ClaimState, DirLock, DiskError};
use millpond_proto::error::error_chain;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::block_dir::BlockDir;
use super::monitor::DiskAccess;

/// Length in bytes of the file that a probe writes: one unit of disk space.
const PROBE_LEN: usize = 4096;

/// The result of a probe for each kind of access, with the reason of a failure.
#[derive(Debug, Clone)]
pub(super) struct ProbeOutcome {
    pub(super) read: Result<(), String>,
    pub(super) write: Result<(), String>,
}

impl ProbeOutcome {
    /// Returns the result of a probe that failed for both kinds of access.
    pub(super) fn failed(why: &str) -> Self {
        Self {
            read: Err(why.to_owned()),
            write: Err(why.to_owned()),
        }
    }
}

impl BlockDir {
    /// Writes a small file, syncs it and reads it back. Also reads another file from the medium. Blocks the thread for
    /// as long as the disk takes.
    pub(super) fn probe(&self) -> ProbeOutcome {
        if let Err(why) = self.ensure_ownership() {
            return ProbeOutcome::failed(&why);
        }
        ProbeOutcome {
            read: self.probe_read().map_err(|error| error.to_string()),
            write: self.probe_write().map_err(|error| error.to_string()),
        }
    }

    /// Passes the result to the breakers of the kinds of access that were `due`.
    pub(super) fn record_probe(&self, due: &[DiskAccess], probed: &ProbeOutcome) {
        let now = Instant::now();
        for access in due {
            let outcome = match access {
                DiskAccess::Read => &probed.read,
                DiskAccess::Write => &probed.write,
            };
            self.monitor.record_probe(*access, outcome, now);
        }
    }

    /// Checks that this process still has the directory locked. If the directory was removed, creates it again on the
    /// same file system and forgets the old blocks. Fails if another file system is mounted in its place.
    fn ensure_ownership(&self) -> Result<(), String> {
        let mut lock = self.lock.lock();
        let dir = self.layout.dir();
        match dir.check_claim(&lock).map_err(|error| error.to_string())? {
            ClaimState::Ours => Ok(()),
            // An unmounted disk leaves an empty mount point. Writing there would fill the root file system.
            ClaimState::Replaced => {
                let why = "another file system is in its place; mount the right one, or restart \
                           the node to use this one";
                Err(why.to_owned())
            }
            ClaimState::Lost => {
                self.forget_all();
                *lock = self.reopen_dir().map_err(|error| error_chain(&error))?;
                let dir = self.monitor.dir().display();
                let blocks = self.index().len();
                warn!(%dir, blocks, "the block directory was removed and is created again");
                Ok(())
            }
        }
    }

    /// Creates and locks the directory again, and adds the blocks in it to the index.
    fn reopen_dir(&self) -> Result<DirLock, DiskError> {
        let lock = self.layout.claim(self.cluster.as_ref())?;
        self.codec.adopt(self.layout.dir())?;
        self.scan(u64::MAX, &CancellationToken::new())?;
        Ok(lock)
    }

    /// Reads one byte of the directory's marker file from the medium.
    fn probe_read(&self) -> io::Result<()> {
        // The marker is there even if the directory has no blocks.
        let marker = self.layout.dir().marker();
        let file = self.files.open(&marker)?;
        file.forget();
        match file.read(0, 1)? {
            Some(_) => Ok(()),
            None => Err(io::Error::other("the directory's marker is empty")),
        }
    }

    /// Writes a file, syncs it, and compares what the medium returns.
    fn probe_write(&self) -> io::Result<()> {
        self.layout.ensure_tmp(&self.files)?;
        // The name is always the same. If a file cannot be removed, the next probe removes it, so that they do not pile
        // up.
        let path = self.layout.probe_path();
        match self.files.remove(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        // 251 is a prime, so the pattern differs in each sector, and a misplaced one is noticed.
        let pattern: Vec<u8> = (0..PROBE_LEN).map(|at| (at % 251) as u8).collect();
        let tried = self.files.create(&path, 0o600).and_then(|mut file| {
            file.write(&pattern)?;
            // Synced first, because the kernel drops no dirty pages and would answer the read below from memory.
            file.sync()?;
            file.forget();
            Ok(file.read(0, PROBE_LEN)? == Some(pattern))
        });
        let removed = self.files.remove(&path);
        if !tried? {
            return Err(io::Error::other(
                "the disk returned other bytes than were written",
            ));
        }
        removed
    }
}
