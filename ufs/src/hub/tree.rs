//! The files of commits. A commit never changes, so its list is fetched once.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use millpond_proto::ErrorKind;
use moka::policy::EvictionPolicy;
use moka::sync::Cache;
use serde::Deserialize;
use tokio::sync::Mutex;

use super::client::HubClient;
use super::content::HubVersion;
use super::place::HubRevision;
use crate::error::{UfsError, UfsOp};
use crate::metadata::{Metadata, UfsEntry};
use crate::name;

/// Most files whose names are kept. One commit counts as a quarter of that at most.
const MAX_FILES: u32 = 500_000;

/// The commits that were used last, each with its weight in the cache.
#[derive(Debug, Clone)]
pub(super) struct CommitTrees(Cache<HubRevision, (u32, Arc<Mutex<TreeLoad>>)>);

/// A tree and the progress of its listing. A call that reaches its deadline leaves its pages for
/// the next one.
#[derive(Debug, Default)]
struct TreeLoad {
    tree: Arc<CommitTree>,
    /// The query of the next page; `None` before the first.
    next: Option<String>,
    is_complete: bool,
}

/// The entries of each directory of a commit.
#[derive(Debug, Default, Clone)]
pub(super) struct CommitTree(HashMap<String, BTreeMap<String, Metadata>>);

/// An entry of the hub's listing.
#[derive(Deserialize)]
struct ListedEntry {
    r#type: String,
    path: String,
    oid: String,
    #[serde(default)]
    size: u64,
    lfs: Option<ListedLfs>,
}

#[derive(Deserialize)]
struct ListedLfs {
    oid: String,
}

impl CommitTrees {
    pub(super) fn new() -> Self {
        let trees = Cache::builder()
            .max_capacity(MAX_FILES.into())
            .weigher(|_: &HubRevision, (weight, _): &(u32, Arc<Mutex<TreeLoad>>)| *weight)
            .eviction_policy(EvictionPolicy::lru());
        Self(trees.build())
    }

    /// Returns the tree of `commit`.
    pub(super) async fn get(
        &self,
        client: &HubClient,
        op: UfsOp,
        commit: &HubRevision,
    ) -> Result<Arc<CommitTree>, UfsError> {
        let (_, slot) = self.0.get_with(commit.clone(), || (1, Arc::default()));
        let mut load = slot.lock().await;
        while !load.is_complete {
            let query = load
                .next
                .as_deref()
                .unwrap_or("recursive=true&expand=false");
            let url = format!("{}?{query}", client.api_url(commit, "tree"));
            let (page, next) = client.json::<Vec<ListedEntry>>(op, commit, &url).await?;
            let tree = Arc::make_mut(&mut load.tree);
            for entry in page.iter().filter(|entry| entry.r#type == "file") {
                let hash = entry.lfs.as_ref().map_or(&entry.oid, |lfs| &lfs.oid);
                // The hub lists a gated repository for everybody, with stars in place of hashes.
                let Some(version) = HubVersion::new(hash, &commit.revision) else {
                    let cause = "the hub hides its files, as it does for a gated repository";
                    let uri = client.uri_of(&commit.directory());
                    return Err(UfsError::new(ErrorKind::Denied, op, uri, cause)
                        .with_hint("accept its terms at the hub, and set bearer_token"));
                };
                tree.add(&entry.path, version.metadata(entry.size));
            }
            let files: usize = tree.0.values().map(BTreeMap::len).sum();
            let weight = files.clamp(1, MAX_FILES as usize / 4) as u32;
            self.0.insert(commit.clone(), (weight, Arc::clone(&slot)));
            load.is_complete = next.is_none();
            load.next = next;
        }
        Ok(Arc::clone(&load.tree))
    }
}

impl CommitTree {
    /// Adds a file and its directories, unless a name of its path cannot be shown.
    fn add(&mut self, mut path: &str, mut metadata: Metadata) {
        if path.split('/').any(|name| name::find_fault(name).is_some()) {
            return;
        }
        while !path.is_empty() {
            let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
            let entries = self.0.entry(dir.to_owned()).or_default();
            entries.insert(name.to_owned(), metadata);
            (path, metadata) = (dir, Metadata::directory());
        }
    }

    pub(super) fn stat(&self, path: &str) -> Option<Metadata> {
        if path.is_empty() {
            return Some(Metadata::directory());
        }
        let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
        self.0.get(dir)?.get(name).cloned()
    }

    pub(super) fn list(&self, dir: &str) -> Option<Vec<UfsEntry>> {
        let Some(entries) = self.0.get(dir) else {
            return dir.is_empty().then(Vec::new);
        };
        let entries = entries.iter().map(|(name, metadata)| UfsEntry {
            name: name.clone(),
            metadata: metadata.clone(),
        });
        Some(entries.collect())
    }
}
