//! Programs that walk through small directories, or open files deep in them, as they do through a
//! mount: their cost in requests, and the freshness of what they see.

use futures::TryStreamExt as _;
use millpond_ufs::UfsOp;
use rand::seq::SliceRandom as _;

use super::cluster::{CLIENTS, SimulatedCluster};
use super::faults::READER;
use super::store::Trouble;
use crate::FileSystem;
use crate::tests::small;

const SAMPLES: usize = 800;
const DEFAULT_MODE: (&str, &str) = ("metadata", "ttl");
const PAGED: (&str, &str) = ("list_from_any_key", "false");

fn sample(number: usize) -> String {
    format!("set/{number:04}")
}

/// Returns a cluster whose store has a directory with two files for each sample.
fn start(options: &[(&str, &str)]) -> SimulatedCluster {
    let cluster = SimulatedCluster::start_with(11, options, &small());
    for number in 0..SAMPLES {
        for file in ["image", "label"] {
            cluster
                .store
                .put(&format!("{}/{file}", sample(number)), "x");
        }
    }
    cluster
}

/// Returns the numbers of LIST requests and of all others since the last call.
fn take_requests(cluster: &SimulatedCluster) -> (usize, usize) {
    let requests = cluster.store.requests();
    cluster.store.forget_requests();
    let lists = requests.iter().filter(|it| it.op == UfsOp::List).count();
    (lists, requests.len() - lists)
}

/// Looks up each directory on the way to `key`, and then `key`. Reports whether all exist.
async fn follow_path(fs: &FileSystem, key: &str) -> bool {
    let path = format!("/data/{key}");
    let ends = path.match_indices('/').skip(1).map(|(end, _)| end);
    for end in ends.chain([path.len()]) {
        let found = fs.look_up_on_path(&path[..end]).await.unwrap();
        if found.attr.is_none() {
            return false;
        }
    }
    true
}

/// Has `client` list `dirs` one after the other, and returns the number of entries of each.
fn walk(cluster: &mut SimulatedCluster, client: usize, dirs: Vec<String>) -> Vec<usize> {
    let fs = cluster.programs[client].fs.clone();
    cluster.call(CLIENTS[client], async move {
        let mut counts = Vec::new();
        for dir in dirs {
            assert!(follow_path(&fs, &dir).await, "{dir}");
            let entries = fs.list(&format!("/data/{dir}")).try_concat().await;
            counts.push(entries.unwrap().len());
        }
        counts
    })
}

/// Has the reader open `keys`, and returns the number of those that exist.
fn open(cluster: &mut SimulatedCluster, keys: Vec<String>) -> usize {
    let fs = cluster.programs[2].fs.clone();
    cluster.call(READER, async move {
        let mut found = 0;
        for key in keys {
            found += usize::from(follow_path(&fs, &key).await);
        }
        found
    })
}

fn in_order(samples: std::ops::Range<usize>) -> Vec<String> {
    let samples = samples.map(sample);
    ["set".to_owned()].into_iter().chain(samples).collect()
}

#[test]
fn a_walk_lists_flat_and_then_costs_other_hosts_nothing() {
    let mut cluster = start(&[]);
    for (client, most) in [(2, 100), (1, 0)] {
        let counts = walk(&mut cluster, client, in_order(0..SAMPLES));
        assert!(counts[1..].iter().all(|count| *count == 2));
        let (lists, others) = take_requests(&cluster);
        assert!(lists + others <= most, "{lists} and {others}");
    }
}

#[test]
fn a_walk_in_any_order_lists_flat_in_the_default_mode() {
    let mut cluster = start(&[DEFAULT_MODE, ("page_size", "100")]);
    let mut dirs = in_order(0..SAMPLES);
    dirs[1..].shuffle(&mut cluster.rng);
    let counts = walk(&mut cluster, 2, dirs);
    assert!(counts[1..].iter().all(|count| *count == 2));
    let (lists, others) = take_requests(&cluster);
    assert!(lists + others < SAMPLES / 3, "{lists} and {others}");
}

#[test]
fn a_walk_lists_flat_in_a_store_that_is_paged_from_the_start() {
    for is_shuffled in [false, true] {
        let mut cluster = start(&[PAGED, DEFAULT_MODE, ("page_size", "200")]);
        let mut dirs = in_order(0..SAMPLES);
        if is_shuffled {
            dirs[1..].shuffle(&mut cluster.rng);
        }
        let counts = walk(&mut cluster, 2, dirs);
        assert!(counts[1..].iter().all(|count| *count == 2));
        let (lists, others) = take_requests(&cluster);
        assert!(lists + others < SAMPLES / 6, "{lists} and {others}");
        cluster.store.put("set/0300/caption", "");
        cluster.run_ms(1001);
        assert_eq!(walk(&mut cluster, 2, vec![sample(300)]), [3]);
    }
}

