//! The FUSE call `fallocate`.

use std::ops::Range;
use std::sync::Arc;

use fuser::{Errno, FallocateFlags, FileHandle};

use super::changes::run_change;
use super::{MountState, objects, setid_bits};
use crate::reply::ReplyEmpty;

/// Allocates space, punches a hole or writes zeros. Refuses the modes that move data with
/// EOPNOTSUPP.
pub(super) fn fallocate(
    mount: &Arc<MountState>,
    fh: FileHandle,
    range: Range<u64>,
    (mode, keeps_setid_bits): (FallocateFlags, bool),
    reply: ReplyEmpty,
) {
    let open = mount.files.get(fh.0);
    let written = open.and_then(|open| Some((open.ino, Arc::clone(open.writer.as_ref()?.draft()))));
    let Some((ino, draft)) = written else {
        return reply.error(Errno::EBADF);
    };
    let keeps_size = mode.contains(FallocateFlags::FALLOC_FL_KEEP_SIZE);
    let zeros = match mode.bits() & !libc::FALLOC_FL_KEEP_SIZE {
        0 => false,
        libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_ZERO_RANGE => true,
        _ => return reply.error(Errno::EOPNOTSUPP),
    };
    let task = Arc::clone(mount);
    let work = async move {
        objects::take_appends(&task, ino, &draft).await;
        if !keeps_size {
            let admitted = task.quota.admit(&draft, range.end).await;
            admitted.inspect_err(|_| draft.note_failed_resize())?;
        }
        match zeros {
            false if keeps_size => draft.allocate(range, false).await?,
            false => draft
                .allocate(range, true)
                .await
                .inspect_err(|_| draft.note_failed_resize())?,
            true => {
                if !keeps_size {
                    draft.extend(range.end).await?;
                }
                draft.punch(range).await?;
            }
        }
        match keeps_setid_bits {
            true => Ok(()),
            false => setid_bits::clear(&task, ino, &draft).await,
        }
    };
    run_change(mount, "fallocate", reply, work);
}
