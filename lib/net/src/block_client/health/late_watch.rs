//! Carries out the steps of a call's [`Patience`]: sleeps, pings and probes.

use std::fmt;
use std::future::pending;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use millpond_proto::wire::frame::{NodeOp, NodeRequest, Tier};
use millpond_proto::{BlockId, Epoch};
use tokio::time::{Instant, sleep_until, timeout};

use super::patience::{CallKind, Caller, NextSource, Patience, Step};
use super::{NodeHealth, Presence, SignsOfLife};
use crate::NetError;
use crate::block_client::peer::PeerState;
use crate::block_client::{BlockClient, PeerAddr};

/// Watches a node while one request to it is under way.
pub struct LateWatch<'a> {
    client: &'a BlockClient,
    peer: Arc<PeerState>,
    patience: Patience,
    /// The block that a probe names.
    block: BlockId,
    epoch: Epoch,
    deadline: Instant,
    /// All that the node had sent at the last step.
    signs: SignsOfLife,
    probe: Option<BoxFuture<'static, ProbeAnswer>>,
}

/// The news of a [`LateWatch`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LateEvent {
    /// The node responds, and has the block in this tier.
    Holds(Tier),
    /// The caller should ask this source too. The watch is over.
    Leave(NextSource),
    /// The deadline has passed.
    Deadline,
}

/// The tier in which a node has the block; `None` if the node cannot be reached.
type ProbeAnswer = Option<Tier>;

impl BlockClient {
    /// Begins to watch `peer`, which was asked about `block` in `epoch` at the start of `time`, and
    /// has until its end. This sends nothing unless the node is late or suspected.
    pub fn watch_late(
        &self,
        peer: &PeerAddr,
        kind: CallKind,
        block: BlockId,
        epoch: Epoch,
        time: Range<Instant>,
    ) -> LateWatch<'_> {
        let peer = self.shared.peer(peer);
        let patience = Patience::new(kind, &peer.health.record.lock(), time.start.into_std());
        LateWatch {
            client: self,
            peer,
            patience,
            block,
            epoch,
            deadline: time.end,
            signs: SignsOfLife::default(),
            probe: None,
        }
    }
}

impl LateWatch<'_> {
    /// Returns the health of the node.
    pub fn health(&self) -> &Arc<NodeHealth> {
        &self.peer.health
    }

    /// Waits for the next news.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn next(&mut self, caller: &(impl Caller + Sync)) -> LateEvent {
        loop {
            let due = self.deadline.min(self.patience.due.into());
            let probing = async {
                match self.probe.as_mut().filter(|_| self.patience.awaits_probe()) {
                    Some(probe) => probe.await,
                    None => pending().await,
                }
            };
            let answer = tokio::select! {
                biased;
                answer = probing => Some(answer),
                () = sleep_until(due) => None,
            };
            if Instant::now() >= self.deadline {
                return LateEvent::Deadline;
            }
            if let Some(source) = self.take_step(answer, caller) {
                return LateEvent::Leave(source);
            }
            if let Some(tier) = answer.flatten().filter(|tier| *tier != Tier::None) {
                return LateEvent::Holds(tier);
            }
        }
    }

    /// Waits until the node is to be left, or the deadline has passed.
    pub async fn wait_to_leave(mut self, caller: &(impl Caller + Sync)) {
        while let LateEvent::Holds(_) = self.next(caller).await {}
    }

    /// Observes the node, and takes the step that follows. `answer` is that of the probe, if it has
    /// just ended. Returns the next source if the node is left.
    fn take_step(
        &mut self,
        answer: Option<ProbeAnswer>,
        caller: &impl Caller,
    ) -> Option<NextSource> {
        let before = std::mem::replace(&mut self.signs, self.peer.signs_of_life());
        let presence = match answer {
            Some(Some(_)) => Presence::Responsive,
            Some(None) => Presence::Absent,
            None => self.peer.health.presence(before, self.signs),
        };
        let mut seen = self.peer.health.observe(presence);
        seen.has_probe_ended = answer.is_some();
        self.probe.take_if(|_| seen.has_probe_ended);
        let step = (self.patience).next_step(&mut self.peer.health.record.lock(), &seen, caller);
        match step {
            Step::Wait => {}
            Step::Ping => self.client.ping(self.peer.node),
            Step::Probe => self.probe = Some(self.start_probe()),
            Step::Leave(source) => {
                self.keep_probing();
                return Some(source);
            }
        }
        None
    }

    /// Returns a probe. Unless its answer comes early, it also finds out whether the port accepts.
    // It has the deadline of the call. With a short one it would fail while this process gets no
    // CPU time, although the answer has arrived.
    fn start_probe(&self) -> BoxFuture<'static, ProbeAnswer> {
        let shared = Arc::clone(&self.client.shared);
        let peer = Arc::clone(&self.peer);
        let request = NodeRequest::new(NodeOp::Probe, self.epoch, self.block);
        let deadline = self.deadline;
        let early = Instant::from_std(self.patience.due).duration_since(Instant::now()) / 4;
        Box::pin(async move {
            let asking = shared.ask_network(&peer, &request, None, Duration::ZERO, deadline);
            let mut asking = pin!(asking);
            let answer = match timeout(early, &mut asking).await {
                Ok(answer) => answer,
                Err(_) => peer.health.probe_port_during(asking).await,
            };
            match answer {
                Ok(response) => {
                    if response.head.effort.limited_percent > 0 {
                        peer.health.record_backlog();
                    }
                    Some(response.head.tier)
                }
                // Any answer shows that the node responds, even a refusal.
                Err(NetError::Refused { .. } | NetError::Reset { .. }) => Some(Tier::None),
                Err(_) => None,
            }
        })
    }

    /// Lets the probe outlive the call, unless another one does. Calls leave a suspected node almost
    /// at once. Without this, none of them would see that it runs again for a moment.
    fn keep_probing(&mut self) {
        let health = Arc::clone(&self.peer.health);
        if let Some(probe) = self.probe.take()
            && !health.has_lone_probe.swap(true, Ordering::Relaxed)
        {
            self.client.shared.tasks.spawn(async move {
                probe.await;
                health.has_lone_probe.store(false, Ordering::Relaxed);
            });
        }
    }
}

impl fmt::Debug for LateWatch<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.patience.fmt(f)
    }
}
