//! The FUSE call `mknod`.

use std::ffi::OsStr;
use std::sync::Arc;

use fuser::{Errno, INodeNo, Owner};
use millpond_client::NewEntry;
use millpond_proto::SpecialFile;

use super::new_entry::{Wanted, make_entry, new_attributes};
use crate::mount_state::MountState;
use crate::reply::ReplyEntry;

/// Makes an empty file, a pipe, a socket or a device. The kernel has checked that the caller may
/// make a device.
pub(super) fn mknod(
    mount: &Arc<MountState>,
    owner: Owner,
    (parent, name): (INodeNo, &OsStr),
    (mode, rdev): (u32, u32),
    reply: ReplyEntry,
) {
    let device = u64::from(rdev);
    let special = match mode & libc::S_IFMT {
        libc::S_IFREG | 0 => None,
        libc::S_IFIFO => Some(SpecialFile::Pipe),
        libc::S_IFSOCK => Some(SpecialFile::Socket),
        libc::S_IFBLK => Some(SpecialFile::BlockDevice(device)),
        libc::S_IFCHR => Some(SpecialFile::CharDevice(device)),
        _ => return reply.error(Errno::EINVAL),
    };
    let entry = special.map_or(NewEntry::File, NewEntry::Special);
    let wanted = Wanted::New(entry, new_attributes(owner, mode));
    make_entry(mount, "mknod", (parent, name), wanted, reply);
}
