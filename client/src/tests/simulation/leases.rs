//! Single cases of the lease protocol, each of which the seeds would meet only now and then.

use std::sync::Arc;
use std::time::Duration;

use millpond_proto::MemberState;
use millpond_proto::lease::{LEASE, QUARANTINE, WRITER_PATIENCE};
use millpond_proto::timeouts::Timeouts;

use super::cluster::{CLIENTS, SimulatedCluster};
use super::faults::{ActiveFault, Fault, READER};
use super::host::HostState;
use super::network::HostId;
use super::workload::KEYS;
use crate::FileSystem;
use crate::metadata::turns::Turn;
use crate::tests::small;

/// Returns the time that the first client takes to write a file.
fn time_write(cluster: &mut SimulatedCluster) -> Duration {
    let program = cluster.programs[0].clone();
    cluster.time_call(
        CLIENTS[0],
        async move { program.write("a/x").await.unwrap() },
    )
}

#[test]
fn a_dead_node_costs_a_writer_one_wait() {
    let mut cluster = SimulatedCluster::start(1);
    time_write(&mut cluster);
    cluster.hosts.remove(&2);
    assert!((WRITER_PATIENCE..2 * WRITER_PATIENCE).contains(&time_write(&mut cluster)));
    assert!(time_write(&mut cluster) < LEASE);
    cluster.set_state(2, MemberState::Dead);
    cluster.spread_view();
    assert!(time_write(&mut cluster) < LEASE);
}

#[test]
fn a_writer_that_has_waited_for_a_frozen_node_does_not_ask_it_for_names() {
    let mut cluster = SimulatedCluster::start(6);
    time_write(&mut cluster);
    let owner = cluster.owner_of_directory("a");
    let _freeze = Fault::FrozenNode.begin_at(&mut cluster, owner);
    let writer = cluster.programs[0].fs.clone();
    let refreshing = async move { writer.refresh("/data/a", true).await.unwrap() };
    assert_eq!(cluster.call(CLIENTS[0], refreshing).silent.len(), 1);
    assert!(time_write(&mut cluster) < LEASE / 2);
}

#[test]
fn a_writer_waits_neither_for_a_draining_node_nor_for_coordinators() {
    let mut cluster = SimulatedCluster::start(2);
    cluster.set_state(2, MemberState::Draining);
    cluster.spread_view();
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
                for key in KEYS {
                    reader.look_up(key).await.unwrap();
                }
            });
        };
        let write_all = |cluster: &mut SimulatedCluster| {
            let writer = cluster.programs[0].clone();
            cluster.time_call(CLIENTS[0], async move {
                for key in KEYS {
                    writer.write(key).await.unwrap();
                }
            });
        };
        write_all(&mut cluster);
        look_at_all(&mut cluster);
        let isolation = Fault::IsolatedNode.begin_at(&mut cluster, node);
        write_all(&mut cluster);
        isolation.end(&mut cluster);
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

/// Returns a cluster whose first client passes over the owner of the directory `a`, and the
/// `fault` that has made that node silent.
fn pass_over_a_node(fault: Fault) -> (SimulatedCluster, ActiveFault) {
    let mut cluster = SimulatedCluster::start(5);
    let owner = cluster.owner_of_directory("a");
    let fault = fault.begin_at(&mut cluster, owner);
    assert!(time_write(&mut cluster) >= WRITER_PATIENCE);
    (cluster, fault)
}

/// Has the reader look `a/x` up.
fn look_up(cluster: &mut SimulatedCluster) {
    let reader = cluster.programs[2].clone();
    cluster.call(READER, async move {
        reader.look_up("a/x").await.unwrap();
    });
}

