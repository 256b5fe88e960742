//! Look-ups by inode number, which the kernel sends with the names `.` and `..`. They serve NFS
//! servers and `open_by_handle_at`, whose handles outlive the kernel's inodes.

use std::sync::Arc;
use std::time::Duration;

use fuser::{Errno, INodeNo};

use super::entry::{EntryReply, KernelEntry};
use super::resolve::{self, Stored};
use super::{MountState, objects, volume};
use crate::metrics::{FuseOp, FuseOutcome};
use crate::reply::ReplyEntry;

/// Reports whether `name` marks such a look-up.
pub(super) fn is_dots(name: &str) -> bool {
    matches!(name, "." | "..")
}

/// Answers with the inode `ino` itself, or for `..` with its parent. ESTALE if the inode is not
/// remembered or has lost its name.
pub(super) fn lookup(mount: &Arc<MountState>, ino: INodeNo, name: &str, reply: ReplyEntry) {
    let reply = EntryReply::new(mount, FuseOp::Lookup, reply);
    let wants_parent = name == "..";
    let task = Arc::clone(mount);
    mount.tasks.run(async move {
        let entry = find_inode(&task, ino.0, wants_parent).await;
        reply.send(&task, entry, FuseOutcome::Miss);
    });
}

/// Finds the inode, or its parent, and counts the look-up. Also returns how long the reply is
/// valid.
async fn find_inode(
    mount: &Arc<MountState>,
    ino: u64,
    wants_parent: bool,
) -> Result<(KernelEntry, Duration), Errno> {
    let _recalled = RecalledInode::new(mount, ino)?;
    let wanted = match wants_parent {
        true => mount.inodes.lock().parent(ino).ok_or(Errno::ESTALE)?,
        false => ino,
    };
    match resolve::stored(mount, wanted) {
        Stored::Object(object) => objects::look_up_inode(mount, object).await,
        Stored::Volume(file) => volume::look_up_inode(mount, wanted, &file).await,
    }
}

/// Keeps an inode in the table while it exists, even if the kernel forgets it.
struct RecalledInode<'a> {
    mount: &'a MountState,
    ino: u64,
}

impl<'a> RecalledInode<'a> {
    /// Makes `ino` known again. Fails with ESTALE if it is not remembered.
    fn new(mount: &'a MountState, ino: u64) -> Result<Self, Errno> {
        match mount.inodes.lock().recall(ino) {
            true => Ok(Self { mount, ino }),
            false => Err(Errno::ESTALE),
        }
    }
}

impl Drop for RecalledInode<'_> {
    /// Takes back the look-up that kept the inode.
    fn drop(&mut self) {
        self.mount.inodes.lock().forget(self.ino, 1);
    }
}
