//! Hosts join, drain, return and vanish at random, while two teams load, pin and free. One of
//! them also has a second mount and snapshots of its files, and changes them. The programs are the
//! real ones, and the judge reads the nodes' disks and the store's requests.
//!
//! A seed fixes the steps, but not their timing. So a failure prints its steps.

mod data;
mod judge;

use std::collections::BTreeSet;
use std::fs;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use millpond_test_cluster::sleep_until;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use rand::{RngExt as _, SeedableRng as _};

use self::data::{FILES_PER_SET, MIRROR, SETS, SNAPSHOTS};
use self::judge::{Disk, Judge, QUOTA};
use super::support::cluster::Cluster;
use super::support::lake::Lake;
use super::support::mount_fixture::wait_for;

const MAX_NODES: usize = 5;

/// The trial of a store would read a file that the nodes may have.
const NO_TRIAL: &str = "--no-check";

/// Time in which the cluster has to come to rest. It spans several pauses between restores.
const PATIENCE: Duration = Duration::from_secs(180);

/// Number of seeds that run side by side. Much of their time is spent waiting, but debug programs fill two cores.
const AT_A_TIME: u64 = 6;

/// A cluster, and what has been done to it.
struct Fleet {
    lake: Lake,
    judge: Judge,
    rng: StdRng,
    /// The names of the nodes that run.
    nodes: BTreeSet<String>,
    started: usize,
    steps: Vec<String>,
}

impl Fleet {
    fn start(seed: u64) -> Self {
        let flags = [
            "--block-size=64KiB",
            "--heartbeat-interval=300ms",
            "--death-timeout=750ms",
            "--forget-nodes-after=5s",
        ];
        let lake = Lake::in_cluster(Cluster::with_flags(1, 20, &flags), 0, &[]);
        lake.store.backend().keep_versions("lake").unwrap();
        let judge = Judge::fill(&lake.store);
        let quota = format!("--option=cache_quota={QUOTA}");
        let profile = ["default", "dataset"][seed as usize % 2];
        let profile = format!("--option=cache_profile={profile}");
        for (team, option) in [("a", &profile), ("b", &quota)] {
            let (path, uri) = (format!("/{team}"), format!("s3://lake/{team}"));
            let store = lake.store_flags();
            let mut add = vec!["mounts", "add", &path, &uri, option];
            add.extend(store.iter().map(String::as_str));
            lake.run(&add);
            let token = lake.run(&["token", "create", "--role=team", "--mount", &path]);
            fs::write(lake.path(team), token).unwrap();
        }
        let fleet = Self {
            lake,
            judge,
            rng: StdRng::seed_from_u64(seed),
            nodes: BTreeSet::new(),
            started: 0,
            steps: Vec::new(),
        };
        fleet.on_store(&["mounts", "add", MIRROR, "s3://lake/a", NO_TRIAL]);
        fleet
    }

    fn step(&mut self) {
        let node = self.nodes.iter().choose(&mut self.rng).unwrap().clone();
        let set = &self.choose_path();
        let has_other_node = self.nodes.len() > 1;
        match self.rng.random_range(0..22) {
            0..=2 if self.nodes.len() < MAX_NODES => self.join(),
            3 | 4 if has_other_node => {
                self.drain(&node);
                self.remove(&node);
            }
            5 | 6 if has_other_node => {
                self.drain(&node);
                self.stay(&node);
            }
            7 | 8 if has_other_node => {
                self.remove(&node);
                self.judge.allow_lost(&self.lake.store, &self.disks());
            }
            9 => {
                self.steps.push(format!("{node} reboots"));
                self.lake.kill_node(&node);
                // It may have had blocks only in its memory.
                self.judge.allow_lost(&self.lake.store, &self.disks());
                self.lake.node(&node, 0);
            }
            10 => {
                self.order(set, &["pin"]);
                self.judge.pin(set);
            }
            11 => {
                let set = self.whole_pin(set);
                self.order(set, &["unpin"]);
                self.judge.unpin(set);
            }
            12 => {
                let set = self.whole_pin(set);
                self.order(set, &["free", "--force"]);
                self.judge.unpin(set);
                self.judge.allow_lost(&self.lake.store, &self.disks());
            }
            13 => self.order(set, &["load", "--wait"]),
            14 | 15 => self.change_files(),
            16 | 17 => drop(self.renew_snapshot()),
            18 => {
                if let Some(path) = self.judge.data.snapshots().choose(&mut self.rng) {
                    self.retire(path);
                }
            }
            _ => self.load_and_pin(set),
        }
    }

    /// Returns a directory of a team, or one that shows the same files as `/a`, or all of those.
    fn choose_path(&mut self) -> String {
        let set = *SETS.choose(&mut self.rng).unwrap();
        let Some(dir) = set.strip_prefix("/a") else {
            return set.to_owned();
        };
        let mounts = ["/a", MIRROR]
            .into_iter()
            .chain(self.judge.data.snapshots());
        let mount = mounts.choose(&mut self.rng).unwrap();
        [mount, if self.rng.random_bool(0.3) { "" } else { dir }].concat()
    }

