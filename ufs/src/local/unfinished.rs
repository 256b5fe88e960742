//! Files that are being written, under a temporary name in their directory or [without a name](unnamed).

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::SystemTime;

use millpond_disk::LockableFile;
use millpond_proto::{ErrorKind, Refusal};
use rustix::fs::{AtFlags, Mode, OFlags, RenameFlags, Stat};
use rustix::io::Errno;

use crate::error::{UfsError, UfsOp};
use crate::local::failure::change_failure;
use crate::local::name_in_dir::{NameInDir, is_directory};
use crate::local::root::Root;
use crate::local::{attributes, inode, long_headers, unnamed};
use crate::metadata::{EntryKind, Metadata};
use crate::name::{UNFINISHED, unfinished_id, unfinished_name};
use crate::write::{Attributes, Condition};

/// A file that is being written. Its functions block.
#[derive(Debug)]
pub(super) struct UnfinishedFile {
    fd: OwnedFd,
    /// The path that it is to have, and its URI.
    path: String,
    uri: String,
    /// The place of that path, and the temporary name beside it. `None` if the file has no name.
    named: Option<(NameInDir, String)>,
    /// Id of the upload, which is part of the temporary name.
    id: String,
    op: UfsOp,
}

impl UnfinishedFile {
    /// Creates a temporary file for the file at `path`.
    pub(super) fn create(root: &Root, op: UfsOp, path: &str) -> Result<Self, UfsError> {
        if root.serves_objects()
            && let Some(fd) = unnamed::create(root, op, path)
        {
            return Ok(Self::new(root, op, path, (fd, unfinished_id()), None));
        }
        let place = NameInDir::open_parent(root, op, path)?;
        let flags = OFlags::CREATE | OFlags::EXCL | OFlags::RDWR | OFlags::CLOEXEC;
        loop {
            let id = unfinished_id();
            let name = unfinished_name(place.name(), &id);
            // The process's umask and the directory's default ACL reduce this to the mode of a new
            // file for which none is given.
            let mode = Mode::from_raw_mode(0o666);
            match rustix::fs::openat(place.dir(), name.as_str(), flags, mode) {
                Ok(fd) => return Ok(Self::new(root, op, path, (fd, id), Some((place, name)))),
                // Another upload has the same random id, or a signal came. Both are tried again.
                Err(Errno::EXIST | Errno::INTR) => {}
                Err(errno) => return Err(place.fail(errno)),
            }
        }
    }

    /// Opens the temporary file of the upload `id` to `path`.
    pub(super) fn open(root: &Root, path: &str, id: &str) -> Result<Self, UfsError> {
        let op = UfsOp::Upload;
        let place = NameInDir::open_parent(root, op, path)?;
        let name = unfinished_name(place.name(), id);
        let flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let fd = rustix::fs::openat(place.dir(), name.as_str(), flags, Mode::empty());
        let file = (fd.map_err(|errno| place.fail(errno))?, id.to_owned());
        Ok(Self::new(root, op, path, file, Some((place, name))))
    }

    fn new(
        root: &Root,
        op: UfsOp,
        path: &str,
        (fd, id): (OwnedFd, String),
        named: Option<(NameInDir, String)>,
    ) -> Self {
        Self {
            fd,
            path: path.to_owned(),
            uri: root.uri_of(path),
            named,
            id,
            op,
        }
    }

    /// Reports whether the file can be [opened](Self::open) again.
    pub(super) const fn has_name(&self) -> bool {
        self.named.is_some()
    }

