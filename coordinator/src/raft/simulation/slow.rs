//! Groups with slow disks and distant members must make progress.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use openraft::async_runtime::WatchReceiver as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::group::SimulatedGroup;
use super::{in_simulated_time, seeds};
use crate::engine::ClusterOp;
use crate::raft::timer::RaftTimer;

const SECOND: Duration = Duration::from_secs(1);

/// Starts a group with these times of a round trip and of a sync, in milliseconds.
pub(super) async fn start(members: usize, seed: u64, trip: u64, sync: u64) -> SimulatedGroup {
    let group = SimulatedGroup::start(members, seed).await;
    group.network.set_round_trip(Duration::from_millis(trip));
    (0..members).for_each(|place| group.set_sync_time(place, Duration::from_millis(sync)));
    sleep(20 * SECOND).await;
    group
}

/// Returns each seed with each size of a group, and with each pair of delays that [`start`] takes.
fn cases() -> impl Iterator<Item = (u64, usize, (u64, u64))> {
    let delays = [(300, 1000), (0, 1000), (300, 0), (140, 450), (0, 0)];
    let groups = seeds(1).into_iter().flat_map(|seed| [(seed, 3), (seed, 5)]);
    let cases = groups.flat_map(move |(seed, members)| delays.map(|it| (seed, members, it)));
    cases.inspect(|case| println!("seed, members and delays: {case:?}"))
}

#[test]
fn a_slow_group_keeps_its_leader_and_replaces_it_within_the_lease_of_locks() {
    for (seed, members, (trip, sync)) in cases() {
        in_simulated_time(async {
            let group = start(members, seed, trip, sync).await;
            let leader = group.caught_up_leader().await;
            let term = leader.term();
            for _ in 0..3 {
                leader.propose(ClusterOp::AuditOnly).await.unwrap();
                assert!(leader.is_leader(), "seed {seed}");
            }
            assert_eq!(leader.term(), term, "seed {seed}");

            // All followers get the whole log.
            sleep(3 * SECOND).await;
            let lost = Instant::now();
            group.crash(group.place_of(leader.id())).await;
            drop(leader);
            let next = group.caught_up_leader().await;
            let took = lost.elapsed();
            let limit = Duration::from_millis(2600 + 4 * sync + 4 * trip);
            assert!(took < limit, "seed {seed}: {took:?}");
            next.propose(ClusterOp::AuditOnly).await.unwrap();
            drop(next);
            group.restart_all().await;
            group.stop().await;
        });
    }
}

#[test]
fn a_queue_of_changes_does_not_hold_up_the_renewal_of_locks() {
    in_simulated_time(async {
        let group = start(3, 1, 300, 1000).await;
        let leader = group.caught_up_leader().await;
        let changes = join_all((0..6).map(|_| leader.propose(ClusterOp::AuditOnly)));
        let renewals = async {
            for _ in 0..4 {
                let asked = Instant::now();
                leader.catch_up().await.unwrap();
                assert!(asked.elapsed() < 4 * SECOND && leader.is_leader());
            }
        };
        let (changes, ()) = tokio::join!(changes, renewals);
        assert!(changes.iter().all(Result::is_ok));
        drop(leader);
        group.stop().await;
    });
}

#[test]
fn a_leader_outlasts_a_slow_sync_but_not_a_disk_that_hangs() {
    in_simulated_time(async {
        let group = start(3, 1, 0, 0).await;
        let leader = group.caught_up_leader().await;
        let place = group.place_of(leader.id());
        let follower = group.network.coordinator_at((place + 1) % 3).unwrap();
        for (sync, stays) in [(3 * SECOND, true), (20 * SECOND, false)] {
            group.set_sync_time(place, sync);
            assert_eq!(leader.propose(ClusterOp::AuditOnly).await.is_ok(), stays);
            assert_eq!(follower.leader().unwrap().0 == leader.id(), stays);
        }
        drop((leader, follower));
        group.stop().await;
    });
}

