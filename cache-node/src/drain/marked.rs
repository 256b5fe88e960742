//! The drain of a node that keeps running, because its host is about to go.
//!
//! Many hosts may be about to go at once, for days. So the node keeps its share until the leading
//! coordinator finds that the others can take it, or until the node is stopped. It offers refused
//! blocks again after each change of the ring.

use std::time::Duration;

use millpond_net::NetError;
use millpond_proto::NodeId;
use millpond_proto::backoff::Backoff;
use millpond_proto::work::NodePlan;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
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
    /// The leader's decision.
    plan: &'a watch::Sender<NodePlan>,
    stop: &'a CancellationToken,
    me: NodeId,
    view: &'a CurrentView,
    /// True if the coordinators may have taken the node's share.
    has_announced: bool,
}

impl<'a> MarkedDrain<'a> {
    /// Tells the leader through `plan` that the host is about to go.
    pub(super) fn begin(
        drain: &'a Drain,
        notice: &'a LeaveNotice,
        plan: &'a watch::Sender<NodePlan>,
        stop: &'a CancellationToken,
    ) -> Self {
        plan.send_replace(NodePlan::Waits);
        Self {
            drain,
            notice,
            plan,
            stop,
            me: drain.service.me,
            view: &drain.service.view,
            has_announced: false,
        }
    }

    /// Keeps the node drained while it may be. Returns once `stop` is cancelled and no block is on its way.
    pub(super) async fn run(&mut self) {
        loop {
            self.wait_for_turn().await;
            if !self.give_up_share().await {
                return;
            }
            tokio::select! {
                () = self.offer_until_stop() => return,
                // A node that was declared dead or uncordoned gets a share again.
                _ = self.wait_until(Duration::MAX, |now| self.serves(now)) => {}
                Some(()) = self.stop.run_until_cancelled(self.wait_for(NodePlan::Waits)) => {
                    self.take_share_back().await;
                }
            }
        }
    }

    /// Ends the drain, because the host stays after all.
    pub(super) async fn end(mut self) {
        self.plan.send_replace(NodePlan::Stays);
        self.take_share_back().await;
    }

    /// Makes the node own blocks again, if it has given them up.
    async fn take_share_back(&mut self) {
        if self.has_announced {
            info!("asking for a share of the blocks again");
            self.until_answered(|| self.notice.withdraw()).await;
            self.has_announced = false;
        }
    }

    /// Serves until other nodes can take over, or `stop` is cancelled.
    async fn wait_for_turn(&self) {
        let turn = || (self.stop).run_until_cancelled(self.wait_for(NodePlan::Drains));
        if timeout(RETRY_DELAY, turn()).await.is_err() {
            info!(
                "the nodes that stay cannot take this one's share: it serves until they can, or until it is stopped"
            );
            turn().await;
        }
    }

    async fn wait_for(&self, plan: NodePlan) {
        // Fails only without a sender, which `self` has.
        drop(self.plan.subscribe().wait_for(|now| *now == plan).await);
    }

    /// Has the coordinators give the node's share to others. Returns false if they have not by `stop`.
    async fn give_up_share(&mut self) -> bool {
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
