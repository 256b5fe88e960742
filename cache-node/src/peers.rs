//! Reads blocks that other nodes hold.

mod search;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep};

use millpond_net::block_client::health::{CallKind, Caller};
use millpond_net::block_client::{BlockClient, PeerAddr};
use millpond_proto::backoff::jittered;
use millpond_proto::wire::frame::{NodeOp, NodeRequest};
use millpond_proto::wire::manage::Find;
use millpond_proto::{BlockId, ErrorKind, NodeId};
use millpond_store::Block;

use self::search::Search;
use crate::fill::{FillJob, Peek};
use crate::view::{CurrentView, is_joining};

/// Pause before a node that has too many requests is asked again.
const BUSY_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Reads blocks from the nodes of the present cluster view.
#[derive(Debug)]
pub struct PeerBlocks {
    client: BlockClient,
    view: Arc<CurrentView>,
    /// `None` if only the holders that a fill names are asked.
    search: Option<Search>,
}

impl PeerBlocks {
    /// Creates a reader that sends its requests through `client`.
    pub fn new(client: BlockClient, view: Arc<CurrentView>) -> Self {
        Self {
            client,
            view,
            search: None,
        }
    }

    /// Makes the reader of the node `me` search for blocks, in other zones too if it `crosses_zones`.
    #[must_use]
    pub fn with_search(mut self, me: NodeId, crosses_zones: bool) -> Self {
        self.search = Some(Search::new(me, crosses_zones));
        self
    }

    /// Waits for the `answer` of `peer` about `block`. Returns `None` if the store has to be read in
    /// its place, by its health or by the `deadline`.
    async fn wait_for<T>(
        &self,
        peer: &PeerAddr,
        block: BlockId,
        deadline: Instant,
        answer: impl Future<Output = T>,
    ) -> Option<T> {
        let now = Instant::now();
        let placement = self.view.load();
        let hands_over = placement.has_changed_lately(now.into_std())
            || (self.search.as_ref()).is_some_and(|it| it.awaits_blocks_from(peer.id));
        // The client that asks here has already given the present owner up. And a node that waits
        // for its share is known to stall for long.
        let may_have_only_copy = hands_over
            && placement.ring().owner(&block) != Some(peer.id)
            && !is_joining(placement.view(), peer.id);
        let kind = CallKind::Fill { may_have_only_copy };
        let watch = (self.client).watch_late(peer, kind, block, placement.epoch(), now..deadline);
        tokio::select! {
            biased;
            answer = answer => Some(answer),
            () = watch.wait_to_leave(&FillCaller) => None,
        }
    }
}

/// A fill that waits for another node. It has no budget: the store would bill for a whole block.
struct FillCaller;

impl Caller for FillCaller {
    fn is_awaited(&self) -> bool {
        true
    }

    fn is_urgent(&self) -> bool {
        false
    }

    fn try_spend(&self) -> bool {
        false
    }
}

#[async_trait]
impl Peek for PeerBlocks {
    async fn peek(
        &self,
        node: NodeId,
        job: &FillJob,
        deadline: std::time::Instant,
    ) -> Result<Block, ErrorKind> {
        let placement = self.view.load();
        let member = placement.view().member(node);
        let peer = PeerAddr::from(member.ok_or(ErrorKind::NotFound)?);
        let request = NodeRequest {
            len: job.block_len(),
            file_size: job.file_size,
            // A peek never makes the other node fill the block. Two nodes could otherwise wait for each other.
            ..NodeRequest::new(NodeOp::Peek, placement.epoch(), job.block)
        };
        let block = async {
            let response = loop {
                let answer = self.client.request(&peer, &request, deadline.into()).await;
                match answer.map_err(|error| error.kind()) {
                    Err(ErrorKind::Busy) => self.client.health(&peer).record_backlog(),
                    answer => break answer?,
                }
                sleep(jittered(BUSY_RETRY_DELAY, rand::random())).await;
            };
            // A longer answer is not worth receiving: only the whole block can be stored.
            if response.head.data_len != job.block_len() {
                return Err(ErrorKind::Internal);
            }
            let data = response.read_data().await.map_err(|error| error.kind())?;
            // Sealed pages come without checksums.
            let block = Block::verified(data.bytes.clone(), data.checksums);
            Ok(block.unwrap_or_else(|| Block::new(data.bytes)))
        };
        let block = self
            .wait_for(&peer, job.block, deadline.into(), block)
            .await;
        block.unwrap_or(Err(ErrorKind::Timeout))
    }

    async fn find(&self, block: BlockId, asked: &[NodeId], patience: Duration) -> Option<NodeId> {
        let (search, placement) = (self.search.as_ref()?, self.view.load());
        let (epoch, mut answers) = (placement.epoch(), FuturesUnordered::new());
        for member in search.candidates(&placement, &block) {
            if asked.contains(&member.id) {
                continue;
            }
            answers.push(async move {
                let peer = PeerAddr::from(member);
                let answer = self.client.call(&peer, Find { block, epoch }, patience);
                let (has_it, leftovers) = self
                    .wait_for(&peer, block, Instant::now() + patience, answer)
                    .await?
                    .ok()?;
                if let Some(leftovers) = leftovers {
                    search.record(member, epoch, leftovers);
                }
                has_it.then_some(member.id)
            });
        }
        while let Some(holder) = answers.next().await {
            if holder.is_some() {
                return holder;
            }
        }
        None
    }
}
