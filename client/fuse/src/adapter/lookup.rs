//! The FUSE call `lookup`: finds the inode of a name.

use std::ffi::OsStr;
use std::sync::Arc;

use fuser::{Errno, INodeNo};

use super::entry::EntryReply;
use super::resolve::{self, Resolved};
use super::{MountState, lookup_by_inode, objects, volume};
use crate::metrics::FuseOp;
use crate::reply::ReplyEntry;

/// Answers a look-up of `name` in the directory `parent`.
pub(super) fn lookup(mount: &Arc<MountState>, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
    let counted = |reply| EntryReply::new(mount, FuseOp::Lookup, reply);
    let Some(name) = name.to_str() else {
        return counted(reply).fail(Errno::ENOENT);
    };
    if lookup_by_inode::is_dots(name) && !resolve::is_control(parent) {
        return lookup_by_inode::lookup(mount, parent, name, reply);
    }
    match resolve::parent_of(mount, parent, name) {
        Resolved::Control => mount.control.lookup(parent, name, &mount.stats(), reply),
        Resolved::Object(dir) => objects::lookup(mount, dir, name, counted(reply)),
        Resolved::Volume(dir) => volume::lookup(mount, (parent.0, dir), name, counted(reply)),
    }
}