    pub(super) fn fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }

    pub(super) fn id(&self) -> &str {
        &self.id
    }

    pub(super) fn fail(&self, errno: Errno) -> UfsError {
        change_failure(errno, self.op, self.uri.clone())
    }

    pub(super) fn error(&self, kind: ErrorKind, cause: impl Into<String>) -> UfsError {
        UfsError::new(kind, self.op, &self.uri, cause)
    }

    /// Writes `data` at `offset`.
    pub(super) fn write(&self, mut offset: u64, mut data: &[u8]) -> Result<(), UfsError> {
        while !data.is_empty() {
            match rustix::io::pwrite(&self.fd, data, offset) {
                // A file system that accepts nothing and reports no error would keep this loop
                // running for ever.
                Ok(0) => return Err(self.fail(Errno::IO)),
                Ok(written) => {
                    data = &data[written..];
                    offset += written as u64;
                }
                Err(Errno::INTR) => {}
                Err(errno) => return Err(self.fail(errno)),
            }
        }
        Ok(())
    }

    /// Cuts the file to `size` bytes, or extends it with a hole.
    pub(super) fn resize(&self, size: u64) -> Result<(), UfsError> {
        rustix::fs::ftruncate(&self.fd, size).map_err(|errno| self.fail(errno))
    }

    /// Gives the file its attributes and final name, if `condition` holds. Returns its metadata, or
    /// `None` if the version is too fresh to be trusted.
    pub(super) fn finish(
        &self,
        root: &Root,
        attributes: &Attributes,
        condition: &Condition,
    ) -> Result<Option<Metadata>, UfsError> {
        let fail = |errno| self.fail(errno);
        super::headers::check(root, attributes)?;
        let opened;
        let place = match &self.named {
            Some((place, _)) => Some(place),
            None => {
                opened = match NameInDir::open_parent(root, self.op, &self.path) {
                    Err(error) if error.kind() == ErrorKind::NotFound => None,
                    place => Some(place?),
                };
                opened.as_ref()
            }
        };
        let old = place.map(NameInDir::stat).transpose()?.flatten();
        self.check(old.as_ref(), condition)?;
        let kept = old.as_ref().filter(is_file);
        let kept_fd = kept.and_then(|_| place?.open(OFlags::PATH).ok());
        let kept = kept.zip(kept_fd.as_ref().map(AsFd::as_fd));
        // A time to the nanosecond differs from those of the kernel's coarse clock. A later change
        // gets another time, so the version can be trusted at once.
        let mtime = attributes.mtime.unwrap_or_else(SystemTime::now);
        attributes::set_times(self.fd.as_fd(), attributes.atime, mtime).map_err(fail)?;
        attributes::apply_to_new_file(root, self.fd.as_fd(), attributes, kept).map_err(fail)?;
        let stamped = rustix::fs::fstat(&self.fd).map_err(fail)?;
        // The old file may have been flushed to the disk. A power failure must not replace it by a
        // new one that is not there yet.
        if root.is_durable() || (old.is_some() && !root.serves_objects()) {
            rustix::fs::fsync(&self.fd).map_err(fail)?;
        }
        let placed = match &self.named {
            Some((place, name)) => (self.rename_into_place(place, name, condition))
                .and_then(|()| place.sync_if_durable(root)),
            None => self.link_into_place(root, condition),
        };
        // A file without headers of its own takes over those of the old one.
        let unused = match (&placed, &kept_fd) {
            (Ok(()), old) => old.as_ref().filter(|_| attributes.headers.is_some()),
            (Err(_), _) => Some(&self.fd),
        };
        if let Some(unused) = unused {
            long_headers::remove_if_unlinked(root, unused.as_fd());
        }
        placed?;
        let stat = rustix::fs::fstat(&self.fd).map_err(fail)?;
        Ok(root.trust_version(&stat, inode::mtime(&stamped)))
    }

    /// Locks the directory of `place`, and checks a condition on the version once more under that lock.
    // Also locked without a condition: another process may be between the check of its condition and
    // its rename.
    fn lock(
        &self,
        place: &NameInDir,
        condition: &Condition,
    ) -> Result<Option<LockableFile>, UfsError> {
        let lock = place.lock();
        if matches!(condition, Condition::Version(_)) {
            self.check(place.stat()?.as_ref(), condition)?;
        }
        Ok(lock)
    }

    /// Gives the file its first name, and makes the directories that it needs.
    fn link_into_place(&self, root: &Root, condition: &Condition) -> Result<(), UfsError> {
        let (may_replace, mut attempt) = (*condition != Condition::Absent, 1);
        loop {
            let place = unnamed::make_parents(root, self.op, &self.path)?;
            let lock = self.lock(&place, condition)?;
            let linked = unnamed::link(self.fd(), &place, may_replace, lock.is_some());
            drop(lock);
            match linked {
                Ok(()) => return place.sync_if_durable(root),
                // The directory has just been removed with its last object.
                Err(Errno::NOENT) if attempt < unnamed::MAX_ATTEMPTS => attempt += 1,
                Err(errno) => return Err(self.fail(errno)),
            }
        }
    }

    /// Renames the file from its temporary name `from`.
    fn rename_into_place(
        &self,
        place: &NameInDir,
        from: &str,
        condition: &Condition,
    ) -> Result<(), UfsError> {
        let _lock = self.lock(place, condition)?;
        let flags = match condition {
            Condition::Absent => RenameFlags::NOREPLACE,
            Condition::Any | Condition::Version(_) => RenameFlags::empty(),
        };
        let (dir, to) = (place.dir(), place.name());
        match rustix::fs::renameat_with(dir, from, dir, to, flags) {
            Ok(()) => Ok(()),
            // The file system cannot refuse to replace a file in a rename. A hard link never
            // replaces one.
            Err(Errno::INVAL) if *condition == Condition::Absent => {
                rustix::fs::linkat(dir, from, dir, to, AtFlags::empty())
                    .map_err(|errno| self.fail(errno))?;
                self.remove()
            }
            Err(errno) => Err(self.fail(errno)),
        }
    }

    /// Checks whether the file may replace `old`.
    fn check(&self, old: Option<&Stat>, condition: &Condition) -> Result<(), UfsError> {
        let refused =
            |refusal, cause: &str| Err(UfsError::refused(refusal, self.op, &self.uri, cause));
        if *condition == Condition::Absent && old.is_some() {
            return refused(Refusal::Exists, "a file or directory of that name exists");
        }
        if old.is_some_and(is_directory) {
            return refused(Refusal::IsADirectory, "it is a directory");
        }
        if old.is_some_and(is_special) {
            let cause = "it is a device, socket or pipe, and those are not replaced";
            return refused(Refusal::NotPermitted, cause);
        }
        match condition {
            Condition::Version(version) if old.map(inode::version).as_ref() != Some(version) => {
                Err(self.error(ErrorKind::Stale, "the file was replaced"))
            }
            _ => Ok(()),
        }
    }

    /// Removes the file. It is no error if the file is gone or has its final name.
    pub(super) fn remove(&self) -> Result<(), UfsError> {
        (self.named.as_ref()).map_or(Ok(()), |(place, name)| remove(place, name))
    }
}

