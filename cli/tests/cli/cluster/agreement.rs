//! Mounts and gateways of one cluster agree on every file, whatever happens to the nodes.

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::sync::Barrier;
use std::time::Instant;

use millpond_proto::lease::WRITER_PATIENCE;
use millpond_s3_fixture::S3Op;
use millpond_test_cluster::{ClusterSpec, MountProcess, usual_timeouts, wait_until};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::cli::support::front_ends::{PATIENCE, WayIn, World, request};
use crate::cli::support::mount_fixture::can_mount;

#[test]
fn changes_are_seen_by_all_others_while_a_client_is_frozen() {
    change_beside_a_frozen_client(60);
}

#[test]
#[ignore = "long"]
fn a_thousand_changes_are_seen_by_all_others_while_a_client_is_frozen() {
    change_beside_a_frozen_client(1000);
}

/// Makes `count` changes over two mounts and two gateways, and reads each through all of them.
fn change_beside_a_frozen_client(count: usize) {
    let _usual = usual_timeouts();
    if !can_mount() {
        return;
    }
    let world = World::start(ClusterSpec::with_nodes(2));
    world.s3.put("lake", "d/", "");
    let mounts = [world.mount("a", &[]), world.mount("b", &[])];
    let gateways = [world.gateway("c"), world.gateway("d")];
    let (ways, frozen) = (WayIn::all(&mounts, &gateways), world.gateway("e"));
    let fifth = WayIn::Gateway(frozen.ready_field("listen").to_owned());
    assert_eq!(fifth.read("d/f", true), Some(None));
    frozen.freeze().unwrap();
    let mut random = StdRng::seed_from_u64(1);
    let last = 7 + count;
    for step in 8..=last {
        let len = (random.random_ratio(4, 5) || step == last).then_some(step);
        assert!(ways[random.random_range(0..4)].write("d/f", len), "{step}");
        for (number, way) in ways.iter().enumerate() {
            let reads_content = len.is_some() && random.random();
            assert_eq!(way.read("d/f", reads_content), Some(len), "way {number}");
        }
    }
    frozen.resume().unwrap();
    assert_eq!(fifth.read("d/f", true), Some(Some(last)));
}

#[test]
fn a_mount_believes_its_caches_exactly_while_it_can_be_told_of_changes() {
    let _usual = usual_timeouts();
    if !can_mount() {
        return;
    }
    let death_timeout = "10m".to_owned();
    let mut world = World::start(ClusterSpec {
        death_timeout,
        ..ClusterSpec::with_nodes(1)
    });
    world.s3.put("lake", "f", "1");
    let mount = world.mount("a", &["--read-only"]);
    let len = || fs::metadata(mount.path().join("f")).unwrap().len();
    let is_cached = || {
        let before = world.s3.counters().requests;
        (0..10).all(|_| len() > 0) && world.s3.counters().requests == before
    };
    wait_until(PATIENCE, is_cached).unwrap();
    world.cluster.node(0).freeze().unwrap();
    world.s3.put("lake", "f", "12");
    wait_until(PATIENCE, || len() == 2).unwrap();
    world.s3.put("lake", "f", "123");
    assert_eq!(len(), 3);
    world.cluster.node(0).resume().unwrap();
    wait_until(PATIENCE, is_cached).unwrap();
    assert_eq!(len(), 3, "the node has kept what it knew before its pause");
}

#[test]
fn a_writer_that_dies_at_the_store_leaves_no_old_state_and_holds_up_nobody() {
    let _usual = usual_timeouts();
    if !can_mount() {
        return;
    }
    let world = World::start(ClusterSpec::with_nodes(1));
    world.s3.put("lake", "f", "old");
    let (mount, mut gateway) = (world.mount("a", &[]), world.gateway("b"));
    let (file, addr) = (
        mount.path().join("f"),
        gateway.ready_field("listen").to_owned(),
    );
    assert_eq!(fs::read(&file).unwrap(), b"old");
    std::thread::scope(|scope| {
        let hold = world.s3.faults().hold(Some(S3Op::Write));
        scope.spawn(|| request(&addr, "PUT", "f", b"newer"));
        wait_until(PATIENCE, || hold.waiting() == 1).unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"old");
        gateway.kill9();
    });
    // As if its request had been carried out.
    world.s3.put("lake", "f", "newer");
    assert_eq!(fs::read(&file).unwrap(), b"newer");
    let start = Instant::now();
    for step in 0..5 {
        fs::write(mount.path().join(step.to_string()), "x").unwrap();
    }
    assert!(
        start.elapsed() < WRITER_PATIENCE * 4,
        "each write waits for the dead client"
    );
}

