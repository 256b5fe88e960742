//! Coordinators are cut off, suspended, killed and out of disk space while clients read files and change the mount
//! table. No read fails, and no acknowledged change is lost.

use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use millpond_bench::cluster::{
    Binaries, CoordinatorGroup, CoordinatorPlace, ManagedProcess, MountProcess, fuse_or_skip,
    in_network_namespace, wait_until,
};
use millpond_bench::control::history::{self, HistoryCall, HistoryOp, HistoryOutcome};
use millpond_bench::control::{ControlClients, leader_with_access};
use millpond_net::control::ControlAccess;

use super::support::linearizable;
use super::support::network::Networks;
use super::support::readers::Readers;
use super::support::tree::Tree;

const PATIENCE: Duration = Duration::from_secs(60);
const COORDINATORS: usize = 3;
/// Size of the disk for the log of one coordinator, which the test fills.
const SMALL_DISK: &str = "64m";

/// Returns how long faults are repeated: `MILLPOND_TEST_FAULT_SECONDS`, or zero for one pass.
fn fault_time() -> Duration {
    let text = std::env::var_os("MILLPOND_TEST_FAULT_SECONDS");
    let seconds = text.and_then(|text| text.to_str()?.parse().ok());
    Duration::from_secs(seconds.unwrap_or(0))
}

/// A small file system. Unmounted when dropped.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn new(dir: PathBuf) -> Self {
        std::fs::create_dir_all(&dir).unwrap();
        let size = format!("size={SMALL_DISK},mode=700");
        let mut mount = Command::new("mount");
        let mounted = mount.args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(&dir);
        assert!(mounted.status().unwrap().success());
        Self(dir)
    }

    fn fill(&self) {
        let mut file = std::fs::File::create(self.0.join("fill")).unwrap();
        while file.write_all(&[1; 4096]).is_ok() {}
    }

    fn clear(&self) {
        std::fs::remove_file(self.0.join("fill")).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        drop(Command::new("umount").arg("-l").arg(&self.0).status());
    }
}

/// Coordinators in network namespaces of their own, with cache nodes and a mount on this host that have tokens.
struct World {
    // Order matters: the fields are dropped in this order.
    mount: MountProcess,
    #[expect(dead_code, reason = "the nodes run until this is dropped")]
    nodes: Vec<ManagedProcess>,
    group: CoordinatorGroup,
    disk: SmallDisk,
    networks: Networks,
    access: ControlAccess,
    runtime: tokio::runtime::Runtime,
    _dir: tempfile::TempDir,
}

impl World {
    fn new(networks: Networks, tree: &Tree) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        let binaries = Binaries::build().unwrap();
        let place = |index| CoordinatorPlace {
            listen: "0.0.0.0:7000".to_owned(),
            addr: format!("{}:7000", networks.addr(index)),
            namespace: Some(networks.namespace(index)),
            data_dir: root.join(format!("coordinator-{index}")),
        };
        let disk = SmallDisk::new(root.join("coordinator-0"));
        let places = (0..COORDINATORS).map(place).collect();
        let group = CoordinatorGroup::start(&binaries, root, places).unwrap();
        let addrs = group.addrs().join(",");

        // Processes on a coordinator's own host may create tokens.
        let inside = |args: &[&str]| {
            let mut millpond = binaries.command("millpond");
            millpond.args(args);
            millpond.args(["--coordinator", "127.0.0.1:7000"]);
            let output = in_network_namespace(&networks.namespace(0), &millpond)
                .output()
                .unwrap();
            let error = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.success(), "{args:?}: {error}");
            output.stdout
        };
        let token = |role: &str| {
            let path = root.join(format!("{role}.token"));
            let mut options = std::fs::OpenOptions::new();
            let file = options.write(true).create_new(true).mode(0o600).open(&path);
            let token = inside(&["token", "create", "--role", role]);
            file.unwrap().write_all(&token).unwrap();
            path
        };
        let data = root.join("data");
        tree.write(&data);
        let uri = format!("file://{}", data.display());
        inside(&["mounts", "add", "/data", &uri, "--no-check"]);

        let node_token = token("node");
        let node = |index: usize| {
            let name = format!("node-{index}");
            let mut command = binaries.command("cache-node");
            command
                .args(["--join", &addrs, "--token-file"])
                .arg(&node_token)
                .arg("--data-dir")
                .arg(root.join(&name))
                .args(["--listen", "0.0.0.0:0", "--admin", "none"])
                .args(["--memory", "128MiB", "--disk-capacity", "0"]);
            ManagedProcess::start(&name, command, &root.join(format!("{name}.log")), PATIENCE)
                .unwrap()
        };
        let nodes = (0..2).map(node).collect();
        let client_token = token("client");
        let flags = ["--token-file", client_token.to_str().unwrap()];
        let mount = MountProcess::of_cluster(&binaries, &addrs, root, "mount", &flags).unwrap();
        let access = ControlAccess::from_saved(Some(&token("operator")), None).unwrap();
        Self {
            mount,
            nodes,
            group,
            disk,
            networks,
            access,
            runtime: tokio::runtime::Runtime::new().unwrap(),
            _dir: dir,
        }
    }

    fn leader(&self) -> usize {
        leader_with_access(self.runtime.handle(), &self.group, &self.access).unwrap()
    }
}

