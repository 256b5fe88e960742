//! Requests that would change a read-only mount.

use fuser::Errno;

use super::MountState;
use crate::metrics::{FuseOp, FuseOutcome};
use crate::reply::{DeviceReply, Reply};

/// Counts the request and answers EROFS. The kernel refuses most changes of a read-only mount
/// itself, but not after somebody has remounted it writable.
pub(super) fn refuse(mount: &MountState, reply: Reply<impl DeviceReply>) {
    let timer = mount.metrics.start(FuseOp::Write);
    timer.finish(FuseOutcome::ReadOnly);
    reply.error(Errno::EROFS);
}
