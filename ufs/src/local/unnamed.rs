//! Files that have no name until they are complete, so that a crash leaves nothing of them.
//!
//! Gateways write objects in this way. The directories of an object come only with its name, as
//! prefixes do in an object store.

use std::os::fd::{BorrowedFd, OwnedFd};

use millpond_proto::ErrorKind;
use rustix::fs::{AtFlags, CWD, Mode, OFlags};
use rustix::io::Errno;

use crate::error::{UfsError, UfsOp};
use crate::local::fsync;
use crate::local::name_in_dir::{NameInDir, proc_path};
use crate::local::root::Root;
use crate::name::{unfinished_id, unfinished_name};

/// Attempts to make a directory, while others remove the one above it because it is empty.
pub(super) const MAX_ATTEMPTS: usize = 16;

/// Creates a file without a name in the nearest directory above `path` that exists. Returns `None`
/// if that fails, as on file systems that have no such files, or if more than `max_new` are missing.
pub(super) fn create(root: &Root, op: UfsOp, path: &str, max_new: usize) -> Option<OwnedFd> {
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    let dir = open_nearest_dir(root, op, path, max_new)?;
    rustix::fs::openat(&dir, ".", flags, Mode::from_raw_mode(0o666)).ok()
}

/// Opens the nearest directory above `path` that exists, if at most `max_new` are missing.
pub(super) fn open_nearest_dir(
    root: &Root,
    op: UfsOp,
    path: &str,
    max_new: usize,
) -> Option<OwnedFd> {
    let dirs = path.rmatch_indices('/').map(|(end, _)| &path[..end]);
    let open = |dir| match root.open_below(op, dir, OFlags::PATH | OFlags::DIRECTORY) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        opened => Some(opened),
    };
    let mut dirs = dirs.chain([""]).take(max_new.saturating_add(1));
    dirs.find_map(open)?.ok()
}

/// Opens the directory of `path`, and makes it and those above it if at most `max_new` are missing.
pub(super) fn make_parents(
    root: &Root,
    op: UfsOp,
    path: &str,
    max_new: usize,
) -> Result<NameInDir, UfsError> {
    let mut attempt = 1;
    loop {
        let dir = match (
            NameInDir::open_parent(root, op, path),
            path.rsplit_once('/'),
        ) {
            (Err(error), Some((dir, _)))
                if error.kind() == ErrorKind::NotFound && max_new > 0 && attempt < MAX_ATTEMPTS =>
            {
                make_parents(root, op, dir, max_new - 1)?
            }
            (opened, _) => return opened,
        };
        match rustix::fs::mkdirat(dir.dir(), dir.name(), Mode::from_raw_mode(0o777)) {
            Ok(()) | Err(Errno::EXIST) => dir.sync_if_durable(root)?,
            Err(Errno::NOENT) => {}
            Err(errno) => return Err(dir.fail(errno)),
        }
        attempt += 1;
    }
}

/// Gives `file` the name `name` beside `place`, unless that is taken.
pub(super) fn link(
    root: &Root,
    file: BorrowedFd<'_>,
    place: &NameInDir,
    name: &str,
) -> Result<(), Errno> {
    let from = proc_path(file);
    rustix::fs::linkat(CWD, &from, place.dir(), name, AtFlags::SYMLINK_FOLLOW)?;
    fsync::sync_link_count(root, file)
}

/// Gives `file` the name `place` in one step, whatever has it now. `is_locked` says that the caller
/// holds the lock of the directory.
pub(super) fn replace(
    root: &Root,
    file: BorrowedFd<'_>,
    place: &NameInDir,
    is_locked: bool,
) -> Result<(), Errno> {
    let (dir, link) = (place.dir(), |name: &str| link(root, file, place, name));
    // A link replaces nothing, so the file needs another name for a moment.
    let interim = match is_locked {
        true => interim_name(),
        false => unfinished_name(place.name(), &unfinished_id()),
    };
    let unlink = || rustix::fs::unlinkat(dir, &interim, AtFlags::empty());
    match link(&interim) {
        Err(Errno::EXIST) => unlink().and_then(|()| link(&interim)),
        linked => linked,
    }?;
    rustix::fs::renameat(dir, &interim, dir, place.name()).inspect_err(|_| {
        // The caller needs the first error.
        let _ = unlink();
    })
}

/// Removes the file that a crash within [`replace`] has left in `dir`. Reports whether there was one.
pub(super) fn remove_leftover(root: &Root, dir: &str) -> bool {
    let path = format!("{dir}/{}", interim_name());
    NameInDir::open_parent(root, UfsOp::RemoveDir, &path).is_ok_and(|place| {
        matches!(place.stat(), Ok(Some(_)))
            && place.lock().is_some_and(|_lock| {
                rustix::fs::unlinkat(place.dir(), place.name(), AtFlags::empty()).is_ok()
            })
    })
}

/// Returns the name that a file has while it replaces another. Only the holder of the directory's
/// lock uses it, so a file that the next holder finds there is left from a crash.
fn interim_name() -> String {
    unfinished_name("replacement", "0000000000000000")
}
