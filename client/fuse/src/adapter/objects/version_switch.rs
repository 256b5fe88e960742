//! Lets programs that have a file open follow it when another client appends to it, as with a log.
//!
//! After each append the store has another version of the file, and cannot tell an append from a
//! replacement. If the [evidence](old_version) says append, the file switches to the new version,
//! and its readers find more behind what they have read. The inode keeps its number, by which
//! `tail -F` recognises the file. Otherwise the readers keep the version that they opened, and the
//! name gets a new inode, unless they [use locks](same_file).

pub(super) mod before_change;
mod old_version;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fuser::Errno;
use millpond_client::{ClientError, FileHandle};
use millpond_proto::backoff::Backoff;
use millpond_proto::{ErrorKind, FileId};

use self::old_version::{MAX_READ, OldVersion};
use super::same_file;
use crate::adapter::MountState;
use crate::inode::{Event, NewContent, VersionEnd};

/// Number of attempts to switch to the current version of a file that gets another one meanwhile,
/// as when somebody appends to it all the time.
pub(super) const ATTEMPTS: u32 = 5;

/// Most versions of a growing file that one read tries, if each is gone before it is read.
const MAX_VERSIONS_TRIED: u32 = 64;

/// Shortest and longest pause between these attempts: a burst of appends shall have ended before the last one.
const PAUSES: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(80));

