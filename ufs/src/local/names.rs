//! Creating, moving and removing of names in local directories.

use std::os::fd::AsFd;

use millpond_proto::{ErrorKind, FileVersion, Refusal, SpecialFile};
use rustix::fs::{AtFlags, FileType, Mode, OFlags, RenameFlags, Stat};
use rustix::io::Errno;

use crate::error::{UfsError, UfsOp};
use crate::local::name_in_dir::{NameInDir, is_directory};
use crate::local::root::Root;
use crate::local::{attributes, inode, leftovers, long_headers, unnamed};
use crate::name::{unfinished_id, unfinished_name};
use crate::write::{Attributes, RenameMode};

/// Moves what is at `from` to `to` in one step; a directory with all its content.
pub(super) fn rename(root: &Root, from: &str, to: &str, mode: RenameMode) -> Result<(), UfsError> {
    let op = UfsOp::Rename;
    let (old, new) = (
        NameInDir::open_parent(root, op, from)?,
        NameInDir::open_parent(root, op, to)?,
    );
    let flags = match mode {
        RenameMode::Replace => RenameFlags::empty(),
        RenameMode::NoReplace => RenameFlags::NOREPLACE,
        RenameMode::Exchange => RenameFlags::EXCHANGE,
    };
    let renamed = rustix::fs::renameat_with(old.dir(), old.name(), new.dir(), new.name(), flags);
    renamed.map_err(|errno| match errno {
        // Some file systems report a directory that is not empty in this way.
        Errno::EXIST if mode == RenameMode::Replace => new.fail(Errno::NOTEMPTY),
        Errno::INVAL
            if to
                .strip_prefix(from)
                .is_some_and(|rest| rest.starts_with('/')) =>
        {
            let cause = "a directory cannot move below itself";
            UfsError::new(ErrorKind::Invalid, op, old.uri(), cause)
        }
        Errno::INVAL if mode != RenameMode::Replace => {
            let cause = "the file system does not support this kind of rename";
            UfsError::new(ErrorKind::Unsupported, op, old.uri(), cause)
        }
        Errno::NOENT => old.fail(errno),
        errno => new.fail(errno),
    })?;
    if mode == RenameMode::Replace {
        remove_hard_link(&old, &new)?;
    }
    trust_new_name(root, &new);
    if mode == RenameMode::Exchange {
        trust_new_name(root, &old);
    }
    new.sync_if_durable(root)?;
    old.sync_if_durable(root)
}

/// Removes the name `old` if it still exists after a rename to `new`.
// rename(2) does nothing if both are names of the same file.
fn remove_hard_link(old: &NameInDir, new: &NameInDir) -> Result<(), UfsError> {
    let (Some(old_stat), Some(new_stat)) = (old.stat()?, new.stat()?) else {
        return Ok(());
    };
    let is_same = |a: &Stat, b: &Stat| (a.st_dev, a.st_ino) == (b.st_dev, b.st_ino);
    if old_stat.st_nlink < 2 || !is_same(&old_stat, &new_stat) {
        return Ok(());
    }
    let dir = |place: &NameInDir| rustix::fs::fstat(place.dir()).map_err(|errno| place.fail(errno));
    if old.name() == new.name() && is_same(&dir(old)?, &dir(new)?) {
        return Ok(());
    }
    // Both may be one name in two spellings, as on a file system that ignores case. So the old name
    // is moved away first, and only removed if the new one still exists without it.
    let aside = unfinished_name(old.name(), &unfinished_id());
    rustix::fs::renameat(old.dir(), old.name(), old.dir(), aside.as_str())
        .map_err(|errno| old.fail(errno))?;
    match new.stat()? {
        Some(new_stat) if is_same(&old_stat, &new_stat) => {
            rustix::fs::unlinkat(old.dir(), aside.as_str(), AtFlags::empty())
        }
        _ => rustix::fs::renameat(old.dir(), aside.as_str(), new.dir(), new.name()),
    }
    .map_err(|errno| new.fail(errno))
}

/// Removes the entry at `path`, which is no directory; only in `version`, if that is given.
pub(super) fn remove(
    root: &Root,
    path: &str,
    version: Option<&FileVersion>,
) -> Result<(), UfsError> {
    leftovers::sweep_if_due(root);
    let place = NameInDir::open_parent(root, UfsOp::Remove, path)?;
    let lock = (version.is_some() || root.is_server()).then(|| place.lock());
    remove_entry(root, path, &place, || {
        let _lock = lock;
        if let Some(version) = version
            && inode::version(&place.stat_existing()?) != *version
        {
            let cause = "the file was replaced";
            return Err(UfsError::new(
                ErrorKind::Stale,
                UfsOp::Remove,
                place.uri(),
                cause,
            ));
        }
        rustix::fs::unlinkat(place.dir(), place.name(), AtFlags::empty())
            .map_err(|errno| place.fail(errno))
    })
}

