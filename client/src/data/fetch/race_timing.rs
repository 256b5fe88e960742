//! Divides the duration of a race among the hops that caused it.

use millpond_proto::NodeId;
use millpond_proto::wire::frame::Tier;
use tokio::time::Instant;

use crate::accounts::ReadAccount;
use crate::read_times::{HopClock, TimedAnswer};

/// The moments of one race.
pub(super) struct RaceTiming {
    started: Instant,
    store_asked: Option<Instant>,
    /// The node that should have answered; `None` if there are no nodes.
    owner: Option<NodeId>,
    /// The tier in which a late owner said that it has the block.
    pub(super) holds_in: Tier,
    /// The owner, if it cannot be reached. All time of the sources that stand in counts against it.
    unreachable: Option<NodeId>,
}

impl RaceTiming {
    /// Starts the clock.
    pub(super) fn new(owner: Option<NodeId>) -> Self {
        Self {
            started: Instant::now(),
            store_asked: None,
            owner,
            holds_in: Tier::None,
            unreachable: None,
        }
    }

    /// Records that there is no connection to `node`.
    pub(super) fn not_reached(&mut self, node: NodeId) {
        if self.owner == Some(node) {
            self.unreachable = self.owner;
        }
    }

    /// Records that the store is asked now.
    pub(super) fn store_asked(&mut self) {
        self.store_asked = Some(Instant::now());
    }

    /// Counts a race that `node` has won. If it is not the owner, the time before it was asked counts against the owner.
    pub(super) fn node_won(&self, hops: &HopClock, node: NodeId, answer: TimedAnswer) {
        if let Some(owner) = self.unreachable {
            return hops.blame_network(owner, self.started.elapsed());
        }
        hops.add_answer(node, answer);
        if let Some(owner) = self.owner.filter(|owner| *owner != node) {
            hops.blame(
                owner,
                self.holds_in,
                self.started.elapsed().saturating_sub(answer.took),
            );
        }
    }

    /// Counts a race that the store has won. If the store was asked only because the `owner_is_late`, all of the time counts
    /// against the owner: that is the hop to repair.
    pub(super) fn store_won(&self, hops: &HopClock, account: &ReadAccount, owner_is_late: bool) {
        if let Some(owner) = self.unreachable {
            return hops.blame_network(owner, self.started.elapsed());
        }
        let store_asked = self.store_asked.unwrap_or(self.started);
        match self.owner {
            Some(owner) if owner_is_late => {
                return hops.blame(owner, self.holds_in, self.started.elapsed());
            }
            Some(owner) => hops.blame(owner, Tier::None, store_asked - self.started),
            None => {}
        }
        hops.add_store(store_asked.elapsed(), account.store.limited_percent());
    }
}
