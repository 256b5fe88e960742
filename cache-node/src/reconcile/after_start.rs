//! Checks the pinned and held files, which may have changed while the node was down.
//!
//! A flat listing confirms a thousand files of small directories with one request. It
//! only ever shows that a file is there, so a server that leaves keys out costs requests and no block.

use std::collections::HashSet;

use futures::StreamExt as _;
use millpond_proto::path::join;
use millpond_proto::{FileId, Mount};
use millpond_store::Policy;
use millpond_ufs::Ufs;

use super::check::{PATHS_PER_PAGE, dir_of};
use super::{CachedFile, Reconciler};
use crate::catalog::Depth;
use crate::metadata::digests::file_id;
use crate::ufs_table::{is_hub, is_snapshot};

/// Files are checked in parts, since each takes four times its usual memory meanwhile. A part with
/// so many files ends with its directory.
const MIN_PART: usize = 8192;
/// Most parts into which a directory is cut. It is listed for each.
const MAX_PARTS_OF_DIR: usize = 12;
/// A flat listing may cost one request in advance for so many that it could save.
const SAVINGS_PER_ADVANCE: usize = 4;

impl Reconciler {
    /// Checks the pinned and held files of all mounts.
    pub(super) async fn check_after_start(&self) {
        let blocks = &self.blocks;
        let catalog = &blocks.quotas.catalog;
        let is_kept = |(file, entry): &CachedFile| {
            entry.rule != Some(Policy::default())
                || (blocks.blocks_here(*file, entry.size).first())
                    .is_some_and(|block| blocks.store.is_pinned(block))
        };
        for mount in blocks.view.load().view().mounts.iter() {
            let part_len = (catalog.file_count() / MAX_PARTS_OF_DIR).max(2 * MIN_PART);
            let mut flat = FlatCheck::default();
            let mut part = Vec::new();
            for file in catalog.files_at(mount.id, "", Depth::Tree) {
                let ends_after = |(_, last): &CachedFile| match part.len() >= part_len {
                    // The versions of one path are checked together.
                    true => last.below != file.1.below,
                    false => !file.1.below.starts_with(dir_of(last)),
                };
                if part.len() >= MIN_PART && part.last().is_some_and(ends_after) {
                    self.check_part(mount, std::mem::take(&mut part), &mut flat)
                        .await;
                }
                if is_kept(&file) {
                    part.push(file);
                }
                tokio::task::coop::consume_budget().await;
            }
            self.check_part(mount, part, &mut flat).await;
        }
    }

    /// Checks `files`, which are in the order of their paths, unless the store of `mount` is empty.
    async fn check_part(&self, mount: &Mount, mut files: Vec<CachedFile>, flat: &mut FlatCheck) {
        if files.is_empty() || is_snapshot(mount) {
            return;
        }
        let Ok(ufs) = self.ufs.get(mount).await else {
            return;
        };
        if !is_hub(mount) {
            let confirmed = flat.confirm(&*ufs, &files).await;
            files.retain(|(file, entry)| entry.is_gone || !confirmed.contains(file));
        }
        // On a booting host, an empty directory may be a file system that is not mounted yet.
        if !files.is_empty()
            && matches!(ufs.list("").next().await, Some(Ok(page)) if !page.is_empty())
        {
            self.check(files).await;
        }
    }
}

/// Confirms the files of one mount by flat listings, for as long as these save requests.
#[derive(Default)]
struct FlatCheck {
    /// The running listing. It goes on with the next part, since most servers cannot begin at a key.
    listing: Option<Listing>,
    /// True once the store has failed, or cannot list so.
    has_failed: bool,
}

/// A flat listing of one tree, with its latest page.
#[derive(Default)]
struct Listing {
    root: String,
    /// The greatest path so far, relative to `root`.
    last: String,
    token: Option<String>,
    is_complete: bool,
    page: HashSet<FileId>,
    /// The number of pages that it may still cost.
    credit: usize,
}

