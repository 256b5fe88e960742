//! Trees of many small directories: their cost in requests, and what keeps them loaded.

use std::ops::Range;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use millpond_proto::MemberState;
use millpond_ufs::UfsOp;

use super::cluster::{CLIENTS, SimulatedCluster};
use super::faults::READER;
use super::host::HostState;
use super::network::HostId;
use super::store::{SimulatedStore, Trouble};
use crate::tests::small;
use crate::{FileSystem, FindPurpose, WalkStep};

const TREE: &str = "/data/set";
const SAMPLES: usize = 600;
const STALE: (&str, &str) = ("stale_if_error", "1h");

/// Most requests for listing the tree again: the misses that earn it, and its ranges.
const RELISTING: usize = 24;

fn image(sample: usize) -> String {
    format!("set/{sample:04}/image")
}

/// Returns a cluster whose store has a directory with two files for each sample.
fn start(options: &[(&str, &str)]) -> SimulatedCluster {
    let cluster = SimulatedCluster::start_with(11, options, &small());
    for sample in 0..SAMPLES {
        cluster.store.put(&image(sample), "x");
        cluster.store.put(&format!("set/{sample:04}/label"), "");
    }
    cluster
}

fn start_loaded() -> SimulatedCluster {
    start_loaded_with(&[])
}

fn start_loaded_with(options: &[(&str, &str)]) -> SimulatedCluster {
    let mut cluster = start(options);
    assert_eq!(load(&mut cluster, vec![TREE.to_owned()]), 2 * SAMPLES);
    take_requests(&cluster);
    cluster
}

/// Finds the files at `paths` as a load does, and returns their number.
fn load(cluster: &mut SimulatedCluster, paths: Vec<String>) -> usize {
    let fs = cluster.programs[0].fs.clone();
    cluster.call(CLIENTS[0], async move {
        let steps = fs.find_files(Box::new(paths.into_iter()), FindPurpose::Load, None);
        let count = |step| match step {
            WalkStep::Files(found) => found.files().count(),
            WalkStep::Failed(path, error) => panic!("{path}: {error}"),
        };
        steps.map(count).collect::<Vec<_>>().await.into_iter().sum()
    })
}

/// Returns the number of requests to the store since the last call.
fn take_requests(cluster: &SimulatedCluster) -> usize {
    let count = cluster.store.requests().len();
    cluster.store.forget_requests();
    count
}

async fn size_of(fs: &FileSystem, key: &str) -> Option<u64> {
    let found = fs.look_up(&format!("/data/{key}")).await.unwrap();
    found.attr.map(|attr| attr.size)
}

/// Returns the size of `key` for the reader.
fn look_up(cluster: &mut SimulatedCluster, key: String) -> Option<u64> {
    let fs = cluster.programs[2].fs.clone();
    cluster.call(READER, async move { size_of(&fs, &key).await })
}

/// Has the reader look for the image and an absent caption of `samples`. Returns the requests.
fn epoch(cluster: &mut SimulatedCluster, samples: Range<usize>) -> usize {
    for sample in samples {
        assert_eq!(look_up(cluster, image(sample)), Some(1));
        assert_eq!(look_up(cluster, format!("set/{sample:04}/caption")), None);
    }
    take_requests(cluster)
}

#[test]
fn a_load_of_small_directories_lists_flat_and_an_epoch_then_costs_nothing() {
    let mut cluster = start(&[]);
    assert_eq!(load(&mut cluster, vec![TREE.to_owned()]), 2 * SAMPLES);
    assert!(take_requests(&cluster) < 80);
    assert_eq!(epoch(&mut cluster, 0..100), 0);
}

#[test]
fn a_load_costs_a_request_for_each_page_of_a_store_that_is_paged_from_the_start() {
    let mut cluster = start(&[("list_from_any_key", "false"), ("page_size", "100")]);
    cluster.store.add_latency();
    for most in [100, 18] {
        assert_eq!(load(&mut cluster, vec![TREE.to_owned()]), 2 * SAMPLES);
        let requests = take_requests(&cluster);
        assert!(requests <= most, "{requests}");
    }
    assert_eq!(epoch(&mut cluster, 0..100), 0);
}

