//! Modes, owners, times and extended attributes of local files.

use std::collections::BTreeMap;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::SystemTime;

use bytes::Bytes;
use millpond_proto::wire::query::PathAttr;
use rustix::buffer::spare_capacity;
use rustix::fs::{
    AtFlags, CWD, FileType, Gid, Mode, OFlags, Stat, Timespec, Timestamps, UTIME_OMIT, Uid,
    XattrFlags,
};
use rustix::io::Errno;

use crate::error::{UfsError, UfsOp};
use crate::local::failure::change_failure;
use crate::local::leftovers::Note;
use crate::local::name_in_dir::{NameInDir, proc_path};
use crate::local::root::Root;
use crate::local::{headers, inode};
use crate::metadata::Metadata;
use crate::write::{AttributeChange, Attributes};

/// Returns all attributes of what is at `path`.
pub(super) fn read(root: &Root, path: &str) -> Result<Attributes, UfsError> {
    let op = UfsOp::GetAttributes;
    let fail = |errno| change_failure(errno, op, root.uri_of(path));
    let fd = root.open_below(op, path, OFlags::PATH | OFlags::NOFOLLOW)?;
    let stat = rustix::fs::fstat(&fd).map_err(fail)?;
    let metadata = inode::metadata(&stat).ok_or_else(|| fail(Errno::NOENT))?;
    // Linux has no extended attributes for links that an ordinary process could read.
    let xattrs = match FileType::from_raw_mode(stat.st_mode) {
        FileType::Symlink => BTreeMap::new(),
        _ => xattrs(fd.as_fd()).map_err(fail)?,
    };
    Ok(Attributes {
        xattrs,
        ..Attributes::of(&metadata)
    })
}

/// Changes attributes of what is at `path`; of a link, its own. Returns the new metadata, or `None`
/// if the version is too fresh to be trusted.
pub(super) fn change(
    root: &Root,
    path: &str,
    change: &AttributeChange,
) -> Result<Option<Metadata>, UfsError> {
    let op = UfsOp::SetAttributes;
    let fail = |errno| change_failure(errno, op, root.uri_of(path));
    let fd = root.open_below(op, path, OFlags::PATH | OFlags::NOFOLLOW)?;
    let stat = rustix::fs::fstat(&fd).map_err(fail)?;
    let is_link = FileType::from_raw_mode(stat.st_mode) == FileType::Symlink;
    let at = proc_path(fd.as_fd());
    // The owner comes before the mode, since a change of the owner clears the set-user-id and
    // set-group-id bits.
    chown(fd.as_fd(), &stat, change.uid, change.gid).map_err(fail)?;
    if is_link && !change.xattrs.is_empty() {
        return Err(fail(Errno::PERM));
    }
    let mode = change.mode.filter(|_| !is_link);
    let xattrs = change.xattrs.iter();
    let xattrs = xattrs.map(|(name, value)| (name.as_str(), value.as_ref()));
    change_mode_and_xattrs(&at, mode, xattrs).map_err(fail)?;
    // The times come last, since the other changes could touch them.
    if let Some(times) = times(change.atime, change.mtime) {
        rustix::fs::utimensat(&fd, "", &times, AtFlags::EMPTY_PATH).map_err(fail)?;
    }
    let stat = rustix::fs::fstat(&fd).map_err(fail)?;
    Ok(root.trust_version(&stat, inode::mtime(&stat)))
}

/// Checks whether the file system accepts the extended attributes of `attributes` for a file at
/// `path`.
// The limits depend on the file system, so they are tried on a file without a name.
pub(super) fn check(root: &Root, path: &str, attributes: &Attributes) -> Result<(), UfsError> {
    headers::check(root, attributes)?;
    let place = NameInDir::open_parent(root, UfsOp::SetAttributes, path)?;
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    let mode = Mode::RUSR | Mode::WUSR;
    let Ok(file) = rustix::fs::openat(place.dir(), ".", flags, mode) else {
        // The file system has no files without names. Whether it accepts the attributes shows when
        // the file is complete.
        return Ok(());
    };
    for (name, value) in &attributes.xattrs {
        rustix::fs::fsetxattr(&file, name.as_str(), value, XattrFlags::empty())
            .map_err(|errno| place.fail(errno))?;
    }
    Ok(())
}

