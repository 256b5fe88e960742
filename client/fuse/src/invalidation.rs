//! Tells the kernel to drop cached names, attributes, pages and listings.
//!
//! The kernel answers an invalidation only after it has locked the file or directory, and requests
//! in flight hold these locks. So a thread that serves no request sends the invalidation, with none
//! of our locks held. Only attributes can be dropped from any thread.

use std::ffi::{OsStr, OsString};
use std::io;
use std::sync::Arc;
use std::time::Instant;

use fuser::{INodeNo, Notifier};
use millpond_client::Directory;
use millpond_proto::PathChange;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::in_memory_dir::EXPIRY_MARGIN;
use crate::inode::AffectedPath;
use crate::mount_state::MountState;

/// Applies the changes that the client hears of to the kernel's caches, until the mount has
/// `ended`.
pub(crate) async fn follow_changes(mount: Arc<MountState>, mut ended: watch::Receiver<bool>) {
    let mut changes = mount.fs.changes();
    loop {
        let change = tokio::select! {
            // The channel also closes when the session is gone.
            _ = ended.wait_for(|ended| *ended) => return,
            change = changes.next() => change,
        };
        let Some(change) = change else {
            return;
        };
        let directory = mount.inodes.lock().directory_at(&change.path);
        let directory = directory.map(|ino| (ino, change.path.clone()));
        let in_thread = Arc::clone(&mount);
        // One change at a time: a burst of changes is many small calls to the kernel.
        let dropped = mount.spawn_blocking(move || apply_change(&in_thread, &change));
        if dropped.await.is_err() {
            return;
        }
        if let Some((ino, path)) = directory {
            expire_if_removed(&mount, ino, path);
        }
    }
}

/// Has the kernel forget the name of the directory `ino` if there is no directory at `path` any
/// more. Otherwise nobody on this host could make something new with that name.
fn expire_if_removed(mount: &Arc<MountState>, ino: u64, path: String) {
    let task = Arc::clone(mount);
    mount.spawn(async move {
        let found = task.fs.look_up(&path).await;
        if found.is_ok_and(|found| found.attr.is_none_or(|attr| !attr.is_dir())) {
            expire_name(&task, ino);
        }
    });
}

/// Invalidates everything that the kernel may have cached of what `change` concerns.
fn apply_change(mount: &MountState, change: &PathChange) {
    let Some(notifier) = mount.notifier.get() else {
        return;
    };
    // The table is unlocked before the kernel is called. The kernel waits for look-ups in flight,
    // and these need the table.
    let affected = mount.inodes.lock().affected_by(change);
    if affected.is_empty() {
        return;
    }
    let sent = notifier.send(|notifier| {
        let mut sent = Ok(());
        for path in &affected {
            // All are tried, whichever fails.
            sent = invalidate_path(notifier, path).and(sent);
        }
        sent
    });
    if let Err(error) = sent {
        tracing::debug!(%error, path = change.path, "the kernel did not drop a changed path from its cache");
    }
}

/// Has the kernel drop all names and attributes: after a takeover, because changes that were
/// announced while no process served the mount have not reached it.
pub(crate) fn drop_all_names(mount: &Arc<MountState>) {
    let task = Arc::clone(mount);
    let everything = PathChange {
        path: "/".to_owned(),
        recursive: true,
    };
    mount.spawn_blocking(move || apply_change(&task, &everything));
}

/// Invalidates what the kernel has cached for one path.
///
/// - Of a directory: its attributes and its listing, but not its name. That would cut off the
///   programs whose working directory is in it.
/// - Of a file: its name and its attributes. Its pages belong to a version, and are dropped when
///   another version is opened.
fn invalidate_path(notifier: &Notifier, affected: &AffectedPath) -> io::Result<()> {
    if let Some((parent, name)) = &affected.entry {
        // The listing of the parent directory contains the name.
        ignore_unknown(notifier.inval_inode(INodeNo(*parent), 0, 0))?;
        if !affected.is_dir {
            let name = OsStr::new(&**name);
            ignore_unknown(notifier.inval_entry(INodeNo(*parent), name))?;
        }
    }
    match affected.ino {
        Some(ino) if affected.is_dir => ignore_unknown(notifier.inval_inode(INodeNo(ino), 0, 0)),
        // Offset -1 stands for "attributes only".
        Some(ino) => ignore_unknown(notifier.inval_inode(INodeNo(ino), -1, 0)),
        None => Ok(()),
    }
}

