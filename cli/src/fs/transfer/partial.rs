//! Incomplete downloads on this host.
//!
//! The data of a long file outlives the process. It is in `.millpond-part-NAME/VERSION` next to the destination, and a
//! later download continues it if the source still has this version. Data of other versions is then removed.

use std::fs::{self, File, OpenOptions, Permissions, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use bytes::Bytes;
use millpond_client::Attr;
use millpond_disk::LockableFile;
use tempfile::{NamedTempFile, TempPath};

use crate::fs::local_files::PARTIAL_PREFIX;

/// Files up to this size are not resumed, in bytes.
const MAX_UNRESUMED_SIZE: u64 = 8 << 20;

/// Number of bytes of the file's name that the directory's name repeats.
// File systems limit a name to 255 bytes, and the prefix needs some of them.
const MAX_NAME_PART: usize = 200;

/// Number of attempts to open the data, if other processes finish the same file meanwhile.
const MAX_ATTEMPTS: usize = 8;

/// The beginning of a file, stored next to its destination.
#[derive(Debug)]
pub(super) struct PartialFile {
    file: LockableFile,
    at: PartialPlace,
    to: PathBuf,
    len: u64,
}

/// The place of the incomplete data.
#[derive(Debug)]
enum PartialPlace {
    /// A temporary file, which is removed with the process.
    Temporary(TempPath),
    /// A file that a later download can continue.
    Resumable(PathBuf),
}

impl PartialFile {
    /// Opens the data for the destination `to`. `size` and `version` describe the source.
    ///
    /// # Errors
    /// If `to` is something other than a file, or cannot be written.
    pub(super) fn open(to: &Path, size: u64, version: Option<String>) -> anyhow::Result<Self> {
        let cannot = || format!("cannot write {}", to.display());
        let there = fs::symlink_metadata(to).map(|metadata| metadata.file_type());
        ensure!(
            there.is_err() || there.is_ok_and(|kind| kind.is_file() || kind.is_symlink()),
            "{} is not a regular file, so it cannot be replaced",
            to.display()
        );
        if let Some(version) = version.filter(|_| size > MAX_UNRESUMED_SIZE)
            && let Some((file, path)) = open_resumable(to, &version).with_context(cannot)?
        {
            let len = file.metadata().with_context(cannot)?.len();
            // More bytes than the source has cannot be the beginning of it.
            if len > size {
                file.set_len(0).with_context(cannot)?;
            }
            return Ok(Self {
                file,
                at: PartialPlace::Resumable(path),
                to: to.to_owned(),
                len: if len > size { 0 } else { len },
            });
        }
        let (file, path) = create_temporary(to).with_context(cannot)?.into_parts();
        Ok(Self {
            file: file.into(),
            at: PartialPlace::Temporary(path),
            to: to.to_owned(),
            len: 0,
        })
    }

    /// Returns the number of bytes that are present.
    pub(super) const fn len(&self) -> u64 {
        self.len
    }

    /// Returns the path of the incomplete data.
    pub(super) fn path(&self) -> &Path {
        match &self.at {
            PartialPlace::Temporary(path) => path,
            PartialPlace::Resumable(path) => path,
        }
    }

    /// Appends `pieces`.
    pub(super) fn append(mut self, pieces: &[Bytes]) -> anyhow::Result<Self> {
        for piece in pieces {
            let written = self.file.write_all(piece);
            written.with_context(|| format!("cannot write {}", self.to.display()))?;
            self.len += piece.len() as u64;
        }
        Ok(self)
    }

    /// Moves the complete file to its destination, with the time and the mode in `attr`.
    pub(super) fn finish(self, attr: &Attr) -> anyhow::Result<()> {
        let Self { file, at, to, .. } = self;
        let finish = || -> io::Result<()> {
            // Time and mode are set before the rename, so that nobody sees the file without them.
            if let Some(mtime) = attr.mtime {
                file.set_modified(mtime)?;
            }
            // Without the setuid and setgid bits. The copy belongs to the user of this command, whose rights they would
            // give to others.
            let mode = attr.mode.unwrap_or(0o644) & 0o777;
            file.set_permissions(Permissions::from_mode(mode))?;
            match at {
                PartialPlace::Temporary(path) => path.persist(&to)?,
                PartialPlace::Resumable(path) => {
                    fs::rename(&path, &to)?;
                    remove_dir_of(&path);
                }
            }
            Ok(())
        };
        finish().with_context(|| format!("cannot finish {}", to.display()))
    }

    /// Deletes the data, because it is wrong.
    pub(super) fn discard(self) -> anyhow::Result<()> {
        // A temporary file needs no treatment here, because dropping its path removes it.
        if let PartialPlace::Resumable(path) = &self.at {
            let cannot = || format!("cannot remove {}", path.display());
            fs::remove_file(path).with_context(cannot)?;
            remove_dir_of(path);
        }
        Ok(())
    }
}

/// Returns the directory of the destination.
pub(super) fn dir_of(to: &Path) -> &Path {
    let dir = to.parent().filter(|dir| !dir.as_os_str().is_empty());
    dir.unwrap_or_else(|| Path::new("."))
}

/// Creates a temporary file next to the destination.
fn create_temporary(to: &Path) -> io::Result<NamedTempFile> {
    tempfile::Builder::new()
        .prefix(PARTIAL_PREFIX)
        .tempfile_in(dir_of(to))
}

/// Opens and locks the resumable data of `version`. Returns `None` if another process is using it.
fn open_resumable(to: &Path, version: &str) -> io::Result<Option<(LockableFile, PathBuf)>> {
    let name = to.file_name().unwrap_or_default().to_string_lossy();
    let name = &name[..name.floor_char_boundary(MAX_NAME_PART)];
    let dir = dir_of(to).join(format!("{PARTIAL_PREFIX}{name}"));
    let path = dir.join(version);
    for _ in 0..MAX_ATTEMPTS {
        match fs::create_dir(&dir) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        let file = match open(&path) {
            // Another process has finished the download, and removed the directory.
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            file => LockableFile::from(file?),
        };
        // The kernel releases the lock when its process ends, so a crash leaves none behind.
        if file.try_lock().is_err() {
            return Ok(None);
        }
        // Another process may have moved the file to its destination before this one had the lock.
        let inode = file.metadata()?.ino();
        if fs::metadata(&path).is_ok_and(|now| now.ino() == inode) {
            remove_other_versions(&dir, &path);
            return Ok(Some((file, path)));
        }
    }
    Ok(None)
}

/// Opens a file for appending, and creates it if needed.
fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .read(true)
        .append(true)
        .create(true)
        .open(path)
}