#[test]
fn a_walk_sees_changes_of_the_cluster_at_once_and_others_after_the_ttl() {
    let mut cluster = start(&[DEFAULT_MODE]);
    walk(&mut cluster, 2, in_order(0..100));
    let fs = cluster.programs[0].fs.clone();
    let removal = async move { fs.unlink("/data/set/0150/label").await };
    cluster.call(CLIENTS[0], removal).unwrap();
    take_requests(&cluster);
    let counts = walk(&mut cluster, 2, (100..200).map(sample).collect());
    assert_eq!(counts[49..52], [2, 1, 2]);
    assert!(take_requests(&cluster).0 <= 10, "no window was in use");
    cluster.store.put("set/0300/caption", "");
    cluster.run_ms(1001);
    assert_eq!(walk(&mut cluster, 2, vec![sample(300)]), [3]);
}

#[test]
fn a_reader_who_lists_nothing_finds_the_next_file_of_another_program() {
    let mut cluster = start(&[]);
    let fs = cluster.programs[2].fs.clone();
    cluster.call(READER, async move {
        for number in 0..200 {
            let file = fs.open(&format!("/data/{}/image", sample(number))).await;
            file.unwrap().read(0, 1).await.unwrap();
        }
    });
    cluster.store.put("set/0700/next", "");
    assert_eq!(open(&mut cluster, vec!["set/0700/next".to_owned()]), 1);
}

#[test]
fn a_walk_above_deep_trees_lists_few_of_their_keys() {
    walk_above_deep_trees(start(&[("page_size", "20")]));
    walk_above_deep_trees(start(&[("page_size", "20"), PAGED]));
}

fn walk_above_deep_trees(mut cluster: SimulatedCluster) {
    for (top, file) in (0..200).flat_map(|top| (0..30).map(move |file| (top, file))) {
        cluster.store.put(&format!("top/{top:03}/deep/{file}"), "");
    }
    let tops = (0..200).map(|top| format!("top/{top:03}"));
    walk(&mut cluster, 2, vec!["top".to_owned()]);
    take_requests(&cluster);
    assert_eq!(walk(&mut cluster, 2, tops.collect()), [1; 200]);
    cluster.run_ms(3000);
    assert!(take_requests(&cluster).0 <= 210);
}

#[test]
fn warm_opens_cost_a_head_at_any_depth_and_a_removed_directory_does_not_stay() {
    let mut cluster = start(&[DEFAULT_MODE]);
    let chunk = |n: usize| format!("zarr/c/{}/{}/{}/0", n / 36, n / 6 % 6, n % 6);
    let mut chunks: Vec<_> = (0..216).map(chunk).collect();
    chunks
        .iter()
        .for_each(|key| drop(cluster.store.put(key, "x")));
    assert_eq!(open(&mut cluster, chunks.clone()), 216);
    cluster.store.delete(&chunk(0));
    cluster.store.delete(&chunk(1));
    cluster.run_ms(3000);
    // After a pause, a directory is as fresh as a file.
    assert_eq!(open(&mut cluster, vec!["zarr/c/0/0/1".to_owned()]), 0);

    take_requests(&cluster);
    chunks.drain(..2);
    chunks.shuffle(&mut cluster.rng);
    assert_eq!(open(&mut cluster, chunks), 214);
    let (lists, others) = take_requests(&cluster);
    assert!(lists + others <= 214 + 8, "{lists} and {others}");

    let removed = || vec!["zarr/c/0/0/0".to_owned()];
    assert_eq!(open(&mut cluster, vec![chunk(0)]), 0);
    cluster.run_ms(500);
    assert_eq!(open(&mut cluster, removed()), 0);
}

#[test]
fn a_directory_that_the_cluster_has_removed_is_not_presumed() {
    let mut cluster = start(&[DEFAULT_MODE]);
    let images = |samples: std::ops::Range<usize>| {
        let images = samples.map(|number| format!("{}/image", sample(number)));
        images.collect::<Vec<_>>()
    };
    open(&mut cluster, images(0..10));
    cluster.run_ms(2000);
    open(&mut cluster, images(0..5));
    let fs = cluster.programs[0].fs.clone();
    cluster.call(CLIENTS[0], async move {
        for file in ["image", "label"] {
            fs.unlink(&format!("/data/set/0007/{file}")).await.unwrap();
        }
        fs.rmdir("/data/set/0007").await.unwrap();
    });
    assert_eq!(open(&mut cluster, vec![sample(7)]), 0);
}

#[test]
fn the_names_of_a_walk_serve_other_hosts_during_an_outage() {
    let stale = ("stale_if_error", "1h");
    for options in [&[DEFAULT_MODE, stale][..], &[DEFAULT_MODE, stale, PAGED]] {
        let mut cluster = start(options);
        for _ in 0..2 {
            walk(&mut cluster, 1, in_order(0..SAMPLES));
            cluster.run_ms(7000);
        }
        cluster.store.set_trouble(Some(Trouble::Silent));
        let images = (0..SAMPLES)
            .step_by(20)
            .map(|it| format!("{}/image", sample(it)));
        assert_eq!(open(&mut cluster, images.collect()), SAMPLES / 20);
    }
}
