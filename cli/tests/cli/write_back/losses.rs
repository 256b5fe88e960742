//! Nodes and coordinators that die, stall, return or leave.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use millpond_s3_fixture::S3Op;
use millpond_test_cluster::usual_timeouts;
use nix::errno::Errno;

use super::fixture::{
    Fixture, MIB, NODES, Tree, assert_same, content, errno, read_tree, save, tree_of,
};
use crate::cli::support::mount_fixture::wait_for;
use crate::cli::support::process::isolated_millpond;

fn wait_for_first_part(pond: &Fixture) {
    wait_for("a shard on the first node", || {
        fs::read_dir(pond.shard_dir(NODES[0]))
            .into_iter()
            .flatten()
            .flatten()
            .any(|shard| shard.metadata().is_ok_and(|it| it.len() > MIB as u64))
    });
}

#[test]
fn a_backlog_survives_the_death_of_all_processes() {
    let _usual = usual_timeouts();
    let Some(pond) = Fixture::without_write_back(3, 3, &[]) else {
        return;
    };
    let mut pond = pond.with_layout("2+1");
    let mut saved = pond.save_checkpoint("shipped");
    pond.flush();
    pond.block_shipping();
    saved.extend(pond.save_checkpoint("waiting"));
    pond.kill("writer");
    for (i, node) in NODES[..3].iter().enumerate() {
        pond.kill_coordinator(i);
        pond.kill_node(node);
    }
    pond.start_coordinators();
    for node in &NODES[..3] {
        pond.start_node(node);
    }
    assert_same(&read_tree(&pond.mount("reader")), &saved);
    pond.assert_ships(&saved);
}

#[test]
#[ignore = "long"]
fn four_plus_two_survives_two_nodes_and_the_leader_and_then_writes_to_the_store() {
    let _usual = usual_timeouts();
    let Some(pond) = Fixture::without_write_back(3, 6, &[]) else {
        return;
    };
    let mut pond = pond.with_layout("4+2");
    let reader = pond.mount("reader");
    pond.block_shipping();
    let mut saved = pond.save_checkpoint("step");
    let leader = pond.wait_for_leader();
    pond.kill_coordinator(leader);
    pond.kill_node(NODES[0]);
    pond.kill_node(NODES[3]);
    assert_same(&read_tree(&reader), &saved);

    // Four nodes cannot take six shards, so this `close` waits for the log and for the store.
    pond.store.faults().clear();
    saved.insert("direct".into(), content("direct", 2 * MIB));
    save(pond.at("direct"), &saved["direct"]).unwrap();
    assert_same(&pond.bucket(), &saved);
    assert_eq!(pond.take_history().last().unwrap().0, "direct");
}

#[test]
#[ignore = "long"]
fn a_node_that_dies_during_a_write_is_replaced_before_close_returns() {
    let _usual = usual_timeouts();
    let Some(mut pond) = Fixture::start(3, "2+1") else {
        return;
    };
    pond.block_shipping();
    let (bytes, mut file) = (
        content("model", 34 * MIB),
        File::create(pond.at("model")).unwrap(),
    );
    file.write_all(&bytes[..26 * MIB]).unwrap();
    wait_for_first_part(&pond);
    pond.start_node(NODES[3]);
    pond.kill_node(NODES[0]);
    file.write_all(&bytes[26 * MIB..]).unwrap();
    nix::unistd::close(file).unwrap();
    pond.kill_node(NODES[1]);
    pond.assert_ships(&tree_of(&[("model", &bytes)]));
}

#[test]
fn small_files_of_many_writers_share_packs_and_survive_the_death_of_their_nodes() {
    let _usual = usual_timeouts();
    let Some(mut pond) = Fixture::start(2, "2") else {
        return;
    };
    pond.block_shipping();
    let (dir, root, mut saved) = (pond.shard_dir(NODES[0]), pond.at(""), Tree::new());
    wait_for("shards that share a file", || {
        let names = (saved.len()..saved.len() + 64).map(|number| number.to_string());
        let files = Tree::from_iter(names.map(|name| (name.clone(), content(&name, 5000))));
        std::thread::scope(|scope| {
            for (name, bytes) in &files {
                scope.spawn(|| save(root.join(&**name), bytes).unwrap());
            }
        });
        saved.extend(files);
        let mut shards = fs::read_dir(&dir).unwrap().flatten();
        shards.any(|it| {
            it.metadata()
                .is_ok_and(|it| std::os::unix::fs::MetadataExt::nlink(&it) > 1)
        })
    });
    for node in &NODES[..2] {
        pond.kill_node(node);
    }
    pond.start_node(NODES[0]);
    pond.assert_ships(&saved);
}

