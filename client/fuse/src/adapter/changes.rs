//! Runs requests that change something and are answered with success or an errno only.

use fuser::Errno;
use millpond_client::ClientError;
use tracing::Instrument;

use super::MountState;
use crate::callers::caller;
use crate::errno::log_failure;
use crate::metrics::FuseOp;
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
            Some(Ok(())) => reply.succeed().ok(),
            Some(Err(error)) => reply.error(log_failure(op, &error)),
            None => reply.error(Errno::EINTR),
        };
        caller::answer_when_done(tid, work, answer).await;
    };
    mount
        .tasks
        .run_to_end(request.instrument(tracing::debug_span!("change", op)));
}
