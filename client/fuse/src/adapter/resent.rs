//! Changes of names that the kernel repeats after a takeover. The dead process may have made them.
//!
//! The kernel has checked that each was possible, and has held the directory's lock ever since. So
//! if the change is found to be made, the first attempt has made it, or another host has.

use millpond_client::{Attr, ClientError};
use millpond_proto::{ErrorKind, Refusal};

use super::target_entry::TargetEntry;
use crate::mount_state::MountState;

/// Returns the result of making the entry `path`. For a resent request, an entry that exists counts
/// as made.
pub(super) async fn made_or_found(
    mount: &MountState,
    path: &str,
    is_resent: bool,
    made: Result<Attr, ClientError>,
) -> Result<Attr, ClientError> {
    match made {
        Err(error) if is_resent && error.refusal() == Some(Refusal::Exists) => {
            announce(mount, path).await;
            mount.fs.stat(path).await
        }
        made => made,
    }
}

/// Returns the result of removing the entry `path`. For a resent request, an entry that is gone
/// counts as removed.
pub(super) async fn removed_or_gone(
    mount: &MountState,
    path: &str,
    is_resent: bool,
    removed: Result<(), ClientError>,
) -> Result<(), ClientError> {
    match removed {
        Err(error) if is_resent && error.kind() == ErrorKind::NotFound => {
            announce(mount, path).await;
            Ok(())
        }
        removed => removed,
    }
}

/// Does what is left of a rename that the store has made. Returns false if the store has not.
pub(super) async fn complete_rename(
    mount: &MountState,
    from: &TargetEntry,
    to: &TargetEntry,
) -> Result<bool, ClientError> {
    let ino = from.ino(mount);
    let (is_known, draft) = {
        let inodes = mount.inodes.lock();
        (inodes.parent(ino).is_some(), inodes.draft(ino))
    };
    // The table is changed last.
    if !is_known {
        return Ok(true);
    }
    announce(mount, &from.path).await;
    if mount.fs.look_up(&from.path).await?.attr.is_some() {
        return Ok(false);
    }
    announce(mount, &to.path).await;
    if mount.fs.look_up(&to.path).await?.attr.is_none() {
        return Ok(false);
    }
    let moved = draft.as_ref();
    mount
        .fs
        .complete_rename(&from.path, &to.path, moved)
        .await?;
    let mut inodes = mount.inodes.lock();
    inodes.rename(from.parent, &from.name, to.parent, &to.name);
    Ok(true)
}

/// Has all clients forget what they know of `path`. The first attempt may not have told them.
async fn announce(mount: &MountState, path: &str) {
    if let Err(error) = mount.fs.refresh(path, false).await {
        tracing::debug!(path, %error, "a change of an earlier process was not announced");
    }
}
