//! The FUSE call `symlink`.

use std::ffi::OsStr;
use std::path::Path;
use std::sync::Arc;

use fuser::{Errno, INodeNo, Owner};
use millpond_client::{Attributes, NewEntry};

use super::new_entry::{Wanted, make_entry, new_attributes};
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
    // Millpond serves no names that are not UTF-8.
    let Some(target) = target.to_str() else {
        return reply.error(if mount.read_only {
            Errno::EROFS
        } else {
            Errno::EINVAL
        });
    };
    let wanted = Wanted::New(NewEntry::Symlink(target.to_owned()), attributes);
    make_entry(mount, "symlink", (parent, name), wanted, reply);
}