#[test]
fn a_walk_in_order_lists_flat_even_if_it_outlasts_the_ttl() {
    let mut cluster = start(&[("metadata", "ttl"), ("metadata_ttl", "100ms")]);
    let fs = cluster.programs[2].fs.clone();
    let walk = async move { fs.walk_in_order(TREE).try_collect::<Vec<_>>().await };
    let walked = cluster.call(READER, walk).unwrap();
    assert_eq!(walked.len(), 1 + 3 * SAMPLES);
    assert!(walked.is_sorted_by_key(|(path, _)| path.clone()));
    assert!(take_requests(&cluster) < 40);

    // Other calls get nothing old from it, and it still saves their LIST requests.
    cluster.store.put(&image(500), "longer");
    assert_eq!(look_up(&mut cluster, image(500)), Some(6));
    take_requests(&cluster);
    assert_eq!(look_up(&mut cluster, image(501)), Some(1));
    let requests = cluster.store.requests().into_iter().map(|it| it.op);
    assert!(!requests.collect::<Vec<_>>().contains(&UfsOp::List));
}

#[test]
fn a_store_that_may_not_be_listed_flat_is_walked_directory_by_directory() {
    let mut cluster = start(&[("flat_listing", "false")]);
    assert_eq!(load(&mut cluster, vec![TREE.to_owned()]), 2 * SAMPLES);
    assert!(take_requests(&cluster) > SAMPLES);
    assert_eq!(epoch(&mut cluster, 0..20), 0);
}

#[test]
fn one_listing_of_a_tree_that_no_node_holds_costs_one_request() {
    let mut cluster = start_loaded();
    let fs = cluster.programs[2].fs.clone();
    cluster.call(READER, async move {
        fs.refresh(TREE, true).await.unwrap();
        assert_eq!(fs.list(TREE).try_concat().await.unwrap().len(), SAMPLES);
    });
    cluster.run_ms(3000);
    assert_eq!(take_requests(&cluster), 1);
}

#[test]
fn trouble_of_any_node_costs_one_listing_and_brings_no_deleted_file_back() {
    type Step = fn(&mut SimulatedCluster, HostId);
    let troubles: [(&str, Step, Step); 4] = [
        (
            "pause",
            |cluster, node| cluster.host(node).state = HostState::Frozen,
            |cluster, node| cluster.host(node).state = HostState::Running,
        ),
        (
            "restart",
            |cluster, node| drop(cluster.hosts.remove(&node)),
            SimulatedCluster::start_node,
        ),
        (
            "drain",
            |cluster, node| cluster.set_state(node, MemberState::Draining),
            |_, _| {},
        ),
        (
            "join",
            |_, _| {},
            |cluster, _| cluster.start_node(cluster.next_node()),
        ),
    ];
    for (name, begin, end) in troubles {
        for node in 1..=3 {
            let mut cluster = start_loaded();
            begin(&mut cluster, node);
            let fs = cluster.programs[0].fs.clone();
            let removal = async move { fs.unlink(&format!("/data/{}", image(99))).await };
            cluster.call(CLIENTS[0], removal).unwrap();
            end(&mut cluster, node);
            cluster.run_ms(6000);
            take_requests(&cluster);
            let requests = epoch(&mut cluster, 0..60);
            assert!(requests <= RELISTING, "{name} of node {node}: {requests}");
            assert_eq!(look_up(&mut cluster, image(99)), None, "{name}");
        }
    }
}

