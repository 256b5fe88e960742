//! The FUSE call `create`: makes a file and opens it for writing.

use std::sync::Arc;

use fuser::{Errno, INodeNo, OpenFlags};
use millpond_client::Attributes;
use tracing::Instrument;

use super::attempt::Attempt;
use super::resolve::{self, Stored};
use super::{MountState, objects, open, volume};
use crate::callers::caller;
use crate::metrics::{FuseOp, FuseOutcome};
use crate::reply::ReplyCreate;
use crate::session;

/// Answers a `create` with the new file and an open handle on it.
pub(super) fn create(
    mount: &Arc<MountState>,
    (parent, name): (INodeNo, String),
    attributes: Attributes,
    how: (OpenFlags, bool),
    reply: ReplyCreate,
) {
    let Some(dir) = resolve::parent_of(mount, parent, &name).into_stored() else {
        return reply.error(Errno::EACCES);
    };
    let timer = mount.metrics.start(FuseOp::Open);
    let (task, attempt) = (Arc::clone(mount), Attempt::opening(mount));
    let (pid, flags) = (caller::current(), how.0);
    let mode = attributes.mode;
    let request = async move {
        let created = match dir {
            Stored::Object(dir) => {
                objects::create(&task, dir, &name, attributes, how, attempt).await
            }
            Stored::Volume(dir) => {
                let new = (parent.0, &dir, &*name);
                Box::pin(volume::create(&task, new, attributes, how, attempt)).await
            }
        };
        match created {
            Ok((entry, valid, mut opened)) => {
                open::note_opener(&task, &mut opened, (flags, pid));
                opened.writer_processes.created_mode = mode;
                timer.finish(FuseOutcome::Miss);
                let is_direct = open::choose_for_draft(&task, &opened, flags, None);
                let fh = task.files.add(opened, attempt.0, None);
                let flags = session::open_flags(false, true) | session::direct_flag(is_direct);
                reply
                    .succeed()
                    .created(&valid, &entry.attr, entry.generation, fh, flags);
            }
            Err(errno) => timer.fail(reply, errno),
        }
    };
    mount
        .tasks
        .run(request.instrument(tracing::debug_span!("create")));
}
