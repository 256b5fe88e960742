//! The FUSE calls `opendir` and `releasedir`.

use std::sync::Arc;

use fuser::{FileHandle, INodeNo};

use super::volume;
use crate::kernel_cache::kernel_listings::ListingCaching;
use crate::metrics::{FuseOp, FuseOutcome};
use crate::mount_state::MountState;
use crate::mounting::session;
use crate::open_files::FuseDir;
use crate::open_files::dir_cursor::DirCursor;
use crate::open_files::in_memory_dir::InMemoryDir;
use crate::reply::{ReplyEmpty, ReplyOpen};

/// Opens a directory. If its whole listing is in memory, the handle reads that and the kernel may
/// cache it. Otherwise the listing streams from the store.
pub(super) fn opendir(mount: &MountState, ino: INodeNo, reply: ReplyOpen) {
    let timer = mount.metrics.start(FuseOp::Opendir);
    match mount.path(ino) {
        Ok(path) => {
            let mark = mount.fs.change_mark();
            let is_plain = volume::directory(mount, ino.0).is_none();
            let whole = is_plain.then(|| mount.fs.list_cached(&path)).flatten();
            let (dir, caching) = match whole {
                Some(listing) => {
                    // On a writable mount new files must show at the next rewind, and with cluster
                    // locks also those of others. So the kernel caches no listing.
                    let may_cache = mount.read_only && mount.open.locks.is_none();
                    let (whole, caching) = InMemoryDir::open(
                        &mount.kernel.listings,
                        ino.0,
                        listing,
                        (path, mark),
                        may_cache,
                    );
                    (FuseDir::InMemory(whole), caching)
                }
                None => {
                    let cursor =
                        DirCursor::new(mount.fs.clone(), mount.attr_defaults.clone(), path);
                    let cursor = Box::new(tokio::sync::Mutex::new(cursor));
                    (FuseDir::Stream(cursor), ListingCaching::No)
                }
            };
            let fh = mount.open.dirs.insert(dir);
            timer.finish(FuseOutcome::Hit);
            reply.opened(FileHandle(fh), session::open_dir_flags(caching));
        }
        Err(errno) => timer.fail(reply, errno),
    }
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