#[test]
fn damaged_shards_are_neither_read_nor_shipped() {
    let Some(mut pond) = Fixture::start(3, "2+1") else {
        return;
    };
    pond.block_shipping();
    let saved = pond.save_checkpoint("step");
    let dir = pond.shard_dir(NODES[1]);
    let mut shards = read_tree(&dir);
    shards.retain(|_, shard| shard.len() > 70_000);
    assert!(shards.len() >= 2);
    for (name, mut shard) in shards {
        shard[30_000] ^= 1;
        fs::write(dir.join(name), shard).unwrap();
    }
    assert_same(&read_tree(&pond.mount("reader")), &saved);
    pond.assert_ships(&saved);
}

#[test]
#[ignore = "long"]
fn damaged_shards_are_mended() {
    let Some(pond) = Fixture::start(3, "2+1") else {
        return;
    };
    pond.block_shipping();
    save(pond.at("model"), &content("model", 5 * MIB)).unwrap();
    let whole = NODES
        .map(|node| pond.shard_dir(node))
        .map(|dir| dir.exists().then(|| read_tree(&dir)));
    // Each shard is damaged in another stripe, so none may be deleted for its repair.
    for (stripe, (node, shards)) in NODES.iter().zip(whole.iter().flatten()).enumerate() {
        let (name, shard) = shards.first_key_value().unwrap();
        let file = File::options()
            .write(true)
            .open(pond.shard_dir(node).join(name));
        let at = (stripe + 1) * (MIB + 4096) + 5000;
        file.unwrap()
            .write_all_at(&[!shard[at]], at as u64)
            .unwrap();
    }
    for (node, shards) in NODES.iter().zip(whole.iter().flatten()) {
        // The first slot has the label, with the time of the repair.
        let (name, shard) = shards.first_key_value().unwrap();
        let read = || fs::read(pond.shard_dir(node).join(name)).unwrap();
        wait_for("the repair", || read()[MIB..] == shard[MIB..]);
    }
}

#[test]
fn shards_that_return_under_new_nodes_are_shipped() {
    let _usual = usual_timeouts();
    let Some(mut pond) = Fixture::start(2, "2") else {
        return;
    };
    pond.block_shipping();
    let saved = pond.save_checkpoint("step");
    for (old, new) in [(NODES[0], NODES[2]), (NODES[1], NODES[3])] {
        pond.kill_node(old);
        let shards = format!("--shard-dir={}", pond.shard_dir(old).display());
        pond.start_node_by(new, isolated_millpond(), &[&shards]);
    }
    pond.assert_ships(&saved);
}

#[test]
fn a_full_node_is_passed_over() {
    let Some(mut pond) = Fixture::start(2, "2") else {
        return;
    };
    pond.start_node_by(NODES[2], isolated_millpond(), &["--shard-size=4KiB"]);
    pond.block_shipping();
    let (mut waits, mut saved) = (0, Tree::new());
    for name in (0..40).map(|number| number.to_string()) {
        let began = Instant::now();
        save(pond.at(&name), b"{}").unwrap();
        // A node that waits for room does so for 4 s.
        waits += usize::from(began.elapsed() >= Duration::from_secs(4));
        saved.insert(name, b"{}".into());
    }
    // Two saves of three have a shard for that node.
    assert!(waits < 13, "{waits} saves have waited");
    pond.assert_ships(&saved);
}