    /// Returns the mount of `path` if that is pinned, since a pin ends only as a whole.
    fn whole_pin<'a>(&self, path: &'a str) -> &'a str {
        match self.judge.is_pinned(&path[..2]) {
            true => &path[..2],
            false => path,
        }
    }

    /// Replaces some files of one directory through the cluster.
    fn change_files(&mut self) {
        let dir = self.rng.random_range(0..3);
        let mount = ["/a", MIRROR].choose(&mut self.rng).unwrap();
        let count = self.rng.random_range(1..=FILES_PER_SET);
        self.steps
            .push(format!("{count} files of {mount}/{dir} change"));
        let local = tempfile::tempdir().unwrap();
        fs::create_dir(local.path().join(dir.to_string())).unwrap();
        for number in 0..count {
            let name = format!("{dir}/{number:02}");
            fs::write(
                local.path().join(&name),
                self.judge.change(&format!("/a/{name}")),
            )
            .unwrap();
        }
        let source = format!("file://{}/{dir}", local.path().display());
        self.lake.run(&["fs", "cp", "-r", &source, mount]);
    }

    /// Mounts a snapshot of the present files, in place of another if need be. Returns its path.
    fn renew_snapshot(&mut self) -> &'static str {
        let mounted = Vec::from_iter(self.judge.data.snapshots());
        let free = SNAPSHOTS.into_iter().find(|it| !mounted.contains(it));
        let path = free.unwrap_or_else(|| mounted.choose(&mut self.rng).unwrap());
        if free.is_none() {
            self.retire(path);
        }
        let name = format!("v{}", self.steps.len());
        self.steps
            .push(format!("{path} shows the new snapshot {name}"));
        // Among the files, its object would be a part of their loads.
        let place = "--option=snapshots=s3://lake/snapshots";
        self.on_store(&["snapshot", "create", "s3://lake/a", &name, place]);
        let option = format!("--option=snapshot={name}");
        self.on_store(&[
            "mounts",
            "add",
            path,
            "s3://lake/a",
            &option,
            place,
            NO_TRIAL,
        ]);
        self.judge.data.add_snapshot(path);
        path
    }

    fn retire(&mut self, snapshot: &str) {
        self.steps.push(format!("mounts rm {snapshot}"));
        self.lake.run(&["mounts", "rm", snapshot]);
        self.judge.unpin(snapshot);
        self.judge.data.remove_snapshot(snapshot);
    }

    /// Goes to the next version of `/a`, and retires the others. A cluster at rest loses nothing by
    /// that, so it needs no restore.
    fn go_to_next_version(&mut self) {
        let before = self.restores();
        let next = self.renew_snapshot();
        self.load_and_pin(next);
        for earlier in Vec::from_iter(self.judge.data.snapshots().filter(|it| *it != next)) {
            self.retire(earlier);
        }
        self.come_to_rest();
        let after = self.restores();
        assert!(
            after.is_subset(&before),
            "restores without a loss: {after:?} after {before:?}"
        );
    }

    /// Returns the numbers of the restores of paths without a quota.
    fn restores(&self) -> BTreeSet<u64> {
        let jobs = self.lake.json(&["job", "ls"]);
        let restores = jobs.as_array().unwrap().iter().filter(|job| {
            job["by"].as_str().unwrap().ends_with("(restore)")
                && !job["spec"]["paths"][0].as_str().unwrap().starts_with("/b")
        });
        restores.map(|job| job["id"].as_u64().unwrap()).collect()
    }

    /// Runs a command that needs the options of the store.
    fn on_store(&self, args: &[&str]) {
        let flags = self.lake.store_flags();
        let flags = Vec::from_iter(flags.iter().map(String::as_str));
        self.lake.run(&[args, &flags].concat());
    }

    fn load_and_pin(&mut self, set: &str) {
        let replicas = [1, 1, 2, 2, 3].choose(&mut self.rng).unwrap();
        let replicas = self.nodes.len().min(*replicas);
        let flag = format!("--replicas={replicas}");
        self.order(set, &["load", "--pin", "--wait", &flag]);
        self.judge.load_and_pin(set, replicas);
    }

    /// Runs a job on `set` as its team, or else as an operator. It may fail, for lack of room or of a node.
    fn order(&mut self, set: &str, job: &[&str]) {
        let token = format!("--token-file={}", self.lake.path(&set[1..2]).display());
        let mut args = [job, &[set]].concat();
        args.extend(matches!(&set[..2], "/a" | "/b").then_some(&*token));
        let ended = self.lake.json(&args);
        let failure = &ended["progress"]["failures"][0]["reason"];
        (self.steps).push(format!(
            "{} {set}: {}, {failure}",
            job.join(" "),
            ended["state"]
        ));
    }

    fn join(&mut self) {
        self.started += 1;
        let node = format!("node-{}", self.started);
        self.steps.push(format!("{node} joins"));
        self.lake.node(&node, 0);
        self.nodes.insert(node);
    }

    /// Tells `node` that its host is about to go, and waits until the others have all its blocks.
    fn drain(&mut self, node: &str) {
        self.steps.push(format!("{node} drains"));
        let log = self.lake.path(&format!("{node}.log"));
        let before = fs::read(&log).unwrap().len();
        fs::write(self.lake.path(node).join("draining"), "").unwrap();
        wait_for("the end of the drain", || {
            let log = fs::read(&log).unwrap();
            String::from_utf8_lossy(&log[before..]).contains("all blocks are handed over")
        });
    }

    /// Ends the drain of `node`, whose host stays after all.
    fn stay(&mut self, node: &str) {
        self.steps.push(format!("{node} stays after all"));
        fs::remove_file(self.lake.path(node).join("draining")).unwrap();
        wait_for("the return", || self.state_of(node) == "active");
    }

    fn remove(&mut self, node: &str) {
        self.steps.push(format!("{node} vanishes"));
        self.lake.kill_node(node);
        self.nodes.remove(node);
    }

    fn state_of(&self, node: &str) -> serde_json::Value {
        let mut nodes = self.lake.json(&["node", "ls"]);
        let mut nodes = nodes.as_array_mut().unwrap().iter_mut();
        nodes.find(|it| it["node"] == node).unwrap()["state"].take()
    }

    fn disks(&self) -> Vec<Disk> {
        let disks = self.nodes.iter().map(|it| Disk::read(&self.lake.path(it)));
        disks.collect()
    }

    /// Waits until the judge has no complaint.
    fn come_to_rest(&mut self) {
        self.steps.push("rest".to_owned());
        let began = Instant::now();
        while let Err(complaint) = self
            .judge
            .at_rest(&self.lake.json(&["status"]), &self.disks())
        {
            assert!(began.elapsed() < PATIENCE, "{complaint}");
            sleep_until(Instant::now() + Duration::from_secs(1));
        }
        eprintln!(
            "{:?}: at rest after {:.0?}",
            std::thread::current().name(),
            began.elapsed()
        );
        self.judge.check_requests(&self.lake.store);
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let jobs = self.lake.command(&["job", "ls"]).stdout;
            let (steps, jobs) = (self.steps.join("\n"), String::from_utf8_lossy(&jobs));
            eprintln!("{:?}:\n{steps}\n{jobs}", std::thread::current().name());
        }
    }
}

