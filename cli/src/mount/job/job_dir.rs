//! The directory of one job's mount, through which its keeper and its processes find each other.
//!
//! Any of the mount's processes may have been replaced by the end, so they get no descriptors. They
//! connect to a socket that is named after the directory, and leave their result in a file there.

use std::fs;
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use millpond_client::FileSystem;
use millpond_disk::make_private_dir;
use rustix::net::SocketAddrUnix;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::meeting;
use crate::mount::ending::check_stored;
use crate::mount::link::{self, Link};
use crate::mount::work_dirs;

/// The file with [`ALL_STORED`], or with a message that names the files that were not stored. It
/// is blank unless the mount has ended in order.
const RESULT: &str = "result";

/// The length of that file. It is written at the start, because the job may fill the disk.
const RESULT_LEN: usize = 4096;

const ALL_STORED: &str = "all files are stored";

/// The directory with the state and the staged files of a job's mount.
#[derive(Debug)]
pub(in crate::mount) struct JobDir(PathBuf);

impl JobDir {
    /// Makes a new directory below `parent`, or else below that for temporary files.
    pub(super) fn create(parent: Option<&Path>) -> anyhow::Result<Self> {
        let parent = parent.map_or_else(std::env::temp_dir, Path::to_owned);
        let dir = parent.join(format!("millpond-run-{:016x}", rand::random::<u64>()));
        let dir = std::path::absolute(dir)?;
        let made =
            make_private_dir(&dir).and_then(|()| fs::write(dir.join(RESULT), [b' '; RESULT_LEN]));
        made.with_context(|| {
            let parent = parent.display();
            format!("cannot write in {parent}; name a local disk with TMPDIR or --staging-dir")
        })?;
        Ok(Self(dir))
    }

    /// Returns the directory that the keeper has made at `path`.
    pub(in crate::mount) fn at(path: &Path) -> Self {
        Self(path.to_owned())
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// Returns a socket whose closing, also by the caller's death, ends the mount.
    pub(super) fn lifeline(&self) -> io::Result<OwnedFd> {
        link::bind(&self.address()?)
    }

    /// Returns a token that is cancelled when the [lifeline](Self::lifeline) is closed.
    pub(in crate::mount) fn stop_token(&self) -> CancellationToken {
        let token = CancellationToken::new();
        let cancel = token.clone().drop_guard();
        if let Ok(keeper) = self.address().and_then(|it| Link::connect(&it)) {
            // Not joined: it waits until the process ends. The keeper never accepts or sends.
            TaskTracker::new().spawn(async move {
                keeper.receive::<()>().await;
                drop(cancel);
            });
        }
        token
    }

    fn address(&self) -> io::Result<SocketAddrUnix> {
        meeting::address("lifeline", [&self.0])
    }

    /// Ends the client `fs` after all its uploads, and records the files that it has not stored.
    pub(in crate::mount) async fn finish(&self, fs: &FileSystem) -> io::Result<()> {
        fs.shutdown_after_uploads(CancellationToken::new()).await;
        let text = match check_stored(&fs.not_stored()) {
            Ok(()) => ALL_STORED.to_owned(),
            Err(error) => error.to_string(),
        };
        // The job may have emptied its directory for temporary files.
        make_private_dir(&self.0)?;
        let mut options = fs::File::options();
        let mut result =
            (options.write(true).create(true).truncate(false)).open(self.0.join(RESULT))?;
        result.write_all(&text.as_bytes()[..text.floor_char_boundary(RESULT_LEN)])
    }

    /// Fails unless the mount has ended in order, and has stored all files.
    pub(super) fn check_result(&self) -> anyhow::Result<()> {
        let result = fs::read_to_string(self.0.join(RESULT)).unwrap_or_default();
        let result = result.trim_end();
        ensure!(
            !result.is_empty(),
            "the mount has failed, so files may not be stored; what it had staged is in {}",
            self.0.display()
        );
        ensure!(result == ALL_STORED, "{result}");
        let renames = fs::read_dir(self.0.join(work_dirs::RENAMES));
        ensure!(
            renames.into_iter().flatten().next().is_none(),
            "a directory is renamed only in part; a mount with `--state-dir {}` finishes that",
            self.0.display()
        );
        Ok(())
    }

    pub(super) fn remove(&self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}
