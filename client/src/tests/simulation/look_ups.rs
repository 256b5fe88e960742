//! Look-ups of single names: presumed directories, keys of gateways, and the time that readers lose.

use std::time::Duration;

use millpond_ufs::UfsOp;
use tokio::time::sleep;

use super::cluster::{CLIENTS, SimulatedCluster};
use super::faults::READER;
use super::store::{SimulatedStore, Trouble};
use crate::tests::{small, standalone};

#[tokio::test(start_paused = true)]
async fn a_directory_is_not_presumed_long_after_it_was_last_seen() {
    for (hours, is_shown) in [(12, true), (25, false)] {
        let store = SimulatedStore::alone();
        let fs = standalone(&store.uri, small()).await;
        let visit = async |dir: &str| {
            store.put(&format!("set/{dir}/f"), "x");
            fs.look_up_on_path(&format!("/set/{dir}")).await.unwrap();
            fs.look_up_on_path(&format!("/set/{dir}/f")).await.unwrap();
        };
        visit("gone").await;
        store.delete("set/gone/f");
        sleep(Duration::from_secs(3600 * hours)).await;
        visit("a").await;
        visit("b").await;
        let found = fs.look_up_on_path("/set/gone").await.unwrap();
        assert_eq!(found.attr.is_some(), is_shown);
    }
}

#[tokio::test(start_paused = true)]
async fn opens_are_called_slow_only_if_cached_files_mostly_wait_for_the_store() {
    let store = SimulatedStore::alone();
    store.set_round_trip_ms(30);
    (0..500).for_each(|file| drop(store.put(&format!("{file:03}/f"), "x")));
    let fs = standalone(&store.uri, small()).await;
    // The first epoch waits for data too, and the second one mostly computes.
    for (work_ms, is_slow) in [(0, false), (100, false), (0, true)] {
        for file in (0..500).rev() {
            let file = fs.open(&format!("/{file:03}/f")).await.unwrap();
            file.read(0, 1).await.unwrap();
            sleep(Duration::from_millis(work_ms)).await;
        }
        assert_eq!(fs.stores_with_slow_opens().len(), usize::from(is_slow));
        assert_eq!(fs.stores_in_trouble(), []);
    }
    sleep(Duration::from_secs(600)).await;
    assert_eq!(fs.stores_with_slow_opens(), []);
}

#[test]
fn a_new_key_costs_all_gateways_one_head_and_hides_no_directory_from_mounts() {
    let mut cluster = SimulatedCluster::start_with(11, &[("stale_if_error", "1h")], &small());
    for key in ["set/both", "set/both/f", "other/plain"] {
        cluster.store.put(key, "x");
    }
    cluster.store.forget_requests();
    for client in [0, 1] {
        let fs = cluster.programs[client].fs.clone();
        cluster.call(CLIENTS[client], async move {
            for path in ["/data/set/both", "/data/other/plain"] {
                fs.services.metadata.learn_key(path).await;
                let file = fs.open_without_prefetch(path).await.unwrap();
                fs.metadata().object_info(path, file.attr()).await.unwrap();
            }
        });
    }
    let asked: Vec<_> = cluster.store.requests().iter().map(|it| it.op).collect();
    assert_eq!(asked, [UfsOp::Stat; 2]);
    let look_up = |cluster: &mut SimulatedCluster, path: &'static str| {
        let fs = cluster.programs[2].fs.clone();
        let found = cluster.call(READER, async move { fs.look_up(path).await });
        found.unwrap().attr.unwrap()
    };
    assert!(look_up(&mut cluster, "/data/set/both").is_dir());
    cluster.store.set_trouble(Some(Trouble::Silent));
    assert_eq!(look_up(&mut cluster, "/data/other/plain").size, 1);
}

#[test]
fn an_expired_key_costs_a_gateway_one_more_head_and_a_removed_one_does_not_return() {
    let options = [("metadata", "ttl"), ("stale_if_error", "1h")];
    let mut cluster = SimulatedCluster::start_with(11, &options, &small());
    let path = "/data/set/key";
    for content in ["x", "longer"] {
        cluster.store.put("set/key", content);
        cluster.store.forget_requests();
        let fs = cluster.programs[0].fs.clone();
        let size = cluster.call(CLIENTS[0], async move {
            fs.services.metadata.learn_key(path).await;
            fs.open_without_prefetch(path).await.unwrap().attr().size
        });
        assert_eq!(size, content.len() as u64);
        let asked: Vec<_> = cluster.store.requests().iter().map(|it| it.op).collect();
        assert_eq!(asked, [UfsOp::Stat]);
        cluster.run_ms(2000);
    }
    let fs = cluster.programs[0].fs.clone();
    cluster
        .call(CLIENTS[0], async move { fs.unlink(path).await })
        .unwrap();
    cluster.store.set_trouble(Some(Trouble::Silent));
    let fs = cluster.programs[2].fs.clone();
    let found = cluster.call(READER, async move { fs.look_up(path).await });
    assert!(!found.is_ok_and(|it| it.attr.is_some()));
}
