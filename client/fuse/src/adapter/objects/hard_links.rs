//! Files with several names.

use std::sync::Arc;

use crate::adapter::resolve::ObjectIno;
use crate::mount_state::MountState;

/// Makes all other names of `object` hard links to its new content again: an upload replaces the
/// file under one name only. A name for which this fails keeps the old content.
pub(in crate::adapter) async fn link_after_upload(mount: &Arc<MountState>, object: ObjectIno) {
    let names = mount.inodes.lock().hard_link_paths(object.get());
    let Some((first, others)) = names.split_first() else {
        return;
    };
    for other in others {
        // The upload itself has succeeded, so the `close` must not fail.
        if let Err(error) = mount.fs.link_again(first, other).await {
            tracing::warn!(
                path = other,
                written = first,
                error = &error as &dyn std::error::Error,
                "a hard link keeps the old content: it could not be linked to the uploaded file"
            );
        }
    }
}

/// Has the client forget the metadata of all names of `ino`.
pub(super) fn forget_names(mount: &MountState, ino: u64) {
    let names = mount.inodes.lock().hard_link_paths(ino);
    mount.fs.forget(&names);
}
