//! Closes connections that carry no requests. Their keep-alives would otherwise grow with the
//! number of nodes times the number of clients.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::ClientState;

/// Time without a request after which a connection is closed.
pub(super) const MAX_IDLE: Duration = Duration::from_secs(10);

/// Pause between two searches for idle connections.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);

/// Starts the task that closes the idle connections of `client`. It ends with the returned set.
pub(super) fn start_closer(client: &Arc<ClientState>) -> JoinSet<()> {
    let (client, mut task) = (Arc::downgrade(client), JoinSet::new());
    task.spawn(async move {
        // For each peer, the count of all that it has answered, and the time of its last use.
        let mut uses = HashMap::new();
        loop {
            sleep(SEARCH_PAUSE).await;
            let Some(client) = client.upgrade() else {
                return;
            };
            let peers: Vec<_> = client.peers.lock().values().cloned().collect();
            let (before, now) = (std::mem::take(&mut uses), Instant::now());
            for peer in peers {
                peer.pool.close_idle();
                peer.pipelines.close_idle();
                peer.link.lock().flows.drop_idle();
                // Beside the table of peers and this loop, each request in flight has a reference.
                let (is_asked, answered) = (Arc::strong_count(&peer) > 2, peer.health.answered());
                let used = match before.get(&peer.node) {
                    Some((then, used)) if *then == answered && !is_asked => *used,
                    _ => now,
                };
                if now >= used + MAX_IDLE {
                    peer.drop_idle_connection(&client.config);
                }
                uses.insert(peer.node, (answered, used));
            }
        }
    });
    task
}
