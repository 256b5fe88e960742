//! The local side of [joining parts by moving them](crate::shared_upload::joining). The hidden file
//! has a temporary name beside the list of parts. Its length tells how many of them it has.

use std::fs::{File, TryLockError};

use millpond_disk::LockableFile;
use millpond_proto::ErrorKind;
use rustix::fs::{AtFlags, Mode, OFlags};

use super::name_in_dir::NameInDir;
use super::root::Root;
use super::unfinished::UnfinishedFile;
use super::{LocalUfs, inode, names, unnamed, upload};
use crate::error::{UfsError, UfsOp};
use crate::name::unfinished_name;
use crate::object_call::{JoinEnd, ObjectAnswer, ObjectInfo, PartMove, not_kept};
use crate::shared_upload::joining::id_of;
use crate::write::Attributes;

const OP: UfsOp = UfsOp::Upload;

/// The hidden file, while this process has its lock.
struct JoinedFile {
    file: UnfinishedFile,
    len: u64,
    _lock: LockableFile,
}

/// Moves `part` into the future file at `path`.
pub(super) async fn move_part(
    ufs: &LocalUfs,
    path: &str,
    part: &PartMove,
) -> Result<ObjectAnswer, UfsError> {
    ufs.check(OP, &part.list)?;
    ufs.check(OP, &part.path)?;
    let part = part.clone();
    let moved = ufs.run_checked(OP, path, move |root, path| {
        let list = NameInDir::open_parent(root, OP, &part.list)?;
        let source = NameInDir::open_parent(root, OP, &part.path)?;
        let target = unnamed::open_nearest_dir(root, OP, path, usize::MAX);
        let target = target.and_then(|dir| rustix::fs::fstat(dir).ok());
        if target.map(|dir| dir.st_dev) != Some(list.stat_existing()?.st_dev) {
            return Err(not_kept(
                OP,
                root.uri_of(path),
                "moves between file systems",
            ));
        }
        let is_first = part.position == 0 && source.stat()?.is_some();
        let joined = JoinedFile::open(root, &part.list, is_first)?;
        let (file, end) = (&joined.file, part.position.saturating_add(part.size));
        if source.stat()?.is_none() {
            return joined.require(end).map(|()| end);
        }
        joined.require(part.position)?;
        let from = (&*part.path, &part.version);
        upload::copy_range(root, from, 0..part.size, file, part.position)
            // Half a part would only keep the disk full.
            .inspect_err(|_| drop(file.resize(joined.len)))?;
        // A hole at the end was not copied.
        file.resize(end.max(joined.len))?;
        if root.is_durable() {
            rustix::fs::fsync(file.fd()).map_err(|errno| file.fail(errno))?;
            list.sync(root)?;
        }
        names::remove(root, &part.path, None).map(|()| end)
    });
    moved.await.map(ObjectAnswer::Count)
}

/// Gives the moved parts the name `path`.
pub(super) async fn finish(
    ufs: &LocalUfs,
    path: &str,
    end: &JoinEnd,
) -> Result<ObjectAnswer, UfsError> {
    ufs.check(OP, &end.list)?;
    let end = end.clone();
    let known = ufs.run_checked(OP, path, move |root, path| {
        let joined = JoinedFile::open(root, &end.list, false)?;
        joined.require(end.sizes.iter().copied().fold(0, u64::saturating_add))?;
        let attributes = Attributes {
            headers: Some(Box::new(end.headers)),
            ..Attributes::default()
        };
        let file = joined.file.redirect(root, path)?;
        file.finish(root, &attributes, &end.condition)
    });
    let metadata = inode::known_or_settled(known.await?, &ufs.root, OP, path).await?;
    Ok(ObjectAnswer::Info(Box::new(ObjectInfo::plain(metadata))))
}

impl JoinedFile {
    /// Opens and locks the hidden file of the list at `list`.
    fn open(root: &Root, list: &str, creates: bool) -> Result<Self, UfsError> {
        let error = |kind, cause: &str| UfsError::new(kind, OP, root.uri_of(list), cause);
        let id = id_of(list).ok_or_else(|| error(ErrorKind::Invalid, "it is no list of parts"))?;
        let place = NameInDir::open_parent(root, OP, list)?;
        let (name, fail) = (unfinished_name(place.name(), id), |errno| place.fail(errno));
        let mut flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        flags.set(OFlags::CREATE, creates);
        let fd = rustix::fs::openat(place.dir(), &name, flags, Mode::from_raw_mode(0o666));
        let lock = LockableFile::from(File::from(fd.map_err(fail)?));
        lock.try_lock().map_err(|refusal| match refusal {
            TryLockError::WouldBlock => error(ErrorKind::Busy, "another process joins the parts"),
            TryLockError::Error(_) => error(ErrorKind::Unsupported, "it cannot be locked"),
        })?;
        // The last holder of the lock may have made the file the object.
        let file = UnfinishedFile::open(root, list, id)?;
        let stat = rustix::fs::fstat(file.fd()).map_err(fail)?;
        if stat.st_ino != rustix::fs::fstat(&*lock).map_err(fail)?.st_ino || stat.st_nlink != 1 {
            return Err(error(ErrorKind::NotFound, "the parts were joined"));
        }
        if place.stat()?.is_none() {
            // Nobody would look for the file without its list.
            let _ = rustix::fs::unlinkat(place.dir(), &name, AtFlags::empty());
            return Err(error(ErrorKind::NotFound, "the upload has ended"));
        }
        Ok(Self {
            file,
            len: u64::try_from(stat.st_size).unwrap_or(0),
            _lock: lock,
        })
    }

    /// Fails unless the file has the parts before `position`.
    fn require(&self, position: u64) -> Result<(), UfsError> {
        match self.len >= position {
            true => Ok(()),
            false => Err(self.file.error(ErrorKind::NotFound, "a part is gone")),
        }
    }
}