/// Lets the first client write `a/x`, while the reader keeps looking at it.
fn assert_write_is_seen(mut cluster: SimulatedCluster) {
    let reader = cluster.programs[2].clone();
    cluster.host(READER).spawn(async move {
        loop {
            reader.look_up("a/x").await.unwrap();
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
    time_write(&mut cluster);
    cluster.run_ms(100);
    assert_eq!(cluster.history.lock().violations(), [""; 0]);
}

#[test]
fn a_writer_finds_a_node_that_was_cut_off_within_its_quarantine() {
    // The node returns at each phase of an attempt to connect.
    for silent_ms in (0..1800).step_by(150) {
        let (mut cluster, isolation) = pass_over_a_node(Fault::IsolatedNode);
        cluster.run_ms(silent_ms);
        isolation.end(&mut cluster);
        cluster.run_ms(QUARANTINE.as_millis() as u64 / 2);
        let writer = cluster.programs[0].fs.clone();
        let refreshing = async move { writer.refresh("/data/a/x", false).await.unwrap() };
        assert_eq!(
            cluster.call(CLIENTS[0], refreshing).silent,
            [],
            "{silent_ms}"
        );
    }
}

#[test]
fn a_writer_that_still_waits_for_a_node_finds_it_within_its_quarantine() {
    for cut_off_ms in (0..3000).step_by(300) {
        let mut cluster = SimulatedCluster::start(5);
        let owner = cluster.owner_of_directory("a");
        time_write(&mut cluster);
        let isolation = Fault::IsolatedNode.begin_at(&mut cluster, owner);
        // A look-up has the writer dial the node, and that attempt repeats its packets ever more rarely.
        let fs = cluster.programs[0].fs.clone();
        let looking = async move { fs.look_up("/data/a/y").await };
        cluster.hosts[&CLIENTS[0]].spawn(looking);
        cluster.run_ms(cut_off_ms);
        let fs = cluster.programs[0].fs.clone();
        let changing = async move { fs.refresh("/data/a/x", false).await.unwrap() };
        let changing = cluster.hosts[&CLIENTS[0]].spawn(changing);
        cluster.run_ms(1000);
        isolation.end(&mut cluster);
        let took = cluster.time_call(CLIENTS[0], async { drop(changing.await) });
        assert!(took < QUARANTINE, "{took:?} after {cut_off_ms} ms");
    }
}

#[test]
fn a_writer_that_has_slept_asks_a_silent_node_again_before_it_passes_over_it() {
    let (mut cluster, isolation) = pass_over_a_node(Fault::IsolatedNode);
    cluster.host(CLIENTS[0]).state = HostState::Asleep;
    isolation.end(&mut cluster);
    cluster.run_ms(5000);
    look_up(&mut cluster);
    cluster.host(CLIENTS[0]).state = HostState::Running;
    assert_write_is_seen(cluster);
}

#[test]
fn a_slow_change_becomes_pending_at_a_node_that_returns_meanwhile() {
    let (mut cluster, freeze) = pass_over_a_node(Fault::FrozenNode);
    let writer = Arc::clone(&cluster.programs[0].fs.services.metadata);
    cluster.host(CLIENTS[0]).spawn(async move {
        let changes = [crate::metadata::change_of("/data/a/x")];
        writer
            .change(&changes, Turn::Exclusive, std::future::pending::<()>())
            .await;
    });
    cluster.run_ms(100);
    freeze.end(&mut cluster);
    cluster.run_ms(QUARANTINE.as_millis() as u64 + 500);
    cluster.store.forget_requests();
    look_up(&mut cluster);
    look_up(&mut cluster);
    assert_eq!(cluster.store.requests().len(), 2, "nobody caches the name");
}

#[test]
fn in_a_patient_cluster_no_stall_of_two_seconds_costs_a_request_or_a_lease() {
    let mut cluster = SimulatedCluster::with_timeouts(7, &[], &small(), Timeouts::with_patience(8));
    time_write(&mut cluster);
    cluster.run_ms(500);
    cluster.call(READER, cluster.programs[2].clone().read_all());
    cluster.store.forget_requests();
    for host in [1, 2, 3, READER] {
        cluster.host(host).state = HostState::Frozen;
        let reading = cluster.hosts[&CLIENTS[1]].spawn(cluster.programs[1].clone().read_all());
        cluster.run_ms(2000);
        assert!(cluster.all_clients(FileSystem::hears_changes));
        cluster.host(host).state = HostState::Running;
        cluster.call(CLIENTS[1], reading).unwrap();
        cluster.run_ms(500);
    }
    assert_eq!(cluster.store.requests().len(), 0);
}

#[test]
fn a_writer_outwaits_the_longer_leases_of_a_patient_cluster() {
    for fault in [
        Fault::FrozenNode,
        Fault::SleepingReader,
        Fault::Restart,
        Fault::Death,
    ] {
        let mut cluster =
            SimulatedCluster::with_timeouts(8, &[], &small(), Timeouts::with_patience(4));
        time_write(&mut cluster);
        cluster.run_ms(500);
        look_up(&mut cluster);
        let node = cluster.lease_node(2);
        let _fault = fault.begin_at(&mut cluster, node);
        time_write(&mut cluster);
        cluster.run_ms(10);
        cluster.hosts[&READER].block_on(async { cluster.programs[2].check_cache() });
        assert_eq!(cluster.history.lock().violations(), [""; 0], "{fault:?}");
    }
}
