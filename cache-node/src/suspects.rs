//! The paths whose cached files may no longer exist. Only paths with such files are queued.
//! Also the files that may be pinned at further paths.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use millpond_net::clock;
use millpond_proto::wire::query::PathInMount;
use millpond_proto::{FileId, MountId, PathChange};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::timeout;

use crate::catalog::{Depth, FileCatalog};

/// Most loads that wait for their check, and most that are checked at a time.
pub(crate) const MAX_LOADS: usize = 16;

/// The work that requests leave for the reconciler. Clones share it.
#[derive(Debug, Clone)]
pub struct Suspects(Arc<Queues>);

#[derive(Debug)]
struct Queues {
    /// The paths to check, each with the earliest time for that.
    paths: Mutex<HashMap<(PathInMount, Depth), Instant>>,
    on_path: Notify,
    /// The files to look for at their other paths, by the earliest time for that.
    searches: Mutex<BTreeSet<(Instant, FileId)>>,
    on_search: Notify,
    /// The directories whose listings have changed.
    listed: Mutex<HashSet<PathInMount>>,
    loads: mpsc::Sender<LoadCheck>,
    waiting_loads: Mutex<Option<mpsc::Receiver<LoadCheck>>>,
}

/// The paths that a load has listed.
#[derive(Debug)]
pub(crate) struct LoadCheck {
    pub(crate) paths: Vec<PathChange>,
    pub(crate) listed_since: Instant,
    pub(crate) done: oneshot::Sender<()>,
}

impl Default for Suspects {
    fn default() -> Self {
        let (loads, waiting) = mpsc::channel(MAX_LOADS);
        Self(Arc::new(Queues {
            paths: Mutex::default(),
            on_path: Notify::new(),
            searches: Mutex::default(),
            on_search: Notify::new(),
            listed: Mutex::default(),
            loads,
            waiting_loads: Mutex::new(Some(waiting)),
        }))
    }
}

impl Suspects {
    /// Has the files at `depth` of `below` checked after `delay`, or earlier if that is planned.
    pub(crate) fn add(&self, mount: MountId, below: &str, depth: Depth, delay: Duration) {
        let (at, due) = (
            PathInMount {
                mount,
                below: below.to_owned(),
            },
            clock::now() + delay,
        );
        self.0
            .paths
            .lock()
            .entry((at, depth))
            .and_modify(|planned| *planned = due.min(*planned))
            .or_insert(due);
        self.0.on_path.notify_one();
    }

    /// Waits until there is a path to check, now or later.
    pub(crate) async fn wait_for_paths(&self) {
        while self.0.paths.lock().is_empty() {
            self.0.on_path.notified().await;
        }
    }

    /// Takes the paths whose time has come, unless `is_changing` says that they must wait.
    pub(crate) fn take_due(
        &self,
        is_changing: impl Fn(&PathInMount) -> bool,
    ) -> Vec<(PathInMount, Depth)> {
        let now = clock::now();
        let mut paths = self.0.paths.lock();
        let due = paths.extract_if(|(at, _), due| *due <= now && !is_changing(at));
        due.map(|(path, _)| path).collect()
    }

    /// Has `file` looked for after `delay`, at the pinned paths where it may also be.
    pub(crate) fn add_search(&self, file: FileId, delay: Duration) {
        self.0.searches.lock().insert((clock::now() + delay, file));
        self.0.on_search.notify_one();
    }

    /// Waits until the search for some files is due, and takes up to `limit` of them.
    pub(crate) async fn next_searches(&self, limit: usize) -> Vec<FileId> {
        loop {
            let now = clock::now();
            let next = self.0.searches.lock().first().map(|(due, _)| *due);
            match next {
                Some(due) if due <= now => {
                    let mut searches = self.0.searches.lock();
                    let due = searches.extract_if(..=(now, FileId([u8::MAX; 16])), |_| true);
                    return due.take(limit).map(|(_, file)| file).collect();
                }
                Some(due) => drop(timeout(due - now, self.0.on_search.notified()).await),
                None => self.0.on_search.notified().await,
            }
        }
    }

    /// Has the path of the new `file` checked, if `catalog` takes another version for its present one.
    pub(crate) fn add_other_versions(
        &self,
        catalog: &FileCatalog,
        file: FileId,
        mount: MountId,
        below: &str,
    ) {
        let mut versions = catalog.files_at(mount, below, Depth::File);
        if versions.any(|(other, entry)| other != file && !entry.is_gone) {
            self.add(mount, below, Depth::File, Duration::ZERO);
        }
    }

    /// Has the cached files in `dirs` compared with the listings that a node has just made.
    pub(crate) fn add_listed(&self, dirs: Vec<PathInMount>) {
        self.0.listed.lock().extend(dirs);
    }

    /// Takes these directories.
    pub(crate) fn take_listed(&self) -> HashSet<PathInMount> {
        std::mem::take(&mut self.0.listed.lock())
    }

    /// Waits until `paths` are checked, which a load began to list a time of `age` ago.
    pub(crate) async fn check_load(&self, paths: Vec<PathChange>, age: Duration) {
        let (done, is_done) = oneshot::channel();
        let load = LoadCheck {
            paths,
            listed_since: clock::now().checked_sub(age).unwrap_or_else(clock::now),
            done,
        };
        // Both fail only while the node shuts down.
        let _ = self.0.loads.send(load).await;
        let _ = is_done.await;
    }

    /// Returns the loads that wait for their check, to the first caller.
    pub(crate) fn take_loads(&self) -> Option<mpsc::Receiver<LoadCheck>> {
        self.0.waiting_loads.lock().take()
    }
}
