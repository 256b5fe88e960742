//! Invariant: while one coordinator has half failed, the healthy majority serves the nodes again
//! within a bounded time, and that coordinator neither answers as the leader nor keeps its watchers.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::group::SimulatedGroup;
use super::slow::start;
use super::{in_simulated_time, seeds};
use crate::engine::ClusterOp;
use crate::raft::{Consensus, Unfit};

use HalfFailure::{ClosedPort, HangingDisk, NoCallsOut};

const SECOND: Duration = Duration::from_secs(1);

/// A failure after which a coordinator still runs.
#[derive(Debug, Clone, Copy)]
enum HalfFailure {
    ClosedPort,
    HangingDisk,
    NoCallsOut,
}

#[test]
fn a_healthy_majority_serves_the_nodes_again() {
    for seed in seeds(1) {
        for failure in [ClosedPort, HangingDisk, NoCallsOut] {
            for (hits_leader, members) in [(true, 3), (true, 5), (false, 3), (false, 5)] {
                for delays in [(0, 0), (300, 1000), (140, 450)] {
                    check_case(seed, failure, hits_leader, members, delays);
                }
            }
        }
    }
}

/// Lets one of `members` fail. A round trip takes `trip` milliseconds, and a sync of a disk `sync`.
fn check_case(
    seed: u64,
    failure: HalfFailure,
    hits_leader: bool,
    members: usize,
    (trip, sync): (u64, u64),
) {
    let case = format!(
        "seed {seed}, {failure:?} of one of {members}, leader: {hits_leader}, trip: {trip}"
    );
    in_simulated_time(async {
        let group = start(members, seed, trip, sync).await;
        let first = group.caught_up_leader().await;
        let term = first.term();
        let place = (group.place_of(first.id()) + usize::from(!hits_leader)) % members;
        match failure {
            ClosedPort => group.network.close_port(place),
            HangingDisk => group.set_disk_hangs(place, true),
            NoCallsOut => (0..members).for_each(|other| group.network.wall(place, other)),
        }
        // Only a change shows that a disk hangs.
        let changes = matches!(failure, HangingDisk).then(|| first.propose(ClusterOp::AuditOnly));
        let bound = Duration::from_millis(8000 + 4 * sync + 4 * trip);
        tokio::select! {
            () = async {
                futures::future::OptionFuture::from(changes).await;
                std::future::pending().await
            } => {}
            () = sleep(bound) => {}
        }

        for _ in 0..4 {
            check_served(&group, place, &case).await;
            sleep(2 * SECOND).await;
        }
        let failed = group.network.coordinator_at(place).unwrap();
        let unfit = *failed.unfit().borrow();
        match failure {
            ClosedPort => assert_eq!(unfit, Some(Unfit::ShutOut), "{case}"),
            HangingDisk => assert_eq!(unfit, Some(Unfit::Stuck), "{case}"),
            // It still gets the log, so its view is current.
            NoCallsOut => assert_eq!(unfit, None, "{case}"),
        }
        assert!(unfit.is_none() || failed.hears_other_leader(), "{case}");
        assert!(hits_leader || first.term() == term, "{case}: an election");

        group.heal().await;
        sleep(20 * SECOND).await;
        assert_eq!(*failed.unfit().borrow(), None, "{case}");
        drop((first, failed));
        group.stop().await;
    });
}

/// Checks that only one coordinator answers as the leader, that it is not the one at `failed`, that
/// all would forward a heartbeat to it, and that it commits.
async fn check_served(group: &SimulatedGroup, failed: usize, case: &str) {
    let at = |place| group.network.coordinator_at(place).unwrap();
    let all: Vec<Arc<Consensus>> = (0..group.len()).map(at).collect();
    let leaders: Vec<_> = all.iter().filter(|one| one.is_leader()).collect();
    let [leader] = leaders[..] else {
        panic!("{case}: {leaders:?} answer as the leader");
    };
    assert_ne!(leader.id(), all[failed].id(), "{case}");
    for one in &all {
        assert_eq!(one.leader().map(|(id, _)| id), Some(leader.id()), "{case}");
    }
    leader.propose(ClusterOp::AuditOnly).await.expect(case);
}

#[test]
fn a_leader_that_only_one_follower_cannot_call_stays() {
    in_simulated_time(async {
        let group = start(3, 1, 0, 0).await;
        let leader = group.caught_up_leader().await;
        let term = leader.term();
        let place = group.place_of(leader.id());
        group.network.wall((place + 1) % 3, place);
        // Not even when the other follower is gone: nobody else could lead.
        for crashes in [false, true] {
            if crashes {
                group.crash((place + 2) % 3).await;
            }
            sleep(30 * SECOND).await;
            assert!(leader.is_leader());
            assert_eq!(leader.term(), term);
        }
        drop(leader);
        group.heal().await;
        group.stop().await;
    });
}

#[test]
fn a_single_coordinator_leads_however_long_its_disk_hangs() {
    in_simulated_time(async {
        let group = start(1, 1, 0, 0).await;
        let only = group.caught_up_leader().await;
        group.set_disk_hangs(0, true);
        only.propose(ClusterOp::AuditOnly).await.unwrap_err();
        assert!(only.is_leader());
        assert_eq!(*only.unfit().borrow(), None);
        drop(only);
        group.heal().await;
        group.stop().await;
    });
}

#[test]
fn a_leader_whose_syncs_take_three_seconds_never_stops_answering() {
    in_simulated_time(async {
        let group = start(3, 1, 0, 0).await;
        let leader = group.caught_up_leader().await;
        group.set_sync_time(group.place_of(leader.id()), 3 * SECOND);
        let changes =
            futures::future::join_all((0..3).map(|_| leader.propose(ClusterOp::AuditOnly)));
        let heartbeats = async {
            for _ in 0..150 {
                assert!(leader.is_leader());
                assert_eq!(*leader.unfit().borrow(), None);
                sleep(SECOND / 10).await;
            }
        };
        let (changes, ()) = tokio::join!(changes, heartbeats);
        assert!(changes.iter().all(Result::is_ok));
        drop(leader);
        group.stop().await;
    });
}
