//! Makes one page of a directory with the cached part of each entry.
//!
//! The entries share a budget of listings and blocks, so a page above a billion files costs no
//! more than one above a million. Of an entry that exceeds its part, the beginning is measured.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_net::block_client::BlockClient;
use millpond_net::control::Routing;
use millpond_proto::NodeId;
use millpond_proto::browse::{BrowseQuery, BrowsedEntry, BrowsedPage, MAX_OFFSET, PAGE_ENTRIES};
use millpond_proto::path::join;
use millpond_ufs::EntryKind;
use parking_lot::Mutex;

use super::cached::{Batch, Tally, locate};
use super::commits::cached_commits;
use crate::attr::{Attr, DirEntry};
use crate::changing::ChangeService;
use crate::cluster::ClusterService;
use crate::error::ClientError;

/// Most pages of listings below the entries. Each may be a request to the store.
const MAX_LISTINGS: usize = 400;
/// Most of them below one entry, where they follow each other.
const MAX_LISTINGS_PER_ENTRY: usize = 50;
/// Most blocks that the nodes are asked about.
const MAX_BLOCKS: u64 = 400_000;
/// Number of entries that are measured at a time.
const ENTRIES_AT_ONCE: usize = 16;

/// The work that an entry may still cause.
#[derive(Clone, Copy)]
struct Budget {
    listings: usize,
    blocks: u64,
}

/// The services and the knowledge that all entries of a page share.
struct PageMaker<'a> {
    cluster: &'a ClusterService,
    files: &'a Arc<ChangeService>,
    client: &'a BlockClient,
    routing: &'a Routing,
    silent: Mutex<BTreeSet<NodeId>>,
}

/// The measurement of one entry.
struct EntryMeter<'a> {
    page: &'a PageMaker<'a>,
    budget: Budget,
    tally: Tally,
    batch: Batch,
}

/// The budget ended before the entry did.
struct OverBudget;

/// Returns the page that `query` names.
///
/// # Errors
/// The directory cannot be listed, or the client has no cluster.
pub(crate) async fn browse(
    cluster: &ClusterService,
    files: &Arc<ChangeService>,
    query: &BrowseQuery,
) -> Result<BrowsedPage, ClientError> {
    let dir = query.path.to_string();
    let Some(peers) = &cluster.peers else {
        return Err(ClientError::NoNodes { path: dir });
    };
    let offset = query.offset.min(MAX_OFFSET);
    let mut entries = match cached_commits(cluster, &dir).await {
        Some(commits) => entries_for(&dir, commits.iter().skip(offset)),
        None => list_from(files, &dir, offset).await?,
    };
    let mut page = BrowsedPage {
        has_more: entries.len() > PAGE_ENTRIES,
        ..BrowsedPage::default()
    };
    entries.truncate(PAGE_ENTRIES);

    let directories = entries.iter().filter(|entry| entry.attr.is_dir());
    let budget = Budget {
        listings: (MAX_LISTINGS / directories.count().max(1)).min(MAX_LISTINGS_PER_ENTRY),
        blocks: MAX_BLOCKS / entries.len().max(1) as u64,
    };
    let snapshot = cluster.snapshot();
    let maker = PageMaker {
        cluster,
        files,
        client: &peers.client,
        routing: snapshot.routing(),
        silent: Mutex::default(),
    };
    let measured = stream::iter(entries).map(|entry| maker.measure(&dir, entry, budget));
    page.entries = measured.buffered(ENTRIES_AT_ONCE).collect().await;
    Ok(page)
}

/// Returns the entries of `dir` after the first `offset`: a page and one more, if it has so many.
async fn list_from(
    files: &Arc<ChangeService>,
    dir: &str,
    offset: usize,
) -> Result<Vec<DirEntry>, ClientError> {
    let mut pages = files.pages(dir, None);
    let mut entries = Vec::new();
    while entries.len() <= offset + PAGE_ENTRIES
        && let Some(page) = pages.try_next().await?
    {
        entries.extend_from_slice(page.entries());
    }
    let wanted = entries.into_iter().skip(offset).take(PAGE_ENTRIES + 1);
    Ok(wanted.collect())
}

