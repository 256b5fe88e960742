//! Files with several names. Their drafts are written under the first name of the inode.

use std::sync::Arc;

use millpond_client::{ClientError, Draft};

use super::open_readers;
use crate::adapter::resolve::ObjectIno;
use crate::adapter::target_entry::TargetEntry;
use crate::mount_state::MountState;

/// Makes the other names of `object` hard links to its new content again, if `draft` was uploaded.
pub(in crate::adapter) async fn link_after_upload(
    mount: &MountState,
    object: ObjectIno,
    draft: &Draft,
) {
    if draft.has_outdated_links() {
        renew_links(mount, object.get(), draft).await;
    }
}

/// Links the further names of `ino` to the file of `draft`, and takes those from `ino` that hold
/// another file.
async fn renew_links(mount: &MountState, ino: u64, draft: &Draft) {
    let names = mount.inodes.lock().hard_link_paths(ino);
    let lost = draft.renew_links(names.into_iter().skip(1).collect()).await;
    mount.fs.forget(&lost);
    let mut inodes = mount.inodes.lock();
    for path in lost {
        inodes.remove_link(ino, &path);
    }
}

/// Prepares the handles of a file for a call that removes or replaces its name `target`. They go on
/// under another name, or else with what they need of its content. In the first case, returns the
/// draft, which has to [follow](Draft::follow_link_count) the call.
pub(super) async fn prepare_loss(
    mount: &MountState,
    target: &TargetEntry,
) -> Result<Option<Arc<Draft>>, ClientError> {
    let ino = target.ino(mount);
    let names = || mount.inodes.lock().hard_link_paths(ino);
    if !names().is_empty() {
        open_readers::attach_draft(mount, ino).await;
        let draft = mount.inodes.lock().draft(ino);
        if let Some(draft) = draft.filter(|it| !it.is_removed() && !it.is_unlinked()) {
            if names().first() == Some(&target.path) {
                draft.flush().await?;
                renew_links(mount, ino, &draft).await;
                if let Some(link) = names().get(1) {
                    draft.move_to_link(link).await?;
                    mount.inodes.lock().make_first_name(ino, link);
                }
            }
            if !names().is_empty() {
                return Ok(Some(draft));
            }
        }
    }
    open_readers::keep_content(mount, ino).await;
    Ok(None)
}

/// Has the client forget the metadata of all names of `ino`.
pub(super) fn forget_names(mount: &MountState, ino: u64) {
    let names = mount.inodes.lock().hard_link_paths(ino);
    mount.fs.forget(&names);
}
