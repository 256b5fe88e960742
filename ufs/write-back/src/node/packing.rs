//! Collects the short shards of many writers, so that they are synced together.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::WriteBackNode;
use crate::failure::blocking;
use crate::shards::store::ShortShard;

/// Longest shard in a pack, and most shards of one.
const MAX_LEN: usize = 128 << 10;
const MAX_SHARDS: usize = 64;

/// Time for which a shard waits for others.
const LINGER: Duration = Duration::from_millis(8);

/// Number of shards that must have been under way at once, and the time for which that counts. For
/// fewer writers, waiting costs more than it saves.
const MANY: usize = 4;
const MANY_TIME: Duration = Duration::from_millis(50);

/// The short shards that are under way on a node.
#[derive(Debug, Default)]
pub(super) struct Packer(Mutex<Packing>);

#[derive(Debug, Default)]
struct Packing {
    under_way: usize,
    /// The last time at which there were many.
    many_at: Option<Instant>,
    /// The next pack, and the callers that wait for it.
    waiting: Vec<(ShortShard, oneshot::Sender<bool>)>,
}

/// Counts a shard as under way until it is dropped.
#[derive(Debug)]
pub(super) struct UnderWay<'a>(&'a Packer);

impl Packer {
    pub(super) fn enter(&self) -> UnderWay<'_> {
        let mut packing = self.0.lock();
        packing.under_way += 1;
        if packing.under_way >= MANY {
            packing.many_at = Some(Instant::now());
        }
        UnderWay(self)
    }
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        self.0.0.lock().under_way -= 1;
    }
}

impl WriteBackNode {
    /// Seals `short` in a pack if many arrive. Returns `false` if it needs a file of its own.
    pub(super) async fn put_in_pack(&self, short: ShortShard) -> bool {
        let (reply, answer) = oneshot::channel();
        let is_first = {
            let mut packing = self.packer.0.lock();
            let are_many = packing.many_at.is_some_and(|at| at.elapsed() < MANY_TIME);
            if !are_many || short.piece.len() > MAX_LEN || packing.waiting.len() >= MAX_SHARDS {
                return false;
            }
            packing.waiting.push((short, reply));
            packing.waiting.len() == 1
        };
        let (packer, shards) = (Arc::clone(&self.packer), Arc::clone(&self.shards));
        // It is a task, so that a caller who gives up takes no other shard with it.
        let write = async move {
            sleep(LINGER).await;
            let waiting = std::mem::take(&mut packer.0.lock().waiting);
            let (shorts, replies): (Vec<_>, Vec<_>) = waiting.into_iter().unzip();
            let is_sealed = blocking(move || Ok(shards.put_together(&shorts))).await;
            for reply in replies {
                let _ = reply.send(matches!(is_sealed, Ok(true)));
            }
        };
        if is_first {
            self.cluster.spawn(write).detach();
        }
        answer.await.unwrap_or(false)
    }
}