/// Decides what happens to `ino` when its name holds `version`, but another one is open or bound:
/// the inode switches to the new version, or the name gets a new inode. Leaves both as they are if
/// the file changes faster than its versions can be compared.
///
/// Returns true if the inode has had `version`, or a later one, during this call.
pub(super) async fn switch_or_detach(mount: &Arc<MountState>, ino: u64, version: FileId) -> bool {
    if !mount.inodes.lock().has_other_version(ino, version) {
        return true;
    }
    let task = Arc::clone(mount);
    let switch = async move { switch_once(&task, ino, version).await };
    mount.tasks.spawn_joinable(switch).await.unwrap_or(false)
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

/// Reads `len` bytes at `offset` from `file`, or from a later version that continues that of `ino`
/// if it is gone. `file` is the error if that is known already. Also returns the version read.
///
/// Waits for no switch, because a switch waits for the pages that the caller has locked.
pub(in crate::adapter) async fn read_continued(
    mount: &MountState,
    ino: u64,
    mut file: Result<Arc<FileHandle>, ClientError>,
    offset: u64,
    len: u32,
) -> Result<(Arc<FileHandle>, Bytes), ClientError> {
    let mut tried = 0;
    let mut repeated = 0;
    loop {
        let gone = file.as_ref().ok().map(|file| file.file_id());
        let error = match file {
            Ok(file) => match file.read(offset, len).await {
                Ok(data) => return Ok((file, data)),
                Err(error) => error,
            },
            Err(error) => error,
        };
        tried += 1;
        let goes_on =
            error.kind() == ErrorKind::Stale && tried < MAX_VERSIONS_TRIED && repeated < ATTEMPTS;
        let Some(path) = mount.inodes.lock().path(ino).filter(|_| goes_on) else {
            return Err(error);
        };
        let later = open_continuation(mount, ino, &path).await.ok_or(error)?;
        // A look-up may share the answer to one that began before the version was gone.
        repeated = if gone == Some(later.file_id()) {
            repeated + 1
        } else {
            0
        };
        file = Ok(later);
    }
}

/// Opens `path`, if it continues the version that is open on `ino`, or that it is bound to.
pub(super) async fn open_continuation(
    mount: &MountState,
    ino: u64,
    path: &str,
) -> Option<Arc<FileHandle>> {
    let open = || async {
        let Some(old) = OldVersion::of_inode(mount, ino) else {
            return Ok(None);
        };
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
/// held. Does nothing if another request has done so. Returns the same as [`switch_or_detach`].
async fn switch_once(mount: &MountState, ino: u64, version: FileId) -> bool {
    let group = mount.inodes.lock().handle_group(ino);
    let _switching = group.switch_lock.lock().await;
    let path = {
        let inodes = mount.inodes.lock();
        if !inodes.has_other_version(ino, version) {
            return true;
        }
        inodes.current_path(ino)
    };
    let Some(path) = path else {
        return false;
    };
    let draft = mount.inodes.lock().draft(ino);
    if let Some(draft) = draft
        && same_file::detach_unlinked_draft(mount, ino, &draft).await
    {
        return false;
    }
    // The kernel reads this file from the disk tier itself, and cannot be given another one.
    let switched = if mount.passthrough.is_passed_through(ino) {
        Ok(None)
    } else if same_file::follows_writes(mount, ino, &path).await {
        match Box::pin(same_file::follow_writes(mount, ino, &path)).await {
            Ok(true) => return true,
            Ok(false) => Ok(None),
            // The next look-up tries again.
            Err(_) => return false,
        }
    } else {
        until_decided(|| try_switch(mount, ino, &path)).await
    };
    let mut inodes = mount.inodes.lock();
    inodes.finish_switch(ino);
    // The next `stat` compares them again. A new inode would end a program that follows the file.
    if is_undecided(&switched) {
        return false;
    }
    match switched {
        Ok(Some(Switched {
            end,
            new,
            has_grown,
        })) => {
            inodes.carry_read_bytes(ino, new.attr().size, has_grown);
            inodes.keep_stored_version(ino, new.attr());
            inodes.note_end(ino, end);
            return true;
        }
        Ok(None) => {}
        Err(error) => tracing::debug!(path, %error, "open handles keep their version of a file"),
    }
    if inodes.has_other_version(ino, version) {
        // The old version stays with its readers, and the name is free for a new inode.
        inodes.detach_version(ino);
    }
    false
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

/// The version that an inode has switched to.
struct Switched {
    new: Arc<FileHandle>,
    end: VersionEnd,
    has_grown: bool,
}

/// Switches `ino` to the version that `path` holds now, if that continues the old one. Returns the
/// new version and its end, or `None` if the inode keeps the old one.
async fn try_switch(
    mount: &MountState,
    ino: u64,
    path: &str,
) -> Result<Option<Switched>, ClientError> {
    let Some(old) = OldVersion::of_inode(mount, ino) else {
        return Ok(None);
    };
    let new = mount.fs.open(path).await?;
    let Some(uncompared) = old.compare(mount, path, &new).await? else {
        return Ok(None);
    };
    let (end, content) = read_end(mount, ino, &new, old.attr.size).await?;
    let has_grown = new.attr().size > old.attr.size;
    if new.file_id() == old.version {
        // The caller found a version that is older than the one that the inode has switched to.
        return Ok(Some(Switched {
            end,
            new,
            has_grown,
        }));
    }
    mount
        .inodes
        .lock()
        .note_compared(ino, uncompared, old.runs());
    // Until the kernel has dropped its pages, the inode shows the old size, while reads return bytes
    // of the new version.
    let mut event = Event::Switched(content);
    if mount.kernel_opens {
        let attr = mount.attr_defaults.file_attr(ino, new.attr());
        let version = new.file_id();
        let mut inodes = mount.inodes.lock();
        inodes.begin_rebind(ino, version, &attr);
        inodes.expect_end(ino, end);
        // Opened again by its name, the file may have yet another version, which is gone before it is read.
        mount.handle_cache.remove(ino);
        mount.handle_cache.insert(ino, Arc::clone(&new));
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
        draft.move_base(Some(old.version), Arc::clone(&new)).await;
        if draft.version() != Some(new.file_id()) {
            // A program on this host has written to it meanwhile, so it has another size.
            event = Event::PagesOutdated;
        }
    }
    mount.kernel.report(ino, event).done_or_late().await;
    Ok(Some(Switched {
        end,
        new,
        has_grown,
    }))
}

/// Finishes a switch of `ino` that an earlier process may have left half done. `end` is the end of
/// the new version.
pub(crate) fn resume_switch(mount: &Arc<MountState>, ino: u64, end: VersionEnd) {
    let (task, group) = (Arc::clone(mount), mount.inodes.lock().handle_group(ino));
    // Locked here, before the first request can begin another switch.
    let switching = Arc::clone(&group.switch_lock).try_lock_owned();
    mount.tasks.spawn_to_end(async move {
        task.kernel
            .report(ino, Event::PagesOutdated)
            .done_or_late()
            .await;
        {
            let mut inodes = task.inodes.lock();
            inodes.finish_switch(ino);
            inodes.note_end(ino, end);
        }
        // Answers have had the old size until now.
        task.kernel
            .report(ino, Event::PagesOutdated)
            .done_or_late()
            .await;
        drop(switching);
    });
}

/// Reads the end of `new`, by which the next append is recognised. It continues the `old_size` bytes
/// of `ino`.
async fn read_end(
    mount: &MountState,
    ino: u64,
    new: &Arc<FileHandle>,
    old_size: u64,
) -> Result<(VersionEnd, NewContent), ClientError> {
    let size = new.attr().size;
    let old_last = old_size.checked_sub(1).filter(|at| size <= at + MAX_READ);
    let from = size
        .saturating_sub(VersionEnd::MAX_LEN.into())
        .min(old_last.unwrap_or(size));
    let len = (size - from) as u32;
    let (_, read) = Box::pin(read_continued(mount, ino, Ok(Arc::clone(new)), from, len)).await?;
    let byte_at = |offset: u64| read.get((offset - from) as usize).copied();
    let content = NewContent {
        size,
        last_byte: size.checked_sub(1).and_then(byte_at),
        old_end: old_last.and_then(|offset| Some((offset, byte_at(offset)?))),
        continues: true,
    };
    Ok((VersionEnd::new(new.file_id(), &read), content))
}
