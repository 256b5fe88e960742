//! Discards cached metadata before a load, so that it lists the store and readers see what it loads.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use futures::future::join_all;
use millpond_net::clock;
use millpond_proto::ErrorKind;
use millpond_proto::change::{is_below, parent};
use millpond_ufs::hub::outwait_pauses;
use millpond_ufs::{Metadata, Ufs};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout_at};

use super::pattern::literal_prefix;
use crate::cluster::ClusterService;
use crate::error::ClientError;
use crate::metadata::MetadataService;
use crate::retry::StoreRetries;

/// Most trees that are refreshed for one batch of paths. Each costs a message to every client.
const MAX_TREES: usize = 64;

/// Refreshes each tree that one load touches, once.
#[derive(Debug)]
pub(crate) struct Refresher {
    cluster: Arc<ClusterService>,
    metadata: Arc<MetadataService>,
    /// The start of the load. All listings that outlast its refreshes are later.
    pub(super) began: Instant,
    /// Locked during a refresh, so that nobody takes a tree for fresh too early.
    fresh: Mutex<BTreeSet<String>>,
}

impl Refresher {
    pub(crate) fn new(cluster: &Arc<ClusterService>, metadata: &Arc<MetadataService>) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            metadata: Arc::clone(metadata),
            began: clock::now(),
            fresh: Mutex::default(),
        }
    }

    /// Refreshes trees that contain all `paths`. Returns those whose store does not answer.
    pub(super) async fn refresh_named(&self, paths: &[String]) -> Vec<(String, ClientError)> {
        let mut fresh = self.fresh.lock().await;
        let trees = covering_trees(paths, &fresh);
        let results = join_all(trees.iter().map(|tree| self.refresh(tree))).await;
        let mut failed = Vec::new();
        for (tree, result) in trees.into_iter().zip(results) {
            match result {
                Ok(()) => {
                    fresh.insert(tree);
                }
                Err(error) => failed.push((tree, error)),
            }
        }
        failed
    }

    /// Refreshes the tree at `path`, to which a link leads or through which it passes.
    pub(super) async fn refresh_linked(
        &self,
        path: &str,
        is_passed: bool,
    ) -> Result<(), ClientError> {
        let mut fresh = self.fresh.lock().await;
        let next_below = fresh.range(format!("{path}/")..).next();
        // Refreshing a directory above a fresh tree would discard what this load has cached.
        let is_above = next_below.is_some_and(|tree| is_below(tree, path));
        if !(is_covered(path, &fresh) || (is_passed && is_above)) {
            self.refresh(path).await?;
            fresh.insert(path.to_owned());
        }
        Ok(())
    }

    /// Refreshes `tree`, unless its store is down: readers then live on the cached metadata. A tree
    /// that was loaded before is first listed flat, so that they never lack its names.
    async fn refresh(&self, tree: &str) -> Result<(), ClientError> {
        let mut renewal = None;
        if let Ok(Some(target)) = self.cluster.find_target(tree).await {
            match outwait_pauses(|| self.look_up(tree, &*target.ufs, &target.below)).await {
                Err(error) if error.kind().is_transient() => return Err(error),
                Ok(found) if found.is_directory() => {
                    renewal = Some(self.metadata.renew_flat_listing(tree).await);
                }
                Ok(_) | Err(_) => {}
            }
        }
        self.metadata.refresh(renewal, tree, true).await.map(drop)
    }

    /// Asks `ufs` for `tree`, which it calls `below`. A late answer is asked for again until the
    /// deadline: the model hub lists a large commit for longer than one request may take.
    async fn look_up(
        &self,
        tree: &str,
        ufs: &dyn Ufs,
        below: &str,
    ) -> Result<Metadata, ClientError> {
        let deadline = (clock::now() + self.cluster.config.deadline).into();
        let mut retries = StoreRetries::until(deadline);
        let mut late = self.cluster.timeout_error("looking up", tree);
        while let Ok(found) = timeout_at(deadline, ufs.stat(below)).await {
            match (found, retries.next_pause()) {
                (Err(error), Some(pause)) if error.kind() == ErrorKind::Timeout => {
                    late = error.into();
                    sleep(pause).await;
                }
                (found, _) => return Ok(found?),
            }
        }
        Err(late)
    }
}

/// Reports whether `path` lies in one of `trees`.
fn is_covered(path: &str, trees: &BTreeSet<String>) -> bool {
    std::iter::successors(Some(path), |path| parent(path)).any(|path| trees.contains(path))
}

/// Returns at most [`MAX_TREES`] trees that contain all `paths` outside of the `fresh` ones.
fn covering_trees(paths: &[String], fresh: &BTreeSet<String>) -> Vec<String> {
    let prefixes = paths.iter().map(|path| literal_prefix(path));
    let mut trees: BTreeSet<&str> = prefixes.filter(|path| !is_covered(path, fresh)).collect();
    let depth = |path: &str| path.matches('/').count();
    while trees.len() > MAX_TREES {
        let deepest = trees.iter().copied().map(depth).max();
        trees = (trees.into_iter())
            .map(|tree| {
                parent(tree)
                    .filter(|_| Some(depth(tree)) == deepest)
                    .unwrap_or(tree)
            })
            .collect();
    }
    trees.into_iter().map(str::to_owned).collect()
}
