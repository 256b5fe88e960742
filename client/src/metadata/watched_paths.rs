//! Tells the node of this client's lease which directories it caches. Writers elsewhere then
//! neither wake it nor wait for it.
//!
//! Nothing of a directory is cached before the node has confirmed that it is watched.

use std::time::Duration;

use millpond_net::block_client::PeerAddr;
use millpond_net::clock;
use millpond_proto::lease::WatchedPaths;
use millpond_proto::wire::frame::NodeOp;
use millpond_proto::wire::query::PathQuery;
use millpond_proto::{ErrorKind, MetadataMode, MountId};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::cluster::snapshot::Snapshot;
use crate::metadata::MetadataService;
use crate::metadata::cache::LookupContext;

/// Longest wait for the node. After it, the call that has waited goes on and caches nothing.
const WATCH_TIMEOUT: Duration = Duration::from_millis(500);

/// The paths that the present lease covers.
#[derive(Debug, Default)]
pub(super) struct Watching {
    state: Mutex<WatchState>,
    /// Held while the node is told, so that callers who come meanwhile share the next message.
    telling: tokio::sync::Mutex<()>,
    /// Number of the last change in the node's log that this client has applied.
    pub(super) applied: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct WatchState {
    /// The node of the latest lease.
    node: Option<PeerAddr>,
    /// Counts the resets, so that an answer from before one is ignored.
    resets: u64,
    /// Counts the messages.
    version: u64,
    wanted: WatchedPaths,
    confirmed: WatchedPaths,
}

impl Watching {
    /// Watches nothing any more. The caller must forget everything afterwards. `node` has granted
    /// a new lease, if it is given.
    pub(super) fn reset(&self, node: Option<&PeerAddr>) {
        let mut state = self.state.lock();
        state.node = node.cloned().or_else(|| state.node.take());
        state.resets += 1;
        (state.wanted, state.confirmed) = Default::default();
    }

    /// Returns the paths that writers wait for.
    pub(super) fn paths(&self) -> WatchedPaths {
        self.state.lock().wanted.clone()
    }
}

impl MetadataService {
    /// Reports whether writers wait for this client if they change an entry of `dir`; with
    /// `is_tree`, anything below it. Without a cluster, nobody has to.
    pub(super) fn is_watched(&self, dir: &str, is_tree: bool) -> bool {
        self.cluster.peers.is_none() || self.watching.state.lock().confirmed.covers(dir, is_tree)
    }

    /// Has `dir` watched, if this client holds a lease and its node answers soon.
    pub(crate) async fn watch(&self, dir: &str, is_tree: bool) {
        if self.is_watched(dir, is_tree) || !self.may_cache() {
            return;
        }
        self.watching.state.lock().wanted.add(dir, is_tree);
        let telling = async {
            let _turn = self.watching.telling.lock().await;
            if !self.is_watched(dir, is_tree) {
                self.send_watched_paths().await;
            }
        };
        let _ = timeout(WATCH_TIMEOUT, Box::pin(telling)).await;
    }

    /// Returns the context for a question about the entries of `dir`. Its answer may be cached only
    /// if they are watched.
    pub(super) fn context_in(
        &self,
        snapshot: &Snapshot,
        mount: Option<MountId>,
        dir: &str,
        is_tree: bool,
    ) -> LookupContext {
        // In this order: if the paths are reset in between, a later change voids the answer.
        let mut asked = self.lookup_context(snapshot, mount);
        if !self.is_watched(dir, is_tree) {
            asked.trust.mode = MetadataMode::Strict;
        }
        asked
    }

    /// Sends the wanted paths to the node, and waits for the changes to them that were not awaited.
    pub(super) async fn send_watched_paths(&self) -> Option<()> {
        let (node, resets, version, mut paths) = {
            let mut state = self.watching.state.lock();
            state.version += 1;
            (
                state.node.clone()?,
                state.resets,
                state.version,
                state.wanted.clone(),
            )
        };
        let query = PathQuery::WatchPaths {
            origin: self.origin,
            version,
            paths: paths.clone(),
        };
        let deadline = clock::now() + WATCH_TIMEOUT;
        match self
            .ask_node::<u64>(&node, NodeOp::Watch, query, deadline)
            .await
        {
            Ok(first) => {
                let mut applied = self.watching.applied.subscribe();
                let caught_up = applied.wait_for(|applied| *applied >= first);
                timeout(WATCH_TIMEOUT, caught_up).await.ok()?.ok()?;
            }
            // A node of an earlier release has writers wait for all of its clients.
            Err(error) if error.kind() == ErrorKind::Invalid => paths.add("/", true),
            Err(_) => return None,
        }
        let mut state = self.watching.state.lock();
        (state.resets == resets).then(|| state.confirmed = paths)
    }
}
