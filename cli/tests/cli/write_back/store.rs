//! A store that is down, slow or shared with other programs, and the limit of the backlog.

use std::fs::{self, File};
use std::io::Write as _;
use std::time::{Duration, Instant, SystemTime};

use millpond_s3_fixture::{CUT, FailurePoint, S3Op};
use millpond_test_cluster::usual_timeouts;
use nix::errno::Errno;

use super::fixture::{
    Fixture, MIB, NODES, Tree, assert_same, content, errno, read_tree, save, tree_of,
};
use crate::cli::support::mount_fixture::wait_for;

#[test]
fn checkpoints_are_saved_renamed_and_restored_while_the_store_is_down() {
    let Some(mut pond) = Fixture::start(3, "2+1") else {
        return;
    };
    save(pond.at("latest"), b"none").unwrap();
    pond.flush();
    pond.store.faults().set_refuse_connections(true);
    let mut saved = pond.save_checkpoint("first");
    // Only the first calls may wait for the store.
    let began = Instant::now();
    saved.extend(pond.save_checkpoint("second"));
    save(pond.at("latest.tmp"), b"second").unwrap();
    fs::rename(pond.at("latest.tmp"), pond.at("latest")).unwrap();
    assert!(
        began.elapsed() < Duration::from_secs(15),
        "{:?}",
        began.elapsed()
    );
    saved.insert("latest".into(), b"second".into());

    let reader = pond.mount("reader");
    assert_eq!(fs::read_dir(reader.join("second")).unwrap().count(), 4);
    for (path, bytes) in saved.iter().filter(|(path, _)| !path.ends_with('/')) {
        assert!(fs::read(reader.join(path)).unwrap() == *bytes, "{path}");
    }
    pond.assert_ships(&saved);
}

#[test]
fn a_save_that_has_bypassed_the_nodes_is_not_forgotten_when_the_store_refuses() {
    let Some(mut pond) = Fixture::start(2, "2") else {
        return;
    };
    save(pond.at("last"), b"older").unwrap();
    pond.flush();
    pond.run(&["node", "cordon", NODES[1]]);
    wait_for("a save that goes to the store itself", || {
        save(pond.at("last"), b"the newer").unwrap();
        pond.bucket()["last"] == b"the newer"
    });
    pond.run(&["node", "uncordon", NODES[1]]);
    pond.wait_for_service(2);
    let reader = pond.mount("reader");
    pond.store.faults().fail_all(403);
    assert_eq!(fs::metadata(reader.join("last")).unwrap().len(), 9);

    save(reader.join("last"), b"the newest").unwrap();
    pond.assert_ships(&tree_of(&[("last", b"the newest")]));
}

#[test]
fn saving_goes_on_while_the_store_refuses_everything() {
    let Some(pond) = Fixture::start(2, "2") else {
        return;
    };
    let mut saved = pond.save_checkpoint("first");
    pond.flush();
    pond.store.faults().fail_all(403);
    saved.extend(pond.save_checkpoint("second"));
    pond.assert_ships(&saved);
}

#[test]
fn saving_goes_on_after_all_nodes_have_restarted_during_an_outage() {
    let _usual = usual_timeouts();
    let Some(mut pond) = Fixture::start(2, "2") else {
        return;
    };
    let mut saved = pond.save_checkpoint("first");
    pond.flush();
    pond.wait_for_saved_listings(&NODES[..2]);
    pond.store.faults().fail_all(503);
    for node in &NODES[..2] {
        pond.kill_node(node);
    }
    for node in &NODES[..2] {
        pond.start_node(node);
    }
    pond.wait_for_service(2);
    let other = pond.mount("other");
    save(other.join("first/more"), b"1").unwrap();
    saved.insert("first/more".into(), b"1".into());
    saved.extend(pond.save_checkpoint("second"));
    pond.assert_ships(&saved);
}

#[test]
fn files_of_different_seconds_keep_their_order_in_time_when_their_records_are_gone() {
    let Some(mut pond) = Fixture::start(2, "2") else {
        return;
    };
    pond.block_shipping();
    let names = ["short", "also short", "long", "also long", "last"];
    let second = || SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    for name in names {
        let len = if name.ends_with("long") { 9 * MIB } else { 1 };
        save(pond.at(name), &content(name, len)).unwrap();
        let then = second();
        wait_for("the next second", || second() > then);
    }
    pond.flush();
    pond.release_records("2");
    let reader = pond.mount("reader");
    let times = names.map(|name| fs::metadata(reader.join(name)).unwrap().modified().unwrap());
    assert!(times.is_sorted_by(|one, next| one < next), "{times:?}");
}

