//! Another program writes to the store. A save replaces only what its writer has seen, and an
//! outage hides nothing that the mount has shown.

use std::sync::Arc;
use std::time::Duration;

use millpond_proto::ErrorKind;
use millpond_ufs::ufs::entries_if_any;
use millpond_ufs::{Attributes, Condition, Ufs};
use tokio::time::sleep;

use super::store::{Entry, Trouble};
use super::world::{StoreKind, World};
use super::{for_cases, for_seeds};

const DOWN: Trouble = Trouble::Failing(ErrorKind::Unavailable);

/// Writes `text` as a writer that has found nothing at `path`, or only its own file.
async fn write(ufs: &dyn Ufs, path: &str, text: &'static str) {
    let attributes = Attributes {
        is_new: true,
        ..Attributes::default()
    };
    let put = ufs.put(path, text.into(), &attributes, &Condition::Any);
    put.await.unwrap();
}

/// Returns a world whose nodes have listed `run`, before another program has added `run/theirs`.
async fn start(seed: u64) -> (Arc<World>, Arc<dyn Ufs>) {
    let world = World::start(seed, StoreKind::Objects).await;
    let host = world.host();
    write(&*host, "run/ours", "first").await;
    world.flush().await;
    sleep(Duration::from_secs(2)).await;
    write(&*world.store.inner, "run/theirs", "theirs").await;
    (world, host)
}

async fn names(host: &dyn Ufs) -> Vec<String> {
    let entries = entries_if_any(host, "run").await.unwrap();
    entries.into_iter().map(|entry| entry.name).collect()
}

#[test]
fn a_slow_store_is_waited_for_and_a_silent_one_is_not() {
    for_seeds(1, async |seed| {
        let (world, host) = start(seed).await;
        world.store.set_trouble(Trouble::Slow);
        host.stat("run/theirs").await.unwrap();
        assert_eq!(names(&*host).await, ["ours", "theirs"]);
        sleep(Duration::from_secs(10)).await;
        world.store.set_trouble(Trouble::Silent);
        let listed = tokio::time::timeout(Duration::from_secs(12), names(&*host));
        assert_eq!(listed.await.unwrap(), ["ours", "theirs"]);
    });
}

#[test]
fn what_one_host_has_seen_stays_for_all_in_an_outage() {
    for_cases(&[true, false], async |seed, lists| {
        let (world, host) = start(seed).await;
        match lists {
            true => drop(names(&*host).await),
            false => drop(host.stat("run/theirs").await.unwrap()),
        }
        sleep(Duration::from_secs(1)).await;
        world.store.set_trouble(DOWN);
        world.kill_node(millpond_proto::NodeId(1)).await;
        assert_eq!(names(&*world.host()).await, ["ours", "theirs"]);
    });
}

#[test]
fn a_file_that_its_writer_was_told_is_absent_stays() {
    for_seeds(1, async |seed| {
        let (world, host) = start(seed).await;
        world.store.set_trouble(DOWN);
        let error = host.stat("run/theirs").await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NotFound);
        write(&*host, "run/theirs", "one line").await;
        write(&*host, "run/between", "").await;
        write(&*host, "run/theirs", "two lines").await;
        world.flush().await;
        // The writer has kept the file open.
        write(&*host, "run/theirs", "three lines").await;
        let stored = world.flush().await;
        assert_eq!(stored["run/theirs"], Entry::file("theirs", 0).0);
        assert!(
            stored
                .values()
                .any(|it| *it == Entry::file("three lines", 0).0)
        );
    });
}

#[test]
fn the_last_close_wins_also_after_the_release_of_an_earlier_save() {
    for_seeds(1, async |seed| {
        let (world, host) = start(seed).await;
        world.release_shipped();
        assert_eq!(world.log.borrow().records().len(), 0);
        // The copy has the write id, but was not saved under its name.
        let store = &world.store.inner;
        store
            .copy("run/ours", None, "run/copy", &Condition::Any)
            .await
            .unwrap();
        for path in ["run/ours", "run/copy"] {
            write(&*host, path, "second").await;
        }
        let stored = world.flush().await;
        assert_eq!(stored["run/ours"], Entry::file("second", 0).0);
        assert_eq!(stored["run/copy"], Entry::file("first", 0).0);
        assert_eq!(world.status().conflicts, 1);
    });
}
