//! The files of commits. A commit never changes, so its list is fetched once.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use moka::policy::EvictionPolicy;
use moka::sync::Cache;
use serde::Deserialize;
use tokio::sync::Mutex;

use super::client::{HubClient, HubRefusal};
use super::content::HubVersion;
use super::place::HubRevision;
use super::record::Record;
use crate::error::{UfsError, UfsOp};
use crate::metadata::{Metadata, UfsEntry};
use crate::name;

/// Most files whose names are kept. One commit counts as a quarter of that at most.
const MAX_FILES: u32 = 500_000;

/// The commits that were used last, each with its weight in the cache.
#[derive(Debug, Clone)]
pub(super) struct CommitTrees(Cache<HubRevision, (u32, Arc<TreeSlot>)>);

/// A tree, or the two ways on which it may be coming.
// Each has its own lock: the node that a process asks for the record may be that process itself.
#[derive(Debug, Default)]
struct TreeSlot {
    tree: OnceLock<Arc<CommitTree>>,
    from_hub: Mutex<Listing>,
    from_cluster: Mutex<()>,
}

/// The pages that the hub has sent. A call that reaches its deadline leaves them for the next one.
#[derive(Debug, Default)]
struct Listing {
    record: String,
    /// The query of the next page; `None` before the first.
    next: Option<String>,
}

/// The files of a commit.
#[derive(Debug)]
pub(super) struct CommitTree {
    directories: HashMap<String, BTreeMap<String, Metadata>>,
    /// For each file `HASH SIZE PATH`, and a zero byte.
    pub(super) record: Record,
}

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
            .weigher(|_: &HubRevision, (weight, _): &(u32, Arc<TreeSlot>)| *weight)
            .eviction_policy(EvictionPolicy::lru());
        Self(trees.build())
    }

    /// Returns the tree of `commit`, and asks the hub for it if it is not known.
    pub(super) async fn get(
        &self,
        client: &HubClient,
        op: UfsOp,
        commit: &HubRevision,
    ) -> Result<Arc<CommitTree>, UfsError> {
        let slot = self.slot(commit);
        if let Some(tree) = slot.tree.get() {
            return Ok(Arc::clone(tree));
        }
        let mut listing = slot.from_hub.lock().await;
        loop {
            if let Some(tree) = slot.tree.get() {
                return Ok(Arc::clone(tree));
            }
            listing.add_page(client, op, commit).await?;
            if listing.next.is_none() {
                let record = Record::new(std::mem::take(&mut listing.record).into());
                self.keep(commit, &slot, record);
            }
        }
    }

    /// Takes the tree of `commit` from `read`, unless it is known.
    pub(super) async fn offer(
        &self,
        commit: &HubRevision,
        read: BoxFuture<'_, Result<Record, UfsError>>,
    ) -> Result<(), UfsError> {
        let slot = self.slot(commit);
        if slot.tree.get().is_none() {
            let _reading = slot.from_cluster.lock().await;
            if slot.tree.get().is_none() {
                self.keep(commit, &slot, read.await?);
            }
        }
        Ok(())
    }

    fn slot(&self, commit: &HubRevision) -> Arc<TreeSlot> {
        self.0.get_with_by_ref(commit, || (1, Arc::default())).1
    }

    fn keep(&self, commit: &HubRevision, slot: &Arc<TreeSlot>, record: Record) {
        let parse = || Arc::new(CommitTree::of_record(record, &commit.revision));
        let tree = slot.tree.get_or_init(parse);
        let files: usize = tree.directories.values().map(BTreeMap::len).sum();
        let weight = files.clamp(1, MAX_FILES as usize / 4) as u32;
        self.0.insert(commit.clone(), (weight, Arc::clone(slot)));
    }
}

impl Listing {
    /// Adds the next page, as a whole or not at all.
    async fn add_page(
        &mut self,
        client: &HubClient,
        op: UfsOp,
        commit: &HubRevision,
    ) -> Result<(), UfsError> {
        let query = self.next.as_deref();
        let query = query.unwrap_or("recursive=true&expand=false");
        let url = format!("{}?{query}", client.api_url(commit, "tree"));
        let (page, next) = client.json::<Vec<ListedEntry>>(op, commit, &url).await?;
        let can_be_shown = |path: &str| path.split('/').all(|it| name::find_fault(it).is_none());
        let mut lines = Vec::new();
        for entry in page.iter().filter(|entry| entry.r#type == "file") {
            let hash = entry.lfs.as_ref().map_or(&entry.oid, |lfs| &lfs.oid);
            // The hub lists a gated repository for everybody, with stars in place of hashes.
            if HubVersion::new(hash, &commit.revision).is_none() {
                let refusal = HubRefusal::of_hidden_hashes();
                client.remember_refusal(&url, client.token(), refusal.clone());
                return Err(client.error_of(&refusal, op, client.uri_of(&commit.directory())));
            }
            if can_be_shown(&entry.path) {
                lines.push(format!("{hash} {} {}\0", entry.size, entry.path));
            }
        }
        self.record.extend(lines);
        self.next = next;
        Ok(())
    }
}

impl CommitTree {
    fn of_record(record: Record, commit: &str) -> Self {
        let mut tree = Self {
            directories: HashMap::new(),
            record: record.clone(),
        };
        let text = String::from_utf8_lossy(&record.bytes);
        let files = text.split_terminator('\0').filter_map(|line| {
            let (hash, rest) = line.split_once(' ')?;
            let (size, path) = rest.split_once(' ')?;
            let version = HubVersion::new(hash, commit)?;
            Some((path, version.metadata(size.parse().ok()?)))
        });
        for (path, metadata) in files {
            tree.add(path, metadata);
        }
        tree
    }

    /// Adds a file and its directories.
    fn add(&mut self, mut path: &str, mut metadata: Metadata) {
        while !path.is_empty() {
            let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
            let entries = self.directories.entry(dir.to_owned()).or_default();
            entries.insert(name.to_owned(), metadata);
            (path, metadata) = (dir, Metadata::directory());
        }
    }

    pub(super) fn stat(&self, path: &str) -> Option<Metadata> {
        if path.is_empty() {
            return Some(Metadata::directory());
        }
        let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
        self.directories.get(dir)?.get(name).cloned()
    }

    pub(super) fn list(&self, dir: &str) -> Option<Vec<UfsEntry>> {
        let Some(entries) = self.directories.get(dir) else {
            return dir.is_empty().then(Vec::new);
        };
        let entries = entries.iter().map(|(name, metadata)| UfsEntry {
            name: name.clone(),
            metadata: metadata.clone(),
        });
        Some(entries.collect())
    }
}