/// Removes a temporary file when dropped, unless [`keep`](Self::keep) is called.
#[derive(Debug)]
pub(super) struct RemoveOnDrop(Option<Arc<UnfinishedFile>>);

impl RemoveOnDrop {
    pub(super) fn new(file: &Arc<UnfinishedFile>) -> Self {
        Self(Some(Arc::clone(file)))
    }

    /// Leaves the file in place.
    pub(super) fn keep(mut self) {
        self.0 = None;
    }
}

impl Drop for RemoveOnDrop {
    fn drop(&mut self) {
        if let Some(file) = &self.0
            && let Err(error) = file.remove()
        {
            tracing::warn!(%error, "an unfinished file could not be removed");
        }
    }
}

/// Removes the temporary file of the upload `id` to `path`.
pub(super) fn abort(root: &Root, path: &str, id: &str) -> Result<(), UfsError> {
    // The id comes from the caller and becomes part of a file name. With a slash it could lead to
    // another directory.
    if !is_id(id) {
        return Ok(());
    }
    let place = NameInDir::open_parent(root, UfsOp::Upload, path)?;
    let name = unfinished_name(place.name(), id);
    remove(&place, &name)
}

/// Returns the upload's id and the file's name from a temporary name. A long file name is cut.
pub(super) fn parse_reserved(name: &str) -> Option<(&str, &str)> {
    let (id, name) = name.strip_prefix(UNFINISHED)?.split_once('-')?;
    (is_id(id) && !name.is_empty()).then_some((id, name))
}

/// Removes the entry `name` beside `place`, if it exists.
fn remove(place: &NameInDir, name: &str) -> Result<(), UfsError> {
    match rustix::fs::unlinkat(place.dir(), name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(errno) => Err(place.fail(errno)),
    }
}

/// Reports whether `id` has the form of an upload's id.
fn is_id(id: &str) -> bool {
    id.len() == 16 && id.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Reports whether `stat` belongs to a pipe, socket or device.
fn is_special(stat: &Stat) -> bool {
    let kind = inode::metadata(stat).map(|metadata| metadata.kind);
    matches!(kind, None | Some(EntryKind::Special(_)))
}

/// Reports whether `stat` belongs to a regular file.
fn is_file(stat: &&Stat) -> bool {
    inode::metadata(stat).is_some_and(|metadata| metadata.kind == EntryKind::File)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn temporary_names_lead_back_to_their_file_and_are_never_too_long() {
        let id = "0123456789abcdef";
        for name in [
            "f".to_owned(),
            "a-b-c".to_owned(),
            "é".repeat(127),
            "x".repeat(255),
        ] {
            let reserved = unfinished_name(&name, id);
            assert!(reserved.len() <= 255, "{} bytes", reserved.len());
            let (parsed, kept) = parse_reserved(&reserved).expect("its own");
            assert_eq!(parsed, id);
            assert!(name.starts_with(kept));
            assert_eq!(unfinished_name(kept, id), reserved, "it can be found again");
        }
        assert_eq!(parse_reserved("f"), None);
        assert_eq!(parse_reserved(".millpond-unfinished-../../x-f"), None);
    }
}
