//! Headers and tags that do not fit into an extended attribute: ext4 has 4 KiB for all of a file's.
//!
//! They are kept in the file `.millpond-headers/INODE-ID` below the root. The attribute then has `@`
//! and that name. The file goes with the inode that it names, since copies take the attribute along.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd};

use millpond_proto::ErrorKind;
use rustix::fs::{AtFlags, Mode, OFlags};
use rustix::io::Errno;

use super::headers::XATTR;
use super::leftovers::Note;
use super::name_in_dir::{NameInDir, is_directory, proc_path};
use super::root::Root;
use super::unnamed;
use crate::error::{UfsError, UfsOp};
use crate::name::{LONG_HEADERS_DIR, unfinished_id};

/// Most bytes that are read of a file with headers.
const MAX_LEN: u64 = 1 << 20;

/// Sets the headers of the open `file`, which has or gets `path`, to `json`. If they are long, it
/// returns a note of them, for [`settle`].
pub(super) fn set(
    root: &Root,
    path: &str,
    file: BorrowedFd<'_>,
    json: Option<&[u8]>,
) -> Result<Option<Note>, Errno> {
    let at = proc_path(file);
    let set =
        |value: &[u8]| rustix::fs::setxattr(&at, XATTR, value, rustix::fs::XattrFlags::empty());
    match json.map(|json| (json, set(json))) {
        None => rustix::fs::removexattr(&at, XATTR).map(|()| None),
        Some((json, Err(errno @ (Errno::NOSPC | Errno::TOOBIG | Errno::RANGE)))) => {
            let name = format!("{}-{}", rustix::fs::fstat(file)?.st_ino, unfinished_id());
            let note = Note::new(root, &name, path);
            let written = write(root, &name, json).ok_or(errno);
            (written.and_then(|()| set(format!("@{name}").as_bytes())))
                .inspect_err(|_| settle(root, &note, file, false))?;
            Ok(Some(note))
        }
        Some((_, set)) => set.map(|()| None),
    }
}

/// Returns the headers that the attribute `value` stands for; `None` if it has them itself.
pub(super) fn read(root: &Root, value: &[u8]) -> Option<Result<Vec<u8>, UfsError>> {
    let (op, path) = (UfsOp::GetAttributes, path_of(name_in(value)?));
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOFOLLOW;
    Some(root.open_below(op, &path, flags).and_then(|fd| {
        let mut json = Vec::new();
        let read = File::from(fd).take(MAX_LEN).read_to_end(&mut json);
        let failed = |_| super::failure::failure(Errno::IO, op, root.uri_of(&path));
        read.map(|_| json).map_err(failed)
    }))
}

/// Returns a note of the headers of the open `file` at `path`, if they are long and were written for
/// it. The caller is about to replace them or the file, and then calls [`settle`].
pub(super) fn note_own(root: &Root, path: &str, file: BorrowedFd<'_>) -> Option<Note> {
    let name = name_on(file).ok()??;
    let stat = rustix::fs::fstat(file).ok()?;
    // With further names, the path does not tell whether the headers are in use.
    let is_only_name = stat.st_nlink == 1 || is_directory(&stat);
    let note = || match is_only_name {
        true => Note::new(root, &name, path),
        false => Note::unwritten(&name),
    };
    name.starts_with(&format!("{}-", stat.st_ino)).then(note)
}

/// Removes the headers of `note` unless the open `file` has them and a name. `is_placed` is false
/// for a new file that has not got its final name.
pub(super) fn settle(root: &Root, note: &Note, file: BorrowedFd<'_>, is_placed: bool) {
    let is_unlinked = rustix::fs::fstat(file).is_ok_and(|stat| stat.st_nlink == 0);
    if !is_placed || is_unlinked || lacks(file, note.subject()) {
        remove(root, note.subject());
    }
    note.remove();
}

/// Removes the headers `name`, unless what is at `path` has them.
pub(super) fn remove_unless_at(root: &Root, name: &str, path: &str) {
    let is_unused = match root.open_below(UfsOp::Stat, path, OFlags::PATH | OFlags::NOFOLLOW) {
        Ok(file) => lacks(file.as_fd(), name),
        Err(error) => error.kind() == ErrorKind::NotFound,
    };
    if is_unused {
        remove(root, name);
    }
}

/// Reports whether the open `file` is certain not to have the headers `name`.
fn lacks(file: BorrowedFd<'_>, name: &str) -> bool {
    name_on(file).is_ok_and(|own| own.as_deref() != Some(name))
}

/// Returns the name of the headers of the open `file`, if they are long.
fn name_on(file: BorrowedFd<'_>) -> Result<Option<String>, Errno> {
    let mut value = [0; 64];
    match rustix::fs::getxattr(proc_path(file), XATTR, &mut value) {
        Ok(len) => Ok(name_in(&value[..len]).map(str::to_owned)),
        Err(Errno::NODATA | Errno::RANGE) => Ok(None),
        Err(errno) => Err(errno),
    }
}

/// Returns the name in the attribute `value`. Other programs can set it, so it is checked.
fn name_in(value: &[u8]) -> Option<&str> {
    let name = std::str::from_utf8(value.strip_prefix(b"@")?).ok()?;
    let is_name = name
        .bytes()
        .all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
    is_name.then_some(name)
}

/// Returns the path of the file `name` in the directory of long headers.
pub(super) fn path_of(name: &str) -> String {
    format!("{LONG_HEADERS_DIR}/{name}")
}

fn write(root: &Root, name: &str, json: &[u8]) -> Option<()> {
    let place = unnamed::make_parents(root, UfsOp::SetAttributes, &path_of(name), 1).ok()?;
    let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
    let fd = rustix::fs::openat(place.dir(), place.name(), flags, Mode::from_raw_mode(0o666));
    let mut file = File::from(fd.ok()?);
    file.write_all(json).ok()?;
    if root.is_durable() {
        file.sync_all().ok()?;
    }
    place.sync_if_durable(root).ok()
}

/// Removes the headers `name`. If they stay, they take a few KiB, and do no other harm.
fn remove(root: &Root, name: &str) {
    if let Ok(place) = NameInDir::open_parent(root, UfsOp::Remove, &path_of(name)) {
        let _ = rustix::fs::unlinkat(place.dir(), place.name(), AtFlags::empty());
        let _ = place.sync_if_durable(root);
    }
}
