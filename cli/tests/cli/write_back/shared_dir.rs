//! A store that is a directory, with nodes that lack the share or the rights of root.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use millpond_s3_fixture::{Need, lacks};

use super::fixture::{Fixture, NODES, Tree, assert_same, read_tree, save, tree_of};
use crate::cli::support::mount_fixture::{MILLPOND, wait_for};

/// Starts two nodes that modes apply to, and makes the returned directory the store.
fn start() -> Option<(Fixture, PathBuf)> {
    if lacks(&[Need::Tool("setpriv")]) {
        return None;
    }
    let mut pond = Fixture::without_write_back(1, 0, &[])?;
    for node in &NODES[..2] {
        let mut command = Command::new("setpriv");
        if rustix::process::geteuid().is_root() {
            command.args(["--bounding-set=-dac_override", "--inh-caps=-dac_override"]);
        }
        command.arg(MILLPOND);
        pond.start_node_by(node, command, &[]);
    }
    let store = pond.path("store");
    fs::create_dir(&store).unwrap();
    pond.run(&["mounts", "rm", "/data"]);
    pond.run(&[
        "mounts",
        "add",
        "/data",
        &format!("file://{}", store.display()),
    ]);
    Some((pond.with_layout("2"), store))
}

fn chmod(path: impl AsRef<Path>, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

/// Returns the files in `store` without its mark, which is a file where there are no attributes.
fn stored(store: &Path) -> Tree {
    let mut tree = read_tree(store);
    tree.retain(|path, _| !path.starts_with(".millpond-store-"));
    tree
}

#[test]
fn a_protected_checkpoint_is_shipped_and_moved() {
    let Some((pond, store)) = start() else {
        return;
    };
    for step in ["first", "second"] {
        pond.save_checkpoint(step);
        chmod(pond.at(step), 0o555);
        chmod(pond.at(step).join("parts"), 0o444);
    }
    fs::rename(pond.at("second"), pond.at("moved")).unwrap();
    pond.flush();
    assert_same(&stored(&store), &read_tree(&pond.at("")));
    assert_eq!(pond.log()["conflicts"], 0);
    for step in ["first", "moved"].map(|step| store.join(step)) {
        let modes = [step.join("parts"), step.clone()].map(|it| fs::metadata(it).unwrap().mode());
        assert_eq!(modes.map(|mode| mode & 0o777), [0o444, 0o555]);
        chmod(step, 0o755);
    }
}

#[test]
fn a_removal_that_is_refused_for_good_becomes_a_conflict() {
    let Some((pond, store)) = start() else {
        return;
    };
    fs::create_dir(pond.at("kept")).unwrap();
    save(pond.at("kept/model"), b"old").unwrap();
    pond.flush();
    chmod(store.join("kept"), 0o555);
    pond.run(&["fs", "rm", "/data/kept/model"]);
    save(pond.at("later"), b"new").unwrap();
    pond.flush();
    let left = tree_of(&[("kept/", b""), ("kept/model", b"old"), ("later", b"new")]);
    assert_same(&stored(&store), &left);
    assert_eq!(pond.log()["conflicts"], 1);
    chmod(store.join("kept"), 0o755);
}

#[test]
fn nothing_is_shipped_into_the_bare_mount_point() {
    let _usual = millpond_test_cluster::usual_timeouts();
    let Some((mut pond, store)) = start() else {
        return;
    };
    save(pond.at("first"), b"1").unwrap();
    pond.flush();
    pond.wait_for_saved_listings(&NODES[..2]);
    let share = pond.path("share");
    fs::rename(&store, &share).unwrap();
    fs::create_dir(&store).unwrap();
    for node in &NODES[..2] {
        pond.kill_node(node);
        pond.start_node(node);
    }
    save(pond.at("second"), b"2").unwrap();
    wait_for("the cause", || {
        pond.log()["blocked"]
            .to_string()
            .contains("mount the share")
    });
    assert_same(&read_tree(&store), &Tree::new());

    fs::rename(&share, &store).unwrap();
    pond.flush();
    assert_same(
        &stored(&store),
        &tree_of(&[("first", b"1"), ("second", b"2")]),
    );
}

#[test]
fn a_writer_without_the_share_is_refused_whether_it_comes_first_or_later() {
    if lacks(&[Need::Admin]) {
        return;
    }
    let Some((pond, store)) = start() else {
        return;
    };
    let bare = pond.path("bare");
    fs::create_dir(&bare).unwrap();
    let assert_is_refused = || {
        let script = r#"mount --bind "$1" "$2" && exec "$3" fs mkdir /data/lost"#;
        let output = Command::new("unshare")
            .args(["--mount", "sh", "-c", script, "sh"])
            .args([bare.as_path(), store.as_path(), Path::new(MILLPOND)])
            .env("MILLPOND_COORDINATOR", pond.addrs.join(","))
            .output()
            .unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("mount the share"), "{output:?}");
    };
    assert_is_refused();
    save(pond.at("model"), b"1").unwrap();
    assert_is_refused();
    pond.flush();
    assert_same(&stored(&store), &tree_of(&[("model", b"1")]));
    assert_same(&read_tree(&bare), &Tree::new());
}

