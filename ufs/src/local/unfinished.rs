//! Files that are being written, under a temporary name in their directory or [without a name](unnamed).

use std::fs::File;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::time::SystemTime;

use millpond_proto::{ErrorKind, Refusal};
use rustix::fs::{AtFlags, Mode, OFlags, RenameFlags, Stat};
use rustix::io::Errno;

use crate::error::{UfsError, UfsOp};
use crate::local::failure::change_failure;
use crate::local::leftovers::Note;
use crate::local::name_in_dir::{NameInDir, is_directory};
use crate::local::root::Root;
use crate::local::{attributes, inode, leftovers, names, unnamed};
use crate::metadata::{EntryKind, Metadata};
use crate::name::{UNFINISHED, unfinished_id, unfinished_name};
use crate::write::{Attributes, Condition};

/// A file that is being written. Its functions block.
#[derive(Debug)]
pub(super) struct UnfinishedFile {
    fd: File,
    /// The path that it is to have, and its URI.
    path: String,
    uri: String,
    /// The place of that path, and the temporary name beside it. `None` if the file has no name.
    named: Option<(NameInDir, String)>,
    /// An entry of the directory with the temporary name, if that is not the directory of the path.
    elsewhere: Option<NameInDir>,
    /// Lets a gateway find the temporary name after a crash.
    note: Option<Note>,
    /// Id of the upload, which is part of the temporary name.
    id: String,
    op: UfsOp,
}

