//! Unmounts Millpond mounts.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use millpond_proto::ErrorKind;
use nix::errno::Errno;
use nix::mount::{MntFlags, umount2};

use crate::linux::mountinfo::{self, MountEntry};

/// The way to treat a mount that is in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Force {
    /// Fail if it is in use.
    Clean,
    /// Detach it from its directory. Programs that use it continue until they are done.
    Lazy,
    /// Abort requests in flight with an I/O error, then detach it.
    Abort,
}

/// An unmount, or a change of mount flags, that failed.
#[derive(Debug, thiserror::Error)]
pub enum UnmountError {
    /// Nothing is mounted there.
    #[error("nothing is mounted at {}", dir.display())]
    NotMounted {
        /// The directory.
        dir: PathBuf,
    },
    /// The mount there is not one of Millpond.
    #[error(
        "{} is not a Millpond mount: {source_name} (type {fs_type}) is mounted there; use umount",
        dir.display()
    )]
    NotOurs {
        /// The directory.
        dir: PathBuf,
        /// Source of that mount.
        source_name: String,
        /// Its file system type.
        fs_type: String,
    },
    /// A process has an open file or its working directory there.
    #[error(
        "{} is in use (see `fuser -vm {}`); end the programs that use it, or unmount with --lazy \
         (they continue until done) or --force (their calls fail)",
        dir.display(),
        dir.display()
    )]
    Busy {
        /// The directory.
        dir: PathBuf,
    },
    /// This user may not unmount it.
    #[error(
        "no right to unmount {}: run as root or as the user who mounted it (which needs \
         fusermount3 from the package fuse3)",
        dir.display()
    )]
    Denied {
        /// The directory.
        dir: PathBuf,
    },
    /// The kernel refused the new flags.
    #[error("cannot change the flags of the mount at {}: this needs root", dir.display())]
    Flags {
        /// The directory.
        dir: PathBuf,
        /// The kernel's answer.
        source: io::Error,
    },
    /// The kernel refused for another reason.
    #[error("cannot unmount {}", dir.display())]
    Failed {
        /// The directory.
        dir: PathBuf,
        /// The kernel's answer.
        source: io::Error,
    },
}

impl UnmountError {
    /// Returns the kind of the error, which tells the caller what to do.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::NotMounted { .. } => ErrorKind::NotFound,
            Self::NotOurs { .. } => ErrorKind::Invalid,
            Self::Busy { .. } => ErrorKind::Busy,
            Self::Denied { .. } | Self::Flags { .. } => ErrorKind::Denied,
            Self::Failed { .. } => ErrorKind::Internal,
        }
    }
}

/// Unmounts the Millpond mount at `dir`, whoever made it, and also if its process has ended.
///
/// # Errors
/// See [`UnmountError`].
pub fn unmount(dir: &Path, force: Force) -> Result<(), UnmountError> {
    detach(&find_ours(dir)?.0, force)
}

/// Returns the mount point of the Millpond mount at `dir`, and the mount.
///
/// # Errors
/// [`UnmountError::NotMounted`], [`UnmountError::NotOurs`] and [`UnmountError::Failed`].
pub fn find_ours(dir: &Path) -> Result<(PathBuf, MountEntry), UnmountError> {
    let (dir, entry) = find(dir)?;
    match is_ours(&entry) {
        true => Ok((dir, entry)),
        false => Err(UnmountError::NotOurs {
            dir,
            source_name: entry.source,
            fs_type: entry.fs_type,
        }),
    }
}

/// Begins the source of every Millpond mount in the kernel's list.
pub(crate) const SOURCE_PREFIX: &str = "millpond";

/// Unmounts whatever is mounted at `dir`, an absolute path without symbolic links.
pub(crate) fn detach(dir: &Path, force: Force) -> Result<(), UnmountError> {
    let dir = || dir.to_owned();
    let flags = match force {
        // Symbolic links in `dir` are resolved already. One that appeared since then is not
        // followed.
        Force::Clean => MntFlags::UMOUNT_NOFOLLOW,
        Force::Lazy => MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW,
        // MNT_FORCE aborts the FUSE connection, which ends all waiting requests. Open files would
        // still keep the mount busy, so it is detached after that.
        Force::Abort => {
            let forced = umount2(&dir(), MntFlags::MNT_FORCE | MntFlags::UMOUNT_NOFOLLOW);
            if forced == Err(Errno::EPERM)
                && let Err(error) = abort_as_owner(&dir())
            {
                tracing::warn!(%error, "cannot abort the mount through {CONNECTIONS}, so its users continue");
            }
            MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW
        }
    };
    match umount2(&dir(), flags) {
        Ok(()) => Ok(()),
        Err(Errno::EBUSY) => Err(UnmountError::Busy { dir: dir() }),
        Err(Errno::EPERM) => detach_with_helper(&dir(), force),
        // The forced attempt has unmounted it already, or somebody else has.
        Err(Errno::EINVAL | Errno::ENOENT) if force == Force::Abort => Ok(()),
        Err(Errno::EINVAL | Errno::ENOENT) => Err(UnmountError::NotMounted { dir: dir() }),
        Err(errno) => Err(UnmountError::Failed {
            dir: dir(),
            source: errno.into(),
        }),
    }
}