#[test]
fn a_refused_file_holds_up_the_root_only_until_it_is_renamed_or_removed() {
    if lacks(&[Need::OtherUser]) {
        return;
    }
    let Some((pond, store)) = start() else {
        return;
    };
    fs::create_dir(store.join("theirs")).unwrap();
    chmod(store.join("theirs"), 0o755);
    chown(store.join("theirs"), Some(1234), Some(1234)).unwrap();
    pond.run(&["fs", "refresh", "/data"]);
    save(pond.at("theirs/model"), b"1").unwrap();
    save(pond.at("later"), b"2").unwrap();
    wait_for("the refusal", || !pond.log()["blocked"].is_null());
    fs::rename(pond.at("theirs/model"), pond.at("model")).unwrap();
    pond.flush();
    let left = tree_of(&[("theirs/", b""), ("model", b"1"), ("later", b"2")]);
    assert_same(&stored(&store), &left);
    assert_eq!(pond.log()["conflicts"], 1);
}

#[test]
fn other_directories_pass_a_refused_file_and_its_marker_waits_with_it() {
    // The writer needs more rights than the nodes.
    if lacks(&[Need::OtherUser]) {
        return;
    }
    let Some((pond, store)) = start() else {
        return;
    };
    for dir in ["step", "step/rank", "other"] {
        fs::create_dir(pond.at(dir)).unwrap();
    }
    pond.flush();
    // Without the right to search it, nodes cannot make it writable for a moment either.
    chmod(store.join("step/rank"), 0o600);
    let paths = ["/data/step/rank/model", "/data/step/DONE", "/data/latest"];
    pond.run(&[&["fs", "touch"], &paths[..]].concat());
    for path in ["other/first", "other/second"] {
        save(pond.at(path), b"1").unwrap();
        wait_for(path, || store.join(path).exists());
    }
    pond.wait_for_log("records", 3);
    assert!(!store.join("step/DONE").exists() && !store.join("latest").exists());
    assert!(
        pond.log()["blocked"]
            .to_string()
            .contains("step/rank/model")
    );

    let late = pond.refused(&["fs", "touch", "/data/step/late"]);
    assert!(late.contains("does not take step/rank/model"), "{late}");

    chmod(store.join("step/rank"), 0o755);
    pond.flush();
    assert!(store.join("step/rank/model").exists() && store.join("latest").exists());
    assert_eq!(pond.log()["conflicts"], 0);
}

#[test]
fn a_marker_that_the_store_keeps_keeps_the_files_before_it() {
    let Some((pond, store)) = start() else {
        return;
    };
    fs::create_dir_all(pond.at("step/rank")).unwrap();
    for path in ["step/rank/model", "step/DONE", "step/rank/later"] {
        save(pond.at(path), b"1").unwrap();
    }
    pond.flush();
    chmod(store.join("step"), 0o555);
    for path in ["step/DONE", "step/rank/model", "step/rank/later"] {
        pond.run(&["fs", "rm", &format!("/data/{path}")]);
    }
    pond.flush();
    let left = Vec::from_iter(stored(&store).into_keys());
    assert_eq!(
        left,
        ["step/", "step/DONE", "step/rank/", "step/rank/model"]
    );
    chmod(store.join("step"), 0o755);
}

#[test]
fn nodes_without_the_share_do_not_answer_for_it() {
    let _usual = millpond_test_cluster::usual_timeouts();
    if lacks(&[Need::Admin]) {
        return;
    }
    let Some((mut pond, store)) = start() else {
        return;
    };
    // Nobody writes through the mount, so the mark is that of the nodes.
    fs::write(store.join("earlier"), b"stored").unwrap();
    let saved = tree_of(&[("earlier", b"stored")]);
    let bare = pond.path("bare");
    fs::create_dir(&bare).unwrap();
    for node in &NODES[..2] {
        let script = r#"mount --bind "$1" "$2" && shift 2 && exec "$@""#;
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", script, "sh"]);
        command.args([bare.as_path(), store.as_path(), Path::new(MILLPOND)]);
        pond.kill_node(node);
        pond.start_node_by(node, command, &[]);
    }
    pond.wait_for_service(2);
    pond.run(&["fs", "refresh", "/data"]);
    assert_same(&read_tree(&pond.mount("reader")), &saved);
}

#[test]
fn directories_keep_their_times_when_their_members_are_shipped() {
    let Some((mut pond, store)) = start() else {
        return;
    };
    let reader = pond.mount("reader");
    let time = |dir: &Path| fs::metadata(dir).unwrap().modified().unwrap();
    let old = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000);
    for dir in ["step", "copied"] {
        fs::create_dir(pond.at(dir)).unwrap();
        fs::create_dir(pond.at(dir).join("rank")).unwrap();
    }
    let copied = fs::File::open(pond.at("copied")).unwrap();
    copied.set_modified(old).unwrap();
    let saved = SystemTime::now();
    pond.run(&["fs", "refresh", "/data"]);
    let shown = time(&reader.join("step"));
    assert!(old < shown && shown <= saved);
    assert_eq!(time(&reader.join("copied")), old);

    pond.flush();
    assert_eq!(
        [time(&store.join("step")), time(&store.join("copied"))],
        [shown, old]
    );
}
