//! Metadata and versions of inodes.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use millpond_proto::clock::from_unix_ns;
use millpond_proto::{ErrorKind, FileVersion, SpecialFile};
use rustix::fs::{FileType, OFlags, Stat};

use crate::error::{UfsError, UfsOp};
use crate::local::failure::failure;
use crate::local::root::Root;
use crate::metadata::{EntryKind, Metadata};

/// Returns the metadata of `path`, with a version that can be trusted. If the file changed just
/// now, the call waits for some ticks of the kernel's clock.
// A later change gets another time only if the inode has not changed for longer than a tick. A file
// that keeps changing gets a version that no read will find, so none of its bytes are ever cached
// under a wrong version.
pub(super) async fn stat_settled(
    root: &Arc<Root>,
    op: UfsOp,
    path: &str,
) -> Result<Metadata, UfsError> {
    let mut waits = 0;
    loop {
        let stat = match root.stat_cached(path) {
            Some(stat) => stat,
            None => {
                root.run(op, path, move |root, path| stat_path(root, op, path))
                    .await?
            }
        };
        let Some(mut metadata) = metadata(&stat) else {
            let (uri, cause) = (root.uri_of(path), "the system does not report its type");
            return Err(UfsError::new(ErrorKind::NotFound, op, uri, cause));
        };
        let fresh = metadata
            .version
            .as_ref()
            .filter(|_| changed_recently(&stat, SystemTime::now()));
        let restless = fresh.is_some_and(|version| !root.is_trusted(version));
        // Another process may be writing, so the file gets a few ticks to come to rest.
        if restless && waits < MAX_WAITS {
            waits += 1;
            tokio::time::sleep(CLOCK_TICK).await;
            continue;
        }
        // A version that no read finds: a client then stats the file again, and caches none of its
        // bytes under a version that could still change.
        if restless && let Some(FileVersion::Local { ctime_ns, .. }) = &mut metadata.version {
            *ctime_ns -= 1;
        }
        return Ok(metadata);
    }
}

/// Returns the metadata `known`, or that of [`stat_settled`] if it is `None`.
pub(super) async fn known_or_settled(
    known: Option<Metadata>,
    root: &Arc<Root>,
    op: UfsOp,
    path: &str,
) -> Result<Metadata, UfsError> {
    match known {
        Some(metadata) => Ok(metadata),
        None => stat_settled(root, op, path).await,
    }
}

/// Converts the result of a stat. Returns `None` for a file type that Linux does not have.
pub(super) fn metadata(stat: &Stat) -> Option<Metadata> {
    let kind = match FileType::from_raw_mode(stat.st_mode) {
        FileType::RegularFile => EntryKind::File,
        FileType::Directory => EntryKind::Directory,
        FileType::Symlink => EntryKind::Symlink,
        FileType::Fifo => EntryKind::Special(SpecialFile::Pipe),
        FileType::Socket => EntryKind::Special(SpecialFile::Socket),
        FileType::BlockDevice => EntryKind::Special(SpecialFile::BlockDevice(stat.st_rdev)),
        FileType::CharacterDevice => EntryKind::Special(SpecialFile::CharDevice(stat.st_rdev)),
        FileType::Unknown => return None,
    };
    Some(Metadata {
        kind,
        size: match kind {
            EntryKind::Directory | EntryKind::Special(_) => 0,
            EntryKind::File | EntryKind::Symlink => u64::try_from(stat.st_size).unwrap_or(0),
        },
        version: (kind == EntryKind::File).then(|| version(stat)),
        mtime: Some(from_unix_ns(nanos(stat.st_mtime, stat.st_mtime_nsec))),
        atime: Some(from_unix_ns(nanos(stat.st_atime, stat.st_atime_nsec))),
        ctime: Some(from_unix_ns(nanos(stat.st_ctime, stat.st_ctime_nsec))),
        mode: Some(stat.st_mode & 0o7777),
        uid: Some(stat.st_uid),
        gid: Some(stat.st_gid),
        nlink: Some(u32::try_from(stat.st_nlink).unwrap_or(u32::MAX)),
    })
}

/// Returns the version of a file.
pub(super) fn version(stat: &Stat) -> FileVersion {
    // Programs can set the modification time back after a write, but not the change time. The inode
    // tells apart files that replaced each other within one tick.
    FileVersion::Local {
        mtime_ns: nanos(stat.st_mtime, stat.st_mtime_nsec),
        ctime_ns: nanos(stat.st_ctime, stat.st_ctime_nsec),
        ino: stat.st_ino,
    }
}

/// Returns the modification time in nanoseconds since 1970.
pub(super) fn mtime(stat: &Stat) -> i64 {
    nanos(stat.st_mtime, stat.st_mtime_nsec)
}

/// Reports whether the modification time was set by a program, and so differs from the time of the
/// last change. The version of such a file changes with every later write, even within the same
/// tick.
// The kernel's clock gives a write the same modification time and change time.
pub(super) fn has_explicit_mtime(stat: &Stat) -> bool {
    mtime(stat) != nanos(stat.st_ctime, stat.st_ctime_nsec)
}

/// Reports whether the inode changed so shortly before `now` that a further change could get the
/// same time.
// A time far in the future comes from the clock of another machine, and is no recent change.
pub(super) fn changed_recently(stat: &Stat, now: SystemTime) -> bool {
    let changed = from_unix_ns(nanos(stat.st_ctime, stat.st_ctime_nsec));
    match now.duration_since(changed) {
        Ok(age) => age < CLOCK_TICK,
        Err(ahead) => ahead.duration() < Duration::from_secs(1),
    }
}

/// Returns the inode data of `path`; of a link, its own.
fn stat_path(root: &Root, op: UfsOp, path: &str) -> Result<Stat, UfsError> {
    let fd = root.open_below(op, path, OFlags::PATH | OFlags::NOFOLLOW)?;
    rustix::fs::fstat(&fd).map_err(|errno| failure(errno, op, root.uri_of(path)))
}

/// Returns a time in nanoseconds since 1970, limited to the range of `i64`.
fn nanos(seconds: impl Into<i128>, nanoseconds: impl Into<i128>) -> i64 {
    let nanos = seconds.into() * 1_000_000_000 + nanoseconds.into();
    i64::try_from(nanos).unwrap_or(if nanos < 0 { i64::MIN } else { i64::MAX })
}

/// Time after which an unchanged inode is trusted: twice the longest tick of the coarse clock
/// (`CONFIG_HZ` of 100).
const CLOCK_TICK: Duration = Duration::from_millis(20);
/// Ticks to wait for a file that keeps changing.
const MAX_WAITS: usize = 3;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inode_is_fresh_for_some_ticks_of_the_clock() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let stat = rustix::fs::fstat(file.as_file()).expect("it is open");
        let changed = from_unix_ns(nanos(stat.st_ctime, stat.st_ctime_nsec));
        let after = |millis| changed_recently(&stat, changed + Duration::from_millis(millis));
        assert!(after(0) && after(10));
        assert!(!after(20) && !after(10_000));
        let before = |millis| changed_recently(&stat, changed - Duration::from_millis(millis));
        assert!(before(5), "a clock that lags a little");
        assert!(!before(60_000), "a clock of another machine");
    }

    #[test]
    fn times_before_the_epoch_survive() {
        let nanos = nanos(-2, 5);
        assert_eq!(nanos, -1_999_999_995);
        assert_eq!(
            from_unix_ns(nanos),
            SystemTime::UNIX_EPOCH - Duration::from_nanos(1_999_999_995)
        );
    }
}
