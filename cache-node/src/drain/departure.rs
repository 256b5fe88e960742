//! Decides when a node drains, and when it may leave the cluster.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::marked::MarkedDrain;
use super::{Drain, DrainMarkers};
use crate::agent::LeaveNotice;

/// Decides when a node may leave the cluster, and hands its blocks over before that.
#[derive(Debug)]
pub struct Departure {
    /// Hands the node's blocks over.
    pub drain: Drain,
    /// `true` while an operator wants the node to drain, as the last heartbeat said.
    pub drain_requested: watch::Receiver<bool>,
    /// Announces that the node is about to leave.
    pub notice: LeaveNotice,
    /// Longest time for handing blocks over after the node was told to stop. `None` means no limit.
    pub timeout: Option<Duration>,
}

impl Departure {
    /// Returns when the node may leave: after an operator's drain is complete, or after `stop` is cancelled and the
    /// blocks are handed over, if `drains` then asks for that. Follows `markers` meanwhile.
    pub(crate) async fn wait_until_ready(
        self,
        stop: &CancellationToken,
        markers: &DrainMarkers,
        drains: impl FnOnce() -> bool,
    ) {
        let mut requested = self.drain_requested.clone();
        let has_drained = tokio::select! {
            has_drained = Box::pin(self.follow_marker(stop, markers)) => has_drained,
            () = drain_on_request(&self.drain, &mut requested) => return,
        };
        // Asked in any case, so that the request does not stay for the next stop.
        let drains = drains();
        if has_drained || !drains {
            return;
        }
        if let Err(error) = self.notice.send().await {
            warn!(%error, "cannot announce the departure: leaving without handing blocks over");
            return;
        }
        if timeout(self.limit(), self.drain.run()).await.is_err() {
            warn_of_timeout();
        }
    }

    /// Keeps the node drained whenever the file `draining` exists. Returns after `stop`, with true if
    /// it existed then. A drain that is under way is finished first: a new one would read all blocks again.
    async fn follow_marker(&self, stop: &CancellationToken, markers: &DrainMarkers) -> bool {
        let overdue = || async {
            stop.cancelled().await;
            sleep(self.limit()).await;
        };
        loop {
            let appears = stop.run_until_cancelled(markers.wait_for_draining(true));
            if appears.await.is_none() {
                return false;
            }
            info!("the file `draining` is in the data directory: other nodes take over");
            let mut marked = MarkedDrain::begin(&self.drain, &self.notice, &markers.plan, stop);
            tokio::select! {
                () = marked.run() => return true,
                () = overdue() => {
                    warn_of_timeout();
                    return true;
                }
                () = markers.wait_for_draining(false) => {}
            }
            info!("the file `draining` is gone");
            marked.end().await;
        }
    }

    fn limit(&self) -> Duration {
        self.timeout.unwrap_or(Duration::MAX)
    }
}

fn warn_of_timeout() {
    warn!("--drain-timeout is over: the remaining blocks stay here");
}

/// Waits until an operator requests a drain, and returns when it is complete. If the operator cancels the drain, waits
/// for the next request.
async fn drain_on_request(drain: &Drain, requested: &mut watch::Receiver<bool>) {
    loop {
        // The sender lives as long as the node. Without it no request can come, and only `stop` ends the node.
        if requested.wait_for(|requested| *requested).await.is_err() {
            return std::future::pending().await;
        }
        tokio::select! {
            () = drain.run() => return,
            _ = requested.wait_for(|requested| !*requested) => {
                info!("draining was cancelled: the remaining blocks stay here");
            }
        }
    }
}
