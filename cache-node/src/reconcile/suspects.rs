//! The paths whose cached files may no longer exist. Only paths with such files are queued.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use millpond_net::clock;
use millpond_proto::wire::query::PathInMount;
use millpond_proto::{FileId, Mount, MountId, PathChange};
use millpond_store::Policy;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};

use crate::catalog::Depth;
use crate::hub_pins::is_hub;
use crate::server::NodeService;

/// Pause between two checks of a file that is gone and still being fetched.
const RECHECK_PAUSE: Duration = Duration::from_secs(1);
/// Most loads that wait for their check, and most that are checked at a time.
pub(super) const MAX_LOADS: usize = 16;

/// The work that requests leave for the reconciler.
#[derive(Debug)]
pub struct Suspects {
    /// The paths to check, each with the earliest time for that.
    paths: Mutex<HashMap<(PathInMount, Depth), Instant>>,
    on_path: Notify,
    /// The directories whose listings have changed.
    pub(super) listed: Mutex<HashSet<PathInMount>>,
    loads: mpsc::Sender<LoadCheck>,
    pub(super) waiting_loads: Mutex<Option<mpsc::Receiver<LoadCheck>>>,
}

/// The paths that a load has listed.
#[derive(Debug)]
pub(super) struct LoadCheck {
    pub(super) paths: Vec<PathChange>,
    pub(super) listed_since: Instant,
    pub(super) done: oneshot::Sender<()>,
}

impl Default for Suspects {
    fn default() -> Self {
        let (loads, waiting) = mpsc::channel(MAX_LOADS);
        Self {
            paths: Mutex::default(),
            on_path: Notify::new(),
            listed: Mutex::default(),
            loads,
            waiting_loads: Mutex::new(Some(waiting)),
        }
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
        self.paths
            .lock()
            .entry((at, depth))
            .and_modify(|planned| *planned = due.min(*planned))
            .or_insert(due);
        self.on_path.notify_one();
    }

    /// Waits until there is a path to check, now or later.
    pub(super) async fn wait_for_paths(&self) {
        while self.paths.lock().is_empty() {
            self.on_path.notified().await;
        }
    }
}

impl NodeService {
    /// Has the cached files checked that `change` concerns, as soon as it is not pending.
    pub(crate) fn suspect_change(&self, change: &PathChange) {
        let (placement, depth) = (self.view.load(), Depth::of_change(change.recursive));
        if let Some((mount, below)) = placement.view().mounts.resolve(&change.path)
            && self.has_files_at(mount.id, below, depth)
        {
            self.suspects.add(mount.id, below, depth, Duration::ZERO);
        }
    }

    /// Has the path of the new `file` checked, if another version counts as its present one.
    pub(crate) fn suspect_other_versions(&self, file: FileId, mount: MountId, below: &str) {
        let mut versions = self.quotas.catalog.files_at(mount, below, Depth::File);
        if versions.any(|(other, entry)| other != file && !entry.is_gone) {
            self.suspects.add(mount, below, Depth::File, Duration::ZERO);
        }
    }

    /// Has the cached files in `dirs` compared with the listings that a node has just made.
    pub(crate) fn suspect_listed(&self, mut dirs: Vec<PathInMount>) {
        dirs.retain(|dir| self.has_files_at(dir.mount, &dir.below, Depth::Entries));
        self.suspects.listed.lock().extend(dirs);
    }

    /// Makes room for a load that began to list `paths` a time of `age` ago.
    pub(crate) async fn begin_load(&self, paths: Vec<PathChange>, age: Duration) {
        self.store.begin_load();
        self.quotas.begin_load();
        let (done, is_done) = oneshot::channel();
        let listed_since = clock::now().checked_sub(age).unwrap_or_else(clock::now);
        // Both fail only while the node shuts down.
        let _ = self
            .suspects
            .loads
            .send(LoadCheck {
                paths,
                listed_since,
                done,
            })
            .await;
        let _ = is_done.await;
    }

    /// Returns the policy for a new block of `file`. A file that is gone gets no pin or hold, and
    /// is checked again: it may be back.
    pub(crate) fn policy_of(&self, file: FileId, mount: &Mount, below: &str) -> Policy {
        match self.quotas.catalog.get(file) {
            Some(gone) if gone.is_gone => {
                self.suspects
                    .add(gone.mount, &gone.below, Depth::File, RECHECK_PAUSE);
                Policy::default()
            }
            // Another path of it may be the pinned one.
            Some(known) if known.rule == Some(Policy::Pin) && is_hub(mount) => Policy::Pin,
            _ => self.pins.policy(mount, below),
        }
    }

    /// Reports whether the catalog has a file at `depth` of `below`, or may still load one.
    pub(crate) fn has_files_at(&self, mount: MountId, below: &str, depth: Depth) -> bool {
        self.quotas.catalog.is_loading()
            || self
                .quotas
                .catalog
                .files_at(mount, below, depth)
                .next()
                .is_some()
    }

    /// Reports whether a client is changing the path `below` right now.
    pub(crate) fn is_changing(&self, mount: MountId, below: &str) -> bool {
        let path = self
            .view
            .load()
            .view()
            .mounts
            .by_id(mount)
            .map(|mount| mount.path.join(below));
        path.is_some_and(|path| self.metadata.is_pending(|change| change.concerns(&path)))
    }

    /// Takes the paths that can be checked now.
    pub(super) fn take_due_suspects(&self) -> Vec<(PathInMount, Depth)> {
        let (mut paths, now) = (self.suspects.paths.lock(), clock::now());
        let due =
            paths.extract_if(|(at, _), due| *due <= now && !self.is_changing(at.mount, &at.below));
        due.map(|(path, _)| path).collect()
    }
}
