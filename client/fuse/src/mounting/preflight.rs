//! Checks made before a mount. Each obstacle has its own error, which says what to do.

use std::fs::OpenOptions;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::mount_error::MountError;
use crate::linux::mountinfo;
use crate::linux::proc_status::has_sys_admin;
use crate::mounting::dead::{answers_dead, is_dead};

/// Checks that this process can open `/dev/fuse`.
///
/// # Errors
/// [`MountError::NoDevice`] and [`MountError::DeviceDenied`].
pub fn check_device() -> Result<(), MountError> {
    // The mode of the file is not enough: a container may refuse a device that the mode allows.
    let opened = OpenOptions::new().read(true).write(true).open(DEVICE);
    match opened.map(drop) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            Err(MountError::DeviceDenied { source: error })
        }
        Err(error) => Err(MountError::NoDevice { source: error }),
    }
}

/// Checks that this process may mount, directly or through `fusermount3`.
///
/// # Errors
/// [`MountError::NoRight`], and those of [`check_device`].
pub fn check_right() -> Result<(), MountError> {
    check_device()?;
    if has_sys_admin() == Some(true) || has_fusermount() {
        Ok(())
    } else {
        Err(MountError::NoRight)
    }
}

/// Reports whether `fusermount3` is installed.
fn has_fusermount() -> bool {
    let version = Command::new("fusermount3")
        .arg("-V")
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    version.is_ok_and(|status| status.success())
}

/// Checks that something can be mounted at `dir`, and returns its absolute path without symbolic
/// links.
///
/// # Errors
/// [`MountError::Missing`], [`MountError::NotADirectory`], [`MountError::NotEmpty`],
/// [`MountError::AlreadyMounted`], [`MountError::Dead`], [`MountError::Unreadable`].
pub fn check_mount_point(dir: &Path) -> Result<PathBuf, MountError> {
    let unreadable = |source| MountError::Unreadable {
        dir: dir.to_owned(),
        source,
    };
    check_mounted(dir)?;
    let metadata = match std::fs::metadata(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(MountError::Missing {
                dir: dir.to_owned(),
            });
        }
        Err(error) if is_dead(&error) => {
            // `dir` is a symbolic link to the dead mount.
            let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
            return Err(MountError::Dead { dir });
        }
        other => other.map_err(unreadable)?,
    };
    if !metadata.is_dir() {
        return Err(MountError::NotADirectory {
            dir: dir.to_owned(),
        });
    }
    let dir = dir.canonicalize().map_err(unreadable)?;
    // The first check saw `dir` itself; this one sees where its symbolic links lead.
    check_mounted(&dir)?;
    match std::fs::read_dir(&dir).map_err(unreadable)?.next() {
        None => Ok(dir),
        Some(_) => Err(MountError::NotEmpty { dir }),
    }
}

/// Fails if something is mounted at `dir`. Sends no request to that mount unless it is a FUSE
/// mount.
fn check_mounted(dir: &Path) -> Result<(), MountError> {
    let Ok(mount_point) = mountinfo::locate(dir) else {
        // The parent of `dir` does not exist: the caller's own check reports that.
        return Ok(());
    };
    let entry = mountinfo::mount_at(&mount_point).map_err(|source| MountError::Unreadable {
        dir: mount_point.clone(),
        source,
    })?;
    match entry {
        None => Ok(()),
        // The trigger of an automount is there to be mounted over.
        Some(entry) if entry.fs_type == "autofs" => Ok(()),
        Some(entry) if entry.fs_type == "tmpfs" && entry.source == PLACEHOLDER => Ok(()),
        Some(entry) if entry.fs_type.starts_with("fuse") && answers_dead(&mount_point) => {
            Err(MountError::Dead { dir: mount_point })
        }
        Some(entry) => Err(MountError::AlreadyMounted {
            dir: mount_point,
            source_name: entry.source,
            fs_type: entry.fs_type,
        }),
    }
}

/// The source of an empty, read-only tmpfs that is there to be mounted over. It refuses the writes
/// of programs that outlive the mount.
pub const PLACEHOLDER: &str = "no-mount";

/// The device through which FUSE file systems talk to the kernel.
const DEVICE: &str = "/dev/fuse";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_usable_mount_point_is_an_empty_directory() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("mnt");
        let error = check_mount_point(&dir).unwrap_err();
        assert!(matches!(error, MountError::Missing { .. }), "{error}");
        let error = check_mount_point(&dir.join("below")).unwrap_err();
        assert!(matches!(error, MountError::Missing { .. }), "{error}");

        std::fs::write(&dir, "x").unwrap();
        let error = check_mount_point(&dir).unwrap_err();
        assert!(matches!(error, MountError::NotADirectory { .. }), "{error}");

        std::fs::remove_file(&dir).unwrap();
        std::fs::create_dir(&dir).unwrap();
        assert_eq!(
            check_mount_point(&dir).unwrap(),
            dir.canonicalize().unwrap()
        );

        std::fs::write(dir.join("file"), "x").unwrap();
        let error = check_mount_point(&dir).unwrap_err();
        assert!(error.to_string().contains("empty directory"), "{error}");
    }

    #[test]
    fn the_error_for_a_mount_point_in_use_names_the_mount() {
        let error = check_mount_point(Path::new("/proc")).unwrap_err();
        let message = error.to_string();
        assert!(
            matches!(error, MountError::AlreadyMounted { .. }),
            "{message}"
        );
        assert!(message.contains("proc"), "{message}");
    }
}
