//! The results of a walk, and the walk in the order of the listings.

use std::sync::Arc;
use std::time::Instant;

use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use millpond_proto::change::parent;
use millpond_proto::path::join;

use super::walked_tree::WalkedTree;
use crate::attr::{Attr, DirEntry};
use crate::changing::ChangeService;
use crate::error::ClientError;
use crate::metadata::flat_trees::WalkOrder;
use crate::metadata::listing::{ListingPage, Pages};

/// Paths with their attributes.
pub type WalkedEntries = BoxStream<'static, Result<(String, Arc<Attr>), ClientError>>;

/// One result of a walk. They come in no particular order.
#[derive(Debug)]
pub enum WalkStep {
    /// Files of one directory.
    Files(WalkedFiles),
    /// A path that cannot be looked up or listed, or that was named and is neither a file nor a directory.
    Failed(String, ClientError),
}

/// Some entries of one directory.
#[derive(Debug)]
pub struct WalkedFiles {
    dir: Arc<str>,
    page: ListingPage,
    /// True for a page of a listing, false for a file that was named.
    is_listed: bool,
    /// True for each entry that a search has not selected; empty if it has selected all.
    pub(super) skipped: Vec<bool>,
}

impl WalkedFiles {
    /// Returns the file at `path`, which was looked up by itself.
    pub(super) fn single(path: &str, attr: Attr) -> Self {
        let entry = DirEntry {
            name: path.rsplit('/').next().unwrap_or_default().into(),
            attr: Arc::new(attr),
        };
        Self {
            dir: parent(path).unwrap_or("/").into(),
            page: ListingPage::uncached(std::iter::once(entry)),
            is_listed: false,
            skipped: Vec::new(),
        }
    }

    /// Returns the regular files that were asked for.
    pub fn files(&self) -> impl Iterator<Item = &DirEntry> {
        let entries = self.entries().iter().enumerate();
        entries
            .filter(|(at, entry)| entry.attr.is_file() && self.skipped.get(*at) != Some(&true))
            .map(|(_, entry)| entry)
    }

    /// Returns all entries, including directories and links.
    pub fn entries(&self) -> &[DirEntry] {
        self.page.entries()
    }

    /// Returns the path of `entry` in the namespace.
    pub fn path_of(&self, entry: &DirEntry) -> String {
        join(&self.dir, &entry.name)
    }

    /// Returns the time at which the store was asked for the listing; `None` if the entries were looked up one by one.
    pub fn listed_at(&self) -> Option<Instant> {
        self.is_listed.then(|| self.page.asked_at())
    }
}

impl AsRef<[DirEntry]> for WalkedFiles {
    fn as_ref(&self) -> &[DirEntry] {
        self.entries()
    }
}

/// Returns the `pages` of `dir` as results of a walk.
pub(super) fn steps_of(dir: Arc<str>, pages: Pages) -> BoxStream<'static, WalkStep> {
    let pages = pages.map(move |page| match page {
        Ok(page) => WalkStep::Files(WalkedFiles {
            dir: Arc::clone(&dir),
            page,
            is_listed: true,
            skipped: Vec::new(),
        }),
        Err(error) => WalkStep::Failed(dir.to_string(), error),
    });
    pages.boxed()
}

/// Returns `root` and everything below it, each directory before its contents.
// Only one page of each directory on the way down is in memory, whatever the size of the tree.
pub(crate) fn walk_in_order(service: &Arc<ChangeService>, root: String) -> WalkedEntries {
    let files = Arc::clone(service);
    let root = async move {
        let attr = files.stat(&root).await;
        attr.map(|attr| (root, Arc::new(attr)))
    };
    // The directories on the way down, each with its tree.
    let open: Vec<(WalkedEntries, Option<Arc<WalkedTree>>)> =
        vec![(root.into_stream().boxed(), None)];
    stream::try_unfold(
        (Arc::clone(service), open),
        |(service, mut open)| async move {
            while let Some((level, tree)) = open.last_mut() {
                let Some((path, attr)) = level.try_next().await? else {
                    open.pop();
                    continue;
                };
                if attr.is_dir() {
                    let tree = match tree {
                        Some(tree) => tree.enter(&path, &attr),
                        None => WalkedTree::new(&path, &attr, None),
                    };
                    let pages = Arc::clone(&tree).pages(&service, &path, WalkOrder::AsListed);
                    open.push((entries(path.clone(), pages), Some(tree)));
                }
                return Ok(Some(((path, attr), (service, open))));
            }
            Ok(None)
        },
    )
    .boxed()
}

/// Returns the entries in the `pages` of `dir`.
fn entries(dir: String, pages: Pages) -> WalkedEntries {
    let pages = pages.map_ok(move |page| {
        let with_path = |entry: &DirEntry| Ok((join(&dir, &entry.name), Arc::clone(&entry.attr)));
        stream::iter(page.entries().iter().map(with_path).collect::<Vec<_>>())
    });
    pages.try_flatten().boxed()
}
