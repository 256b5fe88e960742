//! Pins, quotas, schedules and idle times, on blocks that are already cached.

use millpond_s3_fixture::S3Op;

use super::support::lake::Lake;
use super::support::mount_fixture::wait_for;

const MIB: u64 = 1 << 20;

#[test]
fn an_unpin_counts_only_what_was_pinned() {
    let lake = Lake::start(1, 2, &[]);
    lake.put_files("model", 4, MIB);
    lake.run(&["load", "/data/model", "--wait"]);
    let unpin = || lake.json(&["unpin", "/data/model"])["progress"]["changed_bytes"].take();
    assert_eq!(unpin(), 0);
    for pin in ["/data/model", "/data/model/*"] {
        lake.run(&["pin", pin]);
        assert_eq!(unpin(), 4 * MIB, "{pin}");
        assert_eq!(unpin(), 0, "{pin}");
    }
}

#[test]
fn a_pin_protects_present_and_later_blocks_until_it_ends() {
    let lake = Lake::start(1, 1, &[]);
    lake.put_files("model", 4, MIB);
    lake.put_files("other", 12, MIB);
    lake.run(&["load", "/data/model/00000", "/data/model/00001", "--wait"]);
    assert_eq!(
        lake.json(&["pin", "/data/model"])["progress"]["changed_bytes"],
        2 * MIB
    );
    assert_eq!(
        (
            lake.cached("/data/model")["pinned_bytes"].as_u64(),
            lake.run(&["pin"]).as_str()
        ),
        (Some(2 * MIB), "/data/model\n")
    );
    assert!(
        lake.command(&["fs", "cat", "/data/model/00002"])
            .status
            .success()
    );
    lake.wait_for_cached("/data/model", "pinned_bytes", 3 * MIB);

    // The pinned blocks are the oldest, and a quota would drop them first.
    lake.run(&["load", "/data/other", "--wait"]);
    lake.set_option("cache_quota=5MiB");
    lake.wait_for_cached("/data/other", "cached_bytes", 2 * MIB);
    assert_eq!(lake.cached("/data/model")["cached_bytes"], 3 * MIB);

    assert!(
        lake.refused(&["free", "/data"])
            .contains("/data/model is pinned")
    );
    lake.run(&["unpin", "/data/model"]);
    let report = lake.cached("/data/model");
    assert_eq!(
        (
            report["pinned_bytes"].as_u64(),
            report["cached_bytes"].as_u64()
        ),
        (Some(0), Some(3 * MIB))
    );
    lake.set_option("cache_profile=pin");
    lake.wait_for_cached("/data", "pinned_bytes", 5 * MIB);
}

#[test]
fn a_free_finds_the_blocks_of_replaced_and_deleted_files() {
    let lake = Lake::start(1, 2, &["metadata=strict"]);
    lake.put_files("set", 4, MIB);
    lake.run(&["load", "/data/set", "--pin", "--wait"]);
    lake.store.put("lake", "set/00000", "new");
    lake.store.delete("lake", "set/00001");
    assert_eq!(lake.cached("/data/set")["cached_bytes"], 2 * MIB);
    assert_eq!(
        lake.json(&["free", "/data/set", "--force"])["progress"]["changed_bytes"],
        4 * MIB
    );
    assert_eq!(lake.json(&["pin"]), serde_json::json!([]));
}

#[test]
fn a_schedule_loads_new_files_and_unread_ones_are_evicted() {
    let lake = Lake::start(1, 1, &["load_schedule=1s", "load_path=daily"]);
    for dir in ["idle", "pinned", "read"] {
        lake.put_files(dir, 1, 1000);
    }
    for count in [1, 3] {
        lake.put_files("daily", count, 1000);
        lake.wait_for_cached("/data/daily", "cached_files", count);
    }
    lake.run(&["load", "/data/idle", "/data/read", "--wait"]);
    lake.run(&["load", "/data/pinned", "--pin", "--wait"]);
    // The trial of the new options reads a file.
    lake.set_option("cache_idle=6s");
    // On a slow machine, this file has been idle for that long already.
    lake.run(&["fs", "cat", "/data/read/00000"]);
    lake.store.reset_counters();
    wait_for("the eviction", || {
        lake.run(&["fs", "cat", "/data/read/00000"]);
        lake.cached("/data/idle")["cached_bytes"] == 0
    });
    assert_eq!(lake.cached("/data")["cached_files"], 5);
    assert_eq!(lake.store.counters().gets, 0);
}

#[test]
fn many_paths_are_pinned_and_unpinned_like_a_few() {
    let lake = Lake::start(1, 1, &[]);
    lake.put_files("set", 65, 1000);
    let paths: Vec<_> = (0..65).map(|n| format!("/data/set/{n:05}")).collect();
    let paths: Vec<_> = paths.iter().map(String::as_str).collect();
    for undo in [&["free", "--force"][..], &["unpin"]] {
        lake.run(&[&["pin"], &paths[..]].concat());
        assert_eq!(lake.run(&["pin"]).lines().count(), 65);
        lake.run(&["load", "/data", "--wait"]);
        lake.wait_for_cached("/data", "pinned_bytes", 65_000);
        lake.run(&[undo, &paths[..]].concat());
        assert_eq!(lake.run(&["pin"]), "");
        assert_eq!(lake.cached("/data")["pinned_bytes"], 0);
    }
}

#[test]
fn a_pin_fails_for_the_files_that_it_leaves_unprotected() {
    let lake = Lake::start(1, 1, &[]);
    lake.put_files("set", 3, 1000);
    lake.run(&["load", "/data/set/00000", "--wait"]);
    lake.run(&["pin", "/data/set/00001"]);
    let pin = ["pin", "/data/set/0*"];
    assert!(lake.refused(&pin).contains("only cached blocks"));
    let progress = &lake.json(&pin)["progress"];
    assert_eq!(progress["failed_paths"], 1);
    assert_eq!(progress["failures"][0]["path"], "/data/set/00002");

    lake.run(&["load", "/data/set", "--wait"]);
    lake.run(&pin);
    assert_eq!(lake.cached("/data/set")["pinned_bytes"], 3000);
}

#[test]
fn pin_and_unpin_reach_blocks_that_are_being_filled() {
    let lake = Lake::start(1, 1, &[]);
    lake.put_files("a", 1, 1000);
    lake.put_files("b", 1, 1000);
    lake.run(&["pin", "/data/b"]);
    for (command, dir, pinned) in [("pin", "/data/a", 1000), ("unpin", "/data/b", 0)] {
        let hold = lake.store.faults().hold(Some(S3Op::Get));
        lake.run(&["load", dir]);
        wait_for("the fill", || hold.waiting() > 0);
        lake.run(&[command, dir]);
        hold.release();
        lake.wait_for_cached(dir, "cached_bytes", 1000);
        assert_eq!(lake.cached(dir)["pinned_bytes"], pinned, "{command}");
    }
}
