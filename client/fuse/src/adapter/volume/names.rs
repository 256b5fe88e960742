//! Makes, removes and renames entries of a volume. Open files need no care: they belong to inodes.

use std::sync::Arc;
use std::time::Duration;

use fuser::Errno;
use millpond_client::{Attr, Attributes, ClientError, FileRef, NewEntry, RenameMode};
use millpond_proto::{ErrorKind, Refusal};

use super::is_in_cluster;
use super::lookup::{kernel_entry, register_newest};
use crate::adapter::MountState;
use crate::adapter::attempt::{Attempt, announce};
use crate::adapter::entry::KernelEntry;
use crate::adapter::resolve::volume_file;
use crate::adapter::target_entry::TargetEntry;
use crate::errno::log_failure;

/// The reply to a request that has made an entry, and how long it is valid.
type Made = Result<(KernelEntry, Duration), Errno>;

/// Makes `entry` as `target` in `dir`.
pub(in crate::adapter) async fn make(
    mount: &Arc<MountState>,
    (target, dir): (&TargetEntry, &FileRef),
    (entry, attributes): (NewEntry, Attributes),
    attempt: Attempt,
) -> Made {
    let is_dir = matches!(entry, NewEntry::Directory);
    let making = async {
        let attributes = inherit(mount, (target.parent, dir), attributes, is_dir).await?;
        dir.make(&target.name, &entry, &attributes).await
    };
    add_entry(mount, (target, dir), making, attempt).await
}

/// Makes `target` in `dir` a name of `file`.
pub(in crate::adapter) async fn link(
    mount: &Arc<MountState>,
    (target, dir): (&TargetEntry, &FileRef),
    file: &FileRef,
    attempt: Attempt,
) -> Made {
    add_entry(mount, (target, dir), dir.link(&target.name, file), attempt).await
}

/// Runs `call`, which makes `target` in `dir`, and counts a look-up of it.
async fn add_entry(
    mount: &Arc<MountState>,
    (target, dir): (&TargetEntry, &FileRef),
    call: impl Future<Output = Result<Arc<Attr>, ClientError>>,
    attempt: Attempt,
) -> Made {
    let failed = |error| log_failure("make", &error);
    let shared = mount.volumes.names.read().await;
    let attr = match call.await {
        Err(error) if attempt.is_repeated() && error.refusal() == Some(Refusal::Exists) => {
            announce(mount, &target.path).await;
            dir.look_up(&target.name)
                .await
                .map_err(failed)?
                .attr
                .ok_or(Errno::ENOENT)?
        }
        made => made.map_err(failed)?,
    };
    let ino = register_newest(mount, target.place(), &attr)?;
    drop(shared);
    Ok(new_entry(mount, ino, &target.path, &attr).await)
}

/// Returns the reply for `ino`, which was just made at `path` with `attr`, and how long it is valid.
pub(super) async fn new_entry(
    mount: &Arc<MountState>,
    ino: u64,
    path: &str,
    attr: &Arc<Attr>,
) -> (KernelEntry, Duration) {
    let valid = match is_in_cluster(mount) {
        true => (mount.fs.look_up_cached(path))
            .filter(|cached| cached.attr.as_ref() == Some(attr))
            .map_or(Duration::ZERO, |cached| cached.valid),
        false => mount.fs.metadata().trust_of(path).presence(),
    };
    kernel_entry(mount, ino, attr, valid).await
}

/// Adds to `attributes` what a new entry inherits from a `parent` with the set-group-ID bit: its
/// group, and for a directory that bit.
pub(super) async fn inherit(
    mount: &MountState,
    (parent, dir): (u64, &FileRef),
    mut attributes: Attributes,
    is_dir: bool,
) -> Result<Attributes, ClientError> {
    // The kernel has just checked the caller's rights with these.
    let last = mount.inodes.lock().last_directory_attr(parent);
    let of_parent = match last {
        Some(last) => last,
        None => mount.attr_defaults.file_attr(parent, &dir.stat().await?.0),
    };
    if u32::from(of_parent.perm) & libc::S_ISGID != 0 {
        attributes.gid = Some(of_parent.gid);
        attributes.mode =
            (attributes.mode).map(|mode| if is_dir { mode | libc::S_ISGID } else { mode });
    }
    Ok(attributes)
}

/// Removes `target` from `dir`. `is_dir` says that it must be an empty directory.
pub(in crate::adapter) async fn remove(
    mount: &MountState,
    (target, dir): (&TargetEntry, &FileRef),
    is_dir: bool,
    attempt: Attempt,
) -> Result<(), ClientError> {
    let shared = mount.volumes.names.read().await;
    let removed = dir.remove(&target.name, is_dir).await;
    attempt.removed(mount, &target.path, removed).await?;
    let ino = {
        let mut inodes = mount.inodes.lock();
        let ino = inodes.child(target.parent, &target.name);
        inodes.unlink(target.parent, &target.name);
        ino
    };
    drop(shared);
    renew_link_count(mount, ino).await;
    Ok(())
}

/// Renames `from` in `dir` to `to` in `new_dir`. What was written to the file is committed first,
/// since programs rename a file when it is complete.
pub(in crate::adapter) async fn rename(
    mount: &MountState,
    (from, dir): (&TargetEntry, &FileRef),
    (to, new_dir): (&TargetEntry, &FileRef),
    mode: RenameMode,
    attempt: Attempt,
) -> Result<(), ClientError> {
    let ([moved, other], is_dir) = {
        let inodes = mount.inodes.lock();
        let known = [from, to].map(|entry| inodes.child(entry.parent, &entry.name));
        (
            known,
            known.iter().flatten().any(|ino| inodes.is_directory(*ino)),
        )
    };
    let swapped = other.filter(|_| mode == RenameMode::Exchange);
    for ino in [moved, swapped].into_iter().flatten() {
        if let Some(draft) = volume_file(mount, ino).and_then(|file| file.draft()) {
            draft.flush().await?;
        }
    }
    // Requests that verify names must not take a directory that moves here for a stale one.
    let names = match is_dir {
        true => (Some(mount.volumes.names.write().await), None),
        false => (None, Some(mount.volumes.names.read().await)),
    };
    let is_dir = is_dir || moved.is_none();
    match dir
        .rename(&from.name, (new_dir, &to.name), mode, is_dir)
        .await
    {
        Err(error) if attempt.is_repeated() && error.kind() == ErrorKind::NotFound => {
            announce(mount, &from.path).await;
            announce(mount, &to.path).await;
            // The table is changed last.
            if moved.is_none() {
                return Ok(());
            }
        }
        renamed => renamed?,
    }
    (mount.inodes.lock()).follow_rename(from.place(), to.place(), mode);
    drop(names);
    renew_link_count(mount, other).await;
    Ok(())
}

/// Shows the new link count of `ino` if it is being written, since `getattr` then asks no database.
async fn renew_link_count(mount: &MountState, ino: Option<u64>) {
    if let Some(file) = ino.and_then(|ino| volume_file(mount, ino))
        && let Some(draft) = file.draft()
        && let Ok((attr, _)) = file.stat().await
    {
        draft.note_attributes(&attr);
    }
}