/// Returns the first of the directories `commits` as entries of `dir`: a page and one more.
fn entries_for<'a>(dir: &str, commits: impl Iterator<Item = &'a String>) -> Vec<DirEntry> {
    let names = commits.filter_map(|commit| commit.strip_prefix(dir));
    let entries = names.take(PAGE_ENTRIES + 1).map(|name| DirEntry {
        name: name.trim_start_matches('/').into(),
        attr: Arc::new(Attr::virtual_directory()),
    });
    entries.collect()
}

impl PageMaker<'_> {
    /// Measures an entry of `dir` within `budget`.
    async fn measure(&self, dir: &str, entry: DirEntry, budget: Budget) -> BrowsedEntry {
        let path = join(dir, &entry.name);
        let mut meter = EntryMeter {
            page: self,
            budget,
            tally: Tally::default(),
            batch: Batch::default(),
        };
        let ended = match entry.attr.is_dir() {
            true => meter.add_tree(path.clone()).await,
            false => meter.add_file(dir, &entry).await,
        };
        let rest = std::mem::take(&mut meter.batch);
        meter.ask(rest).await;
        let silent = self.silent.lock().iter().copied().collect();

        let mut cached = meter.tally.finish(path, silent, ended.is_err());
        cached.nodes.clear();
        BrowsedEntry {
            name: entry.name.to_string(),
            kind: entry.attr.kind.to_string(),
            size: (entry.attr.kind == EntryKind::File).then_some(entry.attr.size),
            cached,
        }
    }
}

impl EntryMeter<'_> {
    /// Adds the files below `root`. The walk goes down first, to reach files within a small budget.
    async fn add_tree(&mut self, root: String) -> Result<(), OverBudget> {
        let mut waiting = vec![root];
        while let Some(dir) = waiting.pop() {
            self.budget.listings = self.budget.listings.checked_sub(1).ok_or(OverBudget)?;
            if let Some(commits) = cached_commits(self.page.cluster, &dir).await {
                waiting.extend(commits.into_iter().rev());
                continue;
            }
            let mut pages = self.page.files.pages(&dir, None);
            let mut below = Vec::new();
            let mut is_first = true;
            while let Some(page) = pages.next().await {
                let page = match page {
                    Ok(page) => page,
                    Err(error) => {
                        self.tally.add_failure(dir.clone(), &error);
                        break;
                    }
                };
                if !std::mem::take(&mut is_first) {
                    self.budget.listings = self.budget.listings.checked_sub(1).ok_or(OverBudget)?;
                }
                for entry in page.entries() {
                    match entry.attr.is_dir() {
                        true => below.push(join(&dir, &entry.name)),
                        false => self.add_file(&dir, entry).await?,
                    }
                }
            }
            waiting.extend(below.into_iter().rev());
        }
        Ok(())
    }

    /// Adds the blocks of an entry of `dir`, if it is a file.
    async fn add_file(&mut self, dir: &str, file: &DirEntry) -> Result<(), OverBudget> {
        let reading = &self.page.files.reading;
        let names = reading.block_names(|| join(dir, &file.name), &file.attr);
        let Some(names) = names.await.filter(|_| file.attr.kind == EntryKind::File) else {
            return Ok(());
        };
        let block_size = self.page.routing.view.block_size;
        let size = file.attr.size;
        let blocks = block_size.count(size);
        let measured = blocks.min(self.budget.blocks);
        self.budget.blocks -= measured;
        if measured > 0 || blocks == 0 {
            self.tally.add_file(size.min(measured * block_size.bytes()));
        }
        for index in 0..measured {
            if let Some(full) = self.batch.push(&names, block_size, index, size) {
                self.ask(full).await;
            }
        }
        match measured == blocks {
            true => Ok(()),
            false => Err(OverBudget),
        }
    }

    /// Asks the nodes about `batch`, and counts their answers.
    async fn ask(&mut self, batch: Batch) {
        let page = self.page;
        let answered = locate(page.client, page.routing, &page.silent, batch).await;
        self.tally.add(answered);
    }
}
