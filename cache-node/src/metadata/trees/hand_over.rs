//! The calls by which a node that stops [hands its flat listings over](super::holder).

use std::sync::Arc;
use std::time::Duration;

use millpond_names::calls::trees::{self, Pages, TakeOver, TakeOverPart};
use millpond_names::{ChangedPaths, ListingId, ListingPart, age_in_ms, instant_before};
use millpond_net::clock;
use millpond_proto::lease::WRITER_RETRY;
use millpond_proto::{ErrorKind, NodeId};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::TreeLinks;
use super::holder::ListingUse;
use crate::metadata::{NodeMetadata, ResolvedPath};

/// Longest time by which flat listings delay the end of a node.
const HAND_OVER_LIMIT: Duration = Duration::from_secs(10);

/// Number of times that a successor is asked while it does not answer for names, as after its own
/// restart.
const BUSY_ATTEMPTS: usize = 6;

impl NodeMetadata {
    /// Has the other holder of each mount copy this node's flat listings and loaded directories.
    /// Gives up after ten seconds; the rest is then listed again when it is used.
    pub async fn hand_over_trees(&self) {
        let Some(links) = self.trees.links.get() else {
            return;
        };
        let all = async {
            let mut failed = Vec::new();
            self.offer_listings(links, false, &mut failed).await;
            // The rest of the time is for sending as much as is ready then.
            let _ = timeout(HAND_OVER_LIMIT / 2, self.hold_loaded_directories(links)).await;
            self.offer_listings(links, true, &mut failed).await;
        };
        let _ = timeout(HAND_OVER_LIMIT, all).await;
    }

    /// Has either the parts or the other listings copied, by nodes that have not `failed`.
    async fn offer_listings(&self, links: &TreeLinks, are_parts: bool, failed: &mut Vec<NodeId>) {
        for offer in self.trees.holder.offers(are_parts) {
            let mut holders = links.holders(offer.tree.mount).into_iter();
            let Some(successor) = holders.find(|it| *it != links.me && !failed.contains(it)) else {
                continue;
            };
            let mut attempts = BUSY_ATTEMPTS;
            let is_taken = loop {
                let below = offer.tree.below.clone();
                let listing = offer.id;
                let age_ms = age_in_ms(offer.asked_at, clock::now());
                let mount = offer.tree.mount;
                let outcome = if are_parts {
                    let call = TakeOverPart {
                        mount,
                        below,
                        listing,
                        age_ms,
                    };
                    links.call_node(successor, call, HAND_OVER_LIMIT).await
                } else {
                    let call = TakeOver {
                        mount,
                        below,
                        listing,
                        age_ms,
                    };
                    links.call_node(successor, call, HAND_OVER_LIMIT).await
                };
                attempts -= 1;
                match outcome {
                    Some(Err(error)) if error.kind() == ErrorKind::Busy && attempts > 0 => {}
                    outcome => break matches!(outcome, Some(Ok(()))),
                }
                sleep(WRITER_RETRY).await;
            };
            failed.extend((!is_taken).then_some(successor));
        }
    }

    /// Answers the call `TakeOver`: copies the `listing` of `tree` from the node `source`.
    pub(crate) async fn take_over_tree(
        &self,
        source: NodeId,
        tree: &ResolvedPath,
        listing: ListingId,
        age_ms: u64,
        is_part: bool,
    ) {
        let holder = Arc::clone(&self.trees.holder);
        let asked_at = instant_before(age_ms, clock::now());
        let Some(links) = self.trees.links.get().cloned() else {
            return;
        };
        let usage = ListingUse {
            is_part,
            is_loaded: self.trees.loaded.overlaps(tree),
        };
        let Some(id) = holder.begin_transfer(tree, asked_at, usage) else {
            return;
        };
        if is_part {
            self.announce_part(tree);
        }
        // A task of its own, because the listing must end even if the caller goes away.
        let (done, end) = oneshot::channel();
        self.tasks.spawn(async move {
            let links = &links;
            let patience = links.peers.timeouts().tree_holder();
            let call = trees::ChangedPaths { listing };
            let changed = links.call_node(source, call, patience);
            let changed = changed.await.and_then(Result::ok).flatten();
            let fetch = |from| async move {
                let call = Pages { listing, from };
                let parts = links.call_node(source, call, patience);
                parts.await.and_then(Result::ok).unwrap_or_default()
            };
            holder.transfer(id, changed, fetch).await;
            let _ = done.send(());
        });
        let _ = end.await;
    }

    /// Answers the call `ChangedPaths`.
    pub(crate) fn changed_in_tree(&self, listing: ListingId) -> Option<ChangedPaths> {
        self.trees.holder.changed_paths(listing)
    }

    /// Answers the call `Pages`.
    pub(crate) async fn pages_of_tree(&self, listing: ListingId, from: String) -> Vec<ListingPart> {
        self.trees.holder.pages_from(listing, from).await
    }
}
