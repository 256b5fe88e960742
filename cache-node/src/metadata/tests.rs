use std::collections::BTreeMap;

use millpond_proto::wire::query::MaxAge;
use millpond_store::StoreConfig;
use millpond_ufs::UfsContext;
use millpond_ufs::memory::MemoryStore;
use prometheus_client::registry::Registry;

use super::*;

const ANY_AGE: MaxAge = MaxAge {
    presence_ms: u64::MAX,
    absence_ms: u64::MAX,
};

/// The names of a node with one store at `/`.
struct TestNode {
    metadata: Arc<NodeMetadata>,
    ufs: Arc<dyn Ufs>,
}

impl TestNode {
    async fn new(uri: &str, memory: u64, blocks: Option<BlockStore>) -> Self {
        let metrics = NodeMetrics::new(&mut Registry::default());
        let ufs = millpond_ufs::open(uri, &BTreeMap::new(), UfsContext::detached()).await;
        let metadata = NodeMetadata::new(memory, 0, blocks, metrics, Timeouts::USUAL);
        let ufs = ufs.unwrap();
        Self { metadata, ufs }
    }

    fn at(&self, below: &str) -> ResolvedPath {
        ResolvedPath {
            path: format!("/{below}"),
            mount: MountId(1),
            below: below.to_owned(),
            ufs: Arc::clone(&self.ufs),
        }
    }

    /// Lists `dir`, and returns the length of each answer.
    async fn list(&self, dir: &str) -> Vec<usize> {
        let (mut lengths, mut id) = (Vec::new(), None);
        loop {
            let number = lengths.len() as u32;
            let page = self
                .metadata
                .list(self.at(dir), ANY_AGE, id, number)
                .await
                .unwrap();
            lengths.push(page.entries.len());
            id = Some(page.listing);
            if page.end {
                return lengths;
            }
        }
    }

    async fn exists(&self, below: &str) -> bool {
        let rules = LookUpRules {
            oldest: ANY_AGE,
            listed_absence_ms: u64::MAX,
            wants_page: true,
        };
        let answer = self.metadata.look_up(self.at(below), rules).await;
        answer.unwrap().known.unwrap().0.metadata().is_some()
    }

    fn requests(&self) -> u64 {
        self.metadata.metrics.metadata_requests.get()
    }
}

/// Returns the URI of a store in memory with `count` files in `d`, which lives as long as the store.
fn files(name: &str, count: usize) -> (Arc<MemoryStore>, String) {
    let store = MemoryStore::named(name);
    (0..count).for_each(|n| drop(store.put(&format!("d/{n:05}"), "x")));
    (store, format!("memory:///{name}"))
}

#[tokio::test]
async fn a_short_page_says_that_it_is_the_last_and_many_listings_are_not_refused() {
    let (store, uri) = files("short-pages", 3);
    let node = TestNode::new(&uri, 1 << 20, None).await;
    assert_eq!(node.list("d").await, [3]);
    for n in 0..300 {
        store.put(&format!("{n}/f"), "x");
        assert_eq!(node.list(&n.to_string()).await, [1]);
    }
    assert!(node.metadata.running.lock().is_empty());
}

#[tokio::test]
async fn names_that_do_not_fit_are_reported_for_their_tree_alone() {
    let (store, uri) = files("lost-names", 3);
    let node = TestNode::new(&uri, 128 << 10, None).await;
    let lost = || {
        let trees = ["/d", "/many"].map(str::to_owned);
        node.metadata.find_lost_names(trees.into(), 60_000)
    };
    for n in 0..300 {
        store.put(&format!("many/{n}/f"), "x");
        node.list(&format!("many/{n}")).await;
        assert!(n > 10 || lost().is_empty());
    }
    node.list("d").await;
    assert_eq!(lost(), ["/many"]);
}

#[tokio::test]
async fn an_unsorted_listing_answers_for_all_names() {
    let dir = tempfile::tempdir().unwrap();
    (0..2500).for_each(|n| std::fs::create_dir(dir.path().join(n.to_string())).unwrap());
    let node = TestNode::new(&format!("file://{}", dir.path().display()), 1 << 20, None).await;
    assert_eq!(node.list("").await.iter().sum::<usize>(), 2500);
    let listed = node.requests();
    for n in 0..2600 {
        assert_eq!(node.exists(&n.to_string()).await, n < 2500, "{n}");
    }
    assert_eq!(node.requests(), listed);
}

