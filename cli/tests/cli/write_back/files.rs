//! Files and directories through mounts, while all processes run.

use std::fs::{self, File, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, symlink};
use std::path::Path;

use millpond_test_cluster::usual_timeouts;
use nix::errno::Errno;
use nix::unistd::close;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::fixture::{
    Fixture, MIB, NODES, Tree, assert_same, content, errno, read_tree, save, tree_of,
};
use super::setting;
use crate::cli::support::mount_fixture::wait_for;

#[test]
fn another_host_sees_changes_at_once_and_the_bucket_gets_them_in_order() {
    let Some(mut pond) = Fixture::start(3, "2+1") else {
        return;
    };
    pond.store.put("lake", "replaced", "old");
    pond.store.put("lake", "removed", "old");
    let reader = pond.mount("reader");
    assert_same(&read_tree(&reader), &pond.bucket());
    pond.take_history();
    pond.block_shipping();

    let mut saved = pond.save_checkpoint("step");
    save(pond.at("replaced"), b"newer").unwrap();
    saved.insert("replaced".into(), b"newer".into());
    fs::remove_file(pond.at("removed")).unwrap();
    assert_same(&read_tree(&reader), &saved);
    assert_eq!(
        errno(File::create_new(reader.join("step/DONE"))),
        Some(Errno::EEXIST)
    );
    assert_eq!(
        errno(fs::remove_dir(reader.join("step"))),
        Some(Errno::ENOTEMPTY)
    );
    let log = pond.log();
    assert_eq!(log["bytes"], saved.values().map(Vec::len).sum::<usize>());
    assert!(
        log["high_water"] == 0 && log["oldest"]["path"] == "step",
        "{log}"
    );

    pond.assert_ships(&saved);
    let keys: Vec<_> = pond
        .take_history()
        .into_iter()
        .map(|(key, _)| key)
        .collect();
    assert_eq!(
        keys,
        [
            "step/",
            "step/parts",
            "step/shards",
            "step/copies ü",
            "step/DONE",
            "replaced",
            "removed"
        ]
    );
    assert_same(&read_tree(&reader), &saved);
}

#[test]
fn open_files_links_and_modes_outlast_shipping() {
    let Some(pond) = Fixture::without_write_back(1, 2, &[]) else {
        return;
    };
    pond.set_option("posix_attributes=full");
    let mut pond = pond.with_layout("2");
    let (reader, bytes) = (pond.mount("reader"), content("model", 2 * MIB));
    pond.block_shipping();
    save(pond.at("model"), &bytes).unwrap();
    fs::set_permissions(pond.at("model"), Permissions::from_mode(0o750)).unwrap();
    symlink("model", pond.at("link.tmp")).unwrap();
    fs::rename(pond.at("link.tmp"), pond.at("link")).unwrap();
    let mut growing = File::create(pond.at("log")).unwrap();
    growing.write_all(b"one").unwrap();
    growing.sync_all().unwrap();
    let mut open = File::open(reader.join("link")).unwrap();
    assert_eq!(open.metadata().unwrap().mode() & 0o777, 0o750);

    pond.flush();
    let mut read = Vec::new();
    open.read_to_end(&mut read).unwrap();
    assert!(read == bytes);
    growing.write_all(b" two").unwrap();
    close(growing).unwrap();
    pond.flush();
    pond.set_option("write_back=off");
    let plain = pond.mount("plain");
    assert_eq!(
        fs::read_link(plain.join("link")).unwrap(),
        Path::new("model")
    );
    assert_eq!(
        fs::metadata(plain.join("model")).unwrap().mode() & 0o777,
        0o750
    );
    assert_eq!(fs::read(plain.join("log")).unwrap(), b"one two");
}

