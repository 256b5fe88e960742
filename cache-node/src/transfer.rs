//! Sends a cached block to the node that owns it, for drains, renames and changes of the ring.

use std::num::NonZeroU32;
use std::time::{Duration, SystemTime};

use millpond_net::block_client::{BlockClient, PeerAddr, VerifiedData};
use millpond_proto::wire::frame::{BlockSource, NodeOp, NodeRequest, Retention, Tier};
use millpond_proto::{BlockId, ErrorKind, NodeId};
use millpond_store::Block;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::debug;

use crate::metrics::PutOutcome;
use crate::refusal::is_warming_up;
use crate::view::{CurrentView, Placement};

/// Longest time for handing over one block.
pub(crate) const PUT_TIMEOUT: Duration = Duration::from_secs(30);

/// Pauses before a block is offered again. Together they last longer than the cluster needs to notice a dead node and
/// to choose another owner.
const PAUSES: [Duration; 4] = [
    Duration::from_millis(200),
    Duration::from_secs(1),
    Duration::from_secs(3),
    Duration::from_secs(6),
];

/// Bytes per second that one block after the other reaches: it is read, offered, sent and written.
const RATE_OF_ONE_TRANSFER: u64 = 128 << 20;

/// Keeps transfers to a rate.
#[derive(Debug)]
pub(crate) struct Pace {
    bytes_per_second: u64,
    /// The time at which the next block may be sent.
    due: Mutex<Instant>,
}

impl Pace {
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self {
            bytes_per_second: bytes_per_second.max(1),
            due: Mutex::new(Instant::now()),
        }
    }

    /// Returns the number of blocks that move at the same time. They take memory from fills.
    pub(crate) fn parallel_blocks(&self) -> usize {
        (self.bytes_per_second / RATE_OF_ONE_TRANSFER).clamp(2, 64) as usize
    }

    /// Waits until a block of `bytes` may be sent.
    pub(crate) async fn wait(&self, bytes: usize) {
        let time = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        let start = {
            let mut due = self.due.lock();
            let start = (*due).max(Instant::now());
            *due = start + time;
            start
        };
        // A timer would add a millisecond to each small block.
        if start > Instant::now() {
            sleep_until(start).await;
        }
    }
}

/// Offers `block` to the node `to`, or else to the owner of `id`, and again after temporary
/// failures. `file` is the source and the size of its file, if they are known.
pub(crate) async fn send_block(
    view: &CurrentView,
    peers: &BlockClient,
    to: Option<NodeId>,
    id: BlockId,
    block: &Block,
    file: Option<(&BlockSource, u64)>,
) -> PutOutcome {
    loop {
        if let Some(outcome) = send_unless_scanning(view, peers, to, id, block, file).await {
            return outcome;
        }
    }
}

/// Does the same, but returns `None` after a while if the node is still scanning its disks.
pub(crate) async fn send_unless_scanning(
    view: &CurrentView,
    peers: &BlockClient,
    to: Option<NodeId>,
    id: BlockId,
    block: &Block,
    file: Option<(&BlockSource, u64)>,
) -> Option<PutOutcome> {
    let mut pauses = PAUSES.into_iter();
    loop {
        // Loaded for each attempt, because the block may have another owner after a failure.
        let outcome = Box::pin(offer(&view.load(), peers, to, id, block, file)).await?;
        match (outcome, pauses.next()) {
            (PutOutcome::Refused(kind), Some(pause)) if kind.is_transient() => sleep(pause).await,
            _ => return Some(outcome),
        }
    }
}

/// Offers a block once. Returns `None` after a while if the node is still scanning its disks.
async fn offer(
    placement: &Placement,
    peers: &BlockClient,
    to: Option<NodeId>,
    id: BlockId,
    block: &Block,
    file: Option<(&BlockSource, u64)>,
) -> Option<PutOutcome> {
    let Some(owner) = to
        .or_else(|| placement.ring().owner(&id))
        .and_then(|owner| placement.view().member(owner))
    else {
        return Some(PutOutcome::Refused(ErrorKind::Unavailable));
    };
    let peer = PeerAddr::from(owner);
    let end = id.index * placement.view().block_size.bytes() + block.len() as u64;
    let request = NodeRequest {
        len: block.len() as u32,
        // The owner accepts a short block only as the last one of its file.
        file_size: file.map_or(end, |(_, size)| size),
        source: file.map(|(source, _)| source.clone()),
        retention: retention_of(block),
        ..NodeRequest::new(NodeOp::Put, placement.epoch(), id)
    };
    let data = VerifiedData {
        bytes: block.data.clone(),
        checksums: block.checksums.to_vec(),
    };
    match peers
        .put(&peer, &request, &data, Instant::now() + PUT_TIMEOUT)
        .await
    {
        // A put first asks whether the node wants the block. The bytes are sent only if it does.
        Ok(Tier::None) => Some(PutOutcome::Full),
        Ok(_) => Some(PutOutcome::Kept),
        Err(error) if is_warming_up(&error) => None,
        Err(error) => {
            debug!(block = %id, owner = %owner.id, %error, "not handed over");
            Some(PutOutcome::Refused(error.kind()))
        }
    }
}

/// Returns the block's policy and remaining lifetime, which the new owner applies to it.
fn retention_of(block: &Block) -> Retention {
    let left = block.expires_at.map(|until| {
        let left = until.duration_since(SystemTime::now());
        let seconds = left.map_or(0, |left| left.as_secs());
        // A block that has just expired is sent with one second left and expires there.
        NonZeroU32::new(u32::try_from(seconds).unwrap_or(u32::MAX)).unwrap_or(NonZeroU32::MIN)
    });
    Retention {
        profile: block.policy.into(),
        seconds: left,
    }
}

#[cfg(test)]
mod tests {
    use futures::{StreamExt as _, stream};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn blocks_that_take_25_ms_each_move_at_any_default_rate() {
        for mib in [256, 512, 3072, 8192] {
            let pace = &Pace::new(mib << 20);
            let began = Instant::now();
            let send = |_| async move {
                pace.wait(4 << 20).await;
                sleep(Duration::from_millis(25)).await;
            };
            let blocks = stream::iter(0..mib);
            blocks
                .for_each_concurrent(pace.parallel_blocks(), send)
                .await;
            let took = began.elapsed().as_secs_f64();
            assert!((3.9..4.2).contains(&took), "{took} s at {mib} MiB/s");
        }
    }
}
