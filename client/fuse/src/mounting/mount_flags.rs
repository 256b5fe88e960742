//! Mount flags that the kernel enforces for every kind of file system.

use std::path::Path;

use fuser::MountOption;
use nix::mount::MsFlags;

use crate::mounting::options::MountOptions;
use crate::mounting::unmount::{UnmountError, find_ours};

/// Flags of a mount, as in mount(8). `nosuid` and `nodev` are always set.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MountFlags {
    /// `noexec`: programs on the mount cannot be run.
    pub no_exec: bool,
    /// `sync`: each `write` returns only when the store has the whole file.
    pub sync: bool,
    /// `dirsync`: changes of names are synchronous. They always are.
    pub dir_sync: bool,
    /// `nosymfollow`: symbolic links are shown but not followed.
    pub no_symlinks: bool,
}

/// `MS_NOSYMFOLLOW` of Linux 5.10, which nix does not define.
const NO_SYMLINKS: MsFlags = MsFlags::from_bits_retain(256);

impl MountFlags {
    /// Returns the flags that can be set when the mount is made.
    pub(crate) fn options(self) -> impl Iterator<Item = MountOption> {
        let flags = [
            (self.no_exec, MountOption::NoExec),
            (self.sync, MountOption::Sync),
            (self.dir_sync, MountOption::DirSync),
        ];
        flags
            .into_iter()
            .filter_map(|(is_set, option)| is_set.then_some(option))
    }

    /// Returns the flags for `mount(2)`, with those that every mount has.
    pub(crate) fn bits(self, read_only: bool) -> MsFlags {
        let flags = [
            (read_only, MsFlags::MS_RDONLY),
            (self.no_exec, MsFlags::MS_NOEXEC),
            (self.sync, MsFlags::MS_SYNCHRONOUS),
            (self.dir_sync, MsFlags::MS_DIRSYNC),
            (self.no_symlinks, NO_SYMLINKS),
        ];
        // A remount sets all flags anew, so those that every mount has are repeated.
        let always = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOATIME;
        flags
            .into_iter()
            .filter(|(is_set, _)| *is_set)
            .fold(always, |bits, (_, flag)| bits | flag)
    }
}

/// Replaces the flags of the Millpond mount at `dir`. A mount whose process was started read-only
/// continues to refuse every change.
///
/// # Errors
/// See [`UnmountError`].
pub fn remount(dir: &Path, read_only: bool, flags: MountFlags) -> Result<(), UnmountError> {
    remount_with(&find_ours(dir)?.0, flags.bits(read_only))
}

/// Sets the flags that cannot be set when the mount is made.
///
/// # Errors
/// [`UnmountError::Flags`].
pub(crate) fn set_remaining_flags(dir: &Path, options: &MountOptions) -> Result<(), UnmountError> {
    match options.flags.no_symlinks {
        true => remount_with(dir, options.flags.bits(options.read_only)),
        false => Ok(()),
    }
}

/// Remounts `dir` with the flags `bits`.
fn remount_with(dir: &Path, bits: MsFlags) -> Result<(), UnmountError> {
    let nothing = None::<&str>;
    let set = nix::mount::mount(nothing, dir, nothing, MsFlags::MS_REMOUNT | bits, nothing);
    set.map_err(|errno| UnmountError::Flags {
        dir: dir.to_owned(),
        source: errno.into(),
    })
}