#[test]
fn the_rename_of_an_open_file_tells_a_replaced_one_from_a_shipped_one() {
    let Some(mut pond) = Fixture::start(2, "2") else {
        return;
    };
    let other = pond.mount("other");
    let mut log = File::options()
        .create(true)
        .append(true)
        .open(pond.at("log"))
        .unwrap();
    log.write_all(b"aaa").unwrap();
    log.sync_all().unwrap();
    save(other.join("log"), b"bbb").unwrap();
    fs::rename(pond.at("log"), pond.at("log.1")).unwrap();
    log.write_all(b"a").unwrap();
    close(log).unwrap();

    save(pond.at("table"), b"old").unwrap();
    let table = File::options().write(true).open(pond.at("table")).unwrap();
    pond.flush();
    pond.release_records("2");
    fs::rename(pond.at("table"), pond.at("table.1")).unwrap();
    table.write_all_at(b"d", 1).unwrap();
    close(table).unwrap();
    pond.assert_ships(&tree_of(&[("log.1", b"bbba"), ("table.1", b"odd")]));
}

#[test]
fn changes_of_attributes_keep_their_place_and_do_not_wait_for_the_store() {
    let Some(pond) = Fixture::without_write_back(1, 2, &[]) else {
        return;
    };
    pond.set_option("posix_attributes=full");
    pond.store.put("lake", "old/stored", "x");
    let mut pond = pond.with_layout("2");
    let reader = pond.mount("reader");
    pond.block_shipping();
    fs::create_dir(pond.at("step")).unwrap();
    save(pond.at("step/model"), b"weights").unwrap();
    let modes = [
        ("step", 0o555),
        ("step/model", 0o440),
        ("old", 0o750),
        ("old/stored", 0o600),
    ];
    for (path, mode) in modes {
        fs::set_permissions(pond.at(path), Permissions::from_mode(mode)).unwrap();
    }
    fs::rename(pond.at("old/stored"), pond.at("old/moved")).unwrap();
    let check = |root: &Path| {
        for (path, mode) in modes {
            let found = fs::metadata(root.join(path.replace("stored", "moved"))).unwrap();
            assert_eq!(found.mode() & 0o777, mode, "{path}");
        }
    };
    check(&reader);
    pond.assert_ships(&read_tree(&reader));
    let keys = pond.take_history().into_iter().map(|(key, _)| key);
    assert_eq!(
        keys.collect::<Vec<_>>().join(" "),
        "step/ step/model step/ step/model old/ old/stored old/moved old/stored"
    );
    pond.set_option("write_back=off");
    check(&pond.mount("plain"));
}

#[test]
fn a_followed_file_keeps_its_time_and_inode_when_it_is_shipped() {
    let Some(mut pond) = Fixture::start(2, "2") else {
        return;
    };
    let path = pond.mount("reader").join("log");
    pond.block_shipping();
    save(pond.at("log"), b"first line").unwrap();
    let mut followed = File::open(&path).unwrap();
    followed.read_to_end(&mut Vec::new()).unwrap();
    let before = followed.metadata().unwrap();
    pond.flush();
    let fresh = fs::metadata(pond.mount("fresh").join("log")).unwrap();
    assert_eq!(fresh.modified().unwrap(), before.modified().unwrap());

    pond.release_records("2");
    wait_for("the time of the store", || {
        pond.run(&["fs", "refresh", "/data"]);
        fs::metadata(&path).unwrap().modified().unwrap() != before.modified().unwrap()
    });
    assert_eq!(fs::metadata(&path).unwrap().ino(), before.ino());
}

#[test]
fn versions_that_nothing_has_followed_are_not_shipped() {
    let Some(pond) = Fixture::start(2, "2") else {
        return;
    };
    pond.block_shipping();
    fs::create_dir(pond.at("earlier")).unwrap();
    for _ in 0..20 {
        let mut log = File::options()
            .create(true)
            .append(true)
            .open(pond.at("log"))
            .unwrap();
        log.write_all(b"line").unwrap();
        close(log).unwrap();
    }
    assert_eq!(pond.log()["records"], 2);
    pond.assert_ships(&tree_of(&[("earlier/", b""), ("log", &b"line".repeat(20))]));
}