/// Checks that a change which is requested now is accepted.
fn takes_changes(clients: &ControlClients, during: &str) {
    let now = Instant::now();
    let taken = wait_until(PATIENCE, || clients.first_change_after(now).is_some());
    assert!(taken.is_ok(), "{during}: no change is taken");
    println!(
        "{during}: changes after {:?}",
        clients.first_change_after(now).unwrap()
    );
}

#[test]
#[ignore = "long"]
fn whatever_happens_to_a_coordinator_nobody_loses_anything() {
    let Some(networks) = Networks::new(COORDINATORS) else {
        return;
    };
    if !fuse_or_skip() {
        return;
    }
    let tree = Tree::uniform(4, 3 << 20);
    let mut world = World::new(networks, &tree);
    let readers = Readers::start(&world.mount.path().join("data"), &tree, 2);
    readers.expect_reads(20, "all is well");
    let addrs = world.group.addrs();
    let runtime = world.runtime.handle().clone();
    let clients = ControlClients::start(&runtime, &addrs, &world.access, 3).unwrap();
    let began = Instant::now();
    loop {
        let leader = world.leader();
        world.networks.cut(leader);
        takes_changes(&clients, "the leader is cut off");
        readers.expect_reads(20, "the leader is cut off");
        world.networks.mend(leader);

        let leader = world.leader();
        world.group.process(leader).unwrap().freeze().unwrap();
        takes_changes(&clients, "the leader is stopped");
        readers.expect_reads(20, "the leader is stopped");
        world.group.process(leader).unwrap().resume().unwrap();

        let leader = world.leader();
        world.group.kill(leader);
        takes_changes(&clients, "the leader is killed");
        readers.expect_reads(20, "the leader is killed");
        world.group.restart(leader).unwrap();

        world.disk.fill();
        takes_changes(&clients, "a disk is full");
        readers.expect_reads(20, "a disk is full");
        world.disk.clear();
        world.group.kill(0);
        world.group.restart(0).unwrap();

        // Files can be read without any coordinator.
        for index in 0..COORDINATORS {
            world.group.process(index).unwrap().freeze().unwrap();
        }
        readers.expect_reads(20, "all are stopped");
        for index in 0..COORDINATORS {
            world.group.process(index).unwrap().resume().unwrap();
        }
        takes_changes(&clients, "all are back");
        if began.elapsed() >= fault_time() {
            break;
        }
    }
    readers.stop();
    let calls = clients.stop();
    let done = calls
        .iter()
        .filter(|call| call.outcome == HistoryOutcome::Ok)
        .count();
    println!("{} calls, {done} of them done", calls.len());
    linearizable::check(&calls).unwrap();
    world.mount.stop().unwrap();
}

#[test]
fn the_test_client_writes_a_history_that_can_be_checked() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("history.jsonl");
    run_bench(&path);
    let mut calls = history::read(&path).unwrap();
    assert!(
        calls
            .iter()
            .any(|call| call.op == HistoryOp::Write && call.outcome == HistoryOutcome::Ok)
    );
    linearizable::check(&calls).unwrap();

    // The checker must detect a read of a value that was overwritten before.
    let call = |op, value: &str, at| HistoryCall {
        client: 0,
        op,
        key: "/late".to_owned(),
        value: Some(value.to_owned()),
        call_ns: at,
        return_ns: at + 1,
        outcome: HistoryOutcome::Ok,
    };
    calls.extend([
        call(HistoryOp::Write, "1", 1),
        call(HistoryOp::Write, "2", 3),
        call(HistoryOp::Read, "1", 5),
    ]);
    assert!(linearizable::check(&calls).unwrap_err().contains("/late"));
}

fn run_bench(history: &Path) {
    let output = Command::new(env!("CARGO_BIN_EXE_millpond-bench"))
        .args(["control", "--quick", "--runs", "2", "--json", "--history"])
        .arg(history)
        .output()
        .unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{error}");
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.contains("failover"), "{printed}");
}
