//! The FUSE calls `opendir` and `releasedir`.

use std::sync::Arc;

use fuser::{FileHandle, FopenFlags, INodeNo};

use super::objects;
use super::resolve::{self, Resolved};
use crate::kernel_cache::kernel_listings::ListingCaching;
use crate::metrics::{FuseOp, FuseOutcome};
use crate::mount_state::MountState;
use crate::mounting::session;
use crate::open_files::FuseDir;
use crate::open_files::dir_cursor::DirCursor;
use crate::reply::{ReplyEmpty, ReplyOpen};

/// Opens a directory.
pub(super) fn opendir(mount: &Arc<MountState>, ino: INodeNo, reply: ReplyOpen) {
    match resolve::directory(mount, ino) {
        Resolved::Control => reply.opened(FileHandle(0), FopenFlags::empty()),
        Resolved::Object(dir) => objects::opendir(mount, dir, reply),
        Resolved::Volume(dir) => {
            let timer = mount.metrics.start(FuseOp::Opendir);
            // Each `readdir` tells the cursor to list by inode.
            let dir = stream(mount, dir.path().to_owned());
            let (fh, flags) = add_handle(mount, dir, ListingCaching::No);
            timer.finish(FuseOutcome::Hit);
            reply.opened(fh, flags);
        }
    }
}

/// Returns an open directory whose listing streams from the store.
pub(super) fn stream(mount: &MountState, path: String) -> FuseDir {
    let cursor = DirCursor::new(mount.fs.clone(), mount.attr_defaults.clone(), path);
    FuseDir::Stream(Box::new(tokio::sync::Mutex::new(cursor)))
}

/// Registers `dir`, and returns the handle and the flags for the kernel.
pub(super) fn add_handle(
    mount: &MountState,
    dir: FuseDir,
    caching: ListingCaching,
) -> (FileHandle, FopenFlags) {
    let fh = mount.open.dirs.insert(dir);
    (FileHandle(fh), session::open_dir_flags(caching))
}

/// Opens the directory `ino` again if `fh` is a handle of an earlier process, and returns it.
pub(super) fn inherit(mount: &MountState, ino: INodeNo, fh: FileHandle) -> Option<Arc<FuseDir>> {
    let saved = mount
        .saved
        .as_ref()
        .filter(|_| mount.open.dirs.is_inherited(fh.0))?;
    let path = mount.path(ino).ok()?;
    let cursor = DirCursor::new(mount.fs.clone(), mount.attr_defaults.clone(), path);
    let cursor = Box::new(tokio::sync::Mutex::new(
        cursor.inheriting(saved.take_dir_position(fh)),
    ));
    Some(mount.open.dirs.insert_at(fh.0, FuseDir::Stream(cursor)))
}

/// Drops the directory handle.
pub(super) fn releasedir(mount: &MountState, fh: FileHandle, reply: ReplyEmpty) {
    if let Some(dir) = mount.open.dirs.remove(fh.0)
        && let FuseDir::InMemory(whole) = &*dir
    {
        whole.release(&mount.kernel.listings);
    }
    if let Some(saved) = &mount.saved {
        saved.remove_dir_position(fh);
    }
    reply.ok();
}