#[test]
fn a_save_replaces_the_write_of_another_program_only_after_its_writer_has_seen_that() {
    let Some(pond) = Fixture::start(2, "2") else {
        return;
    };
    pond.block_shipping();
    let mut log = File::create(pond.at("log")).unwrap();
    let mut append = |line: &str| {
        log.write_all(line.as_bytes())?;
        log.sync_all()
    };
    append("first").unwrap();
    pond.store.put("lake", "log", "theirs");
    pond.flush();
    let refused = append("later").unwrap_err();
    assert_eq!(refused.raw_os_error(), Some(libc::ESTALE));
    pond.flush();
    assert_eq!(pond.bucket()["log"], b"theirs");
    assert_eq!(pond.log()["conflicts"], 1);
    drop(log);

    let is_theirs = || fs::read(pond.at("log")).is_ok_and(|it| it == b"theirs");
    wait_for("their file", is_theirs);
    save(pond.at("log"), b"third").unwrap();
    pond.flush();
    assert_eq!(pond.bucket()["log"], b"third");
}

#[test]
fn the_members_of_a_moved_directory_are_copied_together() {
    let Some(pond) = Fixture::start(2, "2") else {
        return;
    };
    // Files of a later second, and the last ones of a second, wait for the others: they may be
    // markers.
    let second = || std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    wait_for("files of one second", || {
        let began = second();
        pond.put_files("run", 40, 1);
        pond.store.put("lake", "run/DONE", "");
        second() == began
    });
    pond.store.put("lake", "archive/", "");
    let held = pond.store.faults().hold(Some(S3Op::Write));
    fs::rename(pond.at("run"), pond.at("archive")).unwrap();
    wait_for("many copies at a time", || held.waiting() >= 10);
    pond.assert_ships(&read_tree(&pond.at("")));
}

#[test]
fn an_upload_in_flight_does_not_bring_a_renamed_directory_back() {
    let Some(pond) = Fixture::start(2, "2") else {
        return;
    };
    fs::create_dir(pond.at("old")).unwrap();
    pond.flush();
    let held = pond.store.faults().hold(Some(S3Op::Write));
    save(pond.at("old/a"), b"first").unwrap();
    wait_for("the upload", || held.waiting() > 0);
    save(pond.at("old/b"), b"second").unwrap();
    fs::rename(pond.at("old"), pond.at("new")).unwrap();
    let expected = tree_of(&[("new/", b""), ("new/a", b"first"), ("new/b", b"second")]);
    assert_same(&read_tree(&pond.at("")), &expected);
    pond.assert_ships(&expected);
    assert_same(&read_tree(&pond.at("")), &expected);
}

#[test]
#[ignore = "long"]
fn a_lost_answer_of_the_store_is_no_conflict() {
    let Some(pond) = Fixture::start(2, "2") else {
        return;
    };
    for request in 0..6 {
        let bytes = content(
            &request.to_string(),
            if request < 2 { 100 } else { 9 * MIB },
        );
        save(pond.at("model"), &bytes).unwrap();
        pond.store
            .faults()
            .fail_at(request, 1, FailurePoint::After, CUT);
        pond.run(&["write-back", "flush", "/data"]);
        pond.assert_ships(&tree_of(&[("model", &bytes)]));
    }
}

#[test]
fn objects_of_other_writers_stay_and_ours_are_kept_beside_them() {
    let Some(mut pond) = Fixture::start(2, "2") else {
        return;
    };
    pond.store.put("lake", "replaced", "old");
    pond.store.put("lake", "removed", "old");
    pond.block_shipping();
    let ours = tree_of(&[
        ("created", b"ours"),
        ("long", &content("long", 9 * MIB)),
        ("replaced", b"ours too"),
    ]);
    for (path, bytes) in &ours {
        save(pond.at(path), bytes).unwrap();
    }
    fs::remove_file(pond.at("removed")).unwrap();
    save(pond.at("later"), b"shipped").unwrap();
    let mut expected = tree_of(&[("later", b"shipped")]);
    for path in ["created", "long", "replaced", "removed"] {
        pond.store.put("lake", path, "theirs");
        expected.insert(path.into(), b"theirs".into());
    }

    pond.store.faults().clear();
    pond.wait_for_log("records", 0);
    assert_eq!(pond.log()["conflicts"], 4);
    let (aside, plain): (Tree, Tree) = pond
        .bucket()
        .into_iter()
        .partition(|(key, _)| key.starts_with(".millpond-conflicts/"));
    assert_same(&plain, &expected);
    let aside = aside.into_iter().filter(|(key, _)| !key.ends_with('/'));
    assert_same(
        &aside
            .map(|(key, bytes)| (key.splitn(3, '/').last().unwrap().to_owned(), bytes))
            .collect(),
        &ours,
    );
    assert_eq!(pond.store.backend().open_uploads("lake"), Ok(0));

    // A shipped file belongs to the store again, although the log still has its record.
    pond.store.put("lake", "later", "theirs");
    let reader = pond.mount("reader");
    for path in expected.keys() {
        wait_for(path, || {
            fs::read(reader.join(path)).is_ok_and(|bytes| bytes == b"theirs")
        });
    }
}

