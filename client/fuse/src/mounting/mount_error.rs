//! The reasons why a mount fails.

use std::io;
use std::path::{Path, PathBuf};

use millpond_proto::ErrorKind;

/// A mount that failed. The message says what to do.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    /// This kernel or container has no FUSE.
    #[error(
        "cannot open /dev/fuse, so nothing can be mounted: load the module (`modprobe fuse`), or \
         start the container with `--device /dev/fuse --cap-add SYS_ADMIN`"
    )]
    NoDevice {
        /// The kernel's answer.
        source: io::Error,
    },
    /// This user may not use FUSE.
    #[error(
        "no right to open /dev/fuse: run as root, or let the user read and write it (mode 0666 is \
         usual); in a container add `--device /dev/fuse --cap-add SYS_ADMIN`"
    )]
    DeviceDenied {
        /// The kernel's answer.
        source: io::Error,
    },
    /// This process may not mount anywhere.
    #[error(
        "no right to mount: this process has neither CAP_SYS_ADMIN (run as root; in a container \
         with `--cap-add SYS_ADMIN`) nor fusermount3 (package fuse3) to do it"
    )]
    NoRight,
    /// This user may not mount at this directory.
    #[error(
        "no right to mount at {}: run as root (in a container with `--cap-add SYS_ADMIN`), or \
         install fusermount3 (package fuse3)",
        dir.display()
    )]
    MountDenied {
        /// The mount point.
        dir: PathBuf,
        /// The answer of the kernel or of `fusermount3`.
        source: io::Error,
    },
    /// The mount point does not exist.
    #[error(
        "mount point {} does not exist; create it with `mkdir -p {}`",
        dir.display(),
        dir.display()
    )]
    Missing {
        /// The mount point.
        dir: PathBuf,
    },
    /// The mount point is a file.
    #[error("mount point {} is not a directory; use an empty directory", dir.display())]
    NotADirectory {
        /// The mount point.
        dir: PathBuf,
    },
    /// The mount would hide files.
    #[error("mount point {} is not empty; use an empty directory", dir.display())]
    NotEmpty {
        /// The mount point.
        dir: PathBuf,
    },
    /// Something is mounted there.
    #[error(
        "{} is a mount point already: {source_name} (type {fs_type}) is mounted there; use another \
         directory, or unmount it first (`millpond umount {}` if it is one of ours)",
        dir.display(),
        dir.display()
    )]
    AlreadyMounted {
        /// The mount point.
        dir: PathBuf,
        /// Source of the existing mount.
        source_name: String,
        /// Its file system type.
        fs_type: String,
    },
    /// A mount is there whose process has ended.
    #[error(
        "{} holds a mount whose process has ended (\"transport endpoint is not connected\"); remove \
         it with `umount --lazy {}`",
        dir.display(),
        dir.display()
    )]
    Dead {
        /// The mount point.
        dir: PathBuf,
    },
    /// The mount point cannot be examined.
    #[error("cannot examine mount point {}", dir.display())]
    Unreadable {
        /// The mount point.
        dir: PathBuf,
        /// The kernel's answer.
        source: io::Error,
    },
    /// The kernel or `fusermount3` refused for another reason.
    #[error("cannot mount at {}", dir.display())]
    Failed {
        /// The mount point.
        dir: PathBuf,
        /// The answer of the kernel or of `fusermount3`.
        source: io::Error,
    },
    /// The state that an earlier process has saved cannot be used.
    #[error("cannot take over the mount from its earlier process")]
    Takeover {
        /// The reason.
        source: io::Error,
    },
    /// An option has an invalid value.
    #[error("invalid {setting}: {why}")]
    Setting {
        /// The option.
        setting: &'static str,
        /// The reason.
        why: &'static str,
    },
}

impl MountError {
    /// Returns the kind of the error, which tells the caller what to do.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::NoDevice { .. } => ErrorKind::Unsupported,
            Self::DeviceDenied { .. } | Self::NoRight | Self::MountDenied { .. } => {
                ErrorKind::Denied
            }
            Self::Missing { .. } => ErrorKind::NotFound,
            Self::NotADirectory { .. } | Self::NotEmpty { .. } | Self::Setting { .. } => {
                ErrorKind::Invalid
            }
            Self::AlreadyMounted { .. } | Self::Dead { .. } => ErrorKind::Busy,
            Self::Unreadable { .. } | Self::Failed { .. } | Self::Takeover { .. } => {
                ErrorKind::Internal
            }
        }
    }
}

/// Returns the error for a failed mount.
pub(crate) fn mount_error(dir: &Path, source: io::Error) -> MountError {
    let dir = dir.to_owned();
    // fuser falls back from `mount(2)` to `fusermount3` when the kernel answers EPERM, and fails
    // with `NotFound` if that is not installed.
    match source.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied => {
            MountError::MountDenied { dir, source }
        }
        _ => MountError::Failed { dir, source },
    }
}
