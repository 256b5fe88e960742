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

/// Removes an empty directory, or a file. Programs that have the file open can read it to its end.
pub(super) fn remove(
    mount: &Arc<MountState>,
    (parent, name): (INodeNo, &OsStr),
    is_dir: bool,
    reply: ReplyEmpty,
) {
    let (attempt, target) = (Attempt::current(), TargetEntry::new(mount, parent, name));
    let op = if is_dir { "rmdir" } else { "unlink" };
    change_names(mount, reply, op, target, move |mount, target| async move {
        if let Some(dir) = &target.dir {
            return Box::pin(volume::remove(&mount, (&target, dir), is_dir, attempt)).await;
        }
        let removed = if is_dir {
            mount.fs.rmdir(&target.path).await
        } else {
            open_readers::keep_content(&mount, target.ino(&mount)).await;
            mount.fs.unlink(&target.path).await
        };
        attempt.removed(&mount, &target.path, removed).await?;
        forget_name(&mount, &target);
        Ok(())
    });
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
