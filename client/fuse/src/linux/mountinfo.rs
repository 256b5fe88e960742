//! The kernel's list of mounts, read from `/proc/self/mountinfo`.
//!
//! Reading it sends no request to any file system, so it also works while a mount hangs or is dead.

use std::io;
use std::path::{Path, PathBuf};

use millpond_proto::mountinfo::{self, MountLine};

/// A mount in the list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MountEntry {
    /// Major and minor device number of the file system.
    pub device: (u32, u32),
    /// The directory at which it is mounted.
    pub mount_point: PathBuf,
    /// File system type, such as `ext4`, `fuse` or `fuse.millpond`.
    pub fs_type: String,
    /// The mounted device, or a name that the file system chose.
    pub source: String,
    /// The user who has made the mount, if it is one of FUSE.
    pub owner: Option<u32>,
}

/// Returns all mounts of this process's mount namespace, in the order in which they were made.
///
/// # Errors
/// The errors of reading `/proc/self/mountinfo`.
pub fn mounts() -> io::Result<Vec<MountEntry>> {
    let text = std::fs::read(MOUNTINFO)?;
    Ok(mountinfo::parse(&text).map(entry_of).collect())
}

fn entry_of(line: MountLine) -> MountEntry {
    let mut options = line.options.iter();
    MountEntry {
        owner: options.find_map(|option| option.strip_prefix("user_id=")?.parse().ok()),
        device: line.device,
        mount_point: line.mount_point,
        fs_type: line.fs_type,
        source: line.source,
    }
}

/// Returns the mount at exactly `dir` (an absolute path without symbolic links), the topmost if
/// there are several.
///
/// # Errors
/// As [`mounts`].
pub fn mount_at(dir: &Path) -> io::Result<Option<MountEntry>> {
    let mut all = mounts()?;
    all.reverse();
    Ok(all.into_iter().find(|entry| entry.mount_point == dir))
}

/// Reports whether `dir` (an absolute path without symbolic links) triggers an automount, also if
/// something is mounted over it.
///
/// # Errors
/// As [`mounts`].
pub fn is_automount(dir: &Path) -> io::Result<bool> {
    let mut all = mounts()?.into_iter();
    Ok(all.any(|entry| entry.fs_type == "autofs" && entry.mount_point == dir))
}

/// Returns the absolute path of `dir`. Resolves only its parent and sends no request to `dir`
/// itself, which may hang.
///
/// # Errors
/// The errors of resolving the parent.
pub fn locate(dir: &Path) -> io::Result<PathBuf> {
    let absolute = std::path::absolute(dir)?;
    match (absolute.parent(), absolute.file_name()) {
        (Some(parent), Some(name)) => Ok(parent.canonicalize()?.join(name)),
        // `dir` is the root, or ends in `..`.
        _ => absolute.canonicalize(),
    }
}

/// The kernel's list of mounts.
const MOUNTINFO: &str = "/proc/self/mountinfo";

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_line(line: &[u8]) -> Option<MountEntry> {
        mountinfo::parse(line).map(entry_of).next()
    }

    #[test]
    fn a_line_is_parsed_with_and_without_optional_fields() {
        let plain = parse_line(b"36 35 0:41 / /mnt/a rw,ro - fuse millpond:s3://b rw,user_id=0");
        let expected = MountEntry {
            owner: Some(0),
            device: (0, 41),
            mount_point: PathBuf::from("/mnt/a"),
            fs_type: "fuse".to_owned(),
            source: "millpond:s3://b".to_owned(),
        };
        assert_eq!(plain, Some(expected.clone()));
        let mount =
            parse_line(b"36 35 0:41 / /mnt/a rw shared:1 master:2 - fuse millpond:s3://b rw");
        let owner = None;
        assert_eq!(mount, Some(MountEntry { owner, ..expected }));
        assert_eq!(parse_line(b""), None);
    }

    #[test]
    fn escapes_in_mount_points_are_decoded() {
        let entry = parse_line(b"1 2 0:3 / /a\\040b\\134c\\011 rw - tmpfs x\\040y rw").unwrap();
        assert_eq!(entry.mount_point, PathBuf::from("/a b\\c\t"));
        assert_eq!(entry.source, "x y");
    }

    #[test]
    fn the_root_is_always_mounted() {
        assert!(mount_at(Path::new("/")).unwrap().is_some());
        assert_eq!(locate(Path::new("/")).unwrap(), Path::new("/"));
        assert_eq!(
            locate(Path::new("/proc/self/../..")).unwrap(),
            Path::new("/")
        );
    }
}
