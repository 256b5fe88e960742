//! The leases under which clients cache metadata: their times, and the paths that they cover.
//!
//! A client caches only while it holds a lease from one node. It renews the lease by asking that node for changes, and
//! each request confirms the changes of the answer before.
//!
//! A writer makes a change *pending* before it calls the store. Every node confirms that once each of its clients that
//! [watch](WatchedPaths) the path has confirmed it or lost its lease. Other clients hear of it with their next renewal.
//! Nobody caches the paths of a pending change, so all readers pass from the old state to
//! the new one at the moment at which the store does, and the writer need not wait for anybody when it ends the change.
//!
//! Writers go on without a node that is silent for [`WRITER_PATIENCE`]. Its leases have ended by then, and it finds out
//! itself that it may have missed changes.
//!
//! All times are spans on one host: the clocks of two hosts need not agree. The constants are the usual times.
//! Processes use the [`Timeouts`] of their cluster.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::change::{PathChange, is_below, parent};
use crate::timeouts::Timeouts;

/// Time for which a lease holds, from when the client asked for it.
pub const LEASE: Duration = Timeouts::USUAL.lease();

/// Longest time that a node holds a request for changes.
// Two such times and a stall of 1.2 s fit into a lease.
pub const RENEWAL: Duration = Duration::from_millis(250);

/// Time for which a node waits for a client, from its last request. A mount needs the difference to [`LEASE`] to empty
/// its kernel's caches.
pub const NODE_PATIENCE: Duration = Timeouts::USUAL.node_patience();

/// Time for which a writer waits for a node.
pub const WRITER_PATIENCE: Duration = Timeouts::USUAL.writer_patience();

/// Time after which a writer asks a node again that did not answer.
pub const WRITER_RETRY: Duration = Duration::from_millis(250);

/// Time for which a change stays pending unless its writer begins it again. After that the writer counts as dead.
pub const PENDING: Duration = Timeouts::USUAL.pending();

/// Longest time for which a node may stand still or be cut off, and yet be sure that it has missed no change.
pub const LONGEST_ABSENCE: Duration = Timeouts::USUAL.longest_absence();

/// Time after a longer absence in which a node answers no question about metadata. Writers notice meanwhile that it is
/// back.
pub const QUARANTINE: Duration = Duration::from_millis(1500);

/// Most directories and trees that a client watches one by one.
const MAX_WATCHED: usize = 64;

/// Most bytes of their paths. They travel in one message.
const MAX_WATCHED_LEN: usize = 16 << 10;

/// Number of watched paths that are replaced by one tree when there are too many.
const MERGED_AT_ONCE: usize = 8;

/// The directories of which a client may cache something. Writers wait for it only if they change
/// one of those, or an entry in it. Many directories are merged into the trees that hold them.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchedPaths(Vec<PathChange>);

impl WatchedPaths {
    /// Reports whether the entries of `dir` are watched; with `is_tree`, all that is below it.
    pub fn covers(&self, dir: &str, is_tree: bool) -> bool {
        let mut watched = self.0.iter();
        watched.any(|it| it.concerns(dir) && (it.recursive || !is_tree))
    }

    /// Reports whether `change` can outdate something that was cached of these paths.
    pub fn is_near(&self, change: &PathChange) -> bool {
        let mut watched = self.0.iter();
        watched.any(|it| change.concerns_listing(&it.path) || it.concerns(&change.path))
    }

    /// Returns the paths of the watched directories and trees.
    pub fn paths(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|it| &*it.path)
    }

    /// Watches the entries of `dir` too; with `is_tree`, all that is below it.
    pub fn add(&mut self, dir: &str, is_tree: bool) {
        if self.covers(dir, is_tree) {
            return;
        }
        let added = PathChange {
            path: dir.to_owned(),
            recursive: is_tree,
        };
        self.0.retain(|it| !added.concerns(&it.path));
        self.0.push(added);
        let len: usize = self.paths().map(str::len).sum();
        if self.0.len() > MAX_WATCHED || (len > MAX_WATCHED_LEN && self.0.len() > 1) {
            let needed = if len > MAX_WATCHED_LEN {
                2
            } else {
                MERGED_AT_ONCE
            };
            let holds_enough =
                |tree: &&str| self.paths().filter(|it| is_below(it, tree)).count() >= needed;
            let above = self
                .paths()
                .flat_map(|it| std::iter::successors(parent(it), |it| parent(it)));
            let deepest = above.filter(holds_enough).max_by_key(|tree| tree.len());
            let tree = deepest.unwrap_or("/").to_owned();
            self.add(&tree, true);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(path: &str, recursive: bool) -> PathChange {
        let path = path.to_owned();
        PathChange { path, recursive }
    }

    #[test]
    fn a_change_is_near_its_directory_and_the_directories_that_it_removes() {
        let mut watched = WatchedPaths::default();
        watched.add("/a/b", false);
        for (path, recursive) in [("/a/b/f", false), ("/a/b", false), ("/a", true)] {
            assert!(watched.is_near(&change(path, recursive)), "{path}");
        }
        for (path, recursive) in [("/a/b/c/f", false), ("/a/bc", true), ("/a", false)] {
            assert!(!watched.is_near(&change(path, recursive)), "{path}");
        }
        assert!(watched.covers("/a/b", false) && !watched.covers("/a/b", true));
    }

    #[test]
    fn many_directories_become_their_tree_and_nothing_wider() {
        let mut watched = WatchedPaths::default();
        let long = format!("/long/{}", "x/".repeat(2000));
        let dirs = (0..1000).map(|n| format!("/data/train/{n}"));
        let dirs: Vec<_> = dirs.chain((0..20).map(|n| format!("{long}{n}"))).collect();
        watched.add("/ckpt/job/step", false);
        dirs.iter().for_each(|dir| watched.add(dir, false));
        assert!(dirs.iter().all(|dir| watched.covers(dir, false)));
        assert!(watched.paths().map(str::len).sum::<usize>() <= MAX_WATCHED_LEN);
        assert!(watched.paths().count() <= MAX_WATCHED);
        assert!(!watched.covers("/data/test", false) && !watched.covers("/ckpt/job", false));
    }
}
