//! Lets programs that have a file open follow it when another client appends to it, as with a log.
//!
//! After each append the store has another version of the file, and cannot tell an append from a
//! replacement. If the [evidence](old_version) says append, the file switches to the new version,
//! and its readers find more behind what they have read. The inode keeps its number, by which
//! `tail -F` recognises the file. Otherwise the readers keep the version that they opened, and the
//! name gets a new inode.

mod old_version;

use std::sync::Arc;
use std::time::Duration;

use fuser::Errno;
use millpond_client::{ClientError, FileHandle};
use millpond_proto::backoff::Backoff;
use millpond_proto::{ErrorKind, FileId};

use self::old_version::OldVersion;
use crate::inode::{ANSWER_TIME, VersionEnd};
use crate::kernel_cache::invalidation::{self, PAGES_WAIT};
use crate::mount_state::MountState;

/// Number of attempts to switch to the current version of a file that gets another one meanwhile,
/// as when somebody appends to it all the time.
pub(super) const ATTEMPTS: u32 = 5;

/// Shortest and longest pause between these attempts: a burst of appends shall have ended before the last one.
const PAUSES: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(80));

/// Decides what happens to `ino` when its name holds `version`, but another one is open or bound:
/// the inode switches to the new version, or the name gets a new inode. Leaves both as they are if
/// the file changes faster than its versions can be compared.
pub(super) async fn switch_or_detach(mount: &Arc<MountState>, ino: u64, version: FileId) {
    if !mount.inodes.lock().has_other_version(ino, version) {
        return;
    }
    let task = Arc::clone(mount);
    // In a separate task, because the steps must not stop half way if the caller is killed.
    let settled = mount.spawn_joinable(async move { switch_once(&task, ino, version).await });
    // Fails only when the runtime shuts down.
    let _ = settled.await;
}

/// Fails with ESTALE if a descriptor that has opened `opened_size` bytes of `ino` could find those
/// of another file among the `len` bytes at `offset`.
pub(in crate::adapter) fn check_compared(
    mount: &MountState,
    ino: u64,
    offset: u64,
    len: u32,
    opened_size: u64,
) -> Result<(), Errno> {
    let inodes = mount.inodes.lock();
    let bytes = offset..offset + u64::from(len);
    if !inodes
        .partly_hidden(ino)
        .is_some_and(|read| read.hides(&bytes, opened_size))
    {
        return Ok(());
    }
    let path = inodes.path(ino);
    drop(inodes);
    tracing::info!(
        path,
        "an open file has grown or was replaced; open it again to read its earlier bytes"
    );
    Err(Errno::ESTALE)
}

/// Opens `path`, if it continues the version that `ino` is bound to.
pub(super) async fn open_continuation(
    mount: &MountState,
    ino: u64,
    path: &str,
) -> Option<Arc<FileHandle>> {
    let old = OldVersion::of_inode(mount, ino)?;
    let open = || async {
        let later = mount.fs.open(path).await?;
        let Some(uncompared) = old.compare(mount, path, &later).await? else {
            return Ok(None);
        };
        mount
            .inodes
            .lock()
            .note_compared(ino, uncompared, old.runs());
        Ok(Some(later))
    };
    until_decided(open).await.ok().flatten()
}

/// Switches `ino` to the version that its name holds now, or detaches it, with its `switch_lock`
/// held. Does nothing if another request has done so.
async fn switch_once(mount: &Arc<MountState>, ino: u64, version: FileId) {
    let group = mount.inodes.lock().handle_group(ino);
    let _switching = group.switch_lock.lock().await;
    let path = {
        let inodes = mount.inodes.lock();
        let has_other = inodes.has_other_version(ino, version);
        has_other.then(|| inodes.current_path(ino)).flatten()
    };
    let Some(path) = path else {
        return;
    };
    let switched = until_decided(|| try_switch(mount, ino, &path)).await;
    let mut inodes = mount.inodes.lock();
    inodes.finish_switch(ino);
    // The next `stat` compares them again. A new inode would end a program that follows the file.
    if is_undecided(&switched) {
        return;
    }
    match switched {
        Ok(Some((end, size))) => {
            inodes.carry_read_bytes(ino, size);
            return inodes.note_end(ino, end);
        }
        Ok(None) => {}
        Err(error) => tracing::debug!(path, %error, "open handles keep their version of a file"),
    }
    if inodes.has_other_version(ino, version) {
        // The old version stays with its readers, and the name is free for a new inode.
        inodes.detach_version(ino);
    }
}