#[tokio::test]
async fn pages_beyond_the_memory_go_to_disk_and_damaged_ones_are_listed_again() {
    let ((_store, uri), disk) = (files("spilled", 8000), tempfile::tempdir().unwrap());
    let config = StoreConfig::new(0, Some((disk.path().into(), 64 << 20)), None);
    let blocks = BlockStore::open(config).await.unwrap();
    let node = TestNode::new(&uri, 128 << 10, Some(blocks.clone())).await;
    let find_all = async || {
        let before = node.requests();
        for n in (0..8000).step_by(37) {
            assert!(node.exists(&format!("d/{n:05}")).await, "{n}");
        }
        node.requests() - before
    };
    node.list("d").await;
    assert_eq!(find_all().await, 0);
    assert!(node.metadata.names.lock().bytes() <= 128 << 10);

    blocks.flush().await;
    let (mut dirs, mut damaged) = (vec![disk.path().to_owned()], 0);
    while let Some(dir) = dirs.pop() {
        for path in std::fs::read_dir(dir)
            .unwrap()
            .map(|entry| entry.unwrap().path())
        {
            match std::fs::read(&path) {
                Ok(mut bytes) if bytes.len() > 16 << 10 => {
                    bytes[12 << 10] ^= 1;
                    std::fs::write(path, bytes).unwrap();
                    damaged += 1;
                }
                Ok(_) => {}
                Err(_) => dirs.push(path),
            }
        }
    }
    assert!(damaged >= 6, "{damaged}");
    let repair = find_all().await;
    assert!((1..=30).contains(&repair), "{repair}");
    assert_eq!(find_all().await, 0);
}

#[tokio::test]
async fn new_times_of_a_directory_keep_its_listing_and_a_refresh_does_not() {
    let (_store, uri) = files("times", 10);
    let node = TestNode::new(&uri, 1 << 20, None).await;
    node.list("d").await;
    let call = ["/d/new", "/d"].map(|path| PathChange {
        path: path.to_owned(),
        recursive: false,
    });
    let begun = call.iter().map(|change| (1, change.clone()));
    node.metadata.begin_changes(begun.collect(), 7).await;
    node.metadata.end_changes(7, 1);
    let listed = node.requests();
    assert!(node.exists("d/00003").await);
    assert_eq!(node.requests(), listed);
    node.metadata.forget_announced(&call[1..], 7, true).await;
    assert!(node.exists("d/00003").await);
    assert_eq!(node.requests(), listed + 1);
}

#[tokio::test]
async fn only_loaded_pages_are_pinned_and_the_next_process_removes_them() {
    let (_store, uri) = files("pinned", 8000);
    let disk = tempfile::tempdir().unwrap();
    let config = StoreConfig::new(0, Some((disk.path().into(), 64 << 20)), None);
    let blocks = BlockStore::open(config).await.unwrap();
    for is_loaded in [true, false] {
        let node = TestNode::new(&uri, 128 << 10, Some(blocks.clone())).await;
        let tree = is_loaded.then(|| millpond_names::LoadedTree {
            mount: MountId(1),
            path: "/d".to_owned(),
            is_flat: false,
        });
        node.metadata.remember_trees(Vec::from_iter(tree));
        node.list("d").await;
        blocks.flush().await;
        node.metadata.names.remove_old_pages().await;
        assert!(blocks.stats().disk_used > 0);
        assert_eq!(blocks.stats().disk_held > 0, is_loaded);
    }
}

#[tokio::test]
async fn names_that_replace_others_are_pinned_beyond_the_share_of_loaded_ones() {
    use super::names::{NodeNames, PageRank};

    let blocks = BlockStore::open(StoreConfig::new(6 << 20, None, None))
        .await
        .unwrap();
    let names = NodeNames::new(NameLimits::new(0, 0), Some(blocks.clone()));
    let entries = Vec::from_iter((0..1000).map(|number| millpond_ufs::UfsEntry {
        name: format!("{number:04}{}", "x".repeat(100)),
        metadata: Metadata::file(1, None, None),
    }));
    let page = millpond_names::NamesPage::encode(&entries).remove(0);
    let in_a_third = (blocks.stats().memory_capacity / 3 / page.bytes().len() as u64) as u32;
    let pins = async |number, rank| {
        assert!(names.spill_if_due((1, number), &page, rank).await);
        blocks.is_pinned(&millpond_store::name_page_block(1, number))
    };
    for number in 0..=in_a_third {
        assert_eq!(pins(number, PageRank::Loaded).await, number < in_a_third);
    }
    assert!(pins(in_a_third + 1, PageRank::Replacement).await);
}