#[test]
fn a_second_load_of_large_directories_leaves_readers_no_gap() {
    let mut cluster = SimulatedCluster::start_with(11, &[("page_size", "200")], &small());
    let key = |file: usize| format!("set/{}/{file:04}", file / 400);
    (0..1200).for_each(|file| drop(cluster.store.put(&key(file), "x")));
    assert_eq!(load(&mut cluster, vec![TREE.to_owned()]), 1200);
    cluster.store.put(&key(7), "longer");
    cluster.store.add_latency();
    take_requests(&cluster);
    let fs = cluster.programs[2].fs.clone();
    let epoch = cluster.host(READER).spawn(async move {
        for file in 0.. {
            let absent = format!("set/{}/absent-{file}", file % 3);
            assert_eq!(size_of(&fs, &absent).await, None);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
    assert_eq!(load(&mut cluster, vec![TREE.to_owned()]), 1200);
    assert!(!epoch.is_finished());
    epoch.abort();
    let requests = take_requests(&cluster);
    assert!(requests <= RELISTING, "{requests}");
    assert_eq!(look_up(&mut cluster, key(7)), Some(6));
}

#[test]
fn a_part_of_a_tree_that_was_refreshed_is_listed_flat_again() {
    let mut cluster = start(&[]);
    load(&mut cluster, vec!["/data".to_owned()]);
    cluster.store.put(&image(99), "longer");
    let fs = cluster.programs[0].fs.clone();
    cluster.call(
        CLIENTS[0],
        async move { fs.refresh(TREE, true).await.unwrap() },
    );
    take_requests(&cluster);
    assert!(epoch(&mut cluster, 0..60) <= RELISTING);
    assert_eq!(look_up(&mut cluster, image(99)), Some(6));
}

#[test]
fn a_mount_within_a_tree_is_not_answered_from_the_keys_that_it_hides() {
    let mut cluster = start(&[]);
    // With one node, both mounts have the same holder.
    (2..=3).for_each(|node| cluster.set_state(node, MemberState::Draining));
    let inner = SimulatedStore::new(&cluster.network, 12);
    for sample in 0..SAMPLES {
        cluster
            .store
            .put(&format!("top/{}", image(sample)), "hidden");
        inner.put(&image(sample), "in");
    }
    cluster.add_mount("/data/top", &inner);
    assert_eq!(load(&mut cluster, vec!["/data".to_owned()]), 3 * SAMPLES);
    for sample in (0..SAMPLES).step_by(50) {
        assert_eq!(
            look_up(&mut cluster, format!("top/{}", image(sample))),
            Some(2)
        );
    }
}

#[test]
fn a_frozen_holder_is_left_about_as_quickly_as_a_frozen_owner() {
    let [flat, plain] = ["true", "false"].map(|is_flat| {
        let mut cluster = start(&[("flat_listing", is_flat)]);
        load(&mut cluster, vec![TREE.to_owned()]);
        // The reader then watches the whole tree, and does not also wait to tell the node of its lease.
        epoch(&mut cluster, 500..570);
        let holder = cluster.owner_of_directory("");
        cluster.host(holder).state = HostState::Frozen;
        let waits = (0..40).map(|sample| {
            let asked = cluster.now();
            assert_eq!(look_up(&mut cluster, image(sample)), Some(1));
            cluster.now() - asked
        });
        let long = waits.filter(|wait| wait.as_millis() > 300);
        long.collect::<Vec<Duration>>()
    });
    let longest = |waits: &[Duration]| waits.iter().max().unwrap().as_secs_f64();
    let all: Duration = flat.iter().sum();
    let is_alike = longest(&flat) < longest(&plain) + 0.1 && all.as_secs() < 6;
    assert!(is_alike, "{flat:?} against {plain:?}");
}

#[test]
fn a_load_replaces_names_without_a_gap_and_everybody_sees_its_news() {
    let mut cluster = start_loaded();
    assert_eq!(epoch(&mut cluster, 0..3), 0);
    cluster.store.put(&image(0), "longer");
    cluster.store.delete(&image(1));
    cluster.store.put("set/0002/caption", "new");
    // So many paths are refreshed as the tree that holds them.
    let some = (500..600).map(|sample| format!("/data/{}", image(sample)));
    assert_eq!(load(&mut cluster, some.collect()), 100);
    assert!(take_requests(&cluster) <= RELISTING);
    let keys = [image(0), image(1), "set/0002/caption".to_owned()];
    let sizes = keys.map(|key| look_up(&mut cluster, key));
    assert_eq!(sizes, [Some(6), None, Some(3)]);
    assert_eq!(epoch(&mut cluster, 3..100), 0);
}

#[test]
fn a_reader_that_finds_its_file_replaced_corrects_the_flat_listing() {
    let mut cluster = start_loaded();
    // Each node is likely to own one of these directories.
    for sample in 0..12 {
        cluster.store.put(&image(sample), "longer");
        let fs = cluster.programs[1].fs.clone();
        cluster.call(CLIENTS[1], async move {
            let file = fs.open(&format!("/data/{}", image(sample))).await.unwrap();
            assert_eq!(file.attr().size, 1);
            let _ = file.read(0, 9).await;
        });
        cluster.run_ms(100);
        assert_eq!(look_up(&mut cluster, image(sample)), Some(6));
    }
}

#[test]
fn an_owner_takes_no_old_state_from_the_holder_during_a_refresh() {
    let mut cluster = start_loaded();
    let holder = cluster.owner_of_directory("");
    let is_elsewhere =
        |sample: &usize| cluster.owner_of_directory(&format!("set/{sample:04}")) != holder;
    let sample = (0..SAMPLES).find(is_elsewhere).unwrap();
    cluster.store.put(&image(sample), "longer");
    // The holder hears of the refresh a second after the owner.
    cluster.network.lock().blocked = vec![(CLIENTS[0], holder)];
    let fs = cluster.programs[0].fs.clone();
    let refreshing = async move { fs.refresh(&format!("/data/{}", image(sample)), false).await };
    let refreshing = cluster.host(CLIENTS[0]).spawn(refreshing);
    cluster.run_ms(100);
    assert_eq!(look_up(&mut cluster, image(sample)), Some(6));
    cluster.network.lock().blocked.clear();
    cluster.call(CLIENTS[0], refreshing).unwrap().unwrap();
}

#[test]
fn names_of_a_flat_listing_serve_during_an_outage() {
    let mut cluster = start(&[("metadata", "ttl"), STALE]);
    load(&mut cluster, vec![TREE.to_owned()]);
    cluster.run_ms(2000);
    cluster.store.set_trouble(Some(Trouble::Silent));
    for sample in 400..403 {
        assert_eq!(look_up(&mut cluster, image(sample)), Some(1));
    }
}

/// Stops `nodes` while a client removes the image of sample 99, and cuts that client off before it
/// can tell them.
fn miss_a_removal(cluster: &mut SimulatedCluster, nodes: &[HostId]) {
    for node in nodes {
        cluster.host(*node).state = HostState::Frozen;
    }
    let fs = cluster.programs[0].fs.clone();
    let removal = async move { fs.unlink(&format!("/data/{}", image(99))).await };
    cluster.call(CLIENTS[0], removal).unwrap();
    cluster.run_ms(12_000);
    cluster.host(CLIENTS[0]).state = HostState::Frozen;
    for node in nodes {
        cluster.host(*node).state = HostState::Running;
    }
    cluster.run_ms(8000);
    take_requests(cluster);
}

#[test]
fn a_node_that_stood_still_forgets_only_what_has_changed_meanwhile() {
    for node in 1..=3 {
        let mut cluster = start_loaded();
        miss_a_removal(&mut cluster, &[node]);
        assert_eq!(epoch(&mut cluster, 0..60), 0, "node {node}");
        assert_eq!(look_up(&mut cluster, image(99)), None);
    }
}

#[test]
fn after_all_nodes_stood_still_names_serve_only_during_an_outage() {
    let mut cluster = start_loaded_with(&[STALE]);
    epoch(&mut cluster, 98..99);
    miss_a_removal(&mut cluster, &[1, 2, 3]);
    assert_eq!(look_up(&mut cluster, image(99)), None);
    for sample in [98, 300] {
        cluster.store.put(&image(sample), "longer");
        assert_eq!(look_up(&mut cluster, image(sample)), Some(6));
    }
    cluster.store.set_trouble(Some(Trouble::Silent));
    for sample in [0, 400, 401] {
        assert_eq!(look_up(&mut cluster, image(sample)), Some(1));
    }
}

#[test]
fn a_removed_file_does_not_return_if_the_only_node_that_knew_is_gone() {
    for (witness, restarts) in [(1, true), (2, false), (3, true), (3, false)] {
        let mut cluster = start_loaded_with(&[STALE]);
        epoch(&mut cluster, 99..100);
        let absent = Vec::from_iter((1..=3).filter(|node| *node != witness));
        for node in &absent {
            cluster.host(*node).state = HostState::Frozen;
        }
        miss_a_removal(&mut cluster, &[]);
        cluster.hosts.remove(&witness);
        if restarts {
            cluster.start_node(witness);
        }
        for node in absent {
            cluster.host(node).state = HostState::Running;
        }
        cluster.run_ms(20_000);
        cluster.store.set_trouble(Some(Trouble::Silent));
        let fs = cluster.programs[2].fs.clone();
        let found = cluster.call(CLIENTS[2], async move {
            fs.look_up(&format!("/data/{}", image(99))).await
        });
        assert!(!found.is_ok_and(|it| it.attr.is_some()), "node {witness}");
    }
}

#[test]
fn nodes_that_wake_some_seconds_apart_keep_their_names() {
    let mut cluster = start_loaded_with(&[STALE]);
    for node in 1..=3 {
        cluster.host(node).state = HostState::Frozen;
    }
    for node in 1..=3 {
        cluster.run_ms(3000);
        cluster.host(node).state = HostState::Running;
    }
    cluster.run_ms(12_000);
    cluster.store.set_trouble(Some(Trouble::Silent));
    for sample in [0, 400, 401] {
        assert_eq!(look_up(&mut cluster, image(sample)), Some(1));
    }
}

#[test]
fn no_look_up_waits_for_the_listing_that_replaces_a_dead_holder() {
    let mut cluster = start(&[("list_from_any_key", "false"), ("page_size", "50")]);
    load(&mut cluster, vec![TREE.to_owned()]);
    let holder = cluster.owner_of_directory("");
    cluster.hosts.remove(&holder);
    cluster.start_node(holder);
    cluster.run_ms(6000);
    cluster.store.set_round_trip_ms(100);
    take_requests(&cluster);
    for sample in 400..SAMPLES {
        let asked = cluster.now();
        assert_eq!(look_up(&mut cluster, image(sample)), Some(1));
        assert!(cluster.now() - asked < Duration::from_millis(250));
    }
    // The tree has 24 pages, and each lets about one look-up pass.
    assert!(take_requests(&cluster) <= 60);
}
