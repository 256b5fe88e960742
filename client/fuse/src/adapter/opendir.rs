//! The FUSE calls `opendir` and `releasedir`.

use std::sync::Arc;

use fuser::{Errno, FileHandle, FopenFlags, INodeNo};

use super::volume;
use crate::kernel_cache::kernel_listings::ListingCaching;
use crate::metrics::{FuseOp, FuseOutcome};
use crate::mount_state::MountState;
use crate::mounting::session;
use crate::open_files::FuseDir;
use crate::open_files::dir_cursor::DirCursor;
use crate::open_files::in_memory_dir::InMemoryDir;
use crate::reply::{ReplyEmpty, ReplyOpen};

/// Opens a directory.
pub(super) fn opendir(mount: &Arc<MountState>, ino: INodeNo, reply: ReplyOpen) {
    let timer = mount.metrics.start(FuseOp::Opendir);
    let path = match mount.path(ino) {
        Ok(path) => path,
        Err(errno) => return timer.fail(reply, errno),
    };
    if !mount.fs.is_presumed(&path) {
        let (fh, flags) = open_known(mount, ino, path);
        timer.finish(FuseOutcome::Hit);
        return reply.opened(fh, flags);
    }
    // Programs take a missing directory for an empty one once it is open.
    let task = Arc::clone(mount);
    mount.run(async move {
        match task.fs.look_up(&path).await.map(|found| found.attr) {
            Ok(None) => timer.fail(reply, Errno::ENOENT),
            // The kernel then looks the name up again, and opens the file that has taken it.
            Ok(Some(attr)) if !attr.is_dir() => timer.fail(reply, Errno::ESTALE),
            // If the store fails, the listing reports that.
            Ok(Some(_)) | Err(_) => {
                let (fh, flags) = open_known(&task, ino, path);
                timer.finish(FuseOutcome::Miss);
                reply.opened(fh, flags);
            }
        }
    });
}

/// Returns a handle of the directory `ino` at `path`. If its whole listing is in memory, the handle
/// reads that and the kernel may cache it. Otherwise the listing streams from the store.
fn open_known(mount: &MountState, ino: INodeNo, path: String) -> (FileHandle, FopenFlags) {
    let mark = mount.fs.change_mark();
    let is_plain = volume::directory(mount, ino.0).is_none();
    let whole = is_plain.then(|| mount.fs.list_cached(&path)).flatten();
    let (dir, caching) = match whole {
        Some(listing) => {
            // On a writable mount new files must show at the next rewind, and with cluster
            // locks also those of others. So the kernel caches no listing.
            let may_cache = mount.read_only && mount.open.locks.is_none();
            let listings = &mount.kernel.listings;
            let (whole, caching) =
                InMemoryDir::open(listings, ino.0, listing, (path, mark), may_cache);
            (FuseDir::InMemory(whole), caching)
        }
        None => {
            let cursor = DirCursor::new(mount.fs.clone(), mount.attr_defaults.clone(), path);
            let cursor = Box::new(tokio::sync::Mutex::new(cursor));
            (FuseDir::Stream(cursor), ListingCaching::No)
        }
    };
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
