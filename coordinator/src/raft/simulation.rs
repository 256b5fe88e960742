//! A simulated group of coordinators in one process and in simulated time, under random faults from a seed: lost, late
//! and reordered messages, partitions in one or both directions, power failures that lose unsynced writes, and disks
//! that hang or are lost.
//!
//! The consensus, its log, the database and the engine are real. Only the disks and the network are simulated.
//!
//! | module | holds |
//! |---|---|
//! | `disk` | a disk that loses unsynced writes in a power failure |
//! | `network` | a network that loses and delays messages |
//! | `group` | coordinators that crash and restart |
//! | `clients` | clients that request changes, and keep the acknowledged ones |
//! | `slow` | progress with slow syncs and distant members |
//! | `half_failed` | invariant: a healthy majority soon serves the nodes again |
//! | `acknowledged` | invariant: no acknowledged change is lost |
//! | `leaders` | invariant: within a term, leadership passes only to higher ids |
//! | `epochs` | invariant: versions and epochs only grow |
//! | `rings` | invariant: all views of one epoch give the same ring |
//! | `drains` | invariant: a drained node hands its blocks to the owners that readers ask |
//! | `write_back` | invariant: bucket and backlog have each acknowledged file once, in order |
//!
//! `MILLPOND_TEST_SEEDS=10000` sets the number of seeds, `MILLPOND_TEST_SEED=17` repeats a single one. The seed decides
//! the faults and their times, but not the order in which threads run, so a failure may need a few runs to appear
//! again.

mod acknowledged;
mod clients;
mod disk;
mod drains;
mod epochs;
mod group;
mod half_failed;
mod leaders;
mod network;
mod rings;
mod slow;
mod write_back;

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::sleep;

use super::{GroupStanding, SNAPSHOT_EVERY};
use crate::engine::{ClusterOp, NewMount};
use group::SimulatedGroup;

/// Number of seeds if `MILLPOND_TEST_SEEDS` is not set.
const SEEDS: u64 = 10;

/// Time in which faults occur, in simulated time.
const FAULTS_LAST: Duration = Duration::from_secs(7);

/// Returns the seeds that the environment variables name, or else the first `count`.
fn seeds(count: u64) -> Vec<u64> {
    let number = |name: &str| std::env::var_os(name)?.to_str()?.parse().ok();
    match number("MILLPOND_TEST_SEED") {
        Some(seed) => vec![seed],
        None => (0..number("MILLPOND_TEST_SEEDS").unwrap_or(count)).collect(),
    }
}

#[test]
fn invariants_hold_under_simulated_faults() {
    let at_once = std::thread::available_parallelism().map_or(2, usize::from);
    for some in seeds(SEEDS).chunks(at_once) {
        std::thread::scope(|scope| {
            for &seed in some {
                // A panic message shows the name of its thread.
                let thread = std::thread::Builder::new().name(format!("MILLPOND_TEST_SEED={seed}"));
                thread.spawn_scoped(scope, move || simulate(seed)).unwrap();
            }
        });
    }
}

/// If a crashed leader that restarts at once led on without an election, it would answer without the last acknowledged
/// changes.
#[test]
fn a_leader_that_restarts_at_once_has_every_acknowledged_change() {
    in_simulated_time(async {
        let group = SimulatedGroup::start(3, 1).await;
        let clients = clients::start(&group, 1, 1);
        for _ in 0..30 {
            sleep(Duration::from_millis(300)).await;
            let leader = group.caught_up_leader().await.id();
            let acknowledged = clients.mounts();
            group.crash(group.place_of(leader)).await;
            group.restart_all().await;
            let view = group.caught_up_leader().await.view().unwrap();
            acknowledged::check_mounts(&acknowledged, &view);
        }
        assert!(!clients.stop().await.mounts.is_empty());
        group.stop().await;
    });
}

#[test]
fn a_group_is_founded_at_once_when_all_coordinators_run() {
    in_simulated_time(async {
        let began = tokio::time::Instant::now();
        let group = SimulatedGroup::start(3, 1).await;
        group.caught_up_leader().await;
        let took = began.elapsed();
        assert!(took < Duration::from_secs(2), "{took:?}");
        group.stop().await;
    });
}

#[test]
fn a_leader_answers_while_the_others_are_slow_and_stops_when_they_are_gone() {
    in_simulated_time(async {
        let group = SimulatedGroup::start(3, 1).await;
        sleep(Duration::from_secs(5)).await;
        let leader = group.caught_up_leader().await;
        // Some answers take longer than a heartbeat.
        group.network.set_faults(0.0, 100);
        for _ in 0..100 {
            leader.catch_up().await.unwrap();
        }

        group.network.cut_off(group.place_of(leader.id()));
        let began = tokio::time::Instant::now();
        let error = leader.catch_up().await.unwrap_err();
        assert!(error.to_string().contains("does not lead"), "{error}");
        assert!(began.elapsed() < Duration::from_secs(7));
        drop(leader);
        group.stop().await;
    });
}

