//! The FUSE call `link`.

use fuser::INodeNo;
use millpond_client::{Attr, ClientError};

use super::attempt::Attempt;
use super::target_entry::TargetEntry;
use super::{hard_links, open_readers};
use crate::control;
use crate::mount_state::MountState;

/// Makes `target` a name of the file `ino`, outside of volumes.
pub(super) async fn link_by_path(
    mount: &MountState,
    ino: INodeNo,
    target: &TargetEntry,
    attempt: Attempt,
) -> Result<Attr, ClientError> {
    let from = linkable_path(mount, ino).ok_or_else(|| ClientError::NotFound {
        path: target.path.clone(),
    })?;
    open_readers::attach_draft(mount, ino.0).await;
    let made = mount.fs.hard_link(&from, &target.path).await;
    let attr = attempt.made(mount, &target.path, made).await?;
    // With the option `copy_on_link`, the new name is a file of its own.
    if !mount.fs.abilities(&from).await?.hard_links {
        return Ok(attr);
    }
    mount.inodes.lock().link(ino.0, target.parent, &target.name);
    // The link count has changed, and the cached metadata of every name contains it.
    hard_links::forget_names(mount, ino.0);
    Ok(attr)
}

/// Returns the path of `ino`. `None` if the file was removed or belongs to the control directory.
fn linkable_path(mount: &MountState, ino: INodeNo) -> Option<String> {
    if control::is_control(ino) {
        return None;
    }
    mount.inodes.lock().current_path(ino.0)
}