/// Turns ENOENT into success: the kernel has not cached that inode or name.
fn ignore_unknown(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.raw_os_error() == Some(libc::ENOENT) => Ok(()),
        result => result,
    }
}

/// Has the kernel look up the name of `ino` again before it uses it. Called when the name was found
/// to hold something other than this inode. The returned handle ends when the kernel has done it.
pub(crate) fn expire_name(mount: &Arc<MountState>, ino: u64) -> Option<JoinHandle<()>> {
    let entry = {
        let inodes = mount.inodes.lock();
        let entry = inodes.name_of(ino);
        entry.map(|(parent, name)| (parent, OsString::from(name)))
    };
    let (parent, name) = entry?;
    let task = Arc::clone(mount);
    // The kernel needs the lock of the directory, which look-ups in flight hold.
    let notify = move || {
        if let Some(notifier) = task.notifier.get()
            && let Err(error) = notifier.send(|to| to.inval_entry(INodeNo(parent), &name))
        {
            tracing::debug!(%error, ?name, "the kernel did not drop a name");
        }
    };
    Some(mount.spawn_blocking(notify))
}

/// Has the kernel drop the pages and attributes of `ino`. The returned handle ends when it has.
pub(crate) fn drop_pages(mount: &Arc<MountState>, ino: u64) -> JoinHandle<()> {
    drop_range(mount, ino, 0, 0)
}

/// Does the same for the pages of `len` bytes at `offset`; with 0, for all from there on.
pub(crate) fn drop_range(
    mount: &Arc<MountState>,
    ino: u64,
    offset: u64,
    len: u32,
) -> JoinHandle<()> {
    let (offset, len) = (offset.cast_signed(), len.into());
    let task = Arc::clone(mount);
    // The kernel needs the locks of the pages, which reads in flight hold.
    let notify = move || {
        if let Some(notifier) = task.notifier.get()
            && let Err(error) = notifier.send(|to| to.inval_inode(INodeNo(ino), offset, len))
        {
            tracing::debug!(%error, "the kernel did not drop pages");
        }
    };
    mount.spawn_blocking(notify)
}

/// Has the kernel drop the attributes of `ino`, but not its pages. Does not wait for other
/// requests.
pub(crate) fn drop_attributes(mount: &MountState, ino: u64) {
    // Offset -1 stands for "attributes only". Unlike an invalidation of pages this takes no page
    // lock, so it cannot deadlock with a reader that waits for this thread.
    if let Some(notifier) = mount.notifier.get()
        && let Err(error) = notifier.for_attributes().inval_inode(INodeNo(ino), -1, 0)
    {
        tracing::debug!(%error, "the kernel did not drop attributes");
    }
}

/// Has the kernel drop the cached listings that expire within [`EXPIRY_MARGIN`]: open handles could
/// go on reading them after that.
pub(crate) fn drop_expiring_listings(mount: &Arc<MountState>) {
    let soon = Instant::now() + EXPIRY_MARGIN;
    let over = |listing: &Directory| listing.valid(soon).is_zero();
    let dirs = mount.kernel_listings.open_dirs_where(over);
    if dirs.is_empty() {
        return;
    }
    let task = Arc::clone(mount);
    let notify = move || {
        let Some(notifier) = task.notifier.get() else {
            return;
        };
        for ino in dirs {
            if let Err(error) = notifier.send(|to| to.inval_inode(INodeNo(ino), 0, 0)) {
                tracing::debug!(%error, "the kernel did not drop a listing");
            }
        }
    };
    mount.spawn_blocking(notify);
}
