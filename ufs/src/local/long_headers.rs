//! Headers and tags that do not fit into an extended attribute: ext4 has 4 KiB for all of a file's.
//!
//! They are kept in the file `.millpond-headers/INODE-ID` below the root. The attribute then has `@`
//! and that name. The file goes with the inode that it names, since copies take the attribute along.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::BorrowedFd;

use rustix::fs::{AtFlags, Mode, OFlags};
use rustix::io::Errno;

use super::headers::XATTR;
use super::name_in_dir::{NameInDir, proc_path};
use super::root::Root;
use super::unnamed;
use crate::error::{UfsError, UfsOp};
use crate::name::{LONG_HEADERS_DIR, unfinished_id};

/// Most bytes that are read of a file with headers.
const MAX_LEN: u64 = 1 << 20;

/// Sets the headers of the open `file` to `json`, and removes the file of those that it had.
pub(super) fn set(root: &Root, file: BorrowedFd<'_>, json: Option<&[u8]>) -> Result<(), Errno> {
    let (before, at) = (own_path(file), proc_path(file));
    let set =
        |value: &[u8]| rustix::fs::setxattr(&at, XATTR, value, rustix::fs::XattrFlags::empty());
    match json.map(|json| (json, set(json))) {
        None => rustix::fs::removexattr(&at, XATTR)?,
        Some((json, Err(errno @ (Errno::NOSPC | Errno::TOOBIG | Errno::RANGE)))) => {
            let name = format!("{}-{}", rustix::fs::fstat(file)?.st_ino, unfinished_id());
            let path = format!("{LONG_HEADERS_DIR}/{name}");
            let written = write(root, &path, json).ok_or(errno);
            (written.and_then(|()| set(format!("@{name}").as_bytes())))
                .inspect_err(|_| remove(root, &path))?;
        }
        Some((_, set)) => set?,
    }
    if let Some(path) = before {
        // Otherwise a power failure could bring back the name of a file that is gone.
        if root.is_durable() {
            rustix::fs::fsync(rustix::fs::open(&at, OFlags::CLOEXEC, Mode::empty())?)?;
        }
        remove(root, &path);
    }
    Ok(())
}

/// Returns the headers that the attribute `value` stands for; `None` if it has them itself.
pub(super) fn read(root: &Root, value: &[u8]) -> Option<Result<Vec<u8>, UfsError>> {
    let (op, path) = (UfsOp::GetAttributes, path_in(value)?);
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOFOLLOW;
    Some(root.open_below(op, &path, flags).and_then(|fd| {
        let mut json = Vec::new();
        let read = File::from(fd).take(MAX_LEN).read_to_end(&mut json);
        let failed = |_| super::failure::failure(Errno::IO, op, root.uri_of(&path));
        read.map(|_| json).map_err(failed)
    }))
}

/// Removes the headers of the open `file`, if it has no name.
pub(super) fn remove_if_unlinked(root: &Root, file: BorrowedFd<'_>) {
    if let Some(path) = own_path(file)
        && rustix::fs::fstat(file).is_ok_and(|stat| stat.st_nlink == 0)
    {
        remove(root, &path);
    }
}

/// Returns the path of the headers of the open `file`, if they are long and were written for it.
fn own_path(file: BorrowedFd<'_>) -> Option<String> {
    let mut value = [0; 64];
    let len = rustix::fs::getxattr(proc_path(file), XATTR, &mut value).ok()?;
    let path = path_in(&value[..len])?;
    let own = format!(
        "{LONG_HEADERS_DIR}/{}-",
        rustix::fs::fstat(file).ok()?.st_ino
    );
    path.starts_with(&own).then_some(path)
}

/// Returns the path that the attribute `value` names. Other programs can set it, so it is checked.
fn path_in(value: &[u8]) -> Option<String> {
    let name = std::str::from_utf8(value.strip_prefix(b"@")?).ok()?;
    let is_name = name
        .bytes()
        .all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
    is_name.then(|| format!("{LONG_HEADERS_DIR}/{name}"))
}

fn write(root: &Root, path: &str, json: &[u8]) -> Option<()> {
    let place = unnamed::make_parents(root, UfsOp::SetAttributes, path).ok()?;
    let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
    let fd = rustix::fs::openat(place.dir(), place.name(), flags, Mode::from_raw_mode(0o666));
    let mut file = File::from(fd.ok()?);
    file.write_all(json).ok()?;
    if root.is_durable() {
        file.sync_all().ok()?;
    }
    place.sync_if_durable(root).ok()
}

/// Removes the file at `path`. One that stays takes a few KiB, and does no other harm.
fn remove(root: &Root, path: &str) {
    if let Ok(place) = NameInDir::open_parent(root, UfsOp::Remove, path) {
        let _ = rustix::fs::unlinkat(place.dir(), place.name(), AtFlags::empty());
        let _ = place.sync_if_durable(root);
    }
}
