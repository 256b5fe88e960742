//! The FUSE call `symlink`.

use std::ffi::OsStr;
use std::path::Path;
use std::sync::Arc;

use fuser::{INodeNo, Owner};
use millpond_client::{Attributes, ClientError};

use super::new_entry::{make_entry, new_attributes};
use crate::mount_state::MountState;
use crate::reply::ReplyEntry;

/// Makes a symbolic link to `target`.
pub(super) fn symlink(
    mount: &Arc<MountState>,
    owner: Owner,
    (parent, name): (INodeNo, &OsStr),
    target: &Path,
    reply: ReplyEntry,
) {
    let attributes = Attributes {
        // Linux ignores the mode of a symbolic link.
        mode: None,
        ..new_attributes(owner, 0)
    };
    let target = target.to_str().map(str::to_owned);
    make_entry(
        mount,
        parent,
        name,
        reply,
        ("symlink", Some(owner.uid)),
        move |mount, target_entry| async move {
            let target = target.ok_or_else(|| ClientError::BadPath {
                path: target_entry.path.clone(),
                why: "the target of the link is not UTF-8",
            })?;
            mount
                .fs
                .symlink(&target_entry.path, &target, &attributes)
                .await
        },
    );
}
