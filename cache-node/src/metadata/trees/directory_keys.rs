//! Turns the listings of loaded directories into a part of a flat listing, which a node that stops
//! can hand over. So these names survive its restart, and are not kept twice until then.

use std::sync::Arc;

use millpond_names::{KeyRange, ListingId, ListingSummary, LoadedTree, NamesPage, PageContent};
use millpond_proto::change::common_ancestor;
use millpond_proto::path::join;
use millpond_ufs::{Metadata, UfsEntry};

use super::TreeLinks;
use super::holder::ListingUse;
use crate::metadata::NodeMetadata;

impl NodeMetadata {
    /// Gives this node's holder the unchanged listings in the loaded trees that were not listed flat.
    pub(super) async fn hold_loaded_directories(&self, links: &TreeLinks) {
        let mut dirs = self.names.lock().requested_directories();
        dirs.retain(|dir| !self.trees.loaded.is_in_flat_tree(dir));
        let view = Arc::clone(links.view.load().view());
        let mut trees = self.trees.loaded.all();
        trees.retain(|tree| !tree.is_flat);
        // One part for each mount, since a holder keeps only so many.
        for mount in Vec::from_iter(view.mounts.iter().map(|it| it.id)) {
            let is_within = |dir: &&Arc<str>| {
                (view.mounts.resolve(dir)).is_some_and(|(it, _)| it.id == mount)
                    && trees.iter().any(|tree| tree.covers(mount, dir))
            };
            let within: Vec<_> = dirs.iter().filter(is_within).collect();
            let roots = trees.iter().filter(|it| it.mount == mount);
            let Some(root) = roots.map(|it| it.path.as_str()).reduce(common_ancestor) else {
                continue;
            };
            let loaded = LoadedTree {
                mount,
                path: root.to_owned(),
                is_flat: false,
            };
            let times = within.iter().filter_map(|dir| self.trusted_listing(dir));
            let oldest = times.map(|listing| listing.asked_at).min();
            let usage = ListingUse {
                is_part: true,
                is_loaded: true,
            };
            if let Some(asked_at) = oldest
                && links.holders(loaded.mount).iter().any(|it| *it != links.me)
                && let Some(tree) = links.resolve(&loaded).await
                && tree.ufs.lists_cheaply()
                && let Some(id) = self.trees.holder.begin_transfer(&tree, asked_at, usage)
            {
                // The new listing hears of changes from now on, so the directories are read only now.
                for dir in within {
                    let key = dir[tree.path.len()..].trim_start_matches('/');
                    self.hold_directory(id, dir, key).await;
                }
            }
        }
    }

    fn trusted_listing(&self, dir: &str) -> Option<ListingSummary> {
        let listing = self.names.lock().whole_listing(dir);
        listing.filter(|it| self.coherence.read().trusts(it.asked_at))
    }

    /// Adds the entries of `dir`, which has `key`, to the flat listing `id`. Returns `None` if they
    /// are not all there, or keys cannot stand for them.
    async fn hold_directory(&self, id: ListingId, dir: &str, key: &str) -> Option<()> {
        let listing = self.trusted_listing(dir)?;
        // A range shows absence, so the order of all pages is checked before the first is added.
        let mut greatest = String::new();
        for number in 0..listing.pages {
            for entry in keys_of(key, &self.read_page(listing.id, number).await?)? {
                greatest = Some(entry.name).filter(|name| *name > greatest)?;
            }
        }
        let holder = &self.trees.holder;
        let mut rest = KeyRange::of_directory(key);
        if !key.is_empty() {
            let marker = [UfsEntry {
                name: format!("{key}/"),
                metadata: Metadata::directory(),
            }];
            holder
                .add_keys(id, take_up_to(&mut rest, &marker[0].name), &marker)
                .await;
        }
        for number in 0..listing.pages {
            let keys = keys_of(key, &self.read_page(listing.id, number).await?)?;
            for run in keys.split_inclusive(|it| it.metadata.is_directory()) {
                let last = &run.last()?.name;
                holder.add_keys(id, take_up_to(&mut rest, last), run).await;
                // The keys below a subdirectory stay unlisted.
                if let Some(subdirectory) = last.strip_suffix('/') {
                    rest.after = KeyRange::of_directory(subdirectory).last?;
                }
            }
        }
        holder.add_keys(id, rest, &[]).await;
        Some(())
    }

    async fn read_page(&self, listing: ListingId, number: u32) -> Option<NamesPage> {
        // The node still serves, and a directory can have thousands of pages.
        tokio::task::yield_now().await;
        let content = self.names.lock().page((listing, number))?.0;
        match content {
            PageContent::Resident(page) => Some(page),
            _ => self.names.read_spilled((listing, number)).await,
        }
    }
}

/// Removes the keys up to `last` from `rest`, and returns their range.
fn take_up_to(rest: &mut KeyRange, last: &str) -> KeyRange {
    let after = std::mem::replace(&mut rest.after, last.to_owned());
    KeyRange::new(after, Some(last.to_owned()))
}

/// Returns the entries of `page` in the directory with the key `dir` as sorted keys, with a marker
/// for each subdirectory. Returns `None` if that would lose attributes or names.
fn keys_of(dir: &str, page: &NamesPage) -> Option<Vec<UfsEntry>> {
    let as_key = |UfsEntry { name, metadata }| {
        let mut name = join(dir, &name);
        if metadata.is_directory() {
            (metadata == Metadata::directory()).then(|| name.push('/'))?;
        }
        (!name.contains(char::MAX)).then_some(UfsEntry { name, metadata })
    };
    let mut keys: Vec<_> = page.entries().map(as_key).collect::<Option<_>>()?;
    keys.sort_by(|a, b| a.name.cmp(&b.name));
    Some(keys)
}