/// Repeats `compare` while the file gets yet another version during it, [`ATTEMPTS`] times at most.
async fn until_decided<T, F>(compare: impl Fn() -> F) -> Result<T, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    let mut pauses = Backoff::new(PAUSES.0, PAUSES.1);
    for _ in 1..ATTEMPTS {
        let compared = compare().await;
        if !is_undecided(&compared) {
            return compared;
        }
        tokio::time::sleep(pauses.fail()).await;
    }
    compare().await
}

/// Reports whether the file got yet another version while its versions were compared.
fn is_undecided<T>(compared: &Result<T, ClientError>) -> bool {
    matches!(compared, Err(error) if error.kind() == ErrorKind::Stale)
}

/// Switches `ino` to the version that `path` holds now, if that continues the old one. Returns the
/// end and size of the new version, or `None` if the inode keeps the old one.
async fn try_switch(
    mount: &Arc<MountState>,
    ino: u64,
    path: &str,
) -> Result<Option<(VersionEnd, u64)>, ClientError> {
    // The kernel reads this file from the disk tier itself, and cannot be given another one.
    if mount.kernel.passthrough.is_passed_through(ino) {
        return Ok(None);
    }
    let Some(old) = OldVersion::of_inode(mount, ino) else {
        return Ok(None);
    };
    let new = mount.fs.open(path).await?;
    let Some(uncompared) = old.compare(mount, path, &new).await? else {
        return Ok(None);
    };
    let end = read_end(&new).await?;
    let size = new.attr().size;
    if new.file_id() == old.version {
        // The caller found a version that is older than the one that the inode has switched to.
        return Ok(Some((end, size)));
    }
    mount
        .inodes
        .lock()
        .note_compared(ino, uncompared, old.runs());
    // The kernel fills the last page of the old version with zeros. It has to drop that page before
    // it learns the new size, or it would return the zeros as appended data. Until then the inode
    // shows the old size, while reads return bytes of the new version.
    if mount.kernel_opens {
        let attr = mount.attr_defaults.file_attr(ino, new.attr());
        let version = new.file_id();
        let mut inodes = mount.inodes.lock();
        inodes.begin_rebind(ino, version, &attr);
        inodes.expect_end(ino, end);
        // Opened again by its name, the file may have yet another version, which is gone before it is read.
        mount.open.handle_cache.remove(ino);
        mount.open.handle_cache.insert(ino, new);
    } else {
        // The store may have yet another version by now. Readers get only the one that was compared:
        // a later one may be another file, and be gone before they have read it.
        let open = mount.inodes.lock().draft(ino);
        let draft = match open {
            Some(draft) => draft,
            None => {
                let draft = mount.fs.follow(path).await?;
                if draft.inode() != new.attr().inode() {
                    return Ok(None);
                }
                draft.move_base(draft.below(), Arc::clone(&new)).await;
                draft
            }
        };
        {
            let mut inodes = mount.inodes.lock();
            inodes.begin_switch(ino, &draft, old.version, old.attr);
            inodes.expect_end(ino, end);
        }
        draft.move_base(Some(old.version), new).await;
    }
    drop_old_pages(mount, ino).await;
    Ok(Some((end, size)))
}

/// Finishes a switch of `ino` that an earlier process may have left half done. `end` is the end of
/// the new version.
pub(crate) fn resume_switch(mount: &Arc<MountState>, ino: u64, end: VersionEnd) {
    let (task, group) = (Arc::clone(mount), mount.inodes.lock().handle_group(ino));
    // Locked here, before the first request can begin another switch.
    let switching = Arc::clone(&group.switch_lock).try_lock_owned();
    mount.spawn_to_end(async move {
        drop_old_pages(&task, ino).await;
        let mut inodes = task.inodes.lock();
        inodes.finish_switch(ino);
        inodes.note_end(ino, end);
        drop(switching);
    });
}

/// Has the kernel drop the pages of `ino`: now, and again when it has learnt the new size.
async fn drop_old_pages(mount: &Arc<MountState>, ino: u64) {
    // A read that has a page locked may wait long for its store. So this ends after a while; the
    // pages are dropped again below.
    let dropped = invalidation::drop_pages(mount, ino);
    let _ = tokio::time::timeout(PAGES_WAIT, dropped).await;
    // Linux 6.19 fills whole groups of pages, also after that. So it drops them once more when it
    // knows the size.
    let task = Arc::clone(mount);
    mount.spawn_to_end(async move {
        tokio::time::sleep(ANSWER_TIME).await;
        let _ = invalidation::drop_pages(&task, ino).await;
    });
}

/// Reads the end of `file`, by which the next append is recognised.
async fn read_end(file: &FileHandle) -> Result<VersionEnd, ClientError> {
    let len = VersionEnd::MAX_LEN;
    let from = file.attr().size.saturating_sub(len.into());
    let read = file.read(from, len.into()).await?;
    Ok(VersionEnd::new(file.file_id(), &read))
}
