//! Reads that bypass the page cache.
//!
//! The kernel ends a cached read at the size that it shows, and asks for the attributes again when a
//! program reads beyond that. So the program finds what another client has appended. For direct
//! reads it does neither, and the mount does both.

use std::sync::Arc;

use fuser::{FileHandle, INodeNo};

use super::getattr::open_attributes;
use super::resolve::{self, Stored};
use super::{MountState, objects, read, volume};
use crate::inode::Event;
use crate::kernel_cache::page_cache::ReadKind;
use crate::metrics::{FuseOp, FuseOutcome};
use crate::reply::ReplyData;

/// Answers a direct read.
pub(super) fn read(
    mount: &Arc<MountState>,
    (ino, fh): (INodeNo, FileHandle),
    offset: u64,
    size: u32,
    kind: ReadKind,
    reply: ReplyData,
) {
    let read_up_to = move |mount: &Arc<MountState>, end: u64, reply| {
        let size = (end - offset).min(size.into()) as u32;
        read::read(mount, (ino, fh), offset, size, kind, reply);
    };
    let known = match open_attributes(mount, ino.0) {
        (Some(known), false) if !mount.files.is_lost(fh) => known,
        _ => return read_up_to(mount, u64::MAX, reply),
    };
    if offset < known.size {
        return read_up_to(mount, known.size, reply);
    }
    let (task, timer) = (Arc::clone(mount), mount.metrics.start(FuseOp::Getattr));
    mount.tasks.run(async move {
        let end = match resolve::stored(&task, ino.0) {
            Stored::Object(object) => objects::refreshed_size(&task, object, known).await,
            Stored::Volume(file) => {
                Box::pin(volume::refreshed_size(&task, ino.0, &file, known)).await
            }
        };
        timer.finish(FuseOutcome::Hit);
        if end <= offset {
            return reply.data(&[]);
        }
        // `tail` takes a size below its position for a truncation.
        task.kernel.report(ino.0, Event::AttributesChanged);
        read_up_to(&task, end, reply);
    });
}
