//! The drain of a node that keeps running, because its host is about to go.
//!
//! Other hosts come and go meanwhile. So the node offers refused blocks again after each change of the
//! ring, and keeps its share while no other node has one.

use std::time::Duration;

use millpond_net::NetError;
use millpond_proto::backoff::Backoff;
use millpond_proto::{MemberState, NodeId};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use super::{Drain, Remaining, VIEW_PATIENCE};
use crate::agent::LeaveNotice;
use crate::view::{CurrentView, Placement};

/// Pause before a call to the coordinators is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Pauses before refused blocks are offered again in the same ring. Their owners may be moving others away.
const OFFER_PAUSES: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(300));

/// One drain, for as long as the file `draining` exists.
pub(super) struct MarkedDrain<'a> {
    drain: &'a Drain,
    notice: &'a LeaveNotice,
    stop: &'a CancellationToken,
    me: NodeId,
    view: &'a CurrentView,
    /// True if the coordinators may have taken the node's share.
    has_announced: bool,
}

impl<'a> MarkedDrain<'a> {
    pub(super) fn new(
        drain: &'a Drain,
        notice: &'a LeaveNotice,
        stop: &'a CancellationToken,
    ) -> Self {
        Self {
            drain,
            notice,
            stop,
            me: drain.service.me,
            view: &drain.service.view,
            has_announced: false,
        }
    }

    /// Keeps the node drained. Returns once `stop` is cancelled and no block is on its way.
    pub(super) async fn run(&mut self) {
        while self.wait_for_other_node().await && self.give_up_share().await {
            // A node that was declared dead or uncordoned gets a share again.
            let is_over = |now: &Placement| self.serves(now) || !self.has_other_node(now);
            tokio::select! {
                () = self.offer_until_stop() => return,
                _ = self.wait_until(Duration::MAX, is_over) => {}
            }
        }
    }

    /// Makes the node own blocks again, if it has given them up.
    pub(super) async fn take_share_back(&mut self) {
        if self.has_announced {
            info!("asking for a share of the blocks again");
            self.until_answered(|| self.notice.withdraw()).await;
            self.has_announced = false;
        }
    }

    /// Serves until another node can take over. Returns false if `stop` is cancelled first.
    async fn wait_for_other_node(&mut self) -> bool {
        if self.has_other_node(&self.view.load()) {
            return true;
        }
        let stop = self.stop;
        let waiting = async {
            let turn = self.time_to_own_turn();
            if !self.wait_until(turn, |now| self.has_other_node(now)).await {
                info!("no other node takes blocks: this one serves until another joins");
                self.take_share_back().await;
                self.wait_until(Duration::MAX, |now| self.has_other_node(now))
                    .await;
            }
        };
        stop.run_until_cancelled(waiting).await.is_some()
    }

    /// Returns the time for which an empty ring is left to the nodes with smaller numbers. If two
    /// came back at once, each would see the other and drain again.
    fn time_to_own_turn(&self) -> Duration {
        if !self.has_announced {
            return Duration::ZERO;
        }
        let placement = self.view.load();
        let members = placement.view().members.iter();
        let states = members.filter(|it| it.id < self.me).map(|it| it.state);
        let drained = states.clone().filter(|it| *it == MemberState::Draining);
        // A node comes back by leaving and joining, so it looks like one that is gone for good.
        let may_return = |state| matches!(state, MemberState::Left | MemberState::Joining);
        let turns = drained.count() + usize::from(states.clone().any(may_return));
        self.view.timeouts().return_to_ring() * turns as u32
    }

    /// Has the coordinators give the node's share to others. Returns false if they have not by `stop`.
    async fn give_up_share(&mut self) -> bool {
        if self.serves(&self.view.load()) {
            self.drain.service.metadata.hand_over_trees().await;
        }
        self.has_announced = true;
        let is_answered = self.until_answered(|| self.notice.send()).await;
        is_answered
            && (self
                .wait_until(VIEW_PATIENCE, |now| !self.serves(now))
                .await
                || !self.stop.is_cancelled())
    }

    /// Offers all blocks, and the refused ones again in each new ring and after pauses.
    async fn offer_until_stop(&self) {
        let mut remaining = Remaining::All;
        let mut pauses = OFFER_PAUSES;
        loop {
            let epoch = self.view.load().epoch();
            remaining = self.drain.run_for(remaining).await;
            let is_done = matches!(&remaining, Remaining::Refused(blocks) if blocks.is_empty());
            let pause = if is_done {
                Duration::MAX
            } else {
                pauses.fail()
            };
            let changed = self.wait_until(pause, |now| !is_done && now.epoch() != epoch);
            if self.stop.run_until_cancelled(changed).await.is_none() {
                return;
            }
        }
    }

    fn serves(&self, now: &Placement) -> bool {
        now.view().serving().any(|it| it.id == self.me)
    }

    fn has_other_node(&self, now: &Placement) -> bool {
        now.view().serving().any(|it| it.id != self.me)
    }

    /// Reports whether `holds` becomes true within `limit`.
    async fn wait_until(&self, limit: Duration, holds: impl Fn(&Placement) -> bool) -> bool {
        let waiting = self.view.wait_for(limit, |now| holds(now).then_some(()));
        waiting.await.is_some()
    }

    /// Repeats `call` until it succeeds. Returns false if it fails after `stop` is cancelled.
    async fn until_answered<F>(&self, call: impl Fn() -> F) -> bool
    where
        F: Future<Output = Result<(), NetError>>,
    {
        while let Err(error) = call().await {
            if self.stop.is_cancelled() {
                return false;
            }
            debug!(%error, "no coordinator takes the node's notice, will try again");
            sleep(RETRY_DELAY).await;
        }
        true
    }
}
