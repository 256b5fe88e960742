//! Has the nodes make room before a load: files that its listing lacks give way, and then data
//! that nobody reads.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use millpond_client::WalkedFiles;
use millpond_names::LoadedTree;
use millpond_names::calls::trees::{Loading, Remember};
use millpond_net::clock::{self, Age as _};
use millpond_proto::change::{is_below, parent};
use millpond_proto::wire::manage::{BeginLoad, split_for_calls};
use millpond_proto::{MountId, MountPath, PathChange};

use super::nodes::JobNodes;

/// Longest wait for a node. It goes on with its check while the blocks are loaded.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait for a node that only has to take a note.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(1);
/// Most directories outside of a job's own paths that are checked.
const MAX_OTHER_DIRS: usize = 10_000;

/// Most trees outside of those paths that nodes are to remember. More would push out other loads'.
const MAX_OTHER_TREES: usize = 512;

/// The places where a job has found its files.
pub(super) struct ListedPaths<'a> {
    began: Instant,
    trees: &'a [MountPath],
    /// The directories to which lists, links and patterns have led.
    other_dirs: BTreeSet<String>,
    /// The job's paths in which directories were listed, once for each mount that they reach into.
    listed_trees: BTreeSet<(MountId, &'a MountPath)>,
    /// The topmost of the other directories that were listed. One too many stands for any number.
    other_trees: Vec<LoadedTree>,
}

impl<'a> ListedPaths<'a> {
    /// Begins the listing of a job with the paths `trees`.
    pub(super) fn new(trees: &'a [MountPath]) -> Self {
        Self {
            began: clock::now(),
            trees,
            other_dirs: BTreeSet::new(),
            listed_trees: BTreeSet::new(),
            other_trees: Vec::new(),
        }
    }

    /// Tells all nodes that the names which are now listed outrank cached data.
    pub(super) async fn announce(&self, nodes: &JobNodes) {
        for paths in split_for_calls(self.trees.iter().map(ToString::to_string)) {
            let call = Loading { paths };
            nodes.ask_serving(&call, NOTICE_TIMEOUT).await;
        }
    }

    /// Adds the directory of `found`.
    pub(super) fn add(&mut self, found: &WalkedFiles) {
        if let Some(entry) = found
            .entries()
            .first()
            .filter(|_| found.listed_at().is_some())
            && let Some(mount) = entry.attr.mount
        {
            let path = found.path_of(entry);
            let around = self
                .trees
                .iter()
                .filter(|tree| is_below(&path, tree.as_str()));
            self.listed_trees
                .extend(around.clone().map(|tree| (mount, tree)));
            if around.count() == 0
                && self.other_trees.len() <= MAX_OTHER_TREES
                && let Some(dir) = parent(&path)
                && !self.other_trees.iter().any(|tree| tree.covers(mount, dir))
            {
                self.other_trees.push(LoadedTree {
                    mount,
                    path: dir.to_owned(),
                    is_flat: false,
                });
            }
        }
        if let Some(path) = found.files().next().map(|file| found.path_of(file))
            && self.other_dirs.len() < MAX_OTHER_DIRS
            && !self.trees.iter().any(|tree| tree.covers(&path))
        {
            self.other_dirs.extend(parent(&path).map(str::to_owned));
        }
    }

    /// Tells all nodes that the load begins, and which trees it has listed. A node that fails only has less room for it.
    pub(super) async fn begin_load(self, nodes: &JobNodes) {
        let loaded = self.listed_trees.iter().map(|(mount, tree)| LoadedTree {
            mount: *mount,
            path: tree.to_string(),
            is_flat: false,
        });
        let others = Some(self.other_trees).filter(|trees| trees.len() <= MAX_OTHER_TREES);
        // A node that misses this hears it from the others.
        for some in split_for_calls(loaded.chain(others.unwrap_or_default())) {
            let call = Remember { trees: some };
            nodes.ask_serving(&call, CHECK_TIMEOUT).await;
        }
        let trees = self.trees.iter().map(|tree| PathChange {
            path: tree.to_string(),
            recursive: true,
        });
        let dirs = self.other_dirs.into_iter().map(|path| PathChange {
            path,
            recursive: false,
        });
        let parts = split_for_calls(trees.chain(dirs));
        for paths in parts {
            let call = BeginLoad {
                paths,
                age_ms: self.began.age().as_millis() as u64,
            };
            let tell = |node| nodes.call_once(node, &call, CHECK_TIMEOUT);
            nodes.ask_all(tell).await;
        }
    }
}
