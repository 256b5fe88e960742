//! Mount points, bind mounts and unmounts.

use std::collections::HashMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use millpond_fuse::mountinfo::{self, MountEntry};
use millpond_fuse::unmount::{Force, UnmountError, unmount};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use serde::{Deserialize, Serialize};
use tonic::Status;

use super::blocking;
use crate::error::io_status;
use crate::volume::MountOptions;

/// Major and minor number of a mounted file system. A mount and its bind mounts have the same.
pub(super) type Device = (u32, u32);

/// The restrictions that each bind mount has for itself.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BindFlags {
    pub(super) read_only: bool,
    no_exec: bool,
    no_symlinks: bool,
}

impl BindFlags {
    /// Takes the flags from `options`.
    pub(crate) fn of(options: &MountOptions) -> Self {
        Self {
            read_only: options.is_on("read_only"),
            no_exec: options.is_on("noexec"),
            no_symlinks: options.is_on("nosymfollow"),
        }
    }

    /// Returns the flags for the system call, with those that every Millpond mount has.
    fn to_kernel(self) -> MsFlags {
        let mut flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOATIME;
        flags.set(MsFlags::MS_RDONLY, self.read_only);
        flags.set(MsFlags::MS_NOEXEC, self.no_exec);
        flags.set(MS_NOSYMFOLLOW, self.no_symlinks);
        flags
    }
}

/// Returns the device of the topmost mount at each mount point.
pub(super) fn devices() -> Result<HashMap<PathBuf, Device>, Status> {
    let mounts = mounts()?.into_iter();
    Ok(mounts.map(|it| (it.mount_point, it.device)).collect())
}

/// Returns the device of the Millpond mount at `path`, dead or alive. `None` if nothing is mounted there.
///
/// # Errors
/// `FAILED_PRECONDITION` if another file system is.
pub(super) fn device(path: &Path) -> Result<Option<Device>, Status> {
    match mounts()?.into_iter().rfind(|it| it.mount_point == path) {
        Some(entry)
            if entry.fs_type.starts_with("fuse") && entry.source.starts_with("millpond") =>
        {
            Ok(Some(entry.device))
        }
        Some(entry) => Err(Status::failed_precondition(format!(
            "a file system of the type {} is mounted at {}; the driver leaves it alone",
            entry.fs_type,
            path.display()
        ))),
        None => Ok(None),
    }
}

/// Makes the directory `path`, unless it exists or something is mounted there.
pub(super) fn create_mount_point(path: &Path) -> Result<(), Status> {
    if device(path)?.is_some() {
        return Ok(());
    }
    // A mount would follow a link, and then be at a path that no record has.
    if fs::symlink_metadata(path).is_ok_and(|found| !found.is_dir()) {
        let message = format!("{} is not a directory", path.display());
        return Err(Status::invalid_argument(message));
    }
    let created = DirBuilder::new().recursive(true).mode(0o750).create(path);
    created.map_err(|error| io_status("create", path, error))
}

/// Removes the empty directory `path`, if it exists.
pub(super) fn remove_mount_point(path: &Path) -> Result<(), Status> {
    match fs::remove_dir(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(io_status("remove", path, error))
        }
        _ => Ok(()),
    }
}

/// Removes all Millpond mounts from `path`. Programs that have files open there go on, and what they close is uploaded.
pub(super) async fn detach(path: &Path) -> Result<(), Status> {
    blocking(path, detach_now).await
}

/// Takes back the bind mount at `path` that this process has just made, whatever it shows.
pub(super) fn undo_bind(path: &Path) {
    let _ = umount2(path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW);
}

/// Detaches the copies of a former mount at `path` in other mount namespaces, which would keep its process running.
pub(super) fn detach_copies(path: &Path) {
    // The kernel does that when the directory is removed.
    if let Ok(before) = fs::symlink_metadata(path)
        && fs::remove_dir(path).is_ok()
    {
        let _ = fs::create_dir(path).and_then(|()| fs::set_permissions(path, before.permissions()));
    }
}

/// Shows the mount at `source`, which has the flags `inherited`, at `target` with `flags` in addition.
///
/// A change of flags does not propagate to other mount namespaces, such as the kubelet's, and this process may die
/// between two calls. So they are set on a first bind mount at `scratch`, and `target` has them from the start.
pub(super) async fn bind(
    (source, inherited): (&Path, BindFlags),
    (target, flags): (&Path, BindFlags),
    scratch: &Path,
) -> Result<(), Status> {
    let (source, scratch) = (source.to_owned(), scratch.to_owned());
    blocking(target, move |target| {
        create_mount_point(target)?;
        if inherited.to_kernel().contains(flags.to_kernel()) {
            return mount_bind(Some(&source), target, MsFlags::empty());
        }
        create_mount_point(&scratch)?;
        let all = MsFlags::MS_REMOUNT | inherited.to_kernel() | flags.to_kernel();
        let bound = mount_bind(Some(&source), &scratch, MsFlags::empty())
            .and_then(|()| mount_bind(None, &scratch, all))
            .and_then(|()| mount_bind(Some(&scratch), target, MsFlags::empty()));
        detach_now(&scratch)?;
        remove_mount_point(&scratch)?;
        bound
    })
    .await
}

/// Calls `mount` with `MS_BIND` and `flags`.
fn mount_bind(source: Option<&Path>, target: &Path, flags: MsFlags) -> Result<(), Status> {
    let none = None::<&str>;
    mount(source, target, none, MsFlags::MS_BIND | flags, none)
        .map_err(|errno| io_status("make a bind mount at", target, errno))
}

/// Does the work of [`detach`]. Blocks the thread.
fn detach_now(path: &Path) -> Result<(), Status> {
    while device(path)?.is_some() {
        match unmount(path, Force::Lazy) {
            Ok(()) => {}
            Err(UnmountError::NotMounted { .. }) if device(path)?.is_none() => {}
            Err(error) => return Err(Status::internal(millpond_proto::error::error_chain(&error))),
        }
    }
    Ok(())
}

/// Reads the kernel's list of mounts.
fn mounts() -> Result<Vec<MountEntry>, Status> {
    mountinfo::mounts().map_err(|error| Status::internal(format!("cannot list mounts: {error}")))
}

/// The flag `nosymfollow`, which nix does not name.
const MS_NOSYMFOLLOW: MsFlags = MsFlags::from_bits_retain(256);