fn run(seed: u64) {
    let mut fleet = Fleet::start(seed);
    for _ in 0..fleet.rng.random_range(1..=4) {
        fleet.join();
    }
    for team in SETS.chunks(SETS.len() / 2) {
        fleet.load_and_pin(team[0]);
    }
    if fleet.rng.random_bool(0.5) {
        let snapshot = fleet.renew_snapshot();
        fleet.load_and_pin(snapshot);
    }
    for step in 0..14 {
        fleet.step();
        if step == 6 && fleet.rng.random_bool(0.3) {
            fleet.come_to_rest();
        }
    }
    fleet.come_to_rest();
    if fleet.rng.random_bool(0.5) {
        // No other event may have to reveal this lack.
        fleet.change_files();
        fleet.come_to_rest();
    }
    fleet.go_to_next_version();
}

#[test]
fn a_spare_copy_is_pinned_when_its_owner_vanishes() {
    let mut fleet = Fleet::start(0);
    fleet.join();
    fleet.join();
    fleet.order("/a", &["load", "--wait"]);
    fleet.order("/a", &["pin"]);
    fleet.judge.pin("/a");
    fleet.drain("node-1");
    fleet.stay("node-1");
    let other = fleet.lake.path("node-2");
    wait_for("a spare copy", || Disk::read(&other).has_unpinned());
    fleet.remove("node-1");
    fleet.come_to_rest();
}

/// `MILLPOND_TEST_SEED` is the first seed, and `MILLPOND_TEST_SEEDS` their number.
#[test]
fn pinned_loads_stand_while_hosts_come_and_go() {
    let number = |name| Some(std::env::var_os(name)?.to_str()?.parse::<u64>().unwrap());
    let first = number("MILLPOND_TEST_SEED").unwrap_or(0);
    let seeds = Mutex::new(first..first + number("MILLPOND_TEST_SEEDS").unwrap_or(1));
    let next_seed = || seeds.lock().unwrap().next();
    let fails = |seed: &u64| {
        let (thread, seed) = (std::thread::Builder::new(), *seed);
        let thread = thread.name(format!("MILLPOND_TEST_SEED={seed}"));
        thread.spawn(move || run(seed)).unwrap().join().is_err()
    };
    let failed: Vec<u64> = std::thread::scope(|scope| {
        let lane = || Vec::from_iter(std::iter::from_fn(next_seed).filter(fails));
        let lanes = Vec::from_iter((0..AT_A_TIME).map(|_| scope.spawn(lane)));
        let failed = lanes.into_iter().flat_map(|lane| lane.join().unwrap());
        failed.collect()
    });
    assert!(failed.is_empty(), "these seeds have failed: {failed:?}");
}
