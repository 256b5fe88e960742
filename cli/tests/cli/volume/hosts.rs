//! One volume on several hosts: with PostgreSQL alone, and in a cluster.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use millpond_s3_fixture::{PostgresFixture, S3Op, pattern};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;

use super::{STEADY, TestVolume, Writer, kills, write_until};
use crate::cli::support::cluster::Cluster;
use crate::cli::support::mount_fixture::{MILLPOND, MountFixture, millpond, succeeds, wait_for};

const MIB: usize = 1 << 20;

pub(super) fn shared_volume(in_s3: bool) -> Option<TestVolume> {
    let url = PostgresFixture::shared()?.new_database().unwrap();
    TestVolume::with_settings(in_s3, Some(url), STEADY)
}

/// Makes the change that `seed` chooses below `root`.
fn change_tree(root: &Path, seed: u64) -> io::Result<()> {
    let mut random = StdRng::seed_from_u64(seed);
    let names = ["a", "b", "c", "d", "a/a", "a/b", "b/a", "b/b", "a/a/a"];
    let [from, to] = [(); 2].map(|()| root.join(names[random.random_range(0..names.len())]));
    let (at, data) = (
        random.random_range(0..100_000),
        pattern(seed, 0, random.random_range(1..50_000)),
    );
    let open = || File::options().write(true).open(&to);
    match random.random_range(0..10) {
        0 => fs::write(to, data),
        1 => open()?.write_all_at(&data, at),
        2 => open()?.set_len(at),
        3 => fs::create_dir(to),
        4 => fs::remove_dir(to),
        5 => fs::remove_file(to),
        6 => fs::hard_link(from, to),
        7 => fs::set_permissions(to, fs::Permissions::from_mode(0o700 + at as u32 % 64)),
        _ => fs::rename(from, to),
    }
}

/// Returns the mode of each entry below `root`, and the links and bytes of each file.
pub(super) fn tree(root: &Path) -> BTreeMap<PathBuf, (u32, u64, Vec<u8>)> {
    let (mut found, mut dirs) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(dir) = dirs.pop() {
        for path in fs::read_dir(dir)
            .unwrap()
            .map(|entry| entry.unwrap().path())
        {
            let attr = path.symlink_metadata().unwrap();
            let state = match attr.is_dir() {
                true => (attr.mode(), 0, Vec::new()),
                false if attr.is_symlink() => (attr.mode(), attr.nlink(), Vec::new()),
                false => (attr.mode(), attr.nlink(), fs::read(&path).unwrap()),
            };
            found.insert(path.strip_prefix(root).unwrap().to_owned(), state);
            dirs.extend(attr.is_dir().then_some(path));
        }
    }
    found
}

fn two_mounts_agree_with_a_local_directory(kills: u32) {
    let Some(volume) = shared_volume(false) else {
        return;
    };
    let hosts = [&volume.fixture, &MountFixture::new().unwrap()];
    let flags = [
        &volume.flags[..],
        &["--metadata=strict", "--log-level=warn"].map(String::from),
    ]
    .concat();
    let mount = |host: &MountFixture| host.foreground(Command::new(MILLPOND), &volume.uri, &flags);
    let (mut mounts, mut random) = (hosts.map(mount), StdRng::seed_from_u64(61));
    let (model, trees) = (
        hosts[0].root().join("model"),
        hosts.map(|host| host.dir().join("tree")),
    );
    [&model, &trees[0]]
        .into_iter()
        .try_for_each(fs::create_dir)
        .unwrap();
    let mut writers = Writer::three(&hosts[0].dir());
    // The mount that is killed is the older one, and so the worker.
    for victim in (0..kills as usize).map(|round| round % 2) {
        let (seeds, mut differences) = (random.random::<[u64; 24]>(), Vec::new());
        write_until(&mut writers, &mut random, || {
            for seed in seeds {
                let [expected, found] = [&model, &trees[seed as usize % 2]]
                    .map(|root| change_tree(root, seed).map_err(|error| error.kind()));
                differences.extend((found != expected).then_some((seed, expected, found)));
            }
            mounts[victim].kill().unwrap();
        });
        assert_eq!(differences, []);
        succeeds(&millpond(&["umount", "--lazy"], &hosts[victim].dir()));
        mounts[victim].wait().unwrap();
        mounts[victim] = mount(hosts[victim]);
        for writer in &mut writers {
            writer.path = hosts[1 - victim]
                .dir()
                .join(writer.path.file_name().unwrap());
            writer.verify();
        }
        assert!(trees.iter().all(|root| tree(root) == tree(&model)));
    }
    volume.check_and_empty();
}

#[test]
fn two_mounts_agree_with_a_model_while_they_are_killed() {
    two_mounts_agree_with_a_local_directory(kills(3));
}

#[test]
#[ignore = "long"]
fn two_mounts_agree_with_a_model_after_many_kills() {
    two_mounts_agree_with_a_local_directory(kills(50));
}