/// Elections would make the leader begin each message again, for ever.
#[test]
fn a_follower_starts_no_election_while_a_long_message_is_on_its_way_to_it() {
    in_simulated_time(async {
        let group = SimulatedGroup::start(3, 1).await;
        sleep(Duration::from_secs(5)).await;
        let leader = group.caught_up_leader().await;
        let [late, other] = [1, 2].map(|step| (group.place_of(leader.id()) + step) % 3);
        group.crash(late).await;
        for _ in 0..2 * SNAPSHOT_EVERY {
            leader.propose(ClusterOp::AuditOnly).await.unwrap();
        }

        // From here on a change needs the follower that must first get a snapshot.
        sleep(Duration::from_secs(10)).await;
        group.network.delay_long_messages(Duration::from_secs(3));
        group.restart(late).await;
        group.crash(other).await;
        leader.propose(ClusterOp::AuditOnly).await.unwrap();
        let long = ClusterOp::AddMount(NewMount {
            path: millpond_proto::MountPath::parse("/long").unwrap(),
            ufs: "x".repeat(100_000),
            options: [].into(),
        });
        leader.propose(long).await.unwrap();
        drop(leader);
        group.restart(other).await;
        group.stop().await;
    });
}

/// A second group would lack the acknowledged changes of the first.
#[test]
fn coordinators_that_lost_their_disks_found_no_group_while_another_is_down() {
    in_simulated_time(async {
        let group = SimulatedGroup::start(3, 1).await;
        group.caught_up_leader().await;
        group.crash(2).await;
        for emptied in [0, 1] {
            group.replace_disk(emptied).await;
            group.restart(emptied).await;
        }
        sleep(Duration::from_secs(60)).await;
        for emptied in [0, 1] {
            let consensus = group.network.coordinator_at(emptied).unwrap();
            let standing = consensus.standing().await.unwrap();
            assert_eq!(standing, GroupStanding::NoGroup);
        }
        group.restart_all().await;
        group.stop().await;
    });
}

/// Runs `work` with a paused clock, which jumps to the next timer whenever nothing else can run.
fn in_simulated_time(work: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();
    runtime.block_on(work);
}

/// Runs one group under the faults of `seed`, and checks all invariants.
fn simulate(seed: u64) {
    in_simulated_time(async {
        let mut rng = StdRng::seed_from_u64(seed);
        let group = SimulatedGroup::start(3, rng.random()).await;
        // Faults before the group is founded could leave the clients no time to request a change.
        group.caught_up_leader().await;
        let clients = clients::start(&group, 3, rng.random());
        let mut writer = write_back::Writer::default();
        let end = tokio::time::Instant::now() + FAULTS_LAST;
        let faults = async {
            while tokio::time::Instant::now() < end {
                sleep(Duration::from_millis(rng.random_range(50..900))).await;
                inject_fault(&group, &mut rng).await;
            }
        };
        tokio::select! {
            () = faults => {}
            () = writer.run(&group) => {}
        }
        group.heal().await;
        // If the faults began early, the group may have been founded only now.
        group.wait_for_bootstrap().await;
        let acknowledged_changes = clients.stop().await;
        writer.check(&group).await;
        let views = group.agree().await;
        acknowledged::check(&acknowledged_changes, &views);
        let history = group.stop().await;
        leaders::check(&history);
        epochs::check(&history);
        rings::check(&history);
        drains::check(&acknowledged_changes, &history);
    });
}

/// Causes one random fault, or ends some.
async fn inject_fault(group: &SimulatedGroup, rng: &mut StdRng) {
    let one = rng.random_range(0..group.len());
    match rng.random_range(0..16) {
        0..3 => group.crash(one).await,
        // A group survives the loss of one disk at a time.
        10 if group.all_vote() => group.replace_disk(one).await,
        10 => {}
        3..6 => group.restart_all().await,
        6 => group.network.cut_off(one),
        7 => group.network.cut(one, (one + 1) % group.len()),
        8 => group
            .network
            .set_faults(rng.random_range(0.0..0.4), rng.random_range(0..300)),
        11 => group.set_sync_time(one, Duration::from_millis(rng.random_range(0..=1000))),
        12 => group
            .network
            .set_round_trip(Duration::from_millis(rng.random_range(0..=300))),
        13 => group.network.close_port(one),
        14 => group.network.wall(one, (one + 1) % group.len()),
        15 => group.set_disk_hangs(one, true),
        _ => group.network.heal(),
    }
}
