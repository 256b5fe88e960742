//! The FUSE call `setattr`: `chmod`, `chown`, `utimens` and `truncate`.

use std::sync::Arc;
use std::time::{Instant, SystemTime};

use fuser::{Errno, FileHandle, INodeNo, TimeOrNow};
use millpond_client::AttributeChange;
use tracing::Instrument;

use super::resolve::{self, Stored};
use super::{MountState, objects, read_only, volume};
use crate::callers::caller::{self, CallingUser};
use crate::inode::Event;
use crate::metrics::FuseOp;
use crate::reply::ReplyAttr;

/// The attributes to change.
#[derive(Debug)]
pub(super) struct SetattrRequest {
    /// The new size, for `truncate`.
    pub(super) size: Option<u64>,
    /// True if the file loses its set-user-ID and set-group-ID bits.
    pub(super) clears_setid_bits: bool,
    /// True if the caller has asked for the present time, and named none.
    pub(super) is_touch: bool,
    /// Mode, owner and times to set.
    pub(super) attributes: AttributeChange,
}

/// Returns the time to set.
pub(super) fn requested_time(time: TimeOrNow) -> SystemTime {
    match time {
        TimeOrNow::SpecificTime(time) => time,
        TimeOrNow::Now => SystemTime::now(),
    }
}

/// Changes attributes and answers with the new ones.
pub(super) fn setattr(
    mount: &Arc<MountState>,
    ino: INodeNo,
    fh: Option<FileHandle>,
    wanted: SetattrRequest,
    reply: ReplyAttr,
) {
    let Some(file) = resolve::inode(mount, ino).into_stored() else {
        return reply.error(Errno::EPERM);
    };
    if mount.read_only {
        return read_only::refuse(mount, reply);
    }
    let timer = mount.metrics.start(FuseOp::Write);
    let (task, tid, user) = (Arc::clone(mount), caller::current(), CallingUser::current());
    let truncates = wanted.size.is_some();
    if truncates {
        mount.kernel.report(ino.0, Event::TruncationAsked { tid });
    }
    let request = async move {
        let answer = |changed: Option<_>| {
            if truncates {
                task.kernel.report(ino.0, Event::Truncated);
            }
            match changed.map(|result| timer.count(result)) {
                Some(Ok((attr, valid))) => reply.succeed().attr(&task.kernel.ttl(valid), &attr),
                Some(Err(errno)) => reply.error(errno),
                None => reply.error(Errno::EINTR),
            }
            if truncates {
                task.kernel
                    .report(ino.0, Event::TruncationAnswered(Instant::now()));
            }
        };
        let work = async {
            match file {
                Stored::Object(object) => {
                    Box::pin(objects::set_attributes(&task, object, fh, wanted, user)).await
                }
                Stored::Volume(file) => {
                    let by = (ino.0, fh, tid);
                    let change = (wanted.size, wanted.attributes);
                    let clears = wanted.clears_setid_bits;
                    Box::pin(volume::set_attributes(&task, by, &file, change, clears)).await
                }
            }
        };
        caller::answer_when_done(tid, work, answer).await;
    };
    mount
        .tasks
        .run_to_end(request.instrument(tracing::debug_span!("setattr", ino = ino.0)));
}
