//! The trees that were loaded. Every node knows them, and keeps them across a restart.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io::Write as _;
use std::path::Path;
use std::{fs, io};

use millpond_names::LoadedTree;
use millpond_proto::{MountId, PathChange};
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::metadata::ResolvedPath;

/// The name of the list in the data directory. Without it, look-ups only cost more.
pub(super) const FILE_NAME: &str = "loaded-trees";

const FILE_VERSION: u32 = 1;

/// Most trees that are remembered. The oldest go first.
const MAX_TREES: usize = 1024;

#[derive(Debug, Default)]
pub(in crate::metadata) struct LoadedTrees {
    /// The oldest is first.
    trees: RwLock<Vec<LoadedTree>>,
    unsaved: Notify,
}

/// The content of the file, as JSON.
#[derive(Serialize, Deserialize)]
struct SavedTrees {
    version: u32,
    trees: Vec<LoadedTree>,
}

impl LoadedTrees {
    /// Reports whether `at` lies in a loaded tree.
    pub(in crate::metadata) fn covers(&self, at: &ResolvedPath) -> bool {
        let trees = self.trees.read();
        trees.iter().any(|tree| tree.covers(at.mount, &at.path))
    }

    /// Returns the path of the tree around `at` that was listed flat.
    pub(super) fn flat_tree_of(&self, at: &ResolvedPath) -> Option<String> {
        let trees = self.trees.read();
        let mut flat = trees.iter().filter(|tree| tree.is_flat);
        let tree = flat.find(|tree| tree.covers(at.mount, &at.path))?;
        Some(tree.path.clone())
    }

    /// Reports whether `path` lies in a tree of any mount that was listed flat.
    pub(super) fn is_in_flat_tree(&self, path: &str) -> bool {
        let trees = self.trees.read();
        trees
            .iter()
            .any(|it| it.is_flat && it.covers(it.mount, path))
    }

    /// Returns the mounts whose flat listings `changes` may outdate.
    pub(super) fn flat_mounts_near(&self, changes: &[PathChange]) -> BTreeSet<MountId> {
        let trees = self.trees.read();
        let is_near = |tree: &&LoadedTree| {
            let mut changes = changes.iter();
            changes.any(|it| it.concerns(&tree.path) || tree.covers(tree.mount, &it.path))
        };
        let near = trees.iter().filter(|tree| tree.is_flat).filter(is_near);
        near.map(|tree| tree.mount).collect()
    }

    pub(super) fn all(&self) -> Vec<LoadedTree> {
        self.trees.read().clone()
    }

    /// Adds those of `added` that say something new. They replace the trees within them.
    pub(super) fn add(&self, added: Vec<LoadedTree>) {
        let implies = |outer: &LoadedTree, inner: &LoadedTree| {
            outer.covers(inner.mount, &inner.path) && (outer.is_flat || !inner.is_flat)
        };
        for tree in added {
            let mut trees = self.trees.write();
            if !trees.iter().any(|known| implies(known, &tree)) {
                trees.retain(|known| !implies(&tree, known));
                if trees.len() >= MAX_TREES {
                    trees.remove(0);
                }
                trees.push(tree);
                self.unsaved.notify_one();
            }
        }
    }

    pub(super) fn retain(&self, is_kept: impl Fn(&LoadedTree) -> bool) {
        self.trees.write().retain(is_kept);
    }

    /// Adds the trees in `file`, unless it is missing, damaged or of another version.
    pub(super) fn read(&self, file: &Path) {
        let _ = millpond_disk::make_private(file);
        let Ok(bytes) = fs::read(file) else {
            return;
        };
        match serde_json::from_slice::<SavedTrees>(&bytes) {
            Ok(saved) if saved.version == FILE_VERSION => self.add(saved.trees),
            Ok(_) | Err(_) => {
                tracing::warn!(file = %file.display(), "cannot read the list of loaded trees; other nodes or the next load restore it");
            }
        }
    }

    /// Writes the trees to `file` whenever one is added.
    pub(super) async fn keep_saved(&self, file: &Path) -> Infallible {
        loop {
            self.unsaved.notified().await;
            let saved = SavedTrees {
                version: FILE_VERSION,
                trees: self.all(),
            };
            let file = file.to_owned();
            let saving = tokio::task::spawn_blocking(move || saved.write(&file));
            if let Ok(Err(error)) = saving.await {
                tracing::warn!(%error, "cannot save the list of loaded trees");
            }
        }
    }
}

impl SavedTrees {
    /// Replaces `file` in one step.
    fn write(&self, file: &Path) -> io::Result<()> {
        millpond_disk::replace_private(file, |mut out| out.write_all(&serde_json::to_vec(self)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree(path: &str, is_flat: bool) -> LoadedTree {
        LoadedTree {
            mount: MountId(1),
            path: path.to_owned(),
            is_flat,
        }
    }

    #[test]
    fn a_tree_replaces_those_within_it_unless_only_they_are_flat() {
        let loaded = LoadedTrees::default();
        let inner = [
            ("/d/a", false),
            ("/d/b", true),
            ("/d/b/c", true),
            ("/de", false),
        ];
        loaded.add(inner.map(|(path, is_flat)| tree(path, is_flat)).into());
        loaded.add(vec![tree("/d", false)]);
        let kept = [tree("/d/b", true), tree("/de", false), tree("/d", false)];
        assert_eq!(loaded.all(), kept);
    }

    #[test]
    fn the_file_of_version_1_is_read_and_written_and_a_damaged_one_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(FILE_NAME);
        let text = r#"{"version":1,"trees":[{"mount":1,"path":"/d","is_flat":true}]}"#;
        let loaded = LoadedTrees::default();
        fs::write(&file, &text[..30]).unwrap();
        loaded.read(&file);
        assert_eq!(loaded.all(), []);
        fs::write(&file, text).unwrap();
        loaded.read(&file);
        let saved = SavedTrees {
            version: FILE_VERSION,
            trees: loaded.all(),
        };
        saved.write(&file).unwrap();
        assert_eq!(fs::read_to_string(file).unwrap(), text);
    }
}
