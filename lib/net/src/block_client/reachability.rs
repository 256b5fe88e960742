//! Lists the peers that cannot be reached, and keeps that list true while no request needs them.

use std::time::Duration;

use futures::future::join_all;
use millpond_proto::compiled_once;
use millpond_proto::reachability::UnreachableNode;
use tokio::time::Instant;

use super::{BlockClient, PeerAddr};
use crate::NetError;

/// Pause between two checks of the peers that have failed. Their breakers limit the attempts.
const RECHECK_PAUSE: Duration = Duration::from_secs(1);

/// Longest wait for the answer to a check. A silent connection is given up before it ends.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

impl BlockClient {
    /// Returns the peers that have not answered since their last failure, sorted by node.
    pub fn unreachable(&self) -> Vec<UnreachableNode> {
        let peers: Vec<_> = self.shared.peers.lock().values().cloned().collect();
        let mut failed: Vec<_> = peers.iter().filter_map(|peer| peer.failure()).collect();
        failed.sort_unstable_by_key(|failure| failure.node);
        failed
    }

    /// Sends `peer` a request only to bring [`unreachable`](Self::unreachable) up to date.
    pub async fn check(&self, peer: PeerAddr) {
        let answer = self.stats(&peer, Instant::now() + CHECK_TIMEOUT).await;
        // The request may have taken an open TCP connection, of which the breaker learns nothing.
        if matches!(answer, Ok(_) | Err(NetError::Refused { .. }))
            && let Some(state) = self.shared.known_peer(peer.id)
        {
            state.record_answer();
        }
    }

    /// Checks the unreachable peers again and again. Never returns.
    #[compiled_once]
    pub async fn keep_rechecking(&self) {
        loop {
            tokio::time::sleep(RECHECK_PAUSE).await;
            let due = self
                .unreachable()
                .into_iter()
                .filter(|failure| !self.is_down(failure.node));
            let peers: Vec<_> = due
                .map(|failure| PeerAddr {
                    id: failure.node,
                    addr: failure.addr,
                })
                .collect();
            join_all(peers.into_iter().map(|peer| self.check(peer))).await;
        }
    }
}
