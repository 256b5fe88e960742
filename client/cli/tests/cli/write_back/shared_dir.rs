//! A store that is a directory, with nodes that lack the share or the rights of root.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use super::fixture::{Fixture, NODES, Tree, assert_same, read_tree, save, tree_of};
use crate::cli::support::mount_fixture::{MILLPOND, wait_for};

/// Starts two nodes that modes apply to, and makes the returned directory the store.
fn start() -> Option<(Fixture, PathBuf)> {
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
    let Some((mut pond, store)) = start() else {
        return;
    };
    save(pond.at("first"), b"1").unwrap();
    pond.flush();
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
