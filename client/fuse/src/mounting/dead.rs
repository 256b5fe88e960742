//! Mounts whose process was killed or crashed without unmounting.
//!
//! The kernel keeps such a mount and answers every call on it with "transport endpoint is not
//! connected".

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use crate::mounting::unmount::{Force, UnmountError, detach, find, is_ours};

/// Returns the mount point of the Millpond mount at `dir` if its process has ended, without
/// symbolic links. `None` if the process lives, or if nothing or something else is mounted there.
///
/// # Errors
/// [`UnmountError::Failed`] when the kernel's list of mounts cannot be read.
pub fn dead_mount(dir: &Path) -> Result<Option<PathBuf>, UnmountError> {
    match find(dir) {
        Ok((mount_point, entry)) if is_ours(&entry) && answers_dead(&mount_point) => {
            Ok(Some(mount_point))
        }
        Ok(_) | Err(UnmountError::NotMounted { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Unmounts all Millpond mounts at `dir` whose processes have ended, and returns their number.
///
/// # Errors
/// See [`UnmountError`].
pub fn clear(dir: &Path) -> Result<usize, UnmountError> {
    let mut cleared = 0;
    // Mounts can lie on top of each other. The next one shows only when the upper one is gone.
    while let Some(mount_point) = dead_mount(dir)? {
        // Lazily: programs that still have files open there get errors in any case.
        detach(&mount_point, Force::Lazy)?;
        tracing::warn!(mount = %mount_point.display(), "unmounted a mount whose process had ended");
        cleared += 1;
    }
    Ok(cleared)
}

/// Reports whether the process behind the FUSE mount at `dir` has ended. A mount that does not
/// answer in time counts as alive.
pub(crate) fn answers_dead(dir: &Path) -> bool {
    let (sender, receiver) = mpsc::sync_channel(1);
    let dir = dir.to_owned();
    // In a thread of its own, because the call hangs for as long as a live mount does.
    let asked = std::thread::Builder::new().spawn(move || {
        // Opening needs an answer from the process, but the attributes may still be in the kernel's
        // cache.
        let dead = File::open(&dir)
            .and_then(|file| file.metadata())
            .is_err_and(|error| is_dead(&error));
        let _ = sender.send(dead);
    });
    asked.is_ok() && receiver.recv_timeout(PATIENCE).unwrap_or(false)
}

/// Reports whether `error` is "transport endpoint is not connected".
pub(crate) fn is_dead(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::ENOTCONN | libc::ECONNABORTED)
    )
}

/// Time within which a live mount answers.
const PATIENCE: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dead_millpond_mounts_are_cleared() {
        let temp = tempfile::tempdir().unwrap();
        for dir in [Path::new("/proc"), temp.path(), &temp.path().join("none")] {
            assert_eq!(dead_mount(dir).unwrap(), None);
            assert_eq!(clear(dir).unwrap(), 0);
        }
    }
}