/// Starts a cluster with one node, and the mounts `one` and `two` of `volume`.
fn cluster_with(volume: &TestVolume, option: &str) -> Cluster {
    let mut cluster = volume.cluster(option);
    for name in ["one", "two"] {
        cluster.mount_with(name, &[]);
    }
    cluster
}

#[test]
fn nodes_keep_a_file_through_a_rename_and_all_but_one_block_through_a_write() {
    for option in ["hedge_budget=none", "nodes_only=true"] {
        let Some(volume) = shared_volume(true) else {
            return;
        };
        let (cluster, s3) = (
            cluster_with(&volume, option),
            &volume.s3.as_ref().unwrap().0,
        );
        let cached = || {
            let report = succeeds(&cluster.command(&["du", "--cached", "/data", "--json"]));
            serde_json::from_str::<Value>(&report).unwrap()[0]["cached_bytes"].clone()
        };
        let mut content = pattern(1, 0, 16 * MIB).to_vec();
        fs::write(cluster.path("one/f"), &content).unwrap();
        succeeds(&cluster.command(&["load", "--wait", "/data"]));
        fs::rename(cluster.path("one/f"), cluster.path("one/g")).unwrap();
        assert_eq!(cached(), 16 * MIB);

        content[5 * MIB] ^= 1;
        let file = File::options()
            .write(true)
            .open(cluster.path("one/g"))
            .unwrap();
        file.write_all_at(&content[5 * MIB..][..1], 5 << 20)
            .unwrap();
        drop(file);
        assert_eq!(cached(), 12 * MIB);
        volume.run(&["volume", "gc"]);
        succeeds(&cluster.command(&["load", "--wait", "/data"]));
        // Only the node can have the bytes now.
        s3.faults().fail_all(403);
        assert!(fs::read(cluster.path("two/g")).unwrap() == content);
        s3.faults().clear();
        let log = fs::read_to_string(cluster.path("one.log")).unwrap();
        assert!(!log.contains("could not be aborted"), "{log}");
    }
}

#[test]
fn an_open_file_that_another_host_has_shortened_ends_without_zeros() {
    let Some(volume) = shared_volume(true) else {
        return;
    };
    let cluster = cluster_with(&volume, "hedge_budget=none");
    let (s3, _) = volume.s3.as_ref().unwrap();
    fs::write(cluster.path("one/f"), pattern(1, 0, 9_000)).unwrap();
    let file = File::open(cluster.path("two/f")).unwrap();
    // Until the kernel is known to have the first size, other hosts' changes do not disturb it.
    for _ in 0..3 {
        assert_eq!(file.metadata().unwrap().len(), 9_000);
    }
    // In one step: after a look at an emptied file, `fstat` would read, and meet the hold.
    nix::unistd::truncate(&cluster.path("one/f"), 5_000).unwrap();
    let shorter = pattern(1, 0, 5_000);
    let hold = s3.faults().hold(Some(S3Op::Get));
    assert_eq!(file.metadata().unwrap().len(), 5_000);

    // The kernel takes the end of the file from a short read only if nothing was invalidated meanwhile.
    let reader = std::thread::spawn(move || {
        let mut bytes = vec![0; 6_000];
        let len = file.read_at(&mut bytes, 0).unwrap();
        bytes.truncate(len);
        bytes
    });
    wait_for("the read", || hold.waiting() > 0);
    fs::set_permissions(cluster.path("one/f"), fs::Permissions::from_mode(0o600)).unwrap();
    hold.release();
    let read = reader.join().unwrap();
    assert!(read == shorter, "{} bytes were read", read.len());
    let mode = fs::metadata(cluster.path("two/f")).unwrap().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn holders_of_locks_write_in_turn_and_one_that_was_frozen_overwrites_nothing() {
    let Some(volume) = TestVolume::shared(&["--lease=6s"]) else {
        return;
    };
    let cluster = cluster_with(&volume, "metadata=ttl");
    let [one, two] = ["one/f", "two/f"].map(|path| cluster.path(path));
    fs::write(&one, "").unwrap();
    let [mut first, mut second] = ["one", "two"].map(|mount| cluster.locker(mount, "f"));
    first.tell("record 0 10");
    assert_eq!(
        (&*second.ask("record 1 10"), &*first.answer()),
        ("ok", "ok")
    );

    assert_eq!(
        (&*first.ask("flock exclusive"), &*first.ask("write")),
        ("ok", "ok")
    );
    let frozen = Pid::from_raw(cluster.process("one").pid() as i32);
    kill(frozen, Signal::SIGSTOP).unwrap();
    let (locked, written) = (
        second.ask("flock exclusive"),
        fs::write(&two, "next holder"),
    );
    kill(frozen, Signal::SIGCONT).unwrap();
    assert_eq!((&*locked, written.ok()), ("ok", Some(())));
    drop(first);
    wait_for("the end of its draft", || {
        fs::read(&one).is_ok_and(|text| text == b"next holder")
    });
    assert_eq!(fs::read(&two).unwrap(), b"next holder");
}
