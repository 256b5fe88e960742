//! Reads blocks that other nodes hold.

mod search;

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use millpond_net::block_client::{self, BlockClient, LONGEST_STALL, PeerAddr, SignsOfLife};
use millpond_proto::wire::frame::{NodeOp, NodeRequest, Tier};
use millpond_proto::wire::manage::{CacheCall, Presence};
use millpond_proto::{BlockId, Epoch, ErrorKind, NodeId};
use millpond_store::Block;

use self::search::{Leftovers, Search};
use crate::fill::{FillJob, Peek};
use crate::view::CurrentView;

/// Longest time that a node which was asked for a block may send nothing at all. As long as it sends anything, it is
/// waited for: the store would bill for the block.
const MAX_SILENCE: Duration = Duration::from_millis(500);

/// The same for a node that has exceeded that time, and sent nothing since.
// When a node hangs, its readers turn to the others, which ask it for each of its blocks.
const SUSPECT_SILENCE: Duration = Duration::from_millis(20);

/// Time after which such a node gets [`MAX_SILENCE`] again, since a distant one never answers in less.
const SUSPICION: Duration = Duration::from_secs(10);

/// Reads blocks from the nodes of the present cluster view.
#[derive(Debug)]
pub struct PeerBlocks {
    client: BlockClient,
    view: Arc<CurrentView>,
    suspects: Mutex<Suspects>,
    /// `None` if only the holders that a fill names are asked.
    search: Option<Search>,
}

impl PeerBlocks {
    /// Creates a reader that sends its requests through `client`.
    pub fn new(client: BlockClient, view: Arc<CurrentView>) -> Self {
        Self {
            client,
            view,
            suspects: Mutex::default(),
            search: None,
        }
    }

    /// Makes the reader of the node `me` search for blocks, in other zones too if it `crosses_zones`.
    #[must_use]
    pub fn with_search(mut self, me: NodeId, crosses_zones: bool) -> Self {
        self.search = Some(Search::new(me, crosses_zones));
        self
    }

    /// Waits for the `answer` of `peer` about `block`. Returns `None` if it is silent for too long.
    ///
    /// A former owner is also waited for while it is stalled, since it may have the only copy. The present owner is
    /// not: the client that asks here has already given it up.
    async fn wait_for<T>(
        &self,
        peer: &PeerAddr,
        block: &BlockId,
        answer: impl Future<Output = T>,
    ) -> Option<T> {
        let mut answer = pin!(answer);
        let knocking = async {
            match timeout(MAX_SILENCE / 4, &mut answer).await {
                Ok(answer) => answer,
                Err(_) => self.client.knock_during(peer, answer).await,
            }
        };
        let is_stalled_holder = |signs| {
            let placement = self.view.load();
            let hands_over = placement.has_changed_lately(Instant::now().into_std())
                || (self.search.as_ref()).is_some_and(|it| it.awaits_blocks_from(peer.id));
            hands_over
                && placement.ring().owner(block) != Some(peer.id)
                && self.client.presence(peer.id, signs) == block_client::Presence::Stalled
        };
        let signs = || self.client.signs_of_life(peer.id);
        Suspects::unless_silent(&self.suspects, peer.id, signs, is_stalled_holder, knocking).await
    }

    /// Asks a node whether it has `block`, and for which owners it has blocks in `epoch`. One that
    /// `is_earlier` is of a release that knows only the first question.
    async fn ask(
        &self,
        peer: &PeerAddr,
        is_earlier: bool,
        block: BlockId,
        epoch: Epoch,
        patience: Duration,
    ) -> (bool, Option<Leftovers>) {
        if !is_earlier {
            let call = CacheCall::Find { block, epoch };
            match self
                .client
                .manage::<(bool, Option<_>)>(peer, call, patience)
                .await
            {
                Ok((has_it, owners)) => return (has_it, owners.map(Leftovers::For)),
                Err(error) if error.kind() == ErrorKind::Invalid => {}
                Err(_) => return (false, None),
            }
        }
        let call = CacheCall::Locate(vec![block]);
        let found = self
            .client
            .manage::<Vec<Presence>>(peer, call, patience)
            .await;
        let has_it = found.is_ok_and(|found| found.iter().any(|it| it.tier != Tier::None));
        (has_it, Some(Leftovers::Untold))
    }
}

/// The nodes that have exceeded [`MAX_SILENCE`]: when, and all that they had sent by then.
#[derive(Debug, Default)]
struct Suspects<Signs = SignsOfLife>(HashMap<NodeId, (Instant, Signs)>);

