//! Runs requests that change something and are answered with success or an errno only.

use std::sync::Arc;

use fuser::Errno;
use millpond_client::ClientError;
use tracing::Instrument;

use super::read_only;
use crate::callers::caller;
use crate::metrics::FuseOp;
use crate::mount_state::{MountState, log_failure};
use crate::reply::ReplyEmpty;

/// Runs `work` to its end, also if the caller is killed, and answers with its result.
pub(super) fn run_change(
    mount: &MountState,
    op: &'static str,
    reply: ReplyEmpty,
    work: impl Future<Output = Result<(), ClientError>> + Send + 'static,
) {
    let (timer, tid) = (mount.metrics.start(FuseOp::Write), caller::current());
    let request = async move {
        let answer = |changed: Option<_>| match changed.map(|result| timer.count(result)) {
            Some(Ok(())) => reply.ok(),
            Some(Err(error)) => reply.error(log_failure(op, &error)),
            None => reply.error(Errno::EINTR),
        };
        caller::answer_when_done(tid, work, answer).await;
    };
    mount.run_to_end(request.instrument(tracing::debug_span!("change", op)));
}

/// Runs `call` on the directory entries `target`, like [`run_change`]. Answers at once if the mount
/// is read-only or `target` is an error.
pub(super) fn change_names<T: Send + 'static, F>(
    mount: &Arc<MountState>,
    reply: ReplyEmpty,
    op: &'static str,
    target: Result<T, Errno>,
    call: impl FnOnce(Arc<MountState>, T) -> F + Send + 'static,
) where
    F: Future<Output = Result<(), ClientError>> + Send,
{
    if mount.read_only {
        return read_only::refuse(mount, reply);
    }
    match target {
        Ok(target) => {
            let task = Arc::clone(mount);
            run_change(mount, op, reply, async move { call(task, target).await });
        }
        Err(errno) => mount.metrics.start(FuseOp::Write).fail(reply, errno),
    }
}