/// Saves a file and a directory under temporary names, and checks that each byte is sent once.
fn save_and_rename(pond: &Fixture) -> Tree {
    let (long, short) = (content("long", 9 * MIB), content("short", 300_000));
    // Behind a record that waits, the renames are in time on any machine.
    pond.block_shipping();
    fs::create_dir(pond.at("earlier")).unwrap();
    save(pond.at("model.tmp"), &long).unwrap();
    fs::rename(pond.at("model.tmp"), pond.at("model")).unwrap();
    fs::create_dir(pond.at("step.tmp")).unwrap();
    save(pond.at("step.tmp/rank"), &short).unwrap();
    fs::rename(pond.at("step.tmp"), pond.at("step")).unwrap();
    // Nobody asks for a flush here: renamed files must be shipped by themselves.
    pond.store.faults().clear();
    pond.wait_for_log("records", 0);
    let (counters, stored) = (
        pond.store.counters(),
        pond.bucket().values().map(Vec::len).sum::<usize>(),
    );
    assert_eq!((counters.put_bytes, counters.copies), (stored as u64, 0));
    tree_of(&[
        ("earlier/", b""),
        ("model", &long),
        ("step/", b""),
        ("step/rank", &short),
    ])
}

#[test]
fn files_that_are_saved_and_renamed_are_uploaded_once() {
    let Some(pond) = Fixture::start(3, "3") else {
        return;
    };
    pond.assert_ships(&save_and_rename(&pond));
}

/// Checks that the nodes have shards of the files, but none of their bytes in the clear.
fn assert_shards_hide(pond: &Fixture, saved: &Tree) {
    let shards = read_tree(&pond.shard_dir(NODES[0]));
    assert!(shards.values().any(|shard| shard.len() > 9 * MIB));
    // Each shard is a whole copy, so it would begin like its file.
    let starts = shards.values().flat_map(|shard| shard.iter().take(100_000));
    let shards: Vec<u8> = starts.copied().collect();
    for sample in saved.values().filter_map(|bytes| bytes.get(..16)) {
        assert!(!shards.windows(16).any(|window| window == sample));
    }
}

#[test]
fn encrypted_files_are_uploaded_once_and_their_shards_are_encrypted() {
    let Some(pond) = Fixture::without_write_back(1, 2, &[]) else {
        return;
    };
    let keys = pond.path("keys.json").display().to_string();
    pond.run(&["keys", "create", &keys]);
    pond.set_option(&format!("encryption={keys}"));
    let mut pond = pond.with_layout("2");
    let mut saved = save_and_rename(&pond);
    pond.block_shipping();
    saved.extend(pond.save_checkpoint("next"));
    assert_same(&read_tree(&pond.mount("reader")), &saved);
    assert_shards_hide(&pond, &saved);
    pond.flush();
    pond.set_option("write_back=off");
    assert_same(&read_tree(&pond.mount("plain")), &saved);
}

#[test]
fn nodes_with_encrypted_disks_encrypt_shards_and_read_them_after_a_restart() {
    let _usual = usual_timeouts();
    let Some(pond) = Fixture::without_write_back(1, 2, &["--encrypt-disks"]) else {
        return;
    };
    let mut pond = pond.with_layout("2");
    pond.block_shipping();
    let saved = pond.save_checkpoint("step");
    for node in &NODES[..2] {
        pond.kill_node(node);
        pond.start_node(node);
    }
    assert_shards_hide(&pond, &saved);
    pond.assert_ships(&saved);
}

/// One change of a tree, by paths below its root.
#[derive(Debug)]
pub(super) enum Operation {
    Save(String, usize),
    Patch(String, u64),
    Truncate(String, u64),
    Rename(String, String),
    Remove(String),
    MakeDir(String),
    RemoveDir(String),
}

