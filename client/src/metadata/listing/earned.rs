//! A client without nodes turns look-ups into listings by the [rule](millpond_names::Demand) that
//! nodes follow.

use std::sync::Arc;
use std::time::Duration;

use millpond_names::LONG_LIFETIME;
use millpond_proto::change::parent;
use tokio::time::timeout;

use super::{ListingCause, PAGES_AHEAD, list_ahead};
use crate::cluster::snapshot::Snapshot;
use crate::flights::{SharedCall, SharedCalls};
use crate::metadata::MetadataService;

/// Longest time that a look-up waits for a listing.
const MAX_LISTING_WAIT: Duration = Duration::from_secs(1);

/// The listings in flight that lookups have earned, by path.
#[derive(Debug)]
pub(in crate::metadata) struct EarnedListings(Arc<SharedCalls<String, ()>>);

impl EarnedListings {
    pub(in crate::metadata) fn new() -> Self {
        Self(SharedCalls::new())
    }

    /// Reports whether look-ups of `path` earn a listing at this client.
    pub(in crate::metadata) fn counts_demand(
        service: &MetadataService,
        snapshot: &Snapshot,
        path: &str,
    ) -> bool {
        let lists_cheaply = || {
            let (mount, below) = snapshot.view().mounts.resolve(path)?;
            let store = snapshot.store(mount.id).filter(|_| !below.is_empty())?;
            Some(store.opened()?.lists_cheaply())
        };
        (service.cluster.peers.is_none() || snapshot.has_no_nodes())
            && lists_cheaply() == Some(true)
    }

    /// Has the directory of `path` listed if its look-ups have earned that. Waits a moment for a
    /// listing that is short or will last.
    pub(in crate::metadata) async fn wait_for(&self, service: &Arc<MetadataService>, path: &str) {
        let lifetime = service.present_trust(path).presence();
        if let Some(dir) = parent(path).filter(|_| !lifetime.is_zero())
            && let Some(earned) = service
                .cache
                .earned_listing(dir, lifetime, PAGES_AHEAD as u32)
        {
            let listing = self.list(service, dir, PAGES_AHEAD.min(earned.pages as usize));
            if earned.expected_pages <= 1 || lifetime >= LONG_LIFETIME {
                let patience = MAX_LISTING_WAIT.min(service.cluster.config.deadline / 20);
                let _ = timeout(patience, listing).await;
            }
        }
    }

    /// Lists `pages` of `dir` into the cache, once for all concurrent callers.
    fn list(&self, service: &Arc<MetadataService>, dir: &str, pages: usize) -> SharedCall<()> {
        self.0.join(dir.to_owned(), &service.cluster.tasks, || {
            let service = Arc::clone(service);
            let dir = dir.to_owned();
            async move {
                // One more, because only the request for that shows where a directory ends.
                list_ahead(&service, &dir, ListingCause::AheadOfOpens, pages + 1).await;
                service.cache.forget_demand(&dir);
            }
        })
    }
}
