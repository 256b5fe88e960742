//! Real clients and nodes in one thread and in simulated time, under seeded faults.
//!
//! A seed fixes the calls and faults, but not every interleaving. So a failure prints its history.

mod cluster;
mod faults;
mod history;
mod host;
mod network;
mod workload;

use std::ops::Range;
use std::time::Duration;

use millpond_proto::MemberState;
use millpond_proto::lease::{LEASE, PENDING, WRITER_PATIENCE};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{Rng as _, SeedableRng as _};

use crate::FileSystem;
use cluster::{CLIENTS, HostId, SimulatedCluster};
use faults::{Fault, READER};
use workload::keys;

/// Runs the workload through each kind of fault. Returns a report if a promise was broken.
fn run_seed(seed: u64) -> Option<String> {
    let mut cluster = SimulatedCluster::start(seed);
    let mut tasks = Vec::new();
    for (id, program) in CLIENTS.iter().zip(&cluster.programs) {
        let host = &cluster.hosts[id];
        let mut rng = || StdRng::from_rng(&mut cluster.rng);
        tasks.push(host.spawn(program.clone().keep_looking(rng())));
        tasks.push(host.spawn(program.clone().keep_checking_cache()));
        if *id != READER {
            tasks.push(host.spawn(program.clone().keep_changing(rng())));
        }
    }
    let mut faults = Fault::ALL;
    faults.shuffle(&mut cluster.rng);
    for fault in faults {
        let calm_ms = cluster.rng.random_range(2000..4000);
        cluster.run_ms(calm_ms);
        fault.run(&mut cluster);
    }
    cluster.run_ms(2000);
    for task in tasks {
        assert!(!task.is_finished(), "a program has panicked");
        task.abort();
    }
    cluster.run_ms((PENDING + LEASE).as_millis() as u64);
    let mut history = cluster.history.lock();
    if !cluster
        .all_clients(|fs| !fs.hears_changes() || !fs.services.metadata.cache.pending.any(|_| true))
    {
        history.failures.push("a change stays pending".to_owned());
    }
    assert!(
        history.hits > 1000 && history.writes > 30,
        "seed {seed} checks too little"
    );
    let violations = history.violations();
    let events = history
        .events
        .iter()
        .map(|(at, event)| format!("{at:?}: {event}"));
    (!violations.is_empty()).then(|| {
        format!(
            "seed {seed}:\n{}",
            violations
                .into_iter()
                .chain(events)
                .collect::<Vec<_>>()
                .join("\n")
        )
    })
}

fn run_seeds(seeds: Range<u64>) {
    let failed = seeds
        .filter_map(run_seed)
        .inspect(|report| eprintln!("{report}"));
    assert_eq!(failed.count(), 0);
}

#[test]
#[ignore = "long: ten seeds, of which some runs show the open faults of decision 58"]
fn each_answer_was_true_during_its_call() {
    run_seeds(0..10);
}

#[test]
#[ignore = "long: 300 seeds"]
fn each_answer_was_true_during_its_call_with_many_seeds() {
    run_seeds(10..310);
}

/// Returns the time that the first client takes to write a file.
fn time_write(cluster: &mut SimulatedCluster) -> Duration {
    let program = cluster.programs[0].clone();
    cluster.time_call(CLIENTS[0], async move {
        program.write("/data/a/x").await.unwrap()
    })
}

#[test]
fn a_dead_node_costs_a_writer_one_wait() {
    let mut cluster = SimulatedCluster::start(1);
    time_write(&mut cluster);
    cluster.hosts.remove(&2);
    assert!((WRITER_PATIENCE..2 * WRITER_PATIENCE).contains(&time_write(&mut cluster)));
    assert!(time_write(&mut cluster) < LEASE);
    cluster.set_state(2, MemberState::Dead);
    cluster.run_ms(400);
    assert!(time_write(&mut cluster) < LEASE);
}

#[test]
fn a_writer_waits_neither_for_a_draining_node_nor_for_coordinators() {
    let mut cluster = SimulatedCluster::start(2);
    cluster.set_state(2, MemberState::Draining);
    cluster.run_ms(400);
    assert!(time_write(&mut cluster) < LEASE);
    for host in cluster.hosts.values() {
        host.views.is_live.send_replace(false);
    }
    cluster.run_ms(10_000);
    assert!(time_write(&mut cluster) < LEASE);
    assert!(cluster.all_clients(FileSystem::hears_changes));
}

#[test]
fn a_node_that_was_cut_off_forgets_what_no_writer_will_tell_it() {
    for node in 1..=3 {
        let mut cluster = SimulatedCluster::start(3);
        let look_at_all = |cluster: &mut SimulatedCluster| {
            let reader = cluster.programs[2].clone();
            cluster.time_call(READER, async move {
                for key in keys() {
                    reader.look_up(&key).await.unwrap();
                }
            });
        };
        let write_all = |cluster: &mut SimulatedCluster| {
            let writer = cluster.programs[0].clone();
            cluster.time_call(CLIENTS[0], async move {
                for key in keys() {
                    writer.write(&format!("/data/{key}")).await.unwrap();
                }
            });
        };
        write_all(&mut cluster);
        look_at_all(&mut cluster);
        faults::isolate(&cluster, node);
        write_all(&mut cluster);
        faults::repair(&mut cluster);
        cluster.hosts.remove(&CLIENTS[0]);
        cluster.run_ms(5000);
        look_at_all(&mut cluster);
        assert_eq!(cluster.history.lock().violations(), [""; 0]);
    }
}

/// For each node, has the reader cache a file, and lets `fault` strike the node. A writer that hears
/// of that before all others then replaces the file. The reader must not keep the old one.
fn write_right_after(fault: impl Fn(&mut SimulatedCluster, HostId)) {
    let mut cluster = SimulatedCluster::start(4);
    // The reader's lease is from one of them, and stays there until that one is struck.
    for node in 1..=3 {
        time_write(&mut cluster);
        cluster.run_ms(500);
        let reader = cluster.programs[2].clone();
        cluster.time_call(READER, async move { reader.look_up("a/x").await.unwrap() });
        fault(&mut cluster, node);
        let now = cluster.now();
        for (id, host) in &mut cluster.hosts {
            if let Some((at, _)) = &mut host.next_view {
                *at = now + Duration::from_millis(if *id == CLIENTS[0] { 0 } else { 400 });
            }
        }
        cluster.run_ms(10);
        assert!(time_write(&mut cluster) < WRITER_PATIENCE);
        cluster.hosts[&READER].block_on(async { cluster.programs[2].check_cache() });
        cluster.set_state(node, MemberState::Active);
        cluster.run_ms(3000);
    }
    assert_eq!(cluster.history.lock().violations(), [""; 0]);
}

#[test]
fn the_clients_of_a_leaving_node_hear_of_a_change() {
    write_right_after(|cluster, node| cluster.set_state(node, MemberState::Draining));
}

#[test]
fn a_change_outlasts_the_leases_of_a_restarted_node() {
    write_right_after(|cluster, node| {
        cluster.hosts.remove(&node);
        cluster.start_node(node);
    });
}
