//! Trees that are listed as a whole. One node holds their [flat listings](millpond_names::FlatListing),
//! and the owners of directories ask it before they ask the store.
//!
//! | module | holds |
//! |---|---|
//! | `loaded` | the paths of these trees, which every node knows and keeps on disk |
//! | `holder` | the flat listings of this node, and the tasks that make them |
//! | `links` | calls to other nodes |
//! | `asking` | the side of a directory's owner |
//!
//! The holder is told of all changes, like every node. So its answers are as good as those that a
//! node gives a client, and an owner caches them by the same rule as those of the store.

mod asking;
mod holder;
mod links;
mod loaded;

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::join_all;
use millpond_names::calls::trees::{Forget, Recall, RecallParts, Remember, RememberParts};
use millpond_names::{
    FlatProgress, KeyQuestion, LoadedTree, TreeAnswer, TreeQuestion, WantedListing, instant_before,
};
use millpond_net::clock;
use millpond_proto::change::is_below;
use millpond_proto::{MountTable, PathChange};
use millpond_ufs::{SortedKeys, UfsError};
use tokio::time::timeout;

pub(super) use self::asking::{CopiedListing, HeldDirectory};
use self::holder::ListingUse;
pub(super) use self::holder::TreeHolder;
pub(crate) use self::links::TreeLinks;
use self::loaded::LoadedTrees;
use super::{NodeMetadata, ResolvedPath};

/// Pause between two questions to other nodes for the loaded trees, of which this one may have
/// missed some.
const RECALL_INTERVAL: Duration = Duration::from_secs(60);

/// The same pause if no node has answered.
const RECALL_RETRY: Duration = Duration::from_secs(5);

/// Shortest lifetime of answers for which a lost flat listing is made again.
const RELIST_LIFETIME: Duration = Duration::from_secs(600);

/// A node's knowledge of trees.
#[derive(Debug)]
pub(super) struct Trees {
    pub(super) loaded: LoadedTrees,
    pub(super) holder: Arc<TreeHolder>,
    /// Unset in a node without a cluster.
    links: OnceLock<TreeLinks>,
    /// The trees of which a holder has some keys, from a walk.
    parts: LoadedTrees,
    /// The trees that load jobs have begun to list.
    loading: LoadedTrees,
}

impl Trees {
    pub(super) fn new(holder: TreeHolder) -> Self {
        Self {
            loaded: LoadedTrees::default(),
            holder: Arc::new(holder),
            links: OnceLock::new(),
            parts: LoadedTrees::default(),
            loading: LoadedTrees::default(),
        }
    }

    /// Reports whether a holder may have keys around `at`.
    pub(super) fn may_be_held(&self, at: &ResolvedPath) -> bool {
        self.loaded.flat_tree_of(at).is_some() || self.parts.covers(at)
    }

    /// Reports whether a load job has named a tree around `at`.
    pub(super) fn is_loading(&self, at: &ResolvedPath) -> bool {
        self.loading.covers(at)
    }

    /// Has the holders forget `changes`, of which they hear from nobody else.
    pub(super) async fn pass_on(&self, changes: &[PathChange], origin: u64) {
        let Some(links) = self.links.get() else {
            return;
        };
        let call = &Forget {
            changes: changes.to_vec(),
            origin,
        };
        let mut mounts = self.loaded.flat_mounts_near(changes);
        mounts.extend(self.parts.flat_mounts_near(changes));
        let holders = mounts.into_iter().flat_map(|mount| links.holders(mount));
        join_all(holders.map(|node| links.tell(node, call))).await;
    }
}

/// Reports whether a lost flat listing is made again for a caller who takes answers of this age.
fn pays_to_relist(max_age_ms: u64) -> bool {
    Duration::from_millis(max_age_ms) >= RELIST_LIFETIME
}

/// Returns the record that `tree` was listed flat.
fn flat_tree(tree: &ResolvedPath) -> LoadedTree {
    LoadedTree {
        mount: tree.mount,
        path: tree.path.clone(),
        is_flat: true,
    }
}

impl NodeMetadata {
    /// Lets this node call others through `links`, and reads the loaded trees from `data_dir`.
    /// Returns the task that keeps these current and saved.
    pub(crate) fn share_trees(
        self: &Arc<Self>,
        links: TreeLinks,
        data_dir: &Path,
    ) -> impl Future<Output = ()> + use<> {
        let file = data_dir.join(loaded::FILE_NAME);
        self.trees.loaded.read(&file);
        let metadata = Arc::clone(self);
        self.trees.links.get_or_init(|| links.clone());
        async move {
            let Trees { loaded, parts, .. } = &metadata.trees;
            loop {
                let (recalled, recalled_parts) =
                    tokio::join!(links.recall(Recall {}), links.recall(RecallParts {}));
                parts.add(recalled_parts.unwrap_or_default());
                parts.retain(|tree| links.is_mounted(tree.mount));
                let pause = recalled.as_ref().map_or(RECALL_RETRY, |_| RECALL_INTERVAL);
                loaded.add(recalled.unwrap_or_default());
                loaded.retain(|tree| links.is_mounted(tree.mount));
                let _ = timeout(pause, loaded.keep_saved(&file)).await;
            }
        }
    }

    /// Records that `trees` were loaded.
    pub(crate) fn remember_trees(&self, trees: Vec<LoadedTree>) {
        self.trees.loaded.add(trees);
    }

