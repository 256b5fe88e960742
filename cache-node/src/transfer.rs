//! Sends a cached block to the node that owns it, for drains and renames.

use std::num::NonZeroU32;
use std::time::{Duration, SystemTime};

use millpond_net::block_client::{BlockClient, PeerAddr, VerifiedData};
use millpond_proto::wire::frame::{BlockSource, NodeOp, NodeRequest, Retention, Tier};
use millpond_proto::{BlockId, ErrorKind};
use millpond_store::Block;
use tokio::time::{Instant, sleep};
use tracing::debug;

use crate::metrics::PutOutcome;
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

/// Offers `block` to the owner of `id`, and again after temporary failures. `file` is the source
/// and the size of its file, if they are known.
pub(crate) async fn send_block(
    view: &CurrentView,
    peers: &BlockClient,
    id: BlockId,
    block: &Block,
    file: Option<(&BlockSource, u64)>,
) -> PutOutcome {
    let mut pauses = PAUSES.into_iter();
    loop {
        // Loaded for each attempt, because the block may have another owner after a failure.
        let outcome = Box::pin(offer(&view.load(), peers, id, block, file)).await;
        match (outcome, pauses.next()) {
            (PutOutcome::Refused(kind), Some(pause)) if kind.is_transient() => sleep(pause).await,
            _ => return outcome,
        }
    }
}

/// Offers a block once.
async fn offer(
    placement: &Placement,
    peers: &BlockClient,
    id: BlockId,
    block: &Block,
    file: Option<(&BlockSource, u64)>,
) -> PutOutcome {
    let Some(owner) = placement
        .ring()
        .owner(&id)
        .and_then(|owner| placement.view().member(owner))
    else {
        return PutOutcome::Refused(ErrorKind::Unavailable);
    };
    let peer = PeerAddr {
        id: owner.id,
        addr: owner.addr.clone(),
    };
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
        Ok(Tier::None) => PutOutcome::Full,
        Ok(_) => PutOutcome::Kept,
        Err(error) => {
            debug!(block = %id, owner = %owner.id, %error, "not handed over");
            PutOutcome::Refused(error.kind())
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
