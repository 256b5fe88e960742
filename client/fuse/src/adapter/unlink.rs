//! The FUSE calls `unlink` and `rmdir`.

use std::ffi::OsStr;
use std::sync::Arc;

use fuser::INodeNo;

use super::attempt::Attempt;
use super::changes::change_names;
use super::target_entry::TargetEntry;
use super::{open_readers, volume};
use crate::mount_state::MountState;
use crate::reply::ReplyEmpty;

/// Removes a file. Programs that have it open can read it to its end.
pub(super) fn unlink(mount: &Arc<MountState>, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
    let attempt = Attempt::current();
    change_names(
        mount,
        reply,
        "unlink",
        TargetEntry::new(mount, parent, name),
        move |mount, target| async move {
            if let Some(dir) = &target.dir {
                return Box::pin(volume::remove(&mount, (&target, dir), false, attempt)).await;
            }
            open_readers::keep_content(&mount, target.ino(&mount)).await;
            let removed = mount.fs.unlink(&target.path).await;
            attempt.removed(&mount, &target.path, removed).await?;
            forget_name(&mount, &target);
            Ok(())
        },
    );
}

/// Removes an empty directory.
pub(super) fn rmdir(mount: &Arc<MountState>, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
    let attempt = Attempt::current();
    change_names(
        mount,
        reply,
        "rmdir",
        TargetEntry::new(mount, parent, name),
        move |mount, target| async move {
            if let Some(dir) = &target.dir {
                return Box::pin(volume::remove(&mount, (&target, dir), true, attempt)).await;
            }
            let removed = mount.fs.rmdir(&target.path).await;
            attempt.removed(&mount, &target.path, removed).await?;
            forget_name(&mount, &target);
            Ok(())
        },
    );
}

/// Removes the name from the inode table. Has the client forget the metadata of the file's other
/// names, whose link count has changed.
fn forget_name(mount: &MountState, target: &TargetEntry) {
    mount.note_entry_change(target.parent);
    let others = {
        let mut inodes = mount.inodes.lock();
        let ino = inodes.peek(target.parent, &target.name);
        let others = inodes.hard_link_paths(ino);
        inodes.unlink(target.parent, &target.name);
        others
    };
    mount.fs.forget(&others);
}