/// Removes the data of other versions, except where another process is using it.
fn remove_other_versions(dir: &Path, path: &Path) {
    let others = fs::read_dir(dir).into_iter().flatten().flatten();
    for other in others
        .map(|entry| entry.path())
        .filter(|other| other != path)
    {
        let is_in_use = File::open(&other)
            .map(LockableFile::from)
            .is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)));
        if !is_in_use {
            // What cannot be removed does no harm. The next download tries again.
            let _ = fs::remove_file(other);
        }
    }
}

/// Removes the directory of `path`, unless it contains other files.
fn remove_dir_of(path: &Path) {
    if let Some(dir) = path.parent() {
        let _ = fs::remove_dir(dir);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = MAX_UNRESUMED_SIZE + 1;

    fn open(to: &Path, version: &str) -> PartialFile {
        PartialFile::open(to, SIZE, Some(version.to_owned())).unwrap()
    }

    fn attr(to: &Path) -> Attr {
        crate::fs::local_files::attr_of(&fs::metadata(to.parent().unwrap()).unwrap())
    }

    fn names(dir: &Path) -> usize {
        fs::read_dir(dir).unwrap().count()
    }

    #[test]
    fn a_download_continues_with_the_data_of_the_same_version() {
        let dir = tempfile::tempdir().unwrap();
        let to = dir.path().join("a");
        let half = [Bytes::from_static(b"half")];
        drop(open(&to, "1").append(&half).unwrap());
        assert!(!to.exists());
        let partial = open(&to, "1");
        assert_eq!(partial.len(), 4);
        // Another process begins anew, and does not wait.
        assert_eq!(open(&to, "1").len(), 0);
        partial.append(&half).unwrap().finish(&attr(&to)).unwrap();
        assert_eq!(fs::read(&to).unwrap(), b"halfhalf");
        assert_eq!(names(dir.path()), 1);
    }

    #[test]
    fn data_of_another_version_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let to = dir.path().join("x".repeat(255));
        let half = [Bytes::from_static(b"half")];
        drop(open(&to, "1").append(&half).unwrap());
        let partial = open(&to, "2");
        assert_eq!(partial.len(), 0);
        assert_eq!(names(partial.path().parent().unwrap()), 1);
        partial.discard().unwrap();
        assert_eq!(names(dir.path()), 0);
    }

    #[test]
    fn an_incomplete_short_file_leaves_no_data() {
        let dir = tempfile::tempdir().unwrap();
        let to = dir.path().join("a");
        let partial = PartialFile::open(&to, 4, Some("1".to_owned())).unwrap();
        drop(partial.append(&[Bytes::from_static(b"ha")]).unwrap());
        assert_eq!(names(dir.path()), 0);
        assert!(PartialFile::open(Path::new("/dev/null"), 4, None).is_err());
    }
}
