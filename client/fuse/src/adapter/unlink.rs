//! The FUSE calls `unlink` and `rmdir`.

use std::ffi::OsStr;
use std::sync::Arc;

use fuser::INodeNo;

use super::attempt::Attempt;
use super::changes::change_names;
use super::resolve::Stored;
use super::target_entry::TargetEntry;
use super::{objects, volume};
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
        match &target.dir {
            Stored::Object(_) => objects::remove(&mount, &target, is_dir, attempt).await,
            Stored::Volume(dir) => {
                Box::pin(volume::remove(&mount, (&target, dir), is_dir, attempt)).await
            }
        }
    });
}