#[test]
fn a_follower_with_a_slow_disk_deposes_nobody() {
    in_simulated_time(async {
        let group = start(3, 1, 0, 0).await;
        let leader = group.caught_up_leader().await;
        let term = leader.term();
        group.set_sync_time((group.place_of(leader.id()) + 1) % 3, 5 * SECOND);
        leader.propose(ClusterOp::AuditOnly).await.unwrap();
        sleep(20 * SECOND).await;
        assert_eq!(leader.term(), term);
        drop(leader);
        group.stop().await;
    });
}

#[test]
fn a_candidate_with_an_old_log_and_a_high_term_does_not_prevent_an_election() {
    in_simulated_time(async {
        let group = start(3, 1, 0, 0).await;
        let leader = group.caught_up_leader().await;
        let place = group.place_of(leader.id());
        group.network.cut_off((place + 1) % 3);
        leader.propose(ClusterOp::AuditOnly).await.unwrap();
        drop(leader);
        sleep(20 * SECOND).await;
        group.crash(place).await;
        group.network.heal();
        let lost = Instant::now();
        group.caught_up_leader().await;
        assert!(lost.elapsed() < 8 * SECOND, "{:?}", lost.elapsed());
        group.restart_all().await;
        group.stop().await;
    });
}

#[test]
fn a_candidate_that_wins_just_as_its_time_is_up_asks_for_no_further_term() {
    in_simulated_time(async {
        let group = start(2, 1, 0, 0).await;
        let winner = group.caught_up_leader().await;
        let vote = winner.raft.metrics().borrow_watched().vote;
        let late_timer = RaftTimer {
            id: winner.id(),
            raft: winner.raft.clone(),
            contact: Arc::clone(&winner.contact),
            transport: Arc::new(group.end(group.place_of(winner.id()))),
            votes: watch::channel(vote).1,
            election_timeout: SECOND,
            is_muted: Arc::default(),
        };
        let standing = async {
            // As after an election, the follower refuses no candidate, and does not stand yet.
            sleep(winner.timeouts.raft_answer() + SECOND / 100).await;
            let _campaign = late_timer.stand().await.unwrap();
            sleep(SECOND / 100).await;
        };
        // The follower's time begins here.
        winner.catch_up().await.unwrap();
        winner.pause_heartbeats_during(standing).await;
        winner.propose(ClusterOp::AuditOnly).await.unwrap();
        assert_eq!(winner.term(), vote.leader_id.term);
        drop((winner, late_timer));
        group.stop().await;
    });
}

#[test]
fn a_busy_and_slow_group_hands_its_lead_to_any_member_within_the_lease_of_locks() {
    let with_follower = |case| [(case, 1), (case, 2)];
    for ((seed, members, (trip, sync)), follower) in cases().flat_map(with_follower) {
        in_simulated_time(async {
            let group = start(members, seed, trip, sync).await;
            let leader = group.caught_up_leader().await;
            let place = (group.place_of(leader.id()) + follower) % group.len();
            let next = group.network.coordinator_at(place).unwrap();
            let election = async {
                let began = Instant::now();
                next.stand_for_election().await.unwrap();
                next.catch_up().await.unwrap();
                began.elapsed()
            };
            let change = || leader.propose(ClusterOp::AuditOnly);
            let (_, took, _) =
                tokio::join!(change(), leader.give_way_to(next.id(), election), change());
            let took = took.unwrap();
            assert!(took < 8 * SECOND, "seed {seed}: {took:?}");
            sleep(10 * SECOND).await;
            assert!(next.is_leader(), "seed {seed}");
            drop((leader, next));
            group.stop().await;
        });
    }
}

#[test]
fn each_change_of_a_long_queue_is_made_or_refused_and_none_stays_in_doubt() {
    in_simulated_time(async {
        let group = start(3, 1, 300, 1000).await;
        let leader = group.caught_up_leader().await;
        let before = leader.last_applied_index();
        let changes = join_all((0..20).map(|_| leader.propose(ClusterOp::AuditOnly))).await;
        sleep(20 * SECOND).await;
        let made = changes.iter().flatten().count() as u64;
        assert!(made >= 8, "{made}");
        assert_eq!(leader.last_applied_index() - before, made);
        drop(leader);
        group.stop().await;
    });
}
