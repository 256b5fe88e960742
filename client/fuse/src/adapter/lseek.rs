//! The FUSE call `lseek`, for `SEEK_DATA` and `SEEK_HOLE`.

use std::sync::Arc;

use fuser::{Errno, FileHandle};
use millpond_client::{ClientError, FileRef};

use super::volume;
use crate::mount_state::{MountState, log_failure};
use crate::reply::ReplyLseek;

/// Answers with the next data or hole at or after `offset`.
pub(super) fn lseek(
    mount: &Arc<MountState>,
    fh: FileHandle,
    offset: i64,
    whence: i32,
    reply: ReplyLseek,
) {
    let Some(open) = mount.open.files.get(fh.0) else {
        return reply.error(Errno::EBADF);
    };
    let Ok(offset) = u64::try_from(offset) else {
        return reply.error(Errno::ENXIO);
    };
    if let Some(file) = volume::file_of(mount, open.ino)
        && matches!(whence, libc::SEEK_DATA | libc::SEEK_HOLE)
    {
        return mount.run(async move {
            match seek_in_volume(&file, offset, whence == libc::SEEK_HOLE).await {
                Ok(found) => send(found, reply),
                Err(error) => reply.error(log_failure("lseek", &error)),
            }
        });
    }
    // A stored object has no holes, except the one that begins at its end.
    let size = open.file.as_ref().map_or(0, |file| file.attr().size);
    let found = match (whence, open.draft()) {
        (libc::SEEK_DATA, Some(draft)) => draft.seek_data(offset),
        (libc::SEEK_HOLE, Some(draft)) => draft.seek_hole(offset),
        (libc::SEEK_DATA, None) => (offset < size).then_some(offset),
        (libc::SEEK_HOLE, None) => (offset < size).then_some(size),
        _ => return reply.error(Errno::EINVAL),
    };
    send(found, reply);
}

/// Asks the volume, which knows the holes of `file` once it has all that was written.
async fn seek_in_volume(
    file: &FileRef,
    offset: u64,
    to_hole: bool,
) -> Result<Option<u64>, ClientError> {
    if let Some(draft) = file.draft() {
        draft.flush().await?;
    }
    file.seek(offset, to_hole).await
}

fn send(found: Option<u64>, reply: ReplyLseek) {
    match found.and_then(|at| i64::try_from(at).ok()) {
        Some(at) => reply.offset(at),
        None => reply.error(Errno::ENXIO),
    }
}