impl<Signs: PartialEq + Copy> Suspects<Signs> {
    /// Returns the time for which `node`, which has sent `signs` so far, may be silent.
    fn patience(&mut self, node: NodeId, signs: Signs, now: Instant) -> Duration {
        self.0.retain(|_, (since, _)| now < *since + SUSPICION);
        match self.0.get(&node) {
            Some((_, then)) if *then == signs => SUSPECT_SILENCE,
            _ => MAX_SILENCE,
        }
    }

    /// Waits for `answer` of `node`. Returns `None` once the result of `signs` has stayed the same for too long:
    /// for [`LONGEST_STALL`] if it `is_worth_waiting_for`.
    async fn unless_silent<T>(
        suspects: &Mutex<Self>,
        node: NodeId,
        signs: impl Fn() -> Signs,
        is_worth_waiting_for: impl Fn(Signs) -> bool,
        answer: impl Future<Output = T>,
    ) -> Option<T> {
        let mut answer = pin!(answer);
        let (mut seen, mut since) = (signs(), Instant::now());
        loop {
            let patience = suspects.lock().patience(node, seen, since);
            if let Ok(answer) = timeout(patience / 4, &mut answer).await {
                return Some(answer);
            }
            let now = Instant::now();
            if signs() != seen {
                (seen, since) = (signs(), now);
            } else if now >= since + patience {
                if patience == MAX_SILENCE {
                    if now < since + LONGEST_STALL && is_worth_waiting_for(seen) {
                        continue;
                    }
                    suspects.lock().0.insert(node, (now, seen));
                }
                return None;
            }
        }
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
            let answer = self.client.request(&peer, &request, deadline.into());
            let response = answer.await.map_err(|error| error.kind())?;
            // A longer answer is not worth receiving: only the whole block can be stored.
            if response.head.data_len != job.block_len() {
                return Err(ErrorKind::Internal);
            }
            let data = response.read_data().await.map_err(|error| error.kind())?;
            Block::verified(data.bytes, data.checksums).ok_or(ErrorKind::Internal)
        };
        let block = self.wait_for(&peer, &job.block, block).await;
        block.unwrap_or(Err(ErrorKind::Timeout))
    }

    async fn find(&self, block: BlockId, asked: &[NodeId], patience: Duration) -> Option<NodeId> {
        let (search, placement) = (self.search.as_ref()?, self.view.load());
        let (epoch, mut answers) = (placement.epoch(), FuturesUnordered::new());
        for (member, is_earlier) in search.candidates(&placement, &block) {
            if asked.contains(&member.id) {
                continue;
            }
            answers.push(async move {
                let peer = PeerAddr::from(member);
                let answer = self.ask(&peer, is_earlier, block, epoch, patience);
                let (has_it, leftovers) = self.wait_for(&peer, &block, answer).await?;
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

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::sleep;

    use super::*;

    const NODE: NodeId = NodeId(1);
    const FORMER_OWNER: NodeId = NodeId(3);

    #[tokio::test(start_paused = true)]
    async fn a_slow_node_that_sends_anything_is_waited_for() {
        let (suspects, start) = (Mutex::<Suspects<u128>>::default(), Instant::now());
        let signs = || start.elapsed().as_millis() / 300;
        let answer = sleep(MAX_SILENCE * 8);
        assert!(
            Suspects::unless_silent(&suspects, NODE, signs, |_| false, answer)
                .await
                .is_some()
        );
    }

    #[tokio::test(start_paused = true)]
    async fn only_one_fill_waits_long_for_a_hanging_node() {
        let suspects = Mutex::<Suspects<u32>>::default();
        let wait = async |node, signs| {
            let start = Instant::now();
            Suspects::unless_silent(
                &suspects,
                node,
                || signs,
                |_| node == FORMER_OWNER,
                pending::<()>(),
            )
            .await;
            start.elapsed()
        };
        assert_eq!(wait(NODE, 0).await, MAX_SILENCE);
        assert_eq!(wait(NODE, 0).await, SUSPECT_SILENCE);
        assert_eq!(wait(NodeId(2), 0).await, MAX_SILENCE);
        assert_eq!(wait(FORMER_OWNER, 0).await, LONGEST_STALL);
        assert_eq!(wait(FORMER_OWNER, 0).await, SUSPECT_SILENCE);
        sleep(SUSPICION).await;
        assert_eq!(wait(NODE, 0).await, MAX_SILENCE);
        // It has sent something in between.
        assert_eq!(wait(NODE, 1).await, MAX_SILENCE);
    }
}
