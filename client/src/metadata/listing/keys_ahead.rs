//! Lists the keys that a [`Walk`] asks for, and answers its listings from them. In a cluster they
//! come through the holder of flat listings, so that the nodes learn each name that a program sees.

mod paging;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use millpond_names::{KeyRange, KeyRequest, RangePlan};
use millpond_net::clock::{self, Age as _};
use millpond_proto::change::{is_below, parent};
use millpond_proto::{MetadataMode, MountId, PathChange};
use millpond_ufs::{SortedKeys, Ufs};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use self::paging::PagedTree;
use super::store_listing::ListedDirectory;
use super::walk::{IDLE_LIMIT, KeyWindow, KeysToList, MAX_SWEPT_WINDOWS, Walk, WindowStart};
use crate::coherence::reader::Scope;
use crate::metadata::MetadataService;
use crate::metadata::owner::TimedPage;

/// Longest wait for a window. After it, the directory is listed by itself.
const WINDOW_TIMEOUT: Duration = Duration::from_secs(2);

/// Share of the windows' lifetime after which a sweep is repeated, so that none expires.
const SWEEP_INTERVAL: f64 = 0.7;

/// The walks in progress, by mount.
#[derive(Debug, Default)]
pub(crate) struct Walks(Mutex<HashMap<MountId, Arc<SharedWalk>>>);

#[derive(Debug)]
struct SharedWalk {
    /// The generation of the mount table in which it has begun.
    generation: u64,
    state: Mutex<Walk>,
    /// Held while a window is on its way, so that listings side by side share it. It has the
    /// position in a store that is paged from the start.
    turn: tokio::sync::Mutex<Option<PagedTree>>,
}

/// A directory whose keys are listed without a delimiter.
#[derive(Debug)]
struct KeyTree {
    ufs: Arc<dyn Ufs>,
    path: String,
    /// The path below the mount.
    below: String,
}

impl KeyTree {
    /// Returns the directory that lies `levels` above `dir`.
    fn above(dir: &ListedDirectory, levels: usize, ufs: &Arc<dyn Ufs>) -> Option<Self> {
        let path = std::iter::successors(Some(&*dir.path), |path| parent(path)).nth(levels)?;
        let below = dir.below.rsplitn(levels + 1, '/').nth(levels);
        Some(Self {
            ufs: Arc::clone(ufs),
            path: path.to_owned(),
            below: below.unwrap_or_default().to_owned(),
        })
    }

    /// Returns the directory `root`, which lies in the mount of `dir`; `None` if it is not around that.
    fn around(dir: &ListedDirectory, root: &str, ufs: &Arc<dyn Ufs>) -> Option<Self> {
        let mut above = std::iter::successors(Some(&*dir.path), |path| parent(path));
        Self::above(dir, above.position(|path| path == root)?, ufs)
    }
}

/// The store's answer to the request for a window.
struct KeyAnswer {
    request: KeyRequest,
    keys: SortedKeys,
    asked_at: Instant,
    seq: u64,
}

impl Walks {
    /// Counts the listing of `dir`, whose first page has cost a request and has `entries` entries.
    pub(crate) fn count(
        &self,
        service: &Arc<MetadataService>,
        mount: MountId,
        dir: &str,
        entries: usize,
    ) {
        let walk = self.walk_in(service, mount);
        let walk = walk.unwrap_or_else(|| self.begin(service, mount));
        walk.state.lock().count_request(dir, entries, clock::now());
    }

    fn walk_in(&self, service: &MetadataService, mount: MountId) -> Option<Arc<SharedWalk>> {
        let walk = Arc::clone(self.0.lock().get(&mount)?);
        (walk.generation == service.cluster.snapshot().generation).then_some(walk)
    }