/// The kernel's directory of FUSE connections, where systemd mounts it.
const CONNECTIONS: &str = "/sys/fs/fuse/connections";

/// Aborts the connection of the mount at `dir` in the way that is open to the user who made it.
fn abort_as_owner(dir: &Path) -> io::Result<()> {
    let (_, minor) = find_ours(dir).map_err(io::Error::other)?.1.device;
    std::fs::write(format!("{CONNECTIONS}/{minor}/abort"), "1")
}

/// Unmounts with `fusermount3`, the set-user-ID program of libfuse, for users other than root.
pub(crate) fn detach_with_helper(dir: &Path, force: Force) -> Result<(), UnmountError> {
    // Hosts with libfuse 2 only have the program under its old name.
    for helper in ["fusermount3", "fusermount"] {
        let mut command = Command::new(helper);
        command.arg("-u").arg("-q");
        if force != Force::Clean {
            command.arg("-z");
        }
        command.arg("--").arg(dir).stdin(Stdio::null());
        match command.output() {
            Ok(output) if output.status.success() => return Ok(()),
            Ok(_) if force == Force::Clean && is_mounted(dir) => {
                return Err(UnmountError::Busy {
                    dir: dir.to_owned(),
                });
            }
            Ok(_) | Err(_) => {}
        }
    }
    Err(UnmountError::Denied {
        dir: dir.to_owned(),
    })
}

/// Reports whether anything is mounted at `dir`.
fn is_mounted(dir: &Path) -> bool {
    mountinfo::mount_at(dir).is_ok_and(|entry| entry.is_some())
}

/// Reports whether this is a Millpond mount.
pub(crate) fn is_ours(entry: &MountEntry) -> bool {
    let named = entry.source == SOURCE_PREFIX
        || entry
            .source
            .strip_prefix(SOURCE_PREFIX)
            .is_some_and(|rest| rest.starts_with(':'));
    entry.fs_type.starts_with("fuse") && named
}

/// Returns the mount at `dir`, and its mount point. `dir` may be a symbolic link to it.
pub(crate) fn find(dir: &Path) -> Result<(PathBuf, MountEntry), UnmountError> {
    let not_mounted = || UnmountError::NotMounted {
        dir: dir.to_owned(),
    };
    let failed = |source| UnmountError::Failed {
        dir: dir.to_owned(),
        source,
    };
    let mount_point = mountinfo::locate(dir).map_err(|_| not_mounted())?;
    if let Some(entry) = mountinfo::mount_at(&mount_point).map_err(failed)? {
        return Ok((mount_point, entry));
    }
    // Not earlier, because resolving `dir` itself sends a request to what is mounted there, which
    // may hang.
    let mount_point = dir.canonicalize().map_err(|_| not_mounted())?;
    let entry = mountinfo::mount_at(&mount_point).map_err(failed)?;
    entry
        .map(|entry| (mount_point, entry))
        .ok_or_else(not_mounted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_millpond_mounts_are_unmounted() {
        let error = unmount(Path::new("/proc"), Force::Clean).unwrap_err();
        assert!(matches!(error, UnmountError::NotOurs { .. }), "{error}");
        let temp = tempfile::tempdir().unwrap();
        for dir in [temp.path().to_owned(), temp.path().join("missing")] {
            let error = unmount(&dir, Force::Clean).unwrap_err();
            assert!(matches!(error, UnmountError::NotMounted { .. }), "{error}");
        }
    }

    #[test]
    fn a_millpond_mount_is_recognised_by_type_and_source() {
        let entry = |fs_type: &str, source: &str| MountEntry {
            owner: None,
            device: (0, 1),
            mount_point: PathBuf::from("/m"),
            fs_type: fs_type.to_owned(),
            source: source.to_owned(),
        };
        assert!(is_ours(&entry("fuse", "millpond")));
        assert!(is_ours(&entry("fuse.millpond", "millpond:s3://b")));
        assert!(!is_ours(&entry("fuse", "millpondish")));
        assert!(!is_ours(&entry("ext4", "millpond")));
    }
}