/// Gives a new file its attributes, and for those that are not given the ones of the file `old`
/// that it replaces. Only attributes that were asked for cause errors.
/// Returns the note of long headers, which the caller settles.
pub(super) fn apply_to_new_file(
    root: &Root,
    (path, fd): (&str, BorrowedFd<'_>),
    attributes: &Attributes,
    old: Option<(&Stat, BorrowedFd<'_>)>,
) -> Result<Option<Note>, Errno> {
    let stat = rustix::fs::fstat(fd)?;
    let mut owner_kept = true;
    if let Some((old, _)) = old {
        // Without root rights the new file keeps the owner that this process gave it.
        owner_kept = chown(fd, &stat, Some(old.st_uid), Some(old.st_gid)).is_ok();
    }
    if attributes.uid.is_some() || attributes.gid.is_some() {
        let stat = rustix::fs::fstat(fd)?;
        chown(fd, &stat, attributes.uid, attributes.gid)?;
    }
    if let Some((_, old)) = old {
        for (name, value) in xattrs(old).unwrap_or_default() {
            // The kernel removes capabilities when a file is written, so they must not be copied to
            // new content. Nor does the old digest describe it.
            if !["security.capability", headers::DIGEST_XATTR].contains(&&*name)
                && !attributes.xattrs.contains_key(&name)
            {
                let _ = rustix::fs::fsetxattr(fd, name.as_str(), &value, XattrFlags::empty());
            }
        }
    }
    for (name, value) in &attributes.xattrs {
        rustix::fs::fsetxattr(fd, name.as_str(), value, XattrFlags::empty())?;
    }
    let note = match &attributes.headers {
        Some(headers) => headers::apply_to_new_file(root, (path, fd), &stat, headers)?,
        None => None,
    };
    let kept = old.map(|(old, _)| match owner_kept {
        true => old.st_mode & 0o7777,
        // A file with another owner must not keep the set-user-id and set-group-id bits: they would
        // grant the rights of the wrong user.
        false => old.st_mode & 0o0777,
    });
    // The mode comes last: a change of the owner clears set-user-id bits, and the kernel sets no
    // user attributes of a file that this process may not write.
    if let Some(mode) = attributes.mode.or(kept) {
        rustix::fs::fchmod(fd, Mode::from_raw_mode(mode & 0o7777))?;
    }
    Ok(note)
}

/// Gives a new directory, link or special file at `place` its attributes.
pub(super) fn apply_to_new_entry(
    place: &NameInDir,
    attributes: &Attributes,
) -> Result<(), UfsError> {
    if *attributes == Attributes::default() {
        return Ok(());
    }
    let fail = |errno| place.fail(errno);
    let fd = place.open(OFlags::PATH)?;
    let stat = rustix::fs::fstat(&fd).map_err(fail)?;
    let is_link = FileType::from_raw_mode(stat.st_mode) == FileType::Symlink;
    let at = proc_path(fd.as_fd());
    chown(fd.as_fd(), &stat, attributes.uid, attributes.gid).map_err(fail)?;
    if !is_link {
        // A new directory inherits this bit from a parent with set-group-id, and keeps it.
        let mode = attributes.mode.map(|mode| mode | stat.st_mode & 0o2000);
        let xattrs = attributes.xattrs.iter();
        let xattrs = xattrs.map(|(name, value)| (name.as_str(), Some(value)));
        change_mode_and_xattrs(&at, mode, xattrs).map_err(fail)?;
    }
    if let Some(times) = times(attributes.atime, attributes.mtime) {
        rustix::fs::utimensat(&fd, "", &times, AtFlags::EMPTY_PATH).map_err(fail)?;
    }
    Ok(())
}

/// Changes the mode, if it is given, and sets the extended attributes at `path`, or removes those
/// without a value.
fn change_mode_and_xattrs<'a>(
    path: &str,
    mode: Option<u32>,
    xattrs: impl Iterator<Item = (&'a str, Option<&'a Bytes>)>,
) -> Result<(), Errno> {
    let mode = mode.map(|mode| Mode::from_raw_mode(mode & 0o7777));
    let change_mode = || match mode {
        Some(mode) => rustix::fs::chmodat(CWD, path, mode, AtFlags::empty()),
        None => Ok(()),
    };
    // The kernel changes user attributes only for those who may write the file. So a mode that
    // lets the owner write comes before them, and any other after them.
    let mode_is_first = mode.is_some_and(|mode| mode.contains(Mode::WUSR));
    if mode_is_first {
        change_mode()?;
    }
    for (name, value) in xattrs {
        match value {
            Some(value) => rustix::fs::setxattr(path, name, value, XattrFlags::empty())?,
            None => rustix::fs::removexattr(path, name)?,
        }
    }
    if !mode_is_first {
        change_mode()?;
    }
    Ok(())
}

/// Sets the modification time, and the access time if it is given.
pub(super) fn set_times(
    fd: BorrowedFd<'_>,
    atime: Option<SystemTime>,
    mtime: SystemTime,
) -> Result<(), Errno> {
    match times(atime, Some(mtime)) {
        Some(times) => rustix::fs::futimens(fd, &times),
        None => Ok(()),
    }
}

/// Changes owner and group if they differ.
// Only root may change an owner, but everybody may keep it.
fn chown(fd: BorrowedFd<'_>, stat: &Stat, uid: Option<u32>, gid: Option<u32>) -> Result<(), Errno> {
    let uid = uid.filter(|uid| *uid != stat.st_uid).map(Uid::from_raw);
    let gid = gid.filter(|gid| *gid != stat.st_gid).map(Gid::from_raw);
    if uid.is_none() && gid.is_none() {
        return Ok(());
    }
    let is_hidden = uid.is_none_or(|it| it.as_raw() == HIDDEN_ID)
        && gid.is_none_or(|it| it.as_raw() == HIDDEN_ID);
    match rustix::fs::chownat(fd, "", uid, gid, AtFlags::EMPTY_PATH) {
        // The owner of the former file cannot be passed on. That is no reason to refuse its content.
        Err(Errno::INVAL) if is_hidden => Ok(()),
        changed => changed,
    }
}

/// The ID that the kernel shows for a user or group which this process's user namespace lacks.
const HIDDEN_ID: u32 = 65534;

/// Returns the extended attributes of an open file. Those that this process may not read are left
/// out.
pub(super) fn xattrs(fd: BorrowedFd<'_>) -> Result<BTreeMap<String, Bytes>, Errno> {
    let at = proc_path(fd);
    let mut names = Vec::with_capacity(MAX_XATTRS);
    match rustix::fs::listxattr(at.as_str(), spare_capacity(&mut names)) {
        Ok(_) => {}
        // Copies read these attributes too, and must work on file systems that have none.
        Err(Errno::OPNOTSUPP) => return Ok(BTreeMap::new()),
        Err(errno) => return Err(errno),
    }
    let mut xattrs = BTreeMap::new();
    for name in names.split(|byte| *byte == 0) {
        let Some(name) = std::str::from_utf8(name)
            .ok()
            .filter(|name| !name.is_empty())
        else {
            continue;
        };
        let mut value = Vec::with_capacity(MAX_XATTRS);
        // An attribute that was removed meanwhile, or that this process may not read, is left out.
        if rustix::fs::getxattr(at.as_str(), name, spare_capacity(&mut value)).is_ok() {
            value.shrink_to_fit();
            xattrs.insert(name.to_owned(), value.into());
        }
    }
    Ok(xattrs)
}

/// Returns the times in the form of the system call, or `None` if there is none to set.
fn times(atime: Option<SystemTime>, mtime: Option<SystemTime>) -> Option<Timestamps> {
    if atime.is_none() && mtime.is_none() {
        return None;
    }
    let time = |time: Option<SystemTime>| {
        let packed = time.map(PathAttr::pack_time);
        let (tv_sec, tv_nsec) =
            packed.map_or((0, UTIME_OMIT), |(seconds, nanos)| (seconds, nanos.into()));
        Timespec { tv_sec, tv_nsec }
    };
    Some(Timestamps {
        last_access: time(atime),
        last_modification: time(mtime),
    })
}

/// Most bytes that Linux returns for one value, and for all names.
const MAX_XATTRS: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use millpond_proto::ErrorKind;
    use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

    use super::*;
    use crate::local::names;

    #[test]
    fn times_before_the_epoch_have_positive_nanoseconds() {
        let time = SystemTime::UNIX_EPOCH - Duration::new(1, 5);
        let spec = times(None, Some(time)).unwrap().last_modification;
        assert_eq!((spec.tv_sec, spec.tv_nsec), (-2, 999_999_995));
    }

    #[test]
    fn one_call_sets_user_attributes_and_who_may_write() {
        let test = || {
            // Without this capability, root needs the right to write like everybody else.
            let mut own = capabilities(None).unwrap();
            own.effective.remove(CapabilitySet::DAC_OVERRIDE);
            set_capabilities(None, own).unwrap();

            let dir = tempfile::tempdir().unwrap();
            std::fs::write(dir.path().join("f"), "").unwrap();
            let root = Root::open(
                "file:///".into(),
                dir.path().to_str().unwrap(),
                Default::default(),
            )
            .unwrap();
            for (mode, note) in [(0o444, "read-only"), (0o644, "writable")] {
                let asked = AttributeChange {
                    mode: Some(mode),
                    xattrs: BTreeMap::from([("user.note".into(), Some(note.into()))]),
                    ..AttributeChange::default()
                };
                match change(&root, "f", &asked) {
                    // Not every file system has extended attributes.
                    Err(error) if error.kind() == ErrorKind::Unsupported => return,
                    changed => changed.unwrap(),
                };
                let attributes = read(&root, "f").unwrap();
                assert_eq!(attributes.mode, Some(mode));
                assert_eq!(attributes.xattrs["user.note"], note);
            }
            let asked = Attributes {
                mode: Some(0o555),
                xattrs: BTreeMap::from([("user.note".into(), "new".into())]),
                ..Attributes::default()
            };
            names::create_dir(&root, "d", &asked).unwrap();
            let attributes = read(&root, "d").unwrap();
            assert_eq!(attributes.mode.map(|mode| mode & 0o777), asked.mode);
            assert_eq!(attributes.xattrs["user.note"], "new");
        };
        // Capabilities belong to a thread, so other tests keep theirs.
        std::thread::spawn(test).join().unwrap();
    }
}
