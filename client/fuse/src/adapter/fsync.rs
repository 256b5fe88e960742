//! The FUSE calls `fsync` and `fsyncdir`.

use std::sync::Arc;

use fuser::{Errno, FileHandle, INodeNo};
use millpond_client::ClientError;

use super::changes::run_change;
use super::resolve::{self, Stored};
use super::{MountState, close, objects};
use crate::open_files::FuseFile;
use crate::reply::ReplyEmpty;

/// Uploads the file and has the store make it durable; for a directory, its names. Answers when
/// that is done.
pub(super) fn fsync(
    mount: &Arc<MountState>,
    ino: INodeNo,
    fh: Option<FileHandle>,
    reply: ReplyEmpty,
) {
    if mount.read_only || resolve::is_control(ino) {
        return reply.succeed().ok();
    }
    if fh.is_some_and(|fh| mount.files.is_lost(fh)) {
        return reply.error(Errno::EIO);
    }
    let open = fh.and_then(|fh| mount.files.get(fh.0));
    let task = Arc::clone(mount);
    run_change(mount, "fsync", reply, async move {
        make_durable(&task, ino.0, open.as_deref()).await
    });
}

/// Uploads what was written to the file `ino` through any handle, and has the store make the file
/// or directory durable. `open` is the caller's handle.
pub(super) async fn make_durable(
    mount: &MountState,
    ino: u64,
    open: Option<&FuseFile>,
) -> Result<(), ClientError> {
    let writer = open.and_then(|open| open.writer.as_ref());
    let ino = match (writer, resolve::stored(mount, ino)) {
        (None, Stored::Object(_)) => objects::successor(mount, ino).await.unwrap_or(ino),
        _ => ino,
    };
    let file = resolve::stored(mount, ino);
    // The upload comes first, because a store can only make durable what it has received.
    let draft = match writer {
        Some(writer) => Some(Arc::clone(writer.draft())),
        None => match &file {
            Stored::Object(object) => objects::draft(mount, *object),
            Stored::Volume(file) => file.draft(),
        },
    };
    if let Some(draft) = draft {
        // Without changes, no upload finds out that the path has no file to make durable.
        draft.check_name().await;
        close::update_inode(mount, ino, &draft, draft.flush()).await?;
    }
    match file {
        Stored::Object(object) => objects::sync(mount, object).await,
        Stored::Volume(file) => file.sync().await,
    }
}
