//! Reads and writes through mounts and gateways are linearizable, whatever happens to the nodes.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use millpond_bench::cluster::fuse_or_skip;
use millpond_bench::control::history::{HistoryCall, HistoryOp, HistoryOutcome};
use millpond_test_cluster::{ClusterSpec, usual_timeouts, wait_until};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::support::front_ends::{PATIENCE, WayIn, World};
use super::support::linearizable;

/// The counters that the programs of one run share.
struct Run {
    start: Instant,
    /// Number of the last write, from which its length follows.
    writes: AtomicUsize,
    has_ended: AtomicBool,
}

impl Run {
    /// Reads and writes `key` at random until the run ends, and returns the calls.
    fn program(&self, client: u32, way: &WayIn, key: &str) -> Vec<HistoryCall> {
        let (mut calls, mut random) = (Vec::new(), StdRng::seed_from_u64(client.into()));
        let now = || self.start.elapsed().as_nanos() as u64;
        while !self.has_ended.load(Ordering::Relaxed) {
            let call_ns = now();
            let (op, len, outcome) = if random.random_ratio(1, 6) {
                let unique = 8 + self.writes.fetch_add(1, Ordering::Relaxed);
                let len = random.random_ratio(4, 5).then_some(unique);
                let outcome = if way.write(key, len) {
                    HistoryOutcome::Ok
                } else {
                    HistoryOutcome::Unknown
                };
                (HistoryOp::Write, len, outcome)
            } else {
                let len = way.read(key, random.random());
                (
                    HistoryOp::Read,
                    len.flatten(),
                    len.map_or(HistoryOutcome::Fail, |_| HistoryOutcome::Ok),
                )
            };
            let (key, value) = (key.to_owned(), len.map(|len| len.to_string()));
            calls.push(HistoryCall {
                client,
                op,
                key,
                value,
                call_ns,
                return_ns: now(),
                outcome,
            });
        }
        calls
    }

    /// Waits until `count` more writes have begun.
    fn wait_for_writes(&self, count: usize) {
        let goal = self.writes.load(Ordering::Relaxed) + count;
        let written = wait_until(PATIENCE, || self.writes.load(Ordering::Relaxed) >= goal);
        // Otherwise the programs would keep the test from ending.
        self.has_ended.fetch_or(written.is_err(), Ordering::Relaxed);
        written.unwrap();
    }
}

#[test]
#[ignore = "long"]
fn two_mounts_and_two_gateways_are_linearizable_while_nodes_are_paused_and_killed() {
    let _usual = usual_timeouts();
    if !fuse_or_skip() {
        return;
    }
    // Nodes stay in the view, so that nothing but the leases deals with them.
    let death_timeout = "10m".to_owned();
    let mut world = World::start(ClusterSpec {
        death_timeout,
        ..ClusterSpec::with_nodes(2)
    });
    world.s3.put("lake", "d/", "");
    let mounts = [world.mount("a", &[]), world.mount("b", &[])];
    let gateways = [world.gateway("c"), world.gateway("d")];
    let ways = WayIn::all(&mounts, &gateways);
    let run = &Run {
        start: Instant::now(),
        writes: AtomicUsize::new(0),
        has_ended: AtomicBool::new(false),
    };
    let calls: Vec<_> = std::thread::scope(|scope| {
        let pairs = ways
            .iter()
            .flat_map(|way| ["d/f", "d/g"].map(|key| (way, key)));
        let programs: Vec<_> = (0..)
            .zip(pairs)
            .map(|(client, (way, key))| scope.spawn(move || run.program(client, way, key)))
            .collect();
        run.wait_for_writes(60);
        for node in world.cluster.nodes() {
            node.freeze().unwrap();
            std::thread::park_timeout(Duration::from_millis(200));
            node.resume().unwrap();
            run.wait_for_writes(30);
        }
        world.cluster.node(0).freeze().unwrap();
        run.wait_for_writes(40);
        world.cluster.node(0).resume().unwrap();
        run.wait_for_writes(150);
        for node in world.cluster.nodes() {
            node.kill9();
            run.wait_for_writes(40);
        }
        world.cluster.node(1).restart().unwrap();
        run.wait_for_writes(60);
        run.has_ended.store(true, Ordering::Relaxed);
        programs
            .into_iter()
            .flat_map(|program| program.join().unwrap())
            .collect()
    });
    let failed = |op| {
        calls
            .iter()
            .filter(|call| call.op == op && call.outcome != HistoryOutcome::Ok)
            .count()
    };
    // Reads of a version that is replaced meanwhile fail.
    assert!(
        failed(HistoryOp::Read) < calls.len() / 2,
        "of {}",
        calls.len()
    );
    assert!(
        failed(HistoryOp::Write) < calls.len() / 60,
        "of {}",
        calls.len()
    );
    linearizable::check(&calls).unwrap_or_else(|reason| panic!("{reason}"));
}