/// Restarts each of `nodes` while a file is written that the mount cannot keep.
fn restart_during_a_long_save(nodes: usize) {
    let _usual = usual_timeouts();
    let Some(mut pond) = Fixture::start(nodes, "2+1") else {
        return;
    };
    pond.mount_by("small", isolated_millpond(), &["--staging-size=32MiB"]);
    pond.block_shipping();
    let bytes = content("model", (nodes + 2) * 24 * MIB);
    // Another process has the file open: children of this one would close it.
    let mut writer = Command::new("dd");
    writer.args([
        "bs=1M",
        "status=none",
        &format!("of={}", pond.path("small/model").display()),
    ]);
    let mut writer = writer.stdin(Stdio::piped()).spawn().unwrap();
    let (first, rest) = bytes.split_at(48 * MIB);
    writer.stdin.as_mut().unwrap().write_all(first).unwrap();
    for (node, more) in NODES.iter().zip(rest.chunks(24 * MIB)) {
        pond.kill_node(node);
        writer.stdin.as_mut().unwrap().write_all(more).unwrap();
        pond.start_node(node);
    }
    pond.store.faults().clear();
    assert!(writer.wait().unwrap().success());
    pond.assert_ships(&tree_of(&[("model", &bytes)]));
}

#[test]
#[ignore = "long"]
fn a_rolling_restart_does_not_fail_a_long_save() {
    restart_during_a_long_save(4);
}

#[test]
#[ignore = "long"]
fn a_rolling_restart_without_a_spare_node_does_not_fail_a_long_save() {
    restart_during_a_long_save(3);
}

/// Replaces the stored file `model` and saves `DONE`, and then loses two of the three shards.
fn lose_too_many_nodes() -> Option<Fixture> {
    let _usual = usual_timeouts();
    let mut pond = Fixture::start(3, "2+1")?;
    pond.store.put("lake", "model", "older");
    pond.block_shipping();
    save(pond.at("model"), &content("model", 2 * MIB)).unwrap();
    save(pond.at("DONE"), b"").unwrap();
    // The third may have read the file for an upload, and forgets it by a restart.
    for node in &NODES[..3] {
        pond.kill_node(node);
    }
    pond.start_node(NODES[2]);
    pond.store.faults().clear();
    pond.wait_for_log("unreadable", 1);
    assert_eq!(
        errno(fs::read(pond.mount("reader").join("model"))),
        Some(Errno::EIO)
    );
    pond.refused(&["write-back", "flush", "/data", "--timeout=1s"]);
    assert_same(&pond.bucket(), &tree_of(&[("model", b"older")]));
    Some(pond)
}

#[test]
#[ignore = "long"]
fn a_file_without_enough_shards_fails_until_a_node_returns() {
    let Some(mut pond) = lose_too_many_nodes() else {
        return;
    };
    pond.start_node(NODES[0]);
    let saved = tree_of(&[("model", &content("model", 2 * MIB)), ("DONE", b"")]);
    assert_same(&read_tree(&pond.path("reader")), &saved);
    pond.assert_ships(&saved);
}

#[test]
#[ignore = "long"]
fn shipping_goes_on_when_a_lost_file_is_discarded() {
    let Some(pond) = lose_too_many_nodes() else {
        return;
    };
    let blocked = pond.refused(&["write-back", "flush", "/data"]);
    assert!(blocked.contains("model"), "{blocked}");
    pond.run(&["write-back", "discard", "/data/model", "--yes"]);
    let left = tree_of(&[("model", b"older"), ("DONE", b"")]);
    pond.assert_ships(&left);
    assert_same(&read_tree(&pond.path("reader")), &left);
}

#[test]
#[ignore = "long"]
fn repair_lets_a_backlog_survive_one_loss_after_another() {
    let _usual = usual_timeouts();
    let Some(mut pond) = Fixture::start(3, "2+1") else {
        return;
    };
    pond.block_shipping();
    let saved = pond.save_checkpoint("step");
    pond.kill_node(NODES[0]);
    wait_for("the loss to show", || pond.log()["degraded"] != 0);
    pond.start_node(NODES[3]);
    pond.wait_for_log("degraded", 0);
    pond.kill_node(NODES[1]);
    assert_same(&read_tree(&pond.mount("reader")), &saved);
    pond.assert_ships(&saved);
}

