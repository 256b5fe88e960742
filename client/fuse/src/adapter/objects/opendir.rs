//! `opendir` on directories of objects.

use std::sync::Arc;

use fuser::{Errno, FileHandle, FopenFlags, INodeNo};
use futures::StreamExt as _;
use millpond_proto::ErrorKind;

use crate::adapter::MountState;
use crate::adapter::resolve::ObjectIno;
use crate::metrics::{FuseOp, FuseOutcome};
use crate::open_dirs::FuseDir;
use crate::open_dirs::in_memory_dir::InMemoryDir;
use crate::reply::ReplyOpen;

/// A first page with fewer entries is taken to be the whole listing.
const SMALL_PAGE: usize = 100;

/// Opens a directory.
pub(in crate::adapter) fn opendir(mount: &Arc<MountState>, dir: ObjectIno, reply: ReplyOpen) {
    let ino = INodeNo(dir.get());
    let timer = mount.metrics.start(FuseOp::Opendir);
    let path = match mount.path(ino) {
        Ok(path) => path,
        Err(errno) => return timer.fail(reply, errno),
    };
    if !mount.fs.metadata().is_presumed(&path) {
        let (fh, flags) = open_known(mount, ino, path);
        timer.finish(FuseOutcome::Hit);
        return reply.succeed().opened(fh, flags);
    }
    // Programs take a missing directory for an empty one once it is open.
    let task = Arc::clone(mount);
    mount.tasks.run(async move {
        match confirm(&task, &path).await {
            Err(errno) => timer.fail(reply, errno),
            Ok(()) => {
                let (fh, flags) = open_known(&task, ino, path);
                timer.finish(FuseOutcome::Miss);
                reply.succeed().opened(fh, flags);
            }
        }
    });
}

/// Fails if the presumed directory `path` was removed or replaced. Its listing comes first: that is
/// needed next anyway, and one entry proves the directory. So a small directory costs one request.
async fn confirm(mount: &MountState, path: &str) -> Result<(), Errno> {
    let mut pages = mount.fs.pages(path);
    match pages.next().await {
        Some(Ok(page)) => {
            if page.entries().len() < SMALL_PAGE {
                // Only a listing whose end was seen stays in memory.
                pages.next().await;
            }
            return Ok(());
        }
        // The store fails. The program's own listing reports that.
        Some(Err(error)) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Invalid) => {
            return Ok(());
        }
        Some(Err(_)) | None => {}
    }
    match mount.fs.look_up(path).await.map(|found| found.attr) {
        Ok(None) => Err(Errno::ENOENT),
        // The kernel then looks the name up again, and opens the file that has taken it.
        Ok(Some(attr)) if !attr.is_dir() => Err(Errno::ESTALE),
        Ok(Some(_)) | Err(_) => Ok(()),
    }
}

/// Returns a handle of the directory `ino` at `path`. If its whole listing is in memory, the handle
/// reads that and the kernel may cache it. Otherwise the listing streams from the store.
fn open_known(mount: &MountState, ino: INodeNo, path: String) -> (FileHandle, FopenFlags) {
    let mark = mount.fs.metadata().change_mark();
    let Some(listing) = mount.fs.list_cached(&path) else {
        return (mount.dirs.add_stream(path), FopenFlags::empty());
    };
    // On a writable mount new files must show at the next rewind, and with cluster locks also those
    // of others. So the kernel caches no listing.
    let may_cache = mount.read_only && !mount.lock_policy.scope().is_everywhere();
    let listings = mount.kernel.listings();
    let (whole, caching) = InMemoryDir::open(listings, ino.0, listing, (path, mark), may_cache);
    (
        mount.dirs.add(FuseDir::InMemory(whole)),
        caching.open_flags(),
    )
}
