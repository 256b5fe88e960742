//! After an absence, a node learns from the others which changes it has missed.
//!
//! | the other nodes | its names |
//! |---|---|
//! | one was present all the time | stay, without those that have changed |
//! | all were absent too, or there are none | the same, but they serve only as the last known state |
//! | otherwise: some stay silent, have restarted, or have heard too many changes | are forgotten |

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use millpond_names::HeardChanges;
use millpond_net::block_client::PeerAddr;
use millpond_net::clock::{self, BootTime};
use millpond_proto::PathChange;
use tokio::time::{sleep, timeout};

use super::absences::Gap;
use super::{NodeMetadata, TreeLinks};

/// Number of nodes that are asked at a time.
const PARALLEL_QUESTIONS: usize = 3;

/// Pause before the other nodes are noted again, or the silent ones are asked again.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The changes of a gap that a node has learnt.
enum Learnt {
    All,
    /// Writers may have made others without any node.
    AllThatNodesHeard,
    TooFew,
}

impl NodeMetadata {
    /// Records that this node runs and can be reached. After an absence, its clients forget
    /// everything, and it answers for no name until it has caught up.
    pub(crate) fn record_presence(&self) {
        let mut coherence = self.coherence.write();
        if coherence.absences.record_presence(BootTime::now()) {
            coherence.log(PathChange::everything());
            drop(coherence);
            tracing::info!("this node stalled or was cut off, and may have missed changes");
            self.publish(&[PathChange::everything()], 0);
            self.gap_changed.notify_one();
        }
    }

    /// Records whether all writers tell this node of their changes.
    pub(crate) fn set_admitted(&self, is_admitted: bool) {
        let now = BootTime::now();
        (self.coherence.write().absences).set_in_service(is_admitted, now);
        self.standing.set_admitted(is_admitted);
        self.gap_changed.notify_one();
    }

    /// Answers [`ChangesSince`](millpond_names::calls::trees::ChangesSince).
    pub(crate) fn changes_since(&self, age_ms: u64) -> Option<HeardChanges> {
        let now = BootTime::now();
        let since = BootTime(now.0.saturating_sub(Duration::from_millis(age_ms)));
        self.coherence.read().heard_since(since, now)
    }

    /// Closes each gap once it has ended.
    pub(crate) async fn keep_catching_up(self: Arc<Self>, links: TreeLinks) -> Infallible {
        // A node that has left during a gap may be the only one that has heard of a change.
        let mut earlier_nodes = Vec::new();
        loop {
            let others = links.others();
            if !self.may_miss_changes() {
                earlier_nodes = others;
            }
            let gap = self.coherence.read().absences.gap(BootTime::now());
            match gap {
                None => {
                    let _ = timeout(POLL_INTERVAL, self.gap_changed.notified()).await;
                }
                Some(gap) if gap.end.remaining().is_zero() => {
                    self.catch_up(gap, &earlier_nodes, &links).await;
                }
                Some(gap) => sleep(gap.end.remaining()).await,
            }
        }
    }

    async fn catch_up(&self, gap: Gap, earlier_nodes: &[PeerAddr], links: &TreeLinks) {
        let mut witnesses = links.others();
        for node in earlier_nodes {
            if witnesses.iter().all(|it| it.id != node.id) {
                witnesses.push(node.clone());
            }
        }
        let patience = links.peers.timeouts().catch_up();
        let learnt = timeout(patience, self.forget_missed(gap, witnesses, links)).await;
        // After another absence, the silence of the others says nothing.
        if self.coherence.read().absences.gap(BootTime::now()) != Some(gap) {
            return;
        }
        match learnt.unwrap_or(Learnt::TooFew) {
            Learnt::All => {}
            Learnt::AllThatNodesHeard => {
                tracing::info!("no node knows all missed changes, so cached names are in doubt");
                self.coherence.write().doubt_answers(clock::now());
                self.running.lock().clear();
                self.infos.forget(&PathChange::everything());
            }
            Learnt::TooFew => {
                tracing::info!("the missed changes are unknown, so this node forgets its metadata");
                self.forget(&PathChange::everything());
            }
        }
        self.coherence.write().absences.close(gap, BootTime::now());
    }

    /// Forgets the changes that `witnesses` have heard of since the start of `gap`.
    // The question's way shortens the time that it covers. But a writer that has passed this node
    // over has finished at least `longest_absence` after that start.
    async fn forget_missed(
        &self,
        gap: Gap,
        mut witnesses: Vec<PeerAddr>,
        links: &TreeLinks,
    ) -> Learnt {
        let ask =
            |node: PeerAddr| async move { (links.changes_since(&node, gap.start).await, node) };
        let mut learnt = Learnt::AllThatNodesHeard;
        loop {
            let questions = stream::iter(std::mem::take(&mut witnesses)).map(ask);
            let mut answers = questions.buffer_unordered(PARALLEL_QUESTIONS);
            while let Some((answer, node)) = answers.next().await {
                match answer {
                    Ok(Some(heard)) => {
                        for call in &heard.calls {
                            self.forget_call(call, 0);
                        }
                        if heard.is_complete {
                            return Learnt::All;
                        }
                    }
                    // Nodes that stood still together need not wake together.
                    Err(error) if error.kind().is_transient() => witnesses.push(node),
                    Ok(None) | Err(_) => learnt = Learnt::TooFew,
                }
            }
            if witnesses.is_empty() {
                return learnt;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