#[test]
#[ignore = "long"]
fn drained_nodes_hand_their_shards_over() {
    let Some(mut pond) = Fixture::start(2, "2") else {
        return;
    };
    pond.block_shipping();
    let saved = pond.save_checkpoint("step");
    for (old, new) in [(NODES[0], NODES[2]), (NODES[1], NODES[3])] {
        pond.start_node(new);
        pond.run(&["node", "drain", old, "--no-wait"]);
        wait_for("the node to leave", || !pond.process_mut(old).is_running());
        assert_eq!(pond.log()["degraded"], 0);
    }
    assert_same(&read_tree(&pond.mount("reader")), &saved);
    pond.assert_ships(&saved);
}

#[test]
#[ignore = "long"]
fn a_shipper_that_wakes_late_does_not_bring_a_removed_file_back() {
    let _usual = usual_timeouts();
    let Some(pond) = Fixture::start(2, "2") else {
        return;
    };
    // Either node may be the shipper.
    for stalled in [NODES[0], NODES[1], NODES[0]] {
        pond.block_shipping();
        pond.store.reset_counters();
        save(pond.at("model"), b"removed later").unwrap();
        wait_for("an attempt to ship", || pond.store.counters().writes > 0);
        pond.process(stalled).freeze().unwrap();
        pond.flush();
        fs::remove_file(pond.at("model")).unwrap();
        pond.flush();
        pond.process(stalled).resume().unwrap();
        // Nothing must happen, so there is no condition to wait for.
        std::thread::park_timeout(Duration::from_secs(4));
        pond.assert_ships(&tree_of(&[]));
    }
}

#[test]
#[ignore = "long"]
fn the_successor_of_a_dead_shipper_aborts_its_upload() {
    let _usual = usual_timeouts();
    let Some(mut pond) = Fixture::start(2, "2") else {
        return;
    };
    pond.store.faults().set_total_bandwidth(Some(2_000_000));
    let bytes = content("model", 20 * MIB);
    save(pond.at("model"), &bytes).unwrap();
    wait_for("the first part", || pond.store.counters().put_bytes > 0);
    let _held = pond.store.faults().hold(Some(S3Op::Write));
    pond.kill_node(NODES[0]);
    pond.kill_node(NODES[1]);
    pond.start_node(NODES[1]);
    pond.assert_ships(&tree_of(&[("model", &bytes)]));
    assert_eq!(pond.store.backend().open_uploads("lake"), Ok(0));
}

#[test]
#[ignore = "long"]
fn a_writer_that_stalls_for_two_terms_never_commits_collected_shards() {
    let _usual = usual_timeouts();
    let Some(mut pond) = Fixture::start(2, "2") else {
        return;
    };
    let (bytes, path) = (content("model", 30 * MIB), pond.at("model"));
    // Another process has the file open: children of this one would close it, and hang.
    let mut writer = Command::new("dd");
    writer.args(["bs=1M", "status=none", &format!("of={}", path.display())]);
    let mut writer = writer.stdin(Stdio::piped()).spawn().unwrap();
    writer.stdin.as_mut().unwrap().write_all(&bytes).unwrap();
    wait_for_first_part(&pond);
    pond.process("writer").freeze().unwrap();
    std::thread::park_timeout(Duration::from_secs(135));
    pond.process("writer").resume().unwrap();
    assert!(writer.wait().unwrap().success());
    pond.kill_node(NODES[0]);
    pond.assert_ships(&tree_of(&[("model", &bytes)]));
}

#[test]
#[ignore = "long"]
fn without_a_coordinator_changes_fail_and_open_files_are_still_read() {
    let _usual = usual_timeouts();
    let Some(mut pond) = Fixture::start(2, "2") else {
        return;
    };
    pond.block_shipping();
    let saved = pond.save_checkpoint("step");
    let mut open = File::open(pond.mount("reader").join("step/parts")).unwrap();
    pond.kill_coordinator(0);
    assert!(fs::create_dir(pond.at("refused")).is_err());
    let mut read = Vec::new();
    open.read_to_end(&mut read).unwrap();
    assert!(read == saved["step/parts"]);
    pond.start_coordinators();
    pond.assert_ships(&saved);
}
