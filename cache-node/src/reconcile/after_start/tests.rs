//! Tests of what flat listings confirm after a start, and what they cost.

use std::collections::BTreeMap;
use std::sync::Arc;

use millpond_proto::MountId;
use millpond_ufs::UfsContext;
use millpond_ufs::memory::MemoryStore;

use super::*;
use crate::catalog::CatalogEntry;
use crate::ufs_table::UfsTable;

/// A store, and the files of it that a node has.
struct Store {
    keys: Arc<MemoryStore>,
    table: UfsTable,
    ufs: Arc<dyn Ufs>,
    files: Vec<CachedFile>,
}

impl Store {
    async fn new(name: &str, lists_from_any_key: bool) -> Self {
        let name = format!("after-start-{name}-{lists_from_any_key}");
        let keys = MemoryStore::named(&name);
        let option = ("list_from_any_key".into(), lists_from_any_key.to_string());
        let uri = format!("memory:///{name}");
        let mounts = millpond_proto::MountTable::standalone(uri, BTreeMap::from([option]));
        let table = UfsTable::new(UfsContext::detached());
        let ufs = table.get(mounts.iter().next().unwrap()).await.unwrap();
        let files = Vec::new();
        Self {
            keys,
            table,
            ufs,
            files,
        }
    }

    /// Adds `count` directories of three files below `dir`. The node has one of each if `is_cached`.
    fn add(&mut self, dir: &str, count: usize, is_cached: bool) {
        for number in 0..3 * count {
            let path = format!("{dir}/{:05}/{}", number / 3, number % 3);
            let version = self.keys.put(&path, "x");
            if is_cached && number % 3 == 0 {
                let file = self.ufs.file_id(&self.ufs.object_uri(&path), &version, 1);
                let entry = CatalogEntry::new(MountId(0), &path, 1, None);
                self.files.push((file, entry));
            }
        }
    }

    /// Checks the files in parts of 500. Returns the paths that are not confirmed, and the LISTs.
    async fn check(&self) -> (Vec<&str>, u64) {
        let mut flat = FlatCheck::default();
        let mut doubtful = Vec::new();
        for part in self.files.chunks(500) {
            let confirmed = flat.confirm(&*self.ufs, part).await;
            let rest = part.iter().filter(|(file, _)| !confirmed.contains(file));
            doubtful.extend(rest.map(|(_, entry)| &*entry.below));
        }
        let totals = self.table.accounts.totals().into_iter();
        (doubtful, totals.map(|(_, usage)| usage.store_lists).sum())
    }
}

#[tokio::test]
async fn a_tree_of_small_directories_is_listed_once_and_changed_files_stay_in_doubt() {
    for lists_from_any_key in [true, false] {
        let mut store = Store::new("tree", lists_from_any_key).await;
        store.add("data", 3000, true);
        store.keys.delete("data/00007/0");
        store.keys.put("data/02999/0", "new");
        let (doubtful, lists) = store.check().await;
        assert_eq!(doubtful, ["data/00007/0", "data/02999/0"]);
        assert!((9..=20).contains(&lists), "{lists}");
    }
}

#[tokio::test]
async fn keys_between_two_data_sets_are_not_all_listed() {
    for lists_from_any_key in [true, false] {
        let mut store = Store::new("gap", lists_from_any_key).await;
        store.add("a", 8, true);
        store.add("other", 15_000, false);
        store.add("z", 8, true);
        let (doubtful, lists) = store.check().await;
        assert_eq!(doubtful, [""; 0]);
        assert!((2..=16).contains(&lists), "{lists}");
    }
}
