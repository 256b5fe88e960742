//! Moves flat listings from a node that stops to the other holder, so that a rolling restart lists
//! nothing again.
//!
//! The successor first opens an empty listing, which is told of all changes from then on. Then it
//! fetches the changes that the old listing has heard of, and only then its pages.

use std::sync::Arc;
use std::time::Instant;

use millpond_names::{ChangedPaths, ListingId, ListingPart, PageKeys};

use super::{Activity, HeldTree, ListingUse, TreeHolder};
use crate::metadata::ResolvedPath;

/// Bytes of pages after which an answer takes no further one.
const PART_LEN: usize = 1 << 20;

/// A listing that this node can hand over.
pub(in crate::metadata::trees) struct OfferedListing {
    pub(in crate::metadata::trees) id: ListingId,
    pub(in crate::metadata::trees) tree: ResolvedPath,
    pub(in crate::metadata::trees) asked_at: Instant,
}

impl TreeHolder {
    /// Returns either the parts or the other listings that have pages, the most recently used first.
    pub(in crate::metadata::trees) fn offers(&self, are_parts: bool) -> Vec<OfferedListing> {
        let held = self.held.lock();
        let mut useful: Vec<_> = held.iter().filter(|it| it.listing.has_pages()).collect();
        useful.retain(|it| it.usage.is_part == are_parts && self.is_trusted(it));
        useful.sort_by_key(|it| std::cmp::Reverse(it.used_at));
        let offer = |it: &HeldTree| OfferedListing {
            id: it.listing.id(),
            tree: it.tree.clone(),
            asked_at: it.asked_at,
        };
        useful.into_iter().map(offer).collect()
    }

    /// Returns the paths that have changed since the listing `id`, unless that was dropped.
    pub(in crate::metadata::trees) fn changed_paths(&self, id: ListingId) -> Option<ChangedPaths> {
        self.with_tree(id, |it| {
            self.is_trusted(it).then(|| it.listing.changed_paths())
        })?
    }

    /// Returns some pages of the listing `id` whose ranges begin at `from` or later; none at the
    /// end. Leaves out those that cannot be read back.
    pub(in crate::metadata::trees) async fn pages_from(
        &self,
        id: ListingId,
        mut from: String,
    ) -> Vec<ListingPart> {
        let mut parts = Vec::new();
        let mut len = 0;
        while len < PART_LEN
            && let Some(Some((range, keys))) = self.with_tree(id, |it| it.listing.page_from(&from))
        {
            from = format!("{}\0", range.after);
            let keys = match keys {
                PageKeys::Resident(page) => Some(page),
                PageKeys::Spilled(page) => match self.names.read_spilled(page).await {
                    None => continue,
                    read => read,
                },
                _ => None,
            };
            len += 2 * from.len() + keys.as_ref().map_or(0, |page| page.bytes().len());
            parts.push((range, keys));
        }
        parts
    }

    /// Opens the listing that takes over another node's, which was made at `asked_at`. Returns
    /// `None` if this node has a later one.
    pub(in crate::metadata::trees) fn begin_transfer(
        &self,
        tree: &ResolvedPath,
        asked_at: Instant,
        usage: ListingUse,
    ) -> Option<ListingId> {
        let mut held = self.held.lock();
        let later = held.iter().take_while(|it| it.asked_at >= asked_at);
        let place = later.clone().count();
        let mut complete = later.filter(|it| it.listing.gaps().is_empty());
        if complete.any(|it| it.covers(tree)) {
            return None;
        }
        let id = rand::random();
        let added = HeldTree {
            asked_at,
            activity: Activity::Copying,
            ..self.new_tree(id, tree, usage, true)?
        };
        held.insert(place, added);
        self.evict_surplus(&mut held);
        Some(id)
    }

    /// Fills the listing `id` with the `changed` paths of the old one, and then with the pages that
    /// `fetch` returns. Whatever does not arrive is listed at the store when it is missed.
    pub(in crate::metadata::trees) async fn transfer<F: Future<Output = Vec<ListingPart>>>(
        self: Arc<Self>,
        id: ListingId,
        changed: Option<ChangedPaths>,
        fetch: impl Fn(String) -> F,
    ) {
        let marked =
            changed.and_then(|paths| self.with_tree(id, |it| it.listing.add_changed(paths)));
        if marked.is_none() {
            // Its age is that of the old listing, which is of no use to one from the store.
            self.retain(&mut self.held.lock(), |it| it.listing.id() != id);
        }
        let mut from = marked.map(|()| String::new());
        while let Some(start) = from.take() {
            for (range, keys) in fetch(start).await {
                from = Some(format!("{}\0", range.after));
                self.add_page(id, range, keys).await;
            }
        }
        self.finish(id, Activity::Paused(0));
    }
}
