//! The table of what the names of each workload cost, from a store that answers after 30 ms.
//!
//! Decision 68 names the rules for listing ahead, and the rows that get dearer without them. A test
//! fails if a figure is exceeded by a fifth, and prints its row with `--nocapture`.

use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_ufs::UfsOp;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use tokio::time::sleep;

use super::cluster::SimulatedCluster;
use super::faults::READER;
use crate::tests::{small, standalone_with};
use crate::{Attributes, FileSystem, FindPurpose, WalkStep};

/// LIST requests, HEAD requests and milliseconds.
type Cost = (usize, usize, usize);

/// Declares a test for each row.
macro_rules! costs {
    ($($name:ident: $workload:ident($layout:ident) $row:expr;)*) => {$(
        #[test]
        fn $name() {
            check(stringify!($name), $layout, Job::$workload, $row);
        }
    )*};
}

// The columns: `ttl` without and with nodes, then `immutable` without and with nodes.
costs! {
    load_large: load(LARGE) [(7, 0, 125), (7, 0, 185), (7, 0, 125), (7, 0, 185)];
    load_small: load(SMALL) [(136, 0, 995), (56, 0, 630), (136, 0, 995), (56, 0, 625)];
    find_large: find(LARGE) [(5, 0, 65), (5, 0, 90), (5, 0, 65), (5, 0, 100)];
    find_small: find(SMALL) [(56, 0, 635), (54, 0, 730), (56, 0, 635), (53, 0, 725)];
    find_small_shuffled: find_shuffled(SMALL) [(153, 0, 3065), (148, 0, 4060), (117, 0, 2825), (108, 0, 3665)];
    find_paged: find(PAGED) [(62, 0, 545), (64, 0, 915), (62, 0, 545), (64, 0, 915)];
    find_paged_shuffled: find_shuffled(PAGED) [(60, 0, 1775), (49, 0, 2100), (60, 0, 1775), (49, 0, 2115)];
    find_not_flat: find(NOT_FLAT) [(201, 0, 395), (201, 0, 530), (201, 0, 395), (201, 0, 530)];
    find_pruned: find_pruned(SMALL_BESIDE_LARGE) [(55, 0, 305), (56, 0, 430), (55, 0, 305), (55, 0, 430)];
    epoch_large: epoch(LARGE) [(10, 176, 3540), (10, 177, 3595), (4, 0, 3320), (4, 0, 3355)];
    epoch_large_shuffled: epoch_shuffled(LARGE) [(38, 10, 555), (39, 6, 580), (12, 0, 465), (12, 0, 485)];
    epoch_small: epoch(SMALL) [(231, 0, 3565), (231, 0, 3620), (224, 0, 3485), (224, 0, 3555)];
    epoch_small_shuffled: epoch_shuffled(SMALL) [(804, 0, 3405), (804, 0, 3590), (728, 0, 3110), (725, 0, 3290)];
    loaded_epoch_large: loaded_epoch(LARGE) [(18, 104, 2085), (19, 103, 2270), (14, 0, 1645), (14, 0, 1755)];
    loaded_epoch_small: loaded_epoch(SMALL) [(290, 800, 6295), (81, 800, 6070), (270, 0, 3295), (77, 0, 3050)];
    create_large: create(LARGE) [(11, 0, 1985), (12, 0, 2395), (9, 0, 1985), (10, 0, 2325)];
}

/// The files of a store, and its options.
#[derive(Clone, Copy)]
struct Layout {
    dirs: usize,
    files_per_dir: usize,
    /// Number of further files, in a tree amid the directories that no workload enters.
    pruned_files: usize,
    options: &'static [(&'static str, &'static str)],
}

const SMALL: Layout = Layout {
    dirs: 600,
    files_per_dir: 4,
    pruned_files: 0,
    options: &[("page_size", "200")],
};

const LARGE: Layout = Layout {
    dirs: 4,
    files_per_dir: 600,
    options: &[],
    ..SMALL
};

const PAGED: Layout = Layout {
    options: &[("page_size", "200"), ("list_from_any_key", "false")],
    ..SMALL
};

const NOT_FLAT: Layout = Layout {
    dirs: 200,
    options: &[("flat_listing", "false")],
    ..SMALL
};

const SMALL_BESIDE_LARGE: Layout = Layout {
    dirs: 150,
    pruned_files: 20_000,
    ..SMALL
};

const PRUNED: &str = "0120-images";

/// Number of files that an epoch opens, and of the workers of a shuffled one.
const OPENS: usize = 800;
const WORKERS: usize = 8;

impl Layout {
    fn keys(self) -> impl Iterator<Item = String> {
        let files = 0..self.dirs * self.files_per_dir;
        files.map(move |file| format!("set/{:04}/{file:05}", file / self.files_per_dir))
    }
}

/// A program on a store with a layout.
#[derive(Clone)]
struct Job {
    fs: FileSystem,
    /// The path of the store.
    root: &'static str,
    layout: Layout,
}