impl FlatCheck {
    /// Returns those of `files` that the store has. They are in the order of their paths, and
    /// follow those of the last call.
    async fn confirm(&mut self, ufs: &dyn Ufs, files: &[CachedFile]) -> HashSet<FileId> {
        let mut confirmed = HashSet::new();
        let mut trees = vec![files];
        while let Some(files) = trees.pop().filter(|_| !self.has_failed) {
            let covers = |it: &Listing, file: &CachedFile| it.path_in_root(file).is_some();
            let mut listing = match self.listing.take().filter(|it| covers(it, &files[0])) {
                Some(running) => running,
                None => Listing {
                    root: common_dir(files).to_owned(),
                    ..Listing::default()
                },
            };
            let (inside, beyond) = files.split_at(files.partition_point(|it| covers(&listing, it)));
            trees.extend(Some(beyond).filter(|files| !files.is_empty()));
            listing.credit += requests_by_directory(inside) / SAVINGS_PER_ADVANCE;
            if listing.credit == 0 && listing.page.is_empty() {
                continue;
            }
            match listing.follow(ufs, inside, &mut confirmed).await {
                Some([]) => self.listing = Some(listing),
                // Too many other keys lie between these. Each subdirectory gets a listing of its own.
                Some(rest) => {
                    let children = rest
                        .chunk_by(|a, b| listing.child(a) == listing.child(b))
                        .rev();
                    trees.extend(children.filter(|files| common_dir(files) != listing.root));
                }
                None => self.has_failed = true,
            }
        }
        confirmed
    }
}

impl Listing {
    /// Returns the path of `file` relative to the root; `None` if it lies elsewhere.
    fn path_in_root<'a>(&self, (_, entry): &'a CachedFile) -> Option<&'a str> {
        match self.root.as_str() {
            "" => Some(&entry.below),
            root => entry.below.strip_prefix(root)?.strip_prefix('/'),
        }
    }

    /// Returns the name in the root that is `file`, or under which it lies.
    fn child<'a>(&self, file: &'a CachedFile) -> Option<&'a str> {
        self.path_in_root(file)?.split('/').next()
    }

    /// Adds those of `files` to `confirmed` that the listing shows. Returns the ones that it has
    /// not reached when its credit ends, or `None` if the store fails.
    async fn follow<'a>(
        &mut self,
        ufs: &dyn Ufs,
        mut files: &'a [CachedFile],
        confirmed: &mut HashSet<FileId>,
    ) -> Option<&'a [CachedFile]> {
        loop {
            let is_reached = |file: &CachedFile| {
                self.is_complete || self.path_in_root(file) <= Some(self.last.as_str())
            };
            let (reached, rest) = files.split_at(files.partition_point(is_reached));
            let found = reached.iter().filter(|(file, _)| self.page.contains(file));
            let found: Vec<_> = found.cloned().collect();
            self.credit += requests_by_directory(&found);
            confirmed.extend(found.into_iter().map(|(file, _)| file));
            files = rest;
            if files.is_empty() || self.credit == 0 {
                return Some(files);
            }
            self.credit -= 1;
            let next = self.path_in_root(&files[0])?;
            self.turn_page(ufs, next).await?;
        }
    }

    /// Gets the next page. Where the store allows it, that begins shortly before the path `next`.
    async fn turn_page(&mut self, ufs: &dyn Ufs, next: &str) -> Option<()> {
        let before_next = &next[..next.floor_char_boundary(next.len().saturating_sub(1))];
        if ufs.lists_from_any_key() && *before_next > *self.last {
            before_next.clone_into(&mut self.last);
            self.token = None;
        }
        let keys = ufs.sorted_keys(&self.root, &self.last, self.token.take());
        let keys = keys.await.ok()?;
        self.page.clear();
        for entry in keys.entries {
            let path = join(&self.root, &entry.name);
            self.page.extend(file_id(ufs, &path, &entry.metadata));
            if entry.name > self.last {
                self.last = entry.name;
            }
        }
        self.is_complete = keys.next.is_none();
        self.token = keys.next;
        Some(())
    }
}

/// Returns the deepest directory that has all of `files`, which are in the order of their paths.
fn common_dir(files: &[CachedFile]) -> &str {
    let [first, last] = [files.first(), files.last()].map(|it| it.map_or("", |it| &it.1.below));
    let same = first.bytes().zip(last.bytes()).take_while(|(a, b)| a == b);
    let common = &first[..first.floor_char_boundary(same.count())];
    common.rsplit_once('/').map_or("", |(dir, _)| dir)
}

/// Returns the least number of requests that `files` cost if each directory is checked by itself.
fn requests_by_directory(files: &[CachedFile]) -> usize {
    let dirs = files.chunk_by(|(_, a), (_, b)| dir_of(a) == dir_of(b));
    let requests = |dir: &[_]| match dir.len() {
        ..PATHS_PER_PAGE => dir.len(),
        _ => 1,
    };
    dirs.map(requests).sum()
}

#[cfg(test)]
mod tests;
