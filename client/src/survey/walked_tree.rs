//! Decides when a walk has its tree listed flat: once it has met many small directories, each of
//! which has cost a request.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Instant;

use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use millpond_net::clock;
use millpond_proto::MountId;
use tokio::sync::OnceCell;

use crate::attr::Attr;
use crate::changing::ChangeService;
use crate::metadata::flat_trees::WalkOrder;
use crate::metadata::listing::{LARGE_PAGE, ListingPage, Pages};

/// Number of small pages after which a tree is listed flat, if they outnumber the large ones.
const SMALL_PAGES: u32 = 24;

/// One tree of a walk, within one mount.
#[derive(Debug)]
pub(super) struct WalkedTree {
    root: String,
    mount: Option<MountId>,
    began: Instant,
    /// True for a load, which has refreshed the tree, so that any listing since its start will do.
    is_refreshed: bool,
    small_pages: AtomicU32,
    large_pages: AtomicU32,
    /// Set once a node was asked: true if it lists the tree flat.
    is_flat: OnceCell<bool>,
}

impl WalkedTree {
    /// Begins the walk of the directory `root`, which has `attr`. A load passes the time of its start.
    pub(super) fn new(root: &str, attr: &Attr, load_began: Option<Instant>) -> Arc<Self> {
        Arc::new(Self {
            root: root.to_owned(),
            mount: attr.mount,
            began: load_began.unwrap_or_else(clock::now),
            is_refreshed: load_began.is_some(),
            small_pages: AtomicU32::new(0),
            large_pages: AtomicU32::new(0),
            is_flat: OnceCell::new(),
        })
    }

    /// Returns the tree of the subdirectory `dir`, which has `attr`. A mount begins a new one.
    pub(super) fn enter(self: &Arc<Self>, dir: &str, attr: &Attr) -> Arc<Self> {
        match attr.mount == self.mount {
            true => Arc::clone(self),
            false => Self::new(dir, attr, self.is_refreshed.then_some(self.began)),
        }
    }

    pub(super) fn has_root(&self, dir: &str) -> bool {
        self.root == dir
    }

    /// Lists the directory `dir` of this tree.
    pub(super) fn pages(
        self: Arc<Self>,
        files: &Arc<ChangeService>,
        dir: &str,
        order: WalkOrder,
    ) -> Pages {
        if !self.has_earned_flat_listing() {
            let pages = files.pages(dir, self.is_refreshed.then_some(self.began));
            return pages.inspect_ok(move |page| self.count(page)).boxed();
        }
        let files = Arc::clone(files);
        let dir = dir.to_owned();
        let pages = async move {
            let metadata = &files.reading.metadata;
            let begin = || metadata.begin_flat_listing(&self.root, self.began, order);
            let is_flat = *self.is_flat.get_or_init(begin).await;
            files.pages(&dir, is_flat.then_some(self.began))
        };
        pages.flatten_stream().boxed()
    }

    fn has_earned_flat_listing(&self) -> bool {
        let small = self.small_pages.load(Relaxed);
        self.is_flat.initialized()
            || (small >= SMALL_PAGES && small > self.large_pages.load(Relaxed))
    }

    /// Counts `page`, unless it was cached before the walk.
    fn count(&self, page: &ListingPage) {
        let pages = match page.entries().len() < LARGE_PAGE {
            true => &self.small_pages,
            false => &self.large_pages,
        };
        pages.fetch_add((page.asked_at() >= self.began).into(), Relaxed);
    }
}
