//! Decides when the store is asked about a path in place of a cache node that is late.
//!
//! The rules are those for [reads](crate::data::fetch): a node that has failed is left after one
//! short wait. One that is overloaded is left only within the budget, or when half of the deadline
//! has passed. It asks the store once for all clients, who would otherwise all do so when the
//! cluster can least afford it.

use std::pin::pin;
use std::time::Duration;

use millpond_net::block_client::{PeerAddr, Presence};
use millpond_net::cpu_shortage;
use millpond_proto::MountId;
use millpond_proto::wire::frame::NodeOp;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::cluster::peers::{Peers, ProbeAnswer};
use crate::cluster::silence::StallOutlook;
use crate::metadata::MetadataService;
use crate::metadata::owner::OwnerQuery;
use crate::metrics::Fallback;

/// Time that a node gets for a look-up.
const LOOK_UP_WAIT: Duration = Duration::from_secs(2);

/// The same for a page of a listing.
pub(super) const PAGE_WAIT: Duration = Duration::from_secs(4);

/// Pause between two checks of a late node.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The bytes as which a question counts in the budget. It saves up 32 questions.
const QUESTION_COST: u32 = 64 << 10;

impl MetadataService {
    /// Returns the answer of `owner`, which asks the first node of `question`. Returns that of
    /// `direct` if the node fails, or if it is late and `direct` is faster.
    pub(crate) async fn hedged<T, E>(
        &self,
        question: &OwnerQuery,
        owner: impl Future<Output = Option<T>>,
        direct: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let mut owner = pin!(owner);
        match self.unless_late(question, LOOK_UP_WAIT, &mut owner).await {
            Some(Some(answer)) => return Ok(answer),
            Some(None) => return direct.await,
            None => {}
        }
        let mut direct = pin!(direct);
        tokio::select! {
            answer = &mut direct => answer,
            answer = owner => match answer {
                Some(answer) => Ok(answer),
                None => direct.await,
            },
        }
    }

    /// Waits for `answer` from the first node of `question`. Returns `None` when the store may be
    /// asked in its place: after `wait` at the earliest, unless the node has failed.
    pub(super) async fn unless_late<T>(
        &self,
        question: &OwnerQuery,
        wait: Duration,
        mut answer: impl Future<Output = T> + Unpin,
    ) -> Option<T> {
        let (Some(peers), Some(peer)) = (&self.cluster.peers, question.peers.first()) else {
            return Some(answer.await);
        };
        let asked = Instant::now();
        if let Ok(answer) = timeout(CHECK_INTERVAL, &mut answer).await {
            return Some(answer);
        }
        // Boxed, because few questions get here.
        let leave = Box::pin(self.wait_to_leave(peers, peer, question.at.mount, asked, wait));
        tokio::select! {
            biased;
            answer = answer => return Some(answer),
            () = leave => {}
            () = sleep_until(asked + wait.max(self.cluster.inner_deadline() / 2)) => {}
        }
        self.cluster.metrics.count_fallback(Fallback::Slow);
        None
    }

    /// Returns when `peer`, which was `asked` about `mount` and has `wait` for that, may be left.
    async fn wait_to_leave(
        &self,
        peers: &Peers,
        peer: &PeerAddr,
        mount: MountId,
        asked: Instant,
        wait: Duration,
    ) {
        while asked.elapsed() + 2 * CHECK_INTERVAL < LOOK_UP_WAIT {
            cpu_shortage::observe();
            sleep(CHECK_INTERVAL).await;
        }
        let (request, wait_for_probe) = (self.node_request(NodeOp::Probe), peers.probe_wait(false));
        let (deadline, signs) = (
            asked + self.cluster.config.deadline,
            peers.client.signs_of_life(peer.id),
        );
        let mut probe = pin!(peers.probe(peer, &request, wait_for_probe, deadline));
        let mut pause = wait_for_probe;
        loop {
            let presence = match timeout(pause, &mut probe).await {
                Ok(ProbeAnswer::Failed) => Presence::Absent,
                Ok(_) => Presence::Responsive,
                Err(_) => peers.client.presence(peer.id, signs),
            };
            match presence {
                Presence::Responsive => break,
                Presence::Absent => return peers.suspect(peer.id),
                Presence::Stalled => match peers.record_stall(peer.id) {
                    StallOutlook::Passing if !self.try_spend(mount) => pause = CHECK_INTERVAL,
                    _ => return,
                },
            }
        }
        peers.record_response(peer.id);
        sleep_until(asked + wait).await;
        while peers.is_overloaded(peer.id) && !self.try_spend(mount) {
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Records that a node has answered a question, which adds to the budget.
    pub(super) fn count_answer(&self) {
        self.hedges.lock().earn(QUESTION_COST.into());
    }

    /// Reports whether the budget allows a question to the store of `mount`, and counts it if so.
    fn try_spend(&self, mount: MountId) -> bool {
        let limit = self.cluster.snapshot().hedge_limit(mount);
        self.hedges.lock().try_spend(QUESTION_COST, limit)
    }
}
