//! The steps in which calls on a formatted volume differ: the kernel's inodes are the volume's.
//!
//! The client still finds files by path. An inode uses its first name for that, and its draft has
//! the same one. Where that name has come to hold another file, the inode is found by its number.

use std::sync::Arc;
use std::time::Duration;

use fuser::{Errno, INodeNo};
use millpond_client::{Attr, ClientError, FileHandle, LookupAnswer, Writer};
use millpond_proto::ErrorKind;
use tokio::sync::RwLockReadGuard;

use super::entry::{self, KernelEntry};
use super::target_entry::TargetEntry;
use super::version_switch;
use crate::inode::ROOT;
use crate::mount_state::{MountState, log_failure};

/// Keeps this mount from renaming directories of a volume, so that paths stay right. A request
/// must not have two such guards.
pub(super) async fn keep_paths(mount: &MountState) -> Option<RwLockReadGuard<'_, ()>> {
    match mount.is_volume {
        true => Some(mount.paths.read().await),
        false => None,
    }
}

/// Counts a look-up of `name`, and returns the reply with its validity; `None` if it is absent.
pub(super) async fn look_up(
    mount: &Arc<MountState>,
    parent: u64,
    name: &str,
) -> Result<Option<(KernelEntry, Duration)>, Errno> {
    let shared = mount.paths.read().await;
    let LookupAnswer {
        attr: Some(attr),
        valid,
    } = find(mount, parent, name, false).await?
    else {
        return Ok(None);
    };
    if let Some(entry) = entry::register_if_known(mount, parent, name, &attr) {
        return Ok(Some((entry?, valid)));
    }
    drop(shared);
    if let Some((ino, version)) = attr.inode().zip(attr.file_id) {
        version_switch::switch_or_detach(mount, ino, version).await;
    }
    // The table or the answer is outdated. While no name changes here, a new answer is not.
    let _alone = mount.paths.write().await;
    let LookupAnswer { attr, valid } = find(mount, parent, name, true).await?;
    attr.map(|attr| Ok((entry::register_lookup(mount, parent, name, &attr)?, valid)))
        .transpose()
}

async fn find(
    mount: &MountState,
    parent: u64,
    name: &str,
    fresh: bool,
) -> Result<LookupAnswer, Errno> {
    let path = mount
        .inodes
        .lock()
        .child_path(parent, name)
        .ok_or(Errno::ESTALE)?;
    // Cached attributes may predate a change through another name.
    let is_linked = |attr: &Attr| !attr.is_dir() && attr.nlink > Some(1);
    match mount.fs.look_up_cached(&path) {
        Some(found) if !fresh && !found.attr.as_deref().is_some_and(is_linked) => return Ok(found),
        Some(_) => mount.fs.forget(std::slice::from_ref(&path)),
        None => {}
    }
    mount
        .fs
        .look_up(&path)
        .await
        .map_err(|error| log_failure("lookup", &error))
}

/// Returns `found`, the answer for `path`, unless `ino` is in a volume and has lost that name.
pub(super) async fn of_inode(
    mount: &MountState,
    ino: u64,
    path: &str,
    found: LookupAnswer,
) -> LookupAnswer {
    if !is_other(mount, ino, found.attr.as_deref().and_then(Attr::inode)) {
        return found;
    }
    forget_first_name(mount, ino);
    let attr = mount.fs.stat_inode(path, ino).await.ok().map(Arc::new);
    // Another host may have moved the working directory of a program.
    if attr.as_ref().is_some_and(|attr| attr.is_dir())
        && let Ok(Some(moved)) = mount.fs.other_name(path, ino).await
    {
        let _alone = mount.paths.write().await;
        Box::pin(add_name(mount, &moved)).await;
    }
    LookupAnswer {
        attr,
        valid: Duration::ZERO,
    }
}

/// Opens the file at `path`, or `ino` if that is in a volume and has lost that name.
pub(super) async fn open(
    mount: &MountState,
    ino: u64,
    path: &str,
) -> Result<Arc<FileHandle>, ClientError> {
    let opened = mount.fs.open(path).await;
    match is_other(
        mount,
        ino,
        opened.as_ref().ok().and_then(|file| file.attr().inode()),
    ) {
        true => mount.fs.open_inode(path, ino).await,
        false => opened,
    }
}

