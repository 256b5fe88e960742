//! Gives a name another inode exactly when it holds another file.
//!
//! The client [knows](millpond_client::Draft::check_name) whether another host has removed, replaced
//! or renamed an open file, also if the new one has the same bytes. Until then it is the same file,
//! and keeps its inode for programs that take turns with other hosts under locks. Other readers
//! must keep their version, and so [lose the name](super::version_switch) when it is rewritten.
//! A writer among them gets it back with its next upload, or when the name shows its changes.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use millpond_client::{ClientError, Draft, FileHandle};
use millpond_proto::{ErrorKind, LockRange};

use crate::adapter::MountState;
use crate::adapter::getattr::open_attributes;
use crate::inode::{Event, InodeTable};
use crate::kernel_cache::files;
use crate::locks::FileLocks;

/// The first bytes of an SQLite database.
const SQLITE_HEADER: &[u8] = b"SQLite format 3\0";

/// Takes the name from `ino` if another host has unlinked the file of its `draft`. Reports whether
/// that is so.
pub(super) async fn detach_unlinked_draft(mount: &MountState, ino: u64, draft: &Draft) -> bool {
    draft.check_name().await;
    let is_unlinked = draft.is_unlinked();
    if is_unlinked {
        detach(mount, ino);
    }
    is_unlinked
}

/// Takes the name `path` from `ino` if its handles read a stored version whose file was unlinked,
/// so that they do not see what is written to the next one. Reports whether that is so.
pub(super) async fn detach_unlinked_readers(mount: &MountState, ino: u64, path: &str) -> bool {
    let Some(file) = stored_version(mount, ino) else {
        return false;
    };
    let is_unlinked = Box::pin(file.was_unlinked(path, file.file_id())).await;
    if is_unlinked {
        detach(mount, ino);
    }
    is_unlinked
}

/// Takes the name from `ino`, also in the kernel. Later changes of the path do not find the inode.
fn detach(mount: &MountState, ino: u64) {
    let mut inodes = mount.inodes.lock();
    let had_name = inodes.is_attached(ino);
    inodes.detach(ino);
    drop(inodes);
    if had_name {
        mount.kernel.report(ino, Event::NameLost);
    }
}

/// Returns the inode of the later version to which the readers of `ino` have lost their name. Returns
/// `None` if that is another file, or `ino` has changes of its own.
pub(in crate::adapter) async fn successor(mount: &MountState, ino: u64) -> Option<u64> {
    let (path, later, draft) = {
        let inodes = mount.inodes.lock();
        let (parent, name) = inodes.name_of(ino)?;
        let later = inodes.child(parent, name).filter(|later| *later != ino)?;
        let path = inodes.current_child_path(parent, name)?;
        (path, later, inodes.draft(ino))
    };
    let is_same_file = match draft {
        Some(draft) => {
            draft.check_name().await;
            !draft.is_changed() && !draft.is_unlinked() && !draft.is_removed()
        }
        None => {
            let file = stored_version(mount, ino)?;
            !Box::pin(file.was_unlinked(&path, file.file_id())).await
        }
    };
    is_same_file.then_some(later)
}

/// Gives `ino` its name back, if it has lost that to a later version and its `draft` has just
/// replaced this. Later opens then share the pages and staged bytes of its handles.
pub(in crate::adapter) async fn attach_after_upload(mount: &MountState, ino: u64, draft: &Draft) {
    if attach(mount, ino, draft).await {
        draft.list_at_path();
        let name = mount.inodes.lock().owned_name(ino);
        mount.kernel.forget_names(name.into_iter().collect()).await;
    }
}

/// Returns the inode other than `ino` that has the changed `draft` open, although it has lost its name.
pub(super) fn nameless_writer(mount: &MountState, ino: u64, draft: &Arc<Draft>) -> Option<u64> {
    let has_draft =
        |ino| (mount.inodes.lock().draft(ino)).is_some_and(|it| Arc::ptr_eq(&it, draft));
    // After an append the name stays with its inode, which `tail -F` may be following.
    if has_draft(ino) || !draft.is_changed() || draft.has_unsent_appends() {
        return None;
    }
    let writers = mount.files.all().into_iter().filter(|open| {
        (open.writer.as_ref()).is_some_and(|writer| Arc::ptr_eq(writer.draft(), draft))
    });
    writers.map(|open| open.ino).find(|ino| has_draft(*ino))
}

/// Gives `ino` the name back that it has lost to a later version of the file of its `draft`.
/// Reports whether it did. Two inodes that share a draft would not see each other's pages.
pub(super) async fn attach(mount: &MountState, ino: u64, draft: &Draft) -> bool {
    let Some((path, rival)) = lost_name(&mount.inodes.lock(), ino, draft) else {
        return false;
    };
    if let Some(rival) = rival
        && follows_writes(mount, rival, &path).await
    {
        return false;
    }
    let mut inodes = mount.inodes.lock();
    let is_lost = lost_name(&inodes, ino, draft) == Some((path, rival));
    if is_lost {
        inodes.attach(ino);
    }
    is_lost
}

