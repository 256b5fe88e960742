//! The order in which a node hands its blocks over.

use std::collections::HashSet;
use std::sync::Arc;

use millpond_net::clock;
use millpond_proto::BlockId;
use millpond_proto::wire::frame::Tier;
use millpond_store::Policy;
use tokio::task::spawn_blocking;

use crate::server::NodeService;

/// Returns all blocks of files that have been found: pinned ones, held ones, and then the others.
/// Of each kind, the most read ones come first, and then those in memory.
pub(crate) async fn blocks_by_priority(service: &Arc<NodeService>) -> Vec<BlockId> {
    let mut stored = service.store.list_found().await;
    // Only this process can use them.
    stored.retain(|id| !millpond_store::is_name_page(id));
    let service = Arc::clone(service);
    let sorted = spawn_blocking(move || {
        let mut hottest = service.heat.hottest(clock::now());
        hottest.retain(|id| service.store.locate(id) != Tier::None);
        // The most read blocks are in both lists. Each keeps only its first place.
        let mut first = HashSet::new();
        hottest.retain(|id| first.insert(*id));
        stored.retain(|id| !first.contains(id));
        stored.splice(..0, hottest);
        stored.sort_by_cached_key(|id| {
            let rule = service
                .quotas
                .catalog
                .get(id.file)
                .and_then(|entry| entry.rule);
            (!service.store.is_pinned(id), rule != Some(Policy::Hold))
        });
        stored
    });
    // Fails only if the task panics.
    sorted.await.unwrap_or_default()
}
