//! Files that have no name until they are complete, so that a crash leaves nothing of them.
//!
//! Gateways write objects in this way. The directories of an object come only with its name, as
//! prefixes do in an object store.

use std::os::fd::{BorrowedFd, OwnedFd};

use millpond_proto::ErrorKind;
use rustix::fs::{AtFlags, CWD, Dir, Mode, OFlags};
use rustix::io::Errno;

use crate::error::{UfsError, UfsOp};
use crate::local::fsync;
use crate::local::name_in_dir::{NameInDir, proc_path};
use crate::local::root::Root;
use crate::name::{UNFINISHED, unfinished_id, unfinished_name};

/// Attempts to make a directory, while others remove the one above it because it is empty.
pub(super) const MAX_ATTEMPTS: usize = 16;

/// The end of the name that a file has while it replaces another.
const INTERIM_SUFFIX: &str = "replacement";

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

/// Gives `file` the name `place` in one step, whatever has it now.
pub(super) fn replace(root: &Root, file: BorrowedFd<'_>, place: &NameInDir) -> Result<(), Errno> {
    // A link replaces nothing, so the file needs another name for a moment. No two writers share
    // one: on a cluster file system, the lock of the directory may hold on this host alone.
    let interim = unfinished_name(INTERIM_SUFFIX, &unfinished_id());
    let dir = place.dir();
    link(root, file, place, &interim)
        .and_then(|()| rustix::fs::renameat(dir, &interim, dir, place.name()))
        .inspect_err(|_| {
            // The caller needs the first error.
            let _ = rustix::fs::unlinkat(dir, &interim, AtFlags::empty());
        })
}

/// Removes the files that crashes within [`replace`] have left in `dir`, if it has nothing else.
/// Returns `None` if something stays.
///
/// A replacement that another host makes in this moment, of an object that was just deleted, may
/// fail by that. It has not been acknowledged.
pub(super) fn remove_leftovers(root: &Root, dir: &str) -> Option<()> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW;
    let opened = root.open_below(UfsOp::RemoveDir, dir, flags).ok()?;
    let mut leftovers = Vec::new();
    for entry in Dir::new(opened).ok()? {
        match entry.ok()?.file_name().to_str().ok()? {
            "." | ".." => {}
            name if is_interim(name) => leftovers.push(format!("{dir}/{name}")),
            _ => return None,
        }
    }
    leftovers.iter().try_for_each(|path| {
        let place = NameInDir::open_parent(root, UfsOp::RemoveDir, path).ok()?;
        // Writers hold this lock while they use such a name.
        let _lock = place.lock()?;
        rustix::fs::unlinkat(place.dir(), place.name(), AtFlags::empty()).ok()
    })
}

/// Reports whether a file has `name` while it replaces another.
fn is_interim(name: &str) -> bool {
    let parts = name
        .strip_prefix(UNFINISHED)
        .and_then(|it| it.split_once('-'));
    parts.is_some_and(|(_id, suffix)| suffix == INTERIM_SUFFIX)
}