impl Job {
    async fn load(self) {
        let paths = Box::new([format!("{}/set", self.root)].into_iter());
        let mut steps = self.fs.find_files(paths, FindPurpose::Load, None);
        let mut count = 0;
        while let Some(WalkStep::Files(found)) = steps.next().await {
            count += found.files().count();
        }
        assert_eq!(count, self.layout.keys().count());
    }

    async fn find(self) {
        self.walk(|_| {}).await;
    }

    async fn find_shuffled(self) {
        self.walk(|dirs| shuffle(dirs)).await;
    }

    async fn find_pruned(self) {
        self.walk(|dirs| dirs.retain(|dir| !dir.ends_with(PRUNED)))
            .await;
    }

    /// Lists the dataset, and then the directories in it as `arrange` leaves them.
    async fn walk(self, arrange: fn(&mut Vec<String>)) {
        let set = format!("{}/set", self.root);
        let entries = self.fs.list(&set).try_concat().await.unwrap();
        let paths = entries.iter().map(|it| format!("{set}/{}", it.name));
        let mut dirs = paths.collect();
        arrange(&mut dirs);
        for dir in dirs {
            let files = self.fs.list(&dir).try_concat().await.unwrap();
            assert_eq!(files.len(), self.layout.files_per_dir);
        }
    }

    async fn epoch(self) {
        for key in self.layout.keys().take(OPENS) {
            self.open(key).await;
        }
    }

    async fn epoch_shuffled(self) {
        let mut keys: Vec<_> = self.layout.keys().collect();
        shuffle(&mut keys);
        let keys = stream::iter(keys).take(OPENS);
        keys.for_each_concurrent(WORKERS, |key| self.open(key))
            .await;
    }

    /// Runs an epoch some time after two loads, and without the names that these left in the client.
    async fn loaded_epoch(self) {
        self.clone().load().await;
        self.clone().load().await;
        let everything = millpond_proto::PathChange::everything();
        if self.fs.services.cluster.peers.is_some() {
            self.fs.services.metadata.cache.forget(&everything);
        }
        sleep(Duration::from_secs(1)).await;
        self.epoch_shuffled().await;
    }

    /// Opens `key`, and works on it for a moment.
    async fn open(&self, key: String) {
        let _file = self.fs.open(&format!("{}/{key}", self.root)).await.unwrap();
        sleep(Duration::from_millis(4)).await;
    }

    async fn create(self) {
        for file in 0..60 {
            let path = format!("{}/set/0000/new-{file:03}", self.root);
            assert!(self.fs.look_up(&path).await.unwrap().attr.is_none());
            let writer = self.fs.create(&path, Attributes::default(), false).await;
            writer.unwrap().close().await.unwrap();
        }
    }
}

fn shuffle(paths: &mut [String]) {
    paths.shuffle(&mut StdRng::seed_from_u64(1));
}

fn check<F>(name: &str, layout: Layout, workload: fn(Job) -> F, row: [Cost; 4])
where
    F: Future<Output = ()> + Send + 'static,
{
    let columns = [
        ("ttl", false),
        ("ttl", true),
        ("immutable", false),
        ("immutable", true),
    ];
    let costs = columns.map(|(mode, has_nodes)| measure(layout, mode, has_nodes, workload));
    println!("{name}: {costs:?}");
    let is_near = |cost: usize, usual: usize| cost <= usual + usual / 5 + 2;
    let holds = |(cost, usual): (&Cost, Cost)| {
        is_near(cost.0, usual.0) && is_near(cost.1, usual.1) && is_near(cost.2, usual.2)
    };
    assert!(costs.iter().zip(row).all(holds), "the table has {row:?}");
}

fn measure<F>(layout: Layout, mode: &str, has_nodes: bool, workload: fn(Job) -> F) -> Cost
where
    F: Future<Output = ()> + Send + 'static,
{
    let options = [&[("metadata", mode)], layout.options].concat();
    let mut cluster = SimulatedCluster::start_with(11, &options, &small());
    let pruned = (0..layout.pruned_files).map(|file| format!("set/{PRUNED}/all/{file:05}"));
    for key in layout.keys().chain(pruned) {
        cluster.store.put(&key, "");
    }
    let mut job = Job {
        fs: cluster.programs[2].fs.clone(),
        root: "/data",
        layout,
    };
    if !has_nodes {
        let options = options.iter().map(|&(key, it)| (key.into(), it.into()));
        let starting = standalone_with(&cluster.store.uri, options.collect(), small());
        job.fs = cluster.hosts[&READER].block_on(starting);
        job.root = "";
        cluster.run_ms(100);
    }
    cluster.store.set_round_trip_ms(30);
    cluster.store.forget_requests();
    let took = cluster.time_call(READER, workload(job.clone()));
    // Listings that go on after the program count too.
    cluster.run_ms(2500);
    let requests = cluster.store.requests();
    let count = |op| requests.iter().filter(|it| it.op == op).count();
    (
        count(UfsOp::List),
        count(UfsOp::Stat),
        took.as_millis() as usize,
    )
}