/// Returns the path that `ino` has lost although it holds the file of `draft`, and the inode that
/// has it. Returns `None` if that inode has unsent changes or further names, and so has to keep it.
fn lost_name(inodes: &InodeTable, ino: u64, draft: &Draft) -> Option<(String, Option<u64>)> {
    if inodes.is_attached(ino) || draft.is_unlinked() || draft.shows_former_file() {
        return None;
    }
    let (parent, name) = inodes.name_of(ino)?;
    let path = inodes.current_child_path(parent, name)?;
    let rival = inodes.child(parent, name);
    let rivals_draft = rival.and_then(|rival| inodes.draft(rival));
    let is_free = !inodes.is_hard_linked(parent, name)
        && rival.is_none_or(|rival| inodes.is_regular_file(rival))
        && rivals_draft.is_none_or(|it| !it.is_changed());
    (is_free && draft.path().as_ref() == Some(&path)).then_some((path, rival))
}

/// Reports whether the handles of `ino` follow what other hosts write in place to the file `path`:
/// because one of them has taken a lock that holds between hosts, or is certain to.
pub(super) async fn follows_writes(mount: &MountState, ino: u64, path: &str) -> bool {
    let (group, draft) = {
        let mut inodes = mount.inodes.lock();
        (inodes.handle_group(ino), inodes.draft(ino))
    };
    // A writer that takes no lock, such as a tool outside the cluster, must not change the bytes
    // under a reader that keeps the whole file locked, as HDF5 does.
    let locks_all = |held: &FileLocks| held.locks().iter().any(|it| it.range == LockRange::WHOLE);
    if !draft.as_ref().is_some_and(|it| it.has_writers()) && mount.locks.read(ino, locks_all) {
        return false;
    }
    if group.was_locked.load(Ordering::Relaxed) || draft.as_ref().is_some_and(|it| it.is_locked()) {
        return true;
    }
    // SQLite notes the inode number when it opens a database, and locks only at the first query.
    // It never writes again if the number has changed by then.
    let may_lock =
        |it: &Arc<Draft>| it.has_writers() && mount.lock_policy.is_cluster_wide(path, true);
    let Some(draft) = draft.filter(may_lock) else {
        return false;
    };
    let len = SQLITE_HEADER.len() as u32;
    let header = match draft.try_read(0, len) {
        Some(header) => Ok(header),
        None => async { mount.fs.open(path).await?.read(0, len).await }.await,
    };
    header.is_ok_and(|header| header == SQLITE_HEADER)
}

/// Moves the handles of `ino` to the version that `path` has now, and has the kernel drop their
/// pages. Returns `false`, and leaves them as they are, if that is another file.
pub(super) async fn follow_writes(
    mount: &MountState,
    ino: u64,
    path: &str,
) -> Result<bool, ClientError> {
    let (shown, _) = open_attributes(mount, ino);
    let (left, open) = {
        let inodes = mount.inodes.lock();
        (inodes.pinned_version(ino), inodes.draft(ino))
    };
    let left_size = shown.filter(|_| open.is_none()).map(|attr| attr.size);
    let draft = match (open, stored_version(mount, ino)) {
        (Some(draft), _) => Some(draft),
        (None, Some(file)) => later_version(mount, &file, path).await?,
        (None, None) => None,
    };
    let (Some(draft), Some(left), Some(shown)) = (draft, left, shown) else {
        return Ok(false);
    };
    // The kernel fills the last page with zeros, and has to drop it before it learns a new size.
    mount.inodes.lock().begin_rewrite(ino, &draft, left, shown);
    let renewed = draft.renew().await;
    if draft.below() != Some(left) {
        mount
            .kernel
            .report_rewrite(ino, &draft, files::take_growth(&draft, left_size))
            .await;
    }
    mount.inodes.lock().finish_switch(ino);
    renewed.map(|()| !draft.is_unlinked() && !draft.is_removed() && !draft.shows_former_file())
}

/// Returns a draft of the version that `path` has now, if that is a later one of the open `file`.
pub(super) async fn later_version(
    mount: &MountState,
    file: &FileHandle,
    path: &str,
) -> Result<Option<Arc<Draft>>, ClientError> {
    let found = mount.fs.look_up(path).await?;
    // A changed draft on this host has no version, and may be over a later one.
    if found
        .attr
        .is_none_or(|attr| !attr.is_file() || attr.file_id == Some(file.file_id()))
    {
        return Ok(None);
    }
    let draft = match mount.fs.follow(path).await {
        Ok(draft) => draft,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let Some(present) = draft.below() else {
        return Ok(None);
    };
    Ok((!file.was_unlinked(path, present).await).then_some(draft))
}

/// Returns the stored version that the handles of `ino` read; `None` if it is closed or has a draft.
fn stored_version(mount: &MountState, ino: u64) -> Option<Arc<FileHandle>> {
    if !mount.inodes.lock().reads_stored_version(ino) {
        return None;
    }
    let mut handles = mount.files.all().into_iter();
    handles.find(|open| open.ino == ino)?.file.clone()
}