#[test]
#[ignore = "long"]
fn more_is_saved_than_the_shard_disks_hold() {
    let Some(pond) = Fixture::without_write_back(1, 2, &["--shard-size=16MiB"]) else {
        return;
    };
    let (pond, mut saved) = (pond.with_layout("2"), Tree::new());
    let names = ["a", "b", "c", "longer than a disk", "d"];
    for (name, mebibytes) in names.into_iter().zip([6, 6, 6, 30, 6]) {
        saved.insert(name.into(), content(name, mebibytes * MIB));
        save(pond.at(name), &saved[name]).unwrap();
    }
    pond.assert_ships(&saved);
    assert_eq!(
        Vec::from_iter(pond.take_history().into_iter().map(|(key, _)| key)),
        names
    );
}

#[test]
#[ignore = "long"]
fn full_shard_disks_without_a_store_give_enospc_and_lose_nothing() {
    let Some(pond) = Fixture::without_write_back(1, 2, &["--shard-size=16MiB"]) else {
        return;
    };
    let mut pond = pond.with_layout("2");
    pond.block_shipping();
    let mut saved = pond.save_checkpoint("step");
    assert_eq!(
        errno(save(pond.at("surplus"), &content("surplus", 7 * MIB))),
        Some(Errno::ENOSPC)
    );
    assert_same(&read_tree(&pond.mount("reader")), &saved);
    // Freeing needs no room.
    fs::remove_file(pond.at("step/parts")).unwrap();
    saved.remove("step/parts");
    // A mount keeps a file whose `close` has failed, and sends it again.
    pond.flush();
    wait_for("the second attempt", || {
        pond.store.object("lake", "surplus").is_some()
    });
    saved.insert("surplus".into(), content("surplus", 7 * MIB));
    pond.assert_ships(&saved);
    // The shipped shards make way, so the store is not needed.
    pond.block_shipping();
    saved.extend(pond.save_checkpoint("next"));
    pond.assert_ships(&saved);
}

#[test]
#[ignore = "long"]
fn a_full_cache_evicts_no_unshipped_data() {
    let Some(mut pond) = Fixture::start(2, "2") else {
        return;
    };
    pond.put_files("set", 24, 8 << 20);
    pond.block_shipping();
    let saved = pond.save_checkpoint("step");
    pond.mount("reader");
    pond.read_files("reader", "set", 24);
    pond.run(&["free", "--wait", "/data"]);
    fs::remove_dir_all(pond.at("set")).unwrap();
    assert_same(&read_tree(&pond.path("reader")), &saved);
    pond.assert_ships(&saved);
}

#[test]
#[ignore = "long"]
fn a_full_log_refuses_new_files_and_still_takes_removals() {
    let Some(pond) = Fixture::start(2, "2") else {
        return;
    };
    let dirs = ["a", "b", "c"];
    for dir in dirs {
        pond.put_files(dir, 1700, 1);
    }
    pond.store.put("lake", "old", "removed");
    let stored = pond.bucket();
    pond.block_shipping();
    // Each member takes two records.
    for dir in dirs {
        fs::rename(pond.at(dir), pond.at(&format!("moved-{dir}"))).unwrap();
    }
    assert_eq!(pond.log()["is_full"], true);
    assert_eq!(errno(fs::create_dir(pond.at("new"))), Some(Errno::ENOSPC));
    fs::remove_file(pond.at("old")).unwrap();
    assert_eq!(fs::read_dir(pond.at("moved-c")).unwrap().count(), 1700);
    assert_eq!(
        fs::read(pond.at("moved-c/01699")).unwrap(),
        stored["c/01699"]
    );

    pond.run(&["write-back", "discard", "/data", "--yes"]);
    fs::create_dir(pond.at("new")).unwrap();
    assert_eq!(fs::read_dir(pond.at("c")).unwrap().count(), 1700);
    assert_same(&pond.bucket(), &stored);
}

#[test]
fn hidden_data_follows_a_rename_and_is_removed_only_by_rm() {
    let Some(pond) = Fixture::start(2, "2") else {
        return;
    };
    for (key, content) in [
        ("old//part", "rows"),
        ("empty//", ""),
        ("n", "x"),
        ("n/a", "x"),
    ] {
        pond.store.put("lake", key, content);
    }
    assert_eq!(
        errno(fs::remove_dir(pond.at("old"))),
        Some(Errno::ENOTEMPTY)
    );
    fs::remove_dir(pond.at("empty")).unwrap();
    fs::rename(pond.at("old"), pond.at("new")).unwrap();
    pond.flush();
    let keys: Vec<_> = pond.bucket().into_keys().collect();
    assert_eq!(keys, ["n", "n/", "n/a", "new/", "new//", "new//part"]);
    pond.run(&["fs", "rm", "-r", "/data/new", "/data/n"]);
    pond.assert_ships(&Tree::new());
}