    /// Begins a walk in `mount`, and starts the task that frees it when it is over.
    fn begin(&self, service: &Arc<MetadataService>, mount: MountId) -> Arc<SharedWalk> {
        let walk = Arc::new(SharedWalk {
            generation: service.cluster.snapshot().generation,
            state: Mutex::new(Walk::new(clock::now())),
            turn: tokio::sync::Mutex::default(),
        });
        self.0.lock().insert(mount, Arc::clone(&walk));
        let weak = Arc::downgrade(service);
        let watched = Arc::clone(&walk);
        service.cluster.tasks.start(async move {
            while !watched.state.lock().is_over(clock::now()) {
                sleep(IDLE_LIMIT / 4).await;
            }
            if let Some(service) = weak.upgrade() {
                let mut walks = service.walks.0.lock();
                walks.retain(|_, walk| !Arc::ptr_eq(walk, &watched));
            }
        });
        walk
    }

    /// Returns all entries of `dir` from the keys that are listed ahead of a walk; `None` if the
    /// directory has to be listed by itself.
    pub(super) async fn list_from_keys(
        &self,
        service: &Arc<MetadataService>,
        dir: &ListedDirectory,
        ufs: &Arc<dyn Ufs>,
    ) -> Option<TimedPage> {
        let walk = self.walk_in(service, dir.mount)?;
        if service.present_trust(&dir.path).mode == MetadataMode::Strict || dir.below.is_empty() {
            return None;
        }
        let page = match walk.search_windows(service, &dir.path) {
            Some(page) => page,
            None => walk.list_window(service, dir, ufs).await?,
        };
        let due = walk.state.lock().take_due_window();
        if let Some(start) = due
            && let Some(tree) = KeyTree::around(dir, &start.root, ufs)
        {
            let owned = Arc::clone(service);
            let walk = Arc::clone(&walk);
            service.cluster.tasks.start(async move {
                let _turn = walk.turn.lock().await;
                walk.list_window_at(&owned, &tree, &start).await;
            });
        }
        Some(page)
    }
}

impl SharedWalk {
    fn search_windows(&self, service: &MetadataService, dir: &str) -> Option<TimedPage> {
        let lifetime = service.trust_of(dir).presence();
        let ticket = service.coherence.ticket(Scope::Entries(dir));
        // A file far below may have brought a new subdirectory along.
        let outdates = |change: &PathChange| change.concerns(dir) || is_below(&change.path, dir);
        let is_valid = |window: &KeyWindow| {
            window.asked_at.age() < lifetime
                && service
                    .coherence
                    .may_cache(ticket.since(window.seq), outdates)
        };
        self.state.lock().list(dir, is_valid, clock::now())
    }

    /// Lists the window that begins at `dir` if the walk has earned it, and returns `dir` from it.
    async fn list_window(
        self: &Arc<Self>,
        service: &Arc<MetadataService>,
        dir: &ListedDirectory,
        ufs: &Arc<dyn Ufs>,
    ) -> Option<TimedPage> {
        if self.state.lock().has_reached_large(&dir.path) {
            return None;
        }
        let mut turn = match self.turn.try_lock() {
            Ok(turn) => turn,
            Err(_) => {
                let turn = self.turn.lock().await;
                if let Some(page) = self.search_windows(service, &dir.path) {
                    return Some(page);
                }
                turn
            }
        };
        if !ufs.lists_from_any_key() {
            self.page_up_to(service, dir, ufs, &mut turn).await?;
            return self.search_windows(service, &dir.path);
        }
        let wanted = self.state.lock().take_keys_to_list();
        if wanted == KeysToList::None {
            return None;
        }
        if wanted == KeysToList::WindowAndSweep {
            let sweep = Arc::clone(self).sweep(Arc::clone(service), KeyTree::above(dir, 1, ufs)?);
            service.cluster.tasks.start(sweep);
        }
        let root = self.state.lock().grow_to(parent(&dir.path)?).to_owned();
        let tree = KeyTree::around(dir, &root, ufs)?;
        let start = WindowStart::guessed(&root, dir.path[root.len()..].trim_start_matches('/'));
        self.list_window_at(service, &tree, &start).await?;
        self.search_windows(service, &dir.path)
    }

