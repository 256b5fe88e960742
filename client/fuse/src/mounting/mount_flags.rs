//! Mount flags that the kernel enforces for every kind of file system. `nosuid` and `nodev` are
//! always set.

use std::path::Path;

use clap::ValueEnum;
use fuser::MountOption;
use nix::mount::MsFlags;
use serde::{Deserialize, Serialize};

use super::unmount::{UnmountError, find_ours};

/// A kernel mount flag under the name that mount(8) uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
#[value(rename_all = "lower")]
pub enum MountFlag {
    /// `noexec`: no program on the mount can be run.
    NoExec,
    /// `sync`: each write returns when the store has the whole file.
    Sync,
    /// `dirsync`: renames and removals are synchronous, which they always are.
    DirSync,
    /// `nosymfollow`: symbolic links are shown, but not followed.
    NoSymFollow,
}

impl MountFlag {
    /// Returns the option for a new mount; `None` if the flag needs a remount.
    pub(crate) const fn option(self) -> Option<MountOption> {
        match self {
            Self::NoExec => Some(MountOption::NoExec),
            Self::Sync => Some(MountOption::Sync),
            Self::DirSync => Some(MountOption::DirSync),
            Self::NoSymFollow => None,
        }
    }

    /// Returns the flag for `mount(2)`.
    const fn bit(self) -> MsFlags {
        match self {
            Self::NoExec => MsFlags::MS_NOEXEC,
            Self::Sync => MsFlags::MS_SYNCHRONOUS,
            Self::DirSync => MsFlags::MS_DIRSYNC,
            // `MS_NOSYMFOLLOW` of Linux 5.10, which nix does not define.
            Self::NoSymFollow => MsFlags::from_bits_retain(256),
        }
    }
}

/// Replaces the flags of the Millpond mount at `dir`. A mount whose process was started read-only
/// continues to refuse every change.
///
/// # Errors
/// See [`UnmountError`].
pub fn remount(dir: &Path, read_only: bool, flags: &[MountFlag]) -> Result<(), UnmountError> {
    set_flags(&find_ours(dir)?.0, read_only, flags)
}

/// Replaces the flags of whatever is mounted at `dir`.
pub(crate) fn set_flags(
    dir: &Path,
    read_only: bool,
    flags: &[MountFlag],
) -> Result<(), UnmountError> {
    // A remount sets all flags anew, so those that every mount has are repeated.
    let mut bits =
        MsFlags::MS_REMOUNT | MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOATIME;
    bits.set(MsFlags::MS_RDONLY, read_only);
    bits.extend(flags.iter().map(|flag| flag.bit()));
    let nothing = None::<&str>;
    let set = nix::mount::mount(nothing, dir, nothing, bits, nothing);
    set.map_err(|errno| UnmountError::Flags {
        dir: dir.to_owned(),
        source: errno.into(),
    })
}
