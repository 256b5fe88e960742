//! The FUSE calls `setlk` and `getlk`.

use std::sync::Arc;

use fuser::{Errno, FileHandle, INodeNo, LockType, ReplyLock};
use millpond_proto::{LockKind, LockRange};
use tracing::Instrument;

use super::kept_file::{self, KeptFile};
use crate::adapter::MountState;
use crate::callers::caller;
use crate::locks::{Families, Keeper, LockChange};
use crate::metrics::FuseOp;
use crate::reply::ReplyEmpty;

/// A request to take, release or test a lock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LockRequest {
    pub(crate) ino: INodeNo,
    pub(crate) fh: FileHandle,
    /// The kernel's number of the owner: a process for `fcntl`, an open file for `flock`.
    pub(crate) owner: u64,
    /// The first and the last byte.
    pub(crate) bytes: (u64, u64),
    pub(crate) kind: LockType,
    /// The process that wants the lock, or 0 for a test.
    pub(crate) pid: u32,
    /// The thread that waits for the answer.
    pub(crate) tid: u32,
}

impl LockRequest {
    /// Returns what is asked for, as if by `fcntl`.
    fn change(self) -> Result<LockChange, Errno> {
        Ok(LockChange {
            owner: self.owner,
            fh: self.fh.0,
            pid: self.pid,
            families: Families::FCNTL,
            range: LockRange::new(self.bytes.0, self.bytes.1).ok_or(Errno::EINVAL)?,
            kind: match self.kind {
                LockType::Read => Some(LockKind::Shared),
                LockType::Write => Some(LockKind::Exclusive),
                LockType::Unlock => None,
            },
        })
    }
}

/// Answers with a lock that conflicts with the wanted one, or with `F_UNLCK` if there is none.
pub(in crate::adapter) fn getlk(mount: &Arc<MountState>, request: LockRequest, reply: ReplyLock) {
    let timer = mount.metrics.start(FuseOp::Other);
    let task = Arc::clone(mount);
    let answer = async move {
        let found = Box::pin(async {
            let keeper = kept_file::keeper(&task, request.ino, request.fh);
            let file = KeptFile::open(&task, request.fh, keeper)?;
            file.test(request.change()?).await
        });
        match timer.count(found.await) {
            Ok(Some(lock)) => {
                let kind = match lock.kind {
                    LockKind::Shared => LockType::Read,
                    LockKind::Exclusive => LockType::Write,
                };
                reply.locked(lock.range.first, lock.range.last, kind, lock.pid);
            }
            Ok(None) => reply.locked(request.bytes.0, request.bytes.1, LockType::Unlock, 0),
            Err(errno) => reply.error(errno),
        }
    };
    mount
        .tasks
        .spawn(answer.instrument(tracing::debug_span!("test lock", ino = request.ino.0)));
}

/// Takes or releases a lock. With `waits`, waits for conflicting locks to be released.
pub(in crate::adapter) fn setlk(
    mount: &Arc<MountState>,
    request: LockRequest,
    waits: bool,
    reply: ReplyEmpty,
) {
    let timer = mount.metrics.start(FuseOp::Other);
    let keeper = kept_file::keeper(mount, request.ino, request.fh);
    // The coordinators carry out calls in order, so closing the file undoes a dropped request. A
    // commit to a volume that is dropped could overtake a later one.
    let may_be_dropped = matches!(keeper, Keeper::Coordinators(_));
    let task = Arc::clone(mount);
    let answer = async move {
        let changed = Box::pin(async {
            let file = KeptFile::open(&task, request.fh, keeper)?;
            let mut change = request.change()?;
            // Only `fcntl` locks a part of a file.
            if change.range == LockRange::WHOLE {
                let seen = caller::lock_family(request.tid).await;
                change.families = seen.map_or(Families::Both, Families::One);
            }
            file.collect_mapped_writes(request.owner, request.tid).await;
            match change.kind {
                Some(_) => Box::pin(file.lock(change, waits.then_some(request.tid))).await,
                None => Box::pin(file.unlock(change)).await,
            }
        });
        match timer.count(changed.await) {
            Ok(()) => reply.succeed().ok(),
            Err(errno) => reply.error(errno),
        }
    };
    let answer = answer.instrument(tracing::debug_span!("lock", ino = request.ino.0));
    match may_be_dropped {
        true => mount.tasks.spawn(answer),
        false => mount.tasks.run_to_end(answer),
    }
}
