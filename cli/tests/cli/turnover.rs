//! The cache follows files that are deleted, replaced and renamed, and datasets that change.

use std::time::{Duration, Instant};
use std::{fs, thread};

use millpond_s3_fixture::{S3Op, pattern};
use millpond_test_cluster::{sleep_until, usual_timeouts};

use super::support::block_files::block_files;
use super::support::lake::{Lake, NODES};
use super::support::mount_fixture::wait_for;

const MIB: u64 = 1 << 20;

/// Waits until the disks of the nodes have `count` pinned blocks.
fn wait_for_pinned(lake: &Lake, count: usize) {
    wait_for(&format!("{count} pinned blocks"), || {
        let blocks = NODES.iter().flat_map(|node| block_files(&lake.path(node)));
        blocks.filter(|block| block.is_pinned).count() == count
    });
}

/// Starts three nodes, and mounts a directory at `/local` and a volume at `/volume` too.
fn lake_of_all_stores() -> Lake {
    let lake = Lake::start(1, 3, &[]);
    let [local, volume] = ["local", "volume"].map(|name| {
        fs::create_dir(lake.path(name)).unwrap();
        format!("file://{}", lake.path(name).display())
    });
    lake.run(&["mounts", "add", "/local", &local]);
    lake.run(&["format", &volume]);
    lake.run(&["mounts", "add", "/volume", &format!("volume+{volume}")]);
    lake
}

#[test]
fn blocks_follow_renames_and_lose_their_pins_with_their_file_in_every_store() {
    let (lake, content) = (lake_of_all_stores(), pattern(1, 0, 9 << 20));
    for mount in ["/data", "/local", "/volume"] {
        let at = |path: &str| format!("{mount}/{path}");
        lake.run(&["fs", "mkdir", &at("tmp"), &at("kept")]);
        lake.run(&["pin", &at("kept")]);
        lake.write(&at("tmp/a.part"), &content);
        lake.run(&["load", &at("tmp"), "--wait"]);
        lake.store.reset_counters();
        lake.run(&["fs", "mv", &at("tmp/a.part"), &at("tmp/a")]);
        lake.run(&["fs", "mv", &at("tmp"), &at("kept/1")]);
        lake.wait_for_cached(&at("kept"), "pinned_bytes", 9 * MIB);
        lake.run(&["fs", "mv", &at("kept/1/a"), &at("kept/1/b")]);
        assert!(lake.read(&at("kept/1/b")) == content, "{mount}");
        assert_eq!(lake.store.counters().gets, 0);
        wait_for_pinned(&lake, 3);

        lake.write(&at("kept/1/b"), b"a newer version");
        wait_for_pinned(&lake, 0);
        lake.run(&["load", &at("kept"), "--wait"]);
        wait_for_pinned(&lake, 1);
        lake.run(&["fs", "rm", "-r", &at("kept/1")]);
        wait_for_pinned(&lake, 0);
    }
}

#[test]
fn blocks_follow_a_rename_during_which_their_node_stalls() {
    let _usual = usual_timeouts();
    let lake = Lake::start(1, 1, &[]);
    lake.put_files("set", 1, MIB);
    lake.run(&["load", "/data/set", "--wait"]);
    let node = lake.process(NODES[0]);
    let copy = lake.store.faults().hold(Some(S3Op::Write));
    thread::scope(|scope| {
        scope.spawn(|| lake.run(&["fs", "mv", "/data/set/00000", "/data/set/renamed"]));
        wait_for("the copy", || copy.waiting() > 0);
        node.freeze().unwrap();
        copy.release();
        sleep_until(Instant::now() + Duration::from_millis(1300));
        node.resume().unwrap();
    });
    lake.wait_for_cached("/data/set/renamed", "cached_bytes", MIB);
}

#[test]
fn a_listing_a_load_and_a_restart_notice_changes_in_the_store() {
    let _usual = usual_timeouts();
    let mut lake = Lake::start(1, 2, &[]);
    lake.put_files("set", 8, 1000);
    lake.put_files("set/sub", 1, 1000);
    lake.run(&["load", "/data/set", "--pin", "--wait"]);
    lake.store.delete("lake", "set/00000");
    lake.store.delete("lake", "set/sub/00000");
    wait_for("a new listing", || {
        !lake.run(&["fs", "ls", "/data/set"]).contains("sub")
    });
    wait_for_pinned(&lake, 7);

    lake.set_option("metadata=strict");
    lake.store.put("lake", "set/00001", "a newer version");
    lake.run(&["load", "/data/set", "--wait"]);
    wait_for_pinned(&lake, 7);

    lake.store.delete("lake", "set/00002");
    for node in &NODES[..2] {
        lake.kill_node(node);
        lake.node(node, 0);
    }
    wait_for_pinned(&lake, 6);
}

#[test]
fn a_file_that_comes_back_is_pinned_again_and_a_deleted_one_can_be_freed_twice() {
    let lake = Lake::start(1, 1, &["cache_profile=pin"]);
    for _ in 0..2 {
        lake.write("/data/a", b"the same version");
        lake.read("/data/a");
        wait_for_pinned(&lake, 1);
        lake.run(&["fs", "rm", "/data/a"]);
        wait_for_pinned(&lake, 0);
    }
    lake.set_option("cache_profile=default");
    for bytes in [16, 0] {
        let job = lake.json(&["free", "/data/a"]);
        assert!(
            job["state"] == "done" && job["progress"]["changed_bytes"] == bytes,
            "{job}"
        );
    }
}

#[test]
fn a_data_set_takes_the_room_of_an_unread_one_by_a_load_or_in_three_epochs() {
    let lake = Lake::start(1, 1, &["cache_profile=dataset", "cache_quota=2MiB"]);
    for (set, files) in [("old", 32), ("loaded", 32), ("read", 12)] {
        lake.put_files(set, files, 64 << 10);
    }
    lake.run(&["load", "/data/old", "--wait"]);
    lake.read("/data/old/*");
    lake.run(&["load", "/data/loaded", "--wait"]);
    lake.read("/data/read/*");
    assert_eq!(
        lake.cached("/data/loaded")["cached_files"],
        32,
        "one pass evicts nothing"
    );
    (0..2).for_each(|_| drop(lake.read("/data/read/*")));
    lake.wait_for_cached("/data/read", "cached_files", 12);
}

#[test]
fn deleted_files_go_before_older_ones() {
    let _usual = usual_timeouts();
    let mut lake = Lake::start(1, 1, &[]);
    for set in ["old", "deleted", "new"] {
        lake.put_files(set, 28, MIB);
        lake.run(&["load", &format!("/data/{set}"), "--wait"]);
        if set == "deleted" {
            lake.run(&["fs", "rm", "-r", "/data/deleted"]);
        }
    }
    // The memory has room for all three.
    lake.kill_node(NODES[0]);
    lake.node(NODES[0], 0);
    lake.wait_for_cached("/data", "cached_files", 56);
}