    /// Returns the trees that were loaded.
    pub(crate) fn loaded_trees(&self) -> Vec<LoadedTree> {
        self.trees.loaded.all()
    }

    /// Answers the call `RememberParts`.
    pub(crate) fn remember_parts(&self, trees: Vec<LoadedTree>) {
        self.trees.parts.add(trees);
    }

    /// Answers the call `RecallParts`.
    pub(crate) fn partly_held_trees(&self) -> Vec<LoadedTree> {
        self.trees.parts.all()
    }

    /// Answers the call `Loading`. Each of `paths` may reach into several `mounts`.
    pub(crate) fn expect_load(&self, paths: &[String], mounts: &MountTable) {
        for path in paths {
            let around = mounts.resolve(path).map(|(mount, _)| mount);
            let within = mounts.iter().filter(|it| is_below(it.path.as_str(), path));
            let trees = within.chain(around).map(|mount| LoadedTree {
                mount: mount.id,
                path: path.clone(),
                is_flat: false,
            });
            self.trees.loading.add(trees.collect());
        }
    }

    /// Answers the call `Keys`.
    pub(crate) async fn list_keys(
        &self,
        tree: &ResolvedPath,
        question: KeyQuestion,
    ) -> Result<SortedKeys, UfsError> {
        let keys = self.trees.holder.list_page(tree, question).await?;
        self.announce_part(tree);
        Ok(keys)
    }

    /// Has all owners ask the holders about `tree`, of which this node has some keys.
    fn announce_part(&self, tree: &ResolvedPath) {
        if let Some(links) = self
            .trees
            .links
            .get()
            .filter(|_| !self.trees.may_be_held(tree))
        {
            self.trees.parts.add(vec![flat_tree(tree)]);
            let links = links.clone();
            let call = RememberParts {
                trees: vec![flat_tree(tree)],
            };
            self.tasks.spawn(async move { links.tell_all(&call).await });
        }
    }

    /// Keeps this node's flat listings from answering for `changes`.
    pub(crate) fn forget_in_trees(&self, changes: &[PathChange], origin: u64) {
        self.trees.holder.forget(changes, origin);
    }

    /// Answers the call `ListFlat`. Tells all nodes of the tree once its store has sent a page.
    pub(crate) async fn list_flat(
        &self,
        tree: ResolvedPath,
        wanted: WantedListing,
    ) -> FlatProgress {
        let Trees { loaded, holder, .. } = &self.trees;
        let is_renewal = matches!(wanted, WantedListing::Renewal(_));
        if is_renewal && !loaded.covers(&tree) {
            return FlatProgress::Stopped;
        }
        let usage = match is_renewal || self.trees.is_loading(&tree) {
            true => ListingUse::Load,
            false => ListingUse::Visit,
        };
        let id = holder.open(&tree, wanted, usage);
        let wants_all = !matches!(wanted, WantedListing::YoungerThan(_));
        let progress = holder.continue_listing(id, wants_all).await;
        let has_pages = matches!(progress, FlatProgress::Running | FlatProgress::Complete);
        if has_pages && loaded.flat_tree_of(&tree).is_none() {
            let tree = flat_tree(&tree);
            loaded.add(vec![tree.clone()]);
            if let Some(links) = self.trees.links.get() {
                links.tell_all(&Remember { trees: vec![tree] }).await;
            }
        }
        progress
    }

    /// Answers the call `FindLostNames`.
    pub(crate) fn find_lost_names(&self, mut trees: Vec<String>, age_ms: u64) -> Vec<String> {
        let since = instant_before(age_ms, clock::now());
        let names = self.names.lock();
        let mut dirs: Vec<_> = names.evicted_since(since).cloned().collect();
        let spilled = names.spilled_since(since);
        let spilled: Vec<_> = spilled.map(|(dir, page)| (Arc::clone(dir), page)).collect();
        drop(names);
        let lost = spilled
            .into_iter()
            .filter(|(_, page)| !self.names.has_spilled(*page));
        dirs.extend(lost.map(|(dir, _)| dir));
        dirs.dedup();
        // An owner gets these again from the holder.
        dirs.retain(|dir| !self.trees.loaded.is_in_flat_tree(dir));
        dirs.extend(
            self.trees
                .holder
                .damaged_since(since)
                .into_iter()
                .map(Arc::from),
        );
        trees.retain(|tree| {
            dirs.iter()
                .any(|dir| **dir == **tree || is_below(dir, tree))
        });
        trees
    }

    /// Answers the call `Ask` about `at`.
    pub(crate) async fn answer_from_tree(
        &self,
        at: &ResolvedPath,
        question: &TreeQuestion,
    ) -> TreeAnswer {
        let Trees { loaded, holder, .. } = &self.trees;
        // Nothing lists a part that was refreshed or renamed, so it gets a listing of its own.
        let lost = match holder.changed_tree(at) {
            Some(root) if pays_to_relist(question.max_age_ms) => at.ancestor(root),
            _ if question.may_list => loaded.flat_tree_of(at).and_then(|root| at.ancestor(&root)),
            _ => None,
        };
        if let Some(tree) = lost {
            let any = WantedListing::YoungerThan(u64::MAX);
            holder.open(&tree, any, ListingUse::Load);
        }
        holder.answer(at, question).await
    }
}