impl Operation {
    /// Chooses among few names, so that operations meet each other's results, and some fail.
    pub(super) fn choose(rng: &mut StdRng, tree: &Tree) -> Self {
        let paths: Vec<_> = tree.keys().map(String::as_str).collect();
        let dirs: Vec<_> = paths
            .iter()
            .copied()
            .filter(|path| path.ends_with('/'))
            .chain([""])
            .collect();
        let old = paths
            .choose(rng)
            .unwrap_or(&"a")
            .trim_end_matches('/')
            .to_owned();
        let new = format!(
            "{}{}",
            dirs.choose(rng).unwrap(),
            ["a", "a.b", "a0", "b"].choose(rng).unwrap()
        );
        match rng.random_range(0..15) {
            0..4 => Self::Save(new, *[0, 1, 5000, 70_000, MIB + 3].choose(rng).unwrap()),
            4 => Self::Patch(old, rng.random_range(0..90_000)),
            5 => Self::Truncate(old, rng.random_range(0..90_000)),
            6..10 => Self::Rename(old, new),
            10 | 11 => Self::Remove(old),
            12 | 13 => Self::MakeDir(new),
            _ => Self::RemoveDir(old),
        }
    }

    pub(super) fn apply(&self, root: &Path, step: u64) -> io::Result<()> {
        let bytes = |len| content(&step.to_string(), len);
        let change = |path: &str, change: &dyn Fn(&File) -> io::Result<()>| {
            let file = File::options().write(true).open(root.join(path))?;
            change(&file)?;
            Ok(close(file)?)
        };
        match self {
            Self::Save(path, len) => save(root.join(path), &bytes(*len)),
            Self::Patch(path, at) => change(path, &|file| file.write_all_at(&bytes(100), *at)),
            Self::Truncate(path, len) => change(path, &|file| file.set_len(*len)),
            Self::Rename(from, to) => fs::rename(root.join(from), root.join(to)),
            Self::Remove(path) => fs::remove_file(root.join(path)),
            Self::MakeDir(path) => fs::create_dir(root.join(path)),
            Self::RemoveDir(path) => fs::remove_dir(root.join(path)),
        }
    }
}

/// Changes a mount and a local directory alike, and compares them and the `stored` tree.
fn compare_with_local_directory(mut pond: Fixture, stored: impl Fn(&Fixture) -> Tree) {
    let (model, reader) = (pond.path("model"), pond.mount("reader"));
    fs::create_dir(&model).unwrap();
    let (mut rng, mut expected) = (StdRng::seed_from_u64(setting("SEED", 1)), Tree::new());
    for step in 1..=setting("STEPS", 120) {
        let operation = Operation::choose(&mut rng, &expected);
        eprintln!("{step}: {operation:?}");
        assert_eq!(
            errno(operation.apply(&pond.at(""), step)),
            errno(operation.apply(&model, step))
        );
        expected = read_tree(&model);
        if step % 20 == 0 {
            assert_same(&read_tree(&reader), &expected);
        }
        if step % 40 == 0 {
            pond.flush();
            assert_same(&stored(&pond), &expected);
            assert_same(&read_tree(&pond.at("")), &expected);
        }
        // This empties the log, so that later steps meet files which only the store knows.
        if step % 80 == 0 {
            pond.release_records("3");
        }
    }
    assert_eq!(pond.log()["conflicts"], 0);
}

#[test]
fn random_operations_on_a_bucket_agree_with_a_local_directory() {
    let Some(pond) = Fixture::start(3, "2+1") else {
        return;
    };
    compare_with_local_directory(pond, Fixture::bucket);
}

#[test]
#[ignore = "long"]
fn random_operations_on_a_file_store_agree_with_a_local_directory() {
    let Some(pond) = Fixture::without_write_back(1, 3, &[]) else {
        return;
    };
    let store = pond.path("store");
    fs::create_dir(&store).unwrap();
    pond.run(&["mounts", "rm", "/data"]);
    pond.run(&[
        "mounts",
        "add",
        "/data",
        &format!("file://{}", store.display()),
    ]);
    compare_with_local_directory(pond.with_layout("2+1"), |_| read_tree(&store));
}