/// Returns a writer for the one draft of `ino`.
pub(super) async fn open_writer(mount: &Arc<MountState>, ino: INodeNo) -> Result<Writer, Errno> {
    let failed = |error| log_failure("open", &error);
    if mount.inodes.lock().pinned_version(ino.0).is_some() {
        let current = open(mount, ino.0, &mount.path(ino)?)
            .await
            .map_err(failed)?;
        version_switch::switch_or_detach(mount, ino.0, current.file_id()).await;
    }
    let _shared = mount.paths.read().await;
    let draft = mount.inodes.lock().draft(ino.0);
    if let Some(draft) = draft {
        return Ok(Writer::reopen(&draft));
    }
    match mount.fs.open_for_writing(&mount.path(ino)?, false).await {
        Ok(writer) if !is_other(mount, ino.0, writer.inode()) => Ok(writer),
        Err(error) if error.kind() != ErrorKind::NotFound => Err(failed(error)),
        _ => {
            forget_first_name(mount, ino.0);
            Err(Errno::ESTALE)
        }
    }
}

/// Reports whether `ino` is in a volume, and is not the inode that was `found` at its path.
pub(super) fn is_other(mount: &MountState, ino: u64, found: Option<u64>) -> bool {
    // The root of a mount may be any directory of the volume.
    mount.is_volume && ino != ROOT && found != Some(ino) && mount.inodes.lock().is_numbered(ino)
}

/// Lets later requests try another name of `ino`, unless a draft has the present one.
fn forget_first_name(mount: &MountState, ino: u64) {
    let mut inodes = mount.inodes.lock();
    if inodes.draft(ino).is_none() {
        inodes.use_next_name(ino);
    }
}

/// Prepares the removal of `entry`: if its file has another name, the inode and its draft move
/// there, so that later writes are not taken for those to a removed file. Returns that path.
pub(super) async fn vacate(
    mount: &MountState,
    entry: &TargetEntry,
) -> Result<Option<String>, ClientError> {
    if !mount.is_volume {
        return Ok(None);
    }
    let (ino, name) = (entry.ino(mount), (entry.parent, &*entry.name));
    let mut unknown = None;
    if !mount.inodes.lock().is_hard_linked(name.0, name.1) {
        let is_open = mount.inodes.lock().is_in_use(ino);
        if is_open || mount.fs.draft(&entry.path).is_some() {
            unknown = match mount.fs.other_name(&entry.path, ino).await {
                Err(error) if error.kind() == ErrorKind::NotFound => None,
                other => other?,
            };
        }
        if unknown.is_none() {
            return Ok(None);
        }
    }
    let _alone = mount.paths.write().await;
    if let Some(path) = unknown {
        add_name(mount, &path).await;
    }
    let paths = {
        let mut inodes = mount.inodes.lock();
        let from = inodes.path(ino);
        if inodes.name_of(ino) == Some(name) {
            inodes.use_next_name(ino);
        }
        from.zip(inodes.path(ino))
    };
    let Some((from, to)) = paths else {
        return Ok(None);
    };
    mount.fs.move_draft(&from, &to).await?;
    Ok(Some(to))
}

/// Shows the new link count in the draft at the path that [`vacate`] has returned.
pub(super) async fn renew_draft(mount: &MountState, path: Option<String>) {
    if let Some(path) = path {
        // The name is removed. A writer hears of a failed flush at its next one.
        let _ = mount.fs.move_draft(&path, &path).await;
    }
}

/// Enters `path` into the table. It stays there as long as the kernel knows its inode.
async fn add_name(mount: &MountState, path: &str) {
    let below = path.strip_prefix(mount.inodes.lock().root());
    let Some(below) = below.filter(|below| below.starts_with('/')) else {
        return;
    };
    let mut parent = ROOT;
    for name in below.split('/').skip(1) {
        let attr = find(mount, parent, name, true)
            .await
            .ok()
            .and_then(|found| found.attr);
        let Some(Ok(entry)) = attr.map(|attr| entry::register_lookup(mount, parent, name, &attr))
        else {
            break;
        };
        mount.inodes.lock().forget(parent, 1);
        parent = entry.attr.ino.0;
    }
    mount.inodes.lock().forget(parent, 1);
}
