//! The FUSE call `statfs`: `df`.

use std::sync::Arc;

use fuser::INodeNo;
use millpond_client::Space;

use super::{MountState, resolve};
use crate::metrics::{FuseOp, FuseOutcome};
use crate::reply::ReplyStatfs;

/// The unit in which sizes are reported, in bytes.
const BLOCK_SIZE: u64 = 4096;

/// The longest file name in bytes.
const NAME_MAX: u32 = 255;

/// Reported for a store without a limit, or that does not tell it, so that no program refuses to
/// write.
const UNBOUNDED: Space = Space {
    bytes: 1 << 50,
    free: 1 << 50,
    files: 1 << 40,
    files_free: 1 << 40,
};

/// Answers with the quota of the mount if it has one, and else with the space of its store.
pub(super) fn statfs(mount: &Arc<MountState>, ino: INodeNo, reply: ReplyStatfs) {
    if !mount.quota.is_limited() {
        return statfs_of_store(mount, ino, reply);
    }
    let (task, timer) = (Arc::clone(mount), mount.metrics.start(FuseOp::Statfs));
    mount.tasks.run(async move {
        let space = task.quota.space().await;
        timer.finish(FuseOutcome::Miss);
        reply_space(space, reply);
    });
}

/// Answers with the space of the store that holds `ino`. On a read-only mount nothing is free, and
/// the size is the capacity of the cache, as the size of the stores is unknown.
fn statfs_of_store(mount: &Arc<MountState>, ino: INodeNo, reply: ReplyStatfs) {
    let timer = mount.metrics.start(FuseOp::Statfs);
    if mount.read_only || resolve::is_control(ino) {
        let capacity = mount.fs.statfs().capacity;
        timer.finish(FuseOutcome::Hit);
        let size = Space {
            bytes: capacity,
            ..Space::default()
        };
        return reply_space(size, reply);
    }
    let task = Arc::clone(mount);
    mount.tasks.run(async move {
        // The path only selects the store, so an outdated one serves too.
        let space = match task.path(ino) {
            Ok(path) => task.fs.space(&path).await.ok().flatten(),
            Err(_) => None,
        };
        timer.finish(FuseOutcome::Miss);
        reply_space(space.unwrap_or(UNBOUNDED), reply);
    });
}

/// Answers with `space`.
fn reply_space(space: Space, reply: ReplyStatfs) {
    let (blocks, free) = (space.bytes / BLOCK_SIZE, space.free / BLOCK_SIZE);
    let Space {
        files, files_free, ..
    } = space;
    let unit = BLOCK_SIZE as u32;
    (reply.succeed()).statfs(blocks, free, free, files, files_free, unit, NAME_MAX, unit);
}