/// Takes the name `path`, which is at `place`, from its entry by `unlink`. A server makes that
/// durable, and removes the entry's headers.
pub(super) fn remove_entry(
    root: &Root,
    path: &str,
    place: &NameInDir,
    unlink: impl FnOnce() -> Result<(), UfsError>,
) -> Result<(), UfsError> {
    // The open entry also puts off the freeing of its blocks until the directory is unlocked.
    let entry = root.is_server().then(|| place.open(OFlags::PATH).ok());
    let entry = entry.as_ref().and_then(Option::as_ref).map(AsFd::as_fd);
    let note = entry.and_then(|entry| long_headers::note_own(root, path, entry));
    let unlinked = unlink();
    if unlinked.is_ok() {
        place.sync_if_durable(root)?;
    }
    if let Some((entry, note)) = entry.zip(note) {
        long_headers::settle(root, &note, entry, true);
    }
    unlinked
}

/// Creates an empty directory at `path`.
pub(super) fn create_dir(root: &Root, path: &str, attributes: &Attributes) -> Result<(), UfsError> {
    let place = NameInDir::open_parent(root, UfsOp::CreateDir, path)?;
    // Nobody else can use the directory until it has its owner and mode.
    let mode = match attributes.mode {
        Some(_) => Mode::RWXU,
        None => Mode::from_raw_mode(0o777),
    };
    rustix::fs::mkdirat(place.dir(), place.name(), mode).map_err(|errno| place.fail(errno))?;
    apply_or_remove(&place, attributes, AtFlags::REMOVEDIR)?;
    place.sync_if_durable(root)
}

/// Removes the empty directory at `path`. Unfinished uploads into it, which listings hide, prevent
/// this.
pub(super) fn remove_dir(root: &Root, path: &str) -> Result<(), UfsError> {
    leftovers::sweep_if_due(root);
    let place = NameInDir::open_parent(root, UfsOp::RemoveDir, path)?;
    let unlink = || rustix::fs::unlinkat(place.dir(), place.name(), AtFlags::REMOVEDIR);
    remove_entry(root, path, &place, || {
        let removed = match unlink() {
            Err(Errno::NOTEMPTY | Errno::EXIST)
                if unnamed::remove_leftovers(root, path).is_some() =>
            {
                unlink()
            }
            removed => removed,
        };
        removed.map_err(|errno| match errno {
            Errno::EXIST => place.fail(Errno::NOTEMPTY),
            errno => place.fail(errno),
        })
    })
}

/// Creates a link at `path` that points to `target`.
pub(super) fn symlink(
    root: &Root,
    path: &str,
    target: &str,
    attributes: &Attributes,
) -> Result<(), UfsError> {
    let place = NameInDir::open_parent(root, UfsOp::Link, path)?;
    rustix::fs::symlinkat(target, place.dir(), place.name()).map_err(|errno| place.fail(errno))?;
    apply_or_remove(&place, attributes, AtFlags::empty())
}

/// Creates a pipe, socket or device at `path`.
pub(super) fn make_special(
    root: &Root,
    path: &str,
    special: SpecialFile,
    attributes: &Attributes,
) -> Result<(), UfsError> {
    let place = NameInDir::open_parent(root, UfsOp::MakeSpecial, path)?;
    let kind = match special {
        SpecialFile::Pipe => FileType::Fifo,
        SpecialFile::Socket => FileType::Socket,
        SpecialFile::BlockDevice(_) => FileType::BlockDevice,
        SpecialFile::CharDevice(_) => FileType::CharacterDevice,
    };
    // Nobody else can use the file until it has its owner and mode.
    let mode = match attributes.mode {
        Some(_) => Mode::RUSR | Mode::WUSR,
        None => Mode::from_raw_mode(0o666),
    };
    rustix::fs::mknodat(place.dir(), place.name(), kind, mode, special.device())
        .map_err(|errno| place.fail(errno))?;
    apply_or_remove(&place, attributes, AtFlags::empty())
}

/// Creates `to` as another name of the file at `from`.
pub(super) fn hard_link(root: &Root, from: &str, to: &str) -> Result<(), UfsError> {
    let op = UfsOp::Link;
    let (old, new) = (
        NameInDir::open_parent(root, op, from)?,
        NameInDir::open_parent(root, op, to)?,
    );
    let stat = old.stat_existing()?;
    // linkat(2) fails with EPERM for a directory, but also on file systems without hard links.
    if is_directory(&stat) {
        let cause = "a directory cannot have hard links";
        let refused = UfsError::refused(Refusal::NotPermitted, op, old.uri(), cause);
        return Err(refused);
    }
    let linked = rustix::fs::linkat(
        old.dir(),
        old.name(),
        new.dir(),
        new.name(),
        AtFlags::empty(),
    );
    linked.map_err(|errno| match errno {
        Errno::NOENT => old.fail(errno),
        errno => new.fail(errno),
    })?;
    trust_new_name(root, &new);
    Ok(())
}

/// Trusts the version of the file at `place` after a rename.
// The rename changed the inode, so a reader would otherwise wait until the version is old enough.
fn trust_new_name(root: &Root, place: &NameInDir) {
    if let Ok(Some(stat)) = place.stat() {
        let _ = root.trust_version(&stat, inode::mtime(&stat));
    }
}

/// Gives the new entry at `place` its `attributes`, and removes it with `flags` if that fails.
fn apply_or_remove(
    place: &NameInDir,
    attributes: &Attributes,
    flags: AtFlags,
) -> Result<(), UfsError> {
    attributes::apply_to_new_entry(place, attributes).inspect_err(|_| {
        // The caller needs the first error. One of the removal would hide it.
        let _ = rustix::fs::unlinkat(place.dir(), place.name(), flags);
    })
}
