//! The FUSE call `mknod`.

use std::ffi::OsStr;
use std::sync::Arc;

use fuser::{Errno, INodeNo, Owner};
use millpond_proto::SpecialFile;

use super::new_entry::{make_entry, new_attributes};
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
    let attributes = new_attributes(owner, mode);
    make_entry(
        mount,
        parent,
        name,
        reply,
        ("mknod", Some(owner.uid)),
        move |mount, target| async move {
            match special {
                None => mount.fs.make_file(&target.path, &attributes).await,
                Some(special) => {
                    let fs = &mount.fs;
                    fs.make_special(&target.path, special, &attributes).await
                }
            }
        },
    );
}
