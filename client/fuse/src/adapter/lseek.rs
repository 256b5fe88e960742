//! The FUSE call `lseek`, for `SEEK_DATA` and `SEEK_HOLE`.

use fuser::{Errno, FileHandle, Whence};
use millpond_client::{ClientError, FileRef};

use super::MountState;
use super::resolve::{self, Stored};
use crate::errno::log_failure;
use crate::open_files::FuseFile;
use crate::reply::ReplyLseek;

/// Answers with the next data or hole at or after `offset`.
pub(super) fn lseek(
    mount: &MountState,
    fh: FileHandle,
    offset: u64,
    whence: Whence,
    reply: ReplyLseek,
) {
    let Some(open) = mount.files.get(fh.0) else {
        return reply.error(Errno::EBADF);
    };
    let to_hole = whence == Whence::Hole;
    match resolve::stored(mount, open.ino) {
        Stored::Object(_) => send(seek_in_object(&open, offset, to_hole), reply),
        Stored::Volume(file) => mount.tasks.run(async move {
            match seek_in_volume(&file, offset, to_hole).await {
                Ok(found) => send(found, reply),
                Err(error) => reply.error(log_failure("lseek", &error)),
            }
        }),
    }
}

/// Asks the draft of `open`. A stored object has no holes, except the one that begins at its end.
fn seek_in_object(open: &FuseFile, offset: u64, to_hole: bool) -> Option<u64> {
    let size = open.file.as_ref().map_or(0, |file| file.attr().size);
    match open.draft() {
        Some(draft) if to_hole => draft.seek_hole(offset),
        Some(draft) => draft.seek_data(offset),
        None => (offset < size).then_some(if to_hole { size } else { offset }),
    }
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
    match found {
        Some(at) => reply.succeed().offset(at),
        None => reply.error(Errno::ENXIO),
    }
}