#[test]
fn a_file_that_is_replaced_between_its_open_and_its_truncation_is_never_stored_empty() {
    if !can_mount() {
        return;
    }
    let world = World::start(ClusterSpec::with_nodes(1));
    world.s3.put("lake", "f", "old");
    let [here, there] = ["a", "b"].map(|name| world.mount(name, &[]));
    let mut file = File::options()
        .write(true)
        .open(here.path().join("f"))
        .unwrap();
    fs::write(there.path().join("f"), "other").unwrap();
    // As the kernel does for `O_TRUNC`: by the inode, without the handle.
    let by_inode = format!("/proc/self/fd/{}", file.as_raw_fd());
    nix::unistd::truncate(&*by_inode, 0).unwrap();
    assert_eq!(fs::read(there.path().join("f")).unwrap(), b"other");
    file.write_all(b"new").unwrap();
    drop(file);
    assert_eq!(fs::read(there.path().join("f")).unwrap(), b"new");
}

/// Runs `program` on both mounts at once, and returns what it returns.
fn race<T: Send>(mounts: &[MountProcess; 2], program: impl Fn(&Path) -> T + Sync) -> [T; 2] {
    let (barrier, program) = (&Barrier::new(2), &program);
    std::thread::scope(|scope| {
        let started = mounts.each_ref().map(MountProcess::path).map(|dir| {
            scope.spawn(move || {
                barrier.wait();
                program(dir)
            })
        });
        started.map(|thread| thread.join().unwrap())
    })
}

#[test]
fn two_hosts_make_the_same_directories_and_see_them_change() {
    if !can_mount() {
        return;
    }
    let world = World::start(ClusterSpec::with_nodes(2));
    let mounts = [world.mount("a", &[]), world.mount("b", &[])];
    for step in 0..10 {
        race(&mounts, |dir| {
            fs::create_dir_all(dir.join(format!("run-{step}/state"))).unwrap()
        });
    }
    let [here, there] = mounts.each_ref().map(|mount| mount.path().join("run-0"));
    let times = || [&here, &there].map(|dir| fs::metadata(dir).unwrap().modified().unwrap());
    let changes: [&dyn Fn() -> std::io::Result<()>; 4] = [
        &|| fs::write(here.join("f"), "x"),
        &|| fs::rename(here.join("f"), here.join("g")),
        &|| fs::remove_file(here.join("g")),
        &|| fs::remove_dir(here.join("state")),
    ];
    for (step, change) in changes.into_iter().enumerate() {
        let before = times();
        change().unwrap();
        assert!(
            times()
                .iter()
                .zip(before)
                .all(|(after, before)| *after > before),
            "step {step}"
        );
    }
}

#[test]
fn with_cluster_locks_one_of_two_hosts_opens_a_file_that_must_be_new() {
    if !can_mount() {
        return;
    }
    let world = World::start(ClusterSpec::with_nodes(1));
    let mounts = ["a", "b"].map(|name| world.mount(name, &["--locks", "cluster"]));
    for step in 0..5 {
        let name = format!("{step}.lock");
        let opened = race(&mounts, |dir| {
            let file = File::create_new(dir.join(&name));
            assert!(dir.join(&name).exists());
            file
        });
        let errors: Vec<_> = opened
            .iter()
            .filter_map(|file| Some(file.as_ref().err()?.kind()))
            .collect();
        assert_eq!(errors, [ErrorKind::AlreadyExists]);
    }
}
