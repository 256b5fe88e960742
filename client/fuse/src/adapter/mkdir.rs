//! The FUSE call `mkdir`.

use std::ffi::OsStr;
use std::sync::Arc;

use fuser::{INodeNo, Owner};
use millpond_client::NewEntry;

use super::new_entry::{Wanted, make_entry, new_attributes};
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
    let wanted = Wanted::New(NewEntry::Directory, new_attributes(owner, mode));
    make_entry(mount, "mkdir", (parent, name), wanted, reply);
}
