//! The FUSE call `mkdir`.

use std::ffi::OsStr;
use std::sync::Arc;

use fuser::{INodeNo, Owner};

use super::new_entry::{make_entry, new_attributes};
use crate::mount_state::MountState;
use crate::reply::ReplyEntry;

/// Makes a directory.
pub(super) fn mkdir(
    mount: &Arc<MountState>,
    owner: Owner,
    (parent, name): (INodeNo, &OsStr),
    mode: u32,
    reply: ReplyEntry,
) {
    let attributes = new_attributes(owner, mode);
    make_entry(
        mount,
        parent,
        name,
        reply,
        ("mkdir", Some(owner.uid)),
        move |mount, target| async move { mount.fs.mkdir(&target.path, &attributes).await },
    );
}