    /// Lists and keeps the window that begins at `start` in `tree`.
    async fn list_window_at(
        &self,
        service: &MetadataService,
        tree: &KeyTree,
        start: &WindowStart,
    ) -> Option<()> {
        let mut range = KeyRange::default();
        range.after.clone_from(&start.after);
        let mut plan = RangePlan::new(vec![range]);
        let answer = self
            .ask_for_keys(service, tree, plan.next_request()?)
            .await?;
        let (mut range, entries) = plan.take_answer(answer.request, answer.keys).ok()??;
        let has_more = range.last.is_some();
        // No other range meets this one, so it proves nothing beyond its first and last key.
        let (first, rest) = entries.split_first()?;
        range.after.clone_from(&first.name);
        range.last = Some(rest.last()?.name.clone());
        let mut window = KeyWindow::new(&tree.path, range, rest, answer.asked_at, answer.seq);
        if has_more {
            window.set_successor(&tree.path, &start.dir, &entries);
        }
        let mut state = self.state.lock();
        state.note_depth(&start.dir, &entries);
        state.add_window(window);
        Some(())
    }

    /// Sends `request` once. A failure shows when the directory is listed by itself.
    async fn ask_for_keys(
        &self,
        service: &MetadataService,
        tree: &KeyTree,
        request: KeyRequest,
    ) -> Option<KeyAnswer> {
        let seq = service.coherence.seq();
        let asked_at = clock::now();
        let began = self.state.lock().began;
        let asking = async {
            match service.keys_by_holder(&tree.path, &request, began).await {
                Some(answer) => answer.ok(),
                None => {
                    let token = request.token.clone();
                    let after = &request.range.after;
                    tree.ufs.sorted_keys(&tree.below, after, token).await.ok()
                }
            }
        };
        let keys = timeout(WINDOW_TIMEOUT, asking).await.ok()??;
        Some(KeyAnswer {
            request,
            keys,
            asked_at,
            seq,
        })
    }

    /// Keeps all windows of `tree` valid, for as long as the walk goes on and pays for them.
    async fn sweep(self: Arc<Self>, service: Arc<MetadataService>, tree: KeyTree) {
        let lifetime = service.trust_of(&tree.path).presence().min(2 * IDLE_LIMIT);
        let interval = lifetime.mul_f64(SWEEP_INTERVAL);
        let mut ranges = vec![KeyRange::default()];
        let has_lasted = loop {
            let began = clock::now();
            let Some(listed) = self.sweep_once(&service, &tree, ranges).await else {
                break false;
            };
            ranges = listed;
            if interval > IDLE_LIMIT {
                break true;
            }
            sleep(interval.saturating_sub(began.age())).await;
            if !self.state.lock().has_listed_below(&tree.path, began) {
                break true;
            }
        };
        self.state.lock().end_sweep(has_lasted);
    }

    /// Lists the windows in `ranges` of `tree`. Returns their ranges, or `None` if it has given up.
    async fn sweep_once(
        &self,
        service: &MetadataService,
        tree: &KeyTree,
        ranges: Vec<KeyRange>,
    ) -> Option<Vec<KeyRange>> {
        let mut plan = RangePlan::new(ranges);
        let mut running = FuturesUnordered::new();
        let mut listed = Vec::new();
        let mut can_go_on = true;
        loop {
            while can_go_on && let Some(request) = plan.next_request() {
                can_go_on =
                    listed.len() < MAX_SWEPT_WINDOWS && self.state.lock().pay_for_swept_window();
                running.extend(can_go_on.then(|| self.ask_for_keys(service, tree, request)));
            }
            let Some(answer) = running.next().await else {
                listed.sort_by(|a: &KeyRange, b| a.after.cmp(&b.after));
                return can_go_on.then_some(listed);
            };
            let answer = answer?;
            if let Some((range, entries)) = plan.take_answer(answer.request, answer.keys).ok()? {
                listed.push(range.clone());
                let window =
                    KeyWindow::new(&tree.path, range, &entries, answer.asked_at, answer.seq);
                self.state.lock().add_window(window);
            }
        }
    }
}