impl UnfinishedFile {
    /// Creates a temporary file for the file at `path`.
    pub(super) fn create(
        root: &Root,
        op: UfsOp,
        path: &str,
        attributes: &Attributes,
    ) -> Result<Self, UfsError> {
        leftovers::sweep_if_due(root);
        // A cache node knows the files of gateways by their headers.
        let has_headers = (attributes.headers.as_ref()).is_some_and(|it| !it.is_only_write_id());
        let is_object = root.serves_objects() || (root.is_server() && has_headers);
        if is_object
            && let Some(fd) = unnamed::create(root, op, path, max_new_dirs(root, attributes))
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
            let note = is_object.then(|| Note::new(root, &id, path));
            let created = rustix::fs::openat(place.dir(), name.as_str(), flags, mode);
            match created.inspect_err(|_| note.iter().for_each(Note::remove)) {
                Ok(fd) => {
                    let file = Self::new(root, op, path, (fd, id), Some((place, name)));
                    return Ok(Self { note, ..file });
                }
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

    /// Returns this file as one that is to get `path` instead, whose directory must exist.
    pub(super) fn redirect(self, root: &Root, path: &str) -> Result<Self, UfsError> {
        let place = NameInDir::open_parent(root, self.op, path)?;
        let (elsewhere, name) = self.named.unzip();
        let named = name.map(|name| (place, name));
        let file = Self::new(root, self.op, path, (self.fd.into(), self.id), named);
        Ok(Self { elsewhere, ..file })
    }

    fn new(
        root: &Root,
        op: UfsOp,
        path: &str,
        (fd, id): (OwnedFd, String),
        named: Option<(NameInDir, String)>,
    ) -> Self {
        Self {
            fd: fd.into(),
            path: path.to_owned(),
            uri: root.uri_of(path),
            named,
            elsewhere: None,
            note: None,
            id,
            op,
        }
    }

    /// Reports whether the file may be closed, and [opened](Self::open) again.
    pub(super) const fn can_be_closed(&self) -> bool {
        self.named.is_some() && self.note.is_none()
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
    pub(super) fn write(&self, offset: u64, data: &[u8]) -> Result<(), UfsError> {
        let written = self.fd.write_all_at(data, offset);
        // A file system that accepts nothing reports no error of its own.
        written.map_err(|error| self.fail(Errno::from_io_error(&error).unwrap_or(Errno::IO)))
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
        let own = (&*self.path, self.fd());
        let note = attributes::apply_to_new_file(root, own, attributes, kept).map_err(fail)?;
        let stamped = rustix::fs::fstat(&self.fd).map_err(fail)?;
        // The old file may have been flushed to the disk. A power failure must not replace it by a
        // new one that is not there yet.
        if root.is_durable() || (old.is_some() && !root.serves_objects()) {
            rustix::fs::fsync(&self.fd).map_err(fail)?;
        }
        let placed = match &self.named {
            Some((place, name)) => self.replace(root, place, attributes, condition, || {
                self.rename_into_place(place, name, condition)
            }),
            None => self.link_into_place(root, place, attributes, condition),
        };
        // After a failure the file may have its name or not, which the sweep finds out.
        if placed.is_ok() {
            note.iter().chain(&self.note).for_each(Note::remove);
        }
        placed?;
        let stat = rustix::fs::fstat(&self.fd).map_err(fail)?;
        Ok(root.trust_version(&stat, inode::mtime(&stamped)))
    }

    /// Runs `rename`, which gives the file the name `place`, with the directory locked. A condition
    /// on the version is checked once more under that lock.
    // Also locked without a condition: another process may be between the check of its condition and
    // its rename.
    fn replace(
        &self,
        root: &Root,
        place: &NameInDir,
        attributes: &Attributes,
        condition: &Condition,
        rename: impl FnOnce() -> Result<(), Errno>,
    ) -> Result<(), UfsError> {
        let lock = place.lock();
        if matches!(condition, Condition::Version(_)) {
            self.check(place.stat()?.as_ref(), condition)?;
        }
        let rename = move || {
            let renamed = rename();
            drop(lock);
            renamed.map_err(|errno| self.fail(errno))
        };
        match attributes.headers {
            Some(_) => names::remove_entry(root, &self.path, place, rename),
            // The file has taken over the headers of the old one.
            None => rename().and_then(|()| place.sync_if_durable(root)),
        }
    }

    /// Gives the file its first name, and makes the directories that it needs. `opened` is its
    /// place, if that exists.
    fn link_into_place(
        &self,
        root: &Root,
        mut opened: Option<&NameInDir>,
        attributes: &Attributes,
        condition: &Condition,
    ) -> Result<(), UfsError> {
        let (max_new, mut attempt) = (max_new_dirs(root, attributes), 1);
        loop {
            let place = match opened.take() {
                Some(place) => place,
                None => &unnamed::make_parents(root, self.op, &self.path, max_new)?,
            };
            // A link replaces nothing, and so needs no lock.
            let linked = match condition {
                Condition::Version(_) => Err(Errno::EXIST),
                Condition::Any | Condition::Absent => {
                    unnamed::link(root, self.fd(), place, place.name())
                }
            };
            let placed = match linked {
                Ok(()) => place.sync_if_durable(root),
                Err(Errno::EXIST) if *condition != Condition::Absent => {
                    self.replace(root, place, attributes, condition, || {
                        unnamed::replace(root, self.fd(), place)
                    })
                }
                Err(errno) => Err(self.fail(errno)),
            };
            // The directory may just have been removed with its last object.
            let is_gone = matches!(&placed, Err(error) if error.kind() == ErrorKind::NotFound);
            if !is_gone || attempt == unnamed::MAX_ATTEMPTS {
                return placed;
            }
            attempt += 1;
        }
    }

    /// Renames the file from its temporary name `from`.
    fn rename_into_place(
        &self,
        place: &NameInDir,
        from: &str,
        condition: &Condition,
    ) -> Result<(), Errno> {
        let flags = match condition {
            Condition::Absent => RenameFlags::NOREPLACE,
            Condition::Any | Condition::Version(_) => RenameFlags::empty(),
        };
        let old_dir = self.elsewhere.as_ref().unwrap_or(place).dir();
        let (dir, to) = (place.dir(), place.name());
        match rustix::fs::renameat_with(old_dir, from, dir, to, flags) {
            // The file system cannot refuse to replace a file in a rename. A hard link never
            // replaces one.
            Err(Errno::INVAL) if *condition == Condition::Absent => {
                rustix::fs::linkat(old_dir, from, dir, to, AtFlags::empty())?;
                rustix::fs::unlinkat(old_dir, from, AtFlags::empty())
            }
            renamed => renamed,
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
        (self.named.as_ref()).map_or(Ok(()), |(place, name)| remove(place, name))?;
        self.note.iter().for_each(Note::remove);
        Ok(())
    }
}

/// Returns the most directories that a file with `attributes` may bring along.
fn max_new_dirs(root: &Root, attributes: &Attributes) -> usize {
    match root.serves_objects() {
        true => attributes.max_new_dirs.unwrap_or(usize::MAX),
        false => 0,
    }
}

/// Removes a temporary file when dropped, unless [`keep`](Self::keep) is called.
#[derive(Debug)]
pub(super) struct RemoveOnDrop<'a>(pub(super) &'a UnfinishedFile);

impl RemoveOnDrop<'_> {
    /// Leaves the file in place.
    pub(super) fn keep(self) {
        std::mem::forget(self);
    }
}

impl Drop for RemoveOnDrop<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.0.remove() {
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
    abort_at(&NameInDir::open_parent(root, UfsOp::Upload, path)?, id)
}

/// Creates an empty temporary file for the upload `id` to `path` if `op` is a change. Otherwise
/// fails unless there is one.
pub(super) fn probe(root: &Root, op: UfsOp, path: &str, id: &str) -> Result<(), UfsError> {
    let place = NameInDir::open_parent(root, op, path)?;
    if !is_id(id) {
        return Err(place.fail(Errno::INVAL));
    }
    let flags = match op.changes() {
        true => OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY,
        false => OFlags::PATH | OFlags::NOFOLLOW,
    };
    let name = unfinished_name(place.name(), id);
    rustix::fs::openat(place.dir(), name, flags | OFlags::CLOEXEC, Mode::empty())
        .map(drop)
        .map_err(|errno| place.fail(errno))
}

/// Removes the temporary file of this process's upload `id` to `place`.
pub(super) fn abort_at(place: &NameInDir, id: &str) -> Result<(), UfsError> {
    remove(place, &unfinished_name(place.name(), id))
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
