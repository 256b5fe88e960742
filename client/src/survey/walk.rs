//! Finds all files at and below some paths. Symbolic links are not followed.

use std::sync::Arc;
use std::time::Instant;

use futures::stream::{self, BoxStream, SelectAll};
use futures::{FutureExt as _, StreamExt as _};
use millpond_proto::change::parent;

use crate::attr::{Attr, DirEntry};
use crate::changing::ChangeService;
use crate::error::ClientError;
use crate::metadata::listing::ListingPage;

/// Number of directories that are listed, and of paths that are looked up, at a time.
pub(super) const PARALLEL_REQUESTS: usize = 32;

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
        format!("{}/{}", self.dir.trim_end_matches('/'), entry.name)
    }

    /// Returns the time at which the store was asked for the listing; `None` if the entries were looked up one by one.
    pub fn listed_at(&self) -> Option<Instant> {
        self.is_listed.then(|| self.page.asked_at())
    }
}

/// The result of one look-up or page.
enum Found {
    Step(WalkStep),
    Directory(String),
}

/// The state of a walk. Its memory grows only with the directories that wait to be listed.
struct Walker<P> {
    service: Arc<ChangeService>,
    roots: P,
    waiting: Vec<String>,
    running: SelectAll<BoxStream<'static, Found>>,
}

/// Returns the files at and below `roots`, which are normalized paths.
pub(crate) fn walk(
    service: &Arc<ChangeService>,
    roots: impl Iterator<Item = String> + Send + 'static,
) -> BoxStream<'static, WalkStep> {
    let walker = Walker {
        service: Arc::clone(service),
        roots: roots.fuse(),
        waiting: Vec::new(),
        running: SelectAll::new(),
    };
    stream::unfold(walker, |mut walker| async {
        Some((walker.next().await?, walker))
    })
    .boxed()
}

impl<P: Iterator<Item = String>> Walker<P> {
    /// Returns the next step, or `None` at the end.
    async fn next(&mut self) -> Option<WalkStep> {
        loop {
            self.start_more();
            if self.running.is_empty() {
                return None;
            }
            match self.running.next().await {
                // All that were running have ended.
                None => {}
                Some(Found::Directory(dir)) => self.waiting.push(dir),
                Some(Found::Step(step)) => {
                    if let WalkStep::Files(found) = &step {
                        let dirs = found.entries().iter().filter(|entry| entry.attr.is_dir());
                        self.waiting.extend(dirs.map(|entry| found.path_of(entry)));
                    }
                    return Some(step);
                }
            }
        }
    }

    /// Starts listings and look-ups until [`PARALLEL_REQUESTS`] are running.
    fn start_more(&mut self) {
        while self.running.len() < PARALLEL_REQUESTS {
            if let Some(dir) = self.waiting.pop() {
                self.running
                    .push(list(&self.service, dir.into()).map(Found::Step).boxed());
            } else if let Some(root) = self.roots.next() {
                self.running.push(
                    look_up(Arc::clone(&self.service), root)
                        .into_stream()
                        .boxed(),
                );
            } else {
                break;
            }
        }
    }
}

/// Returns the pages of `dir`.
pub(super) fn list(service: &Arc<ChangeService>, dir: Arc<str>) -> BoxStream<'static, WalkStep> {
    let pages = service.pages(&dir).map(move |page| match page {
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

/// Finds out what one of the walk's roots is.
async fn look_up(service: Arc<ChangeService>, path: String) -> Found {
    let attr: Attr = match service.stat(&path).await {
        Ok(attr) if attr.is_dir() => return Found::Directory(path),
        Ok(attr) if attr.is_file() => attr,
        Ok(_) => {
            return Found::Step(WalkStep::Failed(
                path.clone(),
                ClientError::NotAFile { path },
            ));
        }
        Err(error) => return Found::Step(WalkStep::Failed(path, error)),
    };
    Found::Step(WalkStep::Files(WalkedFiles::single(&path, attr)))
}
