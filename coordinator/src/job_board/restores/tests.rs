use millpond_proto::MountId;
use millpond_proto::job::{JobFailure, JobKind, JobProgress, JobSpec};

use super::*;
use crate::engine::jobs::tests::{apply, spec, submit};
use crate::engine::jobs::{JobOp, NewJob};
use crate::job_board::tests::view_of;

/// The bytes of `/data`.
const BYTES: u64 = 1000;

/// A leader with two nodes, and a pinned load of `/data`.
struct Leader {
    restores: Restores,
    table: JobTable,
    view: ClusterView,
    capacity: u64,
    has_token: bool,
    is_moving: bool,
    now: Instant,
    /// The bytes that the first node counts. The second has none.
    present: u64,
}

impl Leader {
    fn after_load(options: &[(&str, &str)]) -> Self {
        let mut view = view_of(2, 0);
        let options = options.iter().map(|(k, v)| ((*k).into(), (*v).into()));
        let mount = Mount {
            id: MountId(1),
            path: MountPath::parse("/data").unwrap(),
            ufs: "memory:///data".to_owned(),
            options: options.collect(),
        };
        view.mounts.add(mount).unwrap();
        let mut leader = Self {
            restores: Restores::default(),
            table: JobTable::default(),
            view,
            capacity: BYTES,
            has_token: true,
            is_moving: false,
            now: Instant::now(),
            present: BYTES,
        };
        let id = leader.order(
            "operator",
            JobSpec {
                pin: true,
                ..load()
            },
        );
        leader.end(id, BYTES, None);
        leader
    }

    fn order(&mut self, by: &str, spec: JobSpec) -> JobId {
        let submit = OrderOp::Submit {
            job: NewJob {
                spec,
                by: by.to_owned(),
                now_ms: 0,
                request_id: 0,
                schedule: None,
            },
            list_within: Vec::new(),
            joins_author: Some(by.to_owned()),
        };
        self.table.apply_order(&submit).unwrap().0.unwrap()
    }

    /// Runs the job `id`, which reads `changed_bytes` from the store.
    fn end(&mut self, id: JobId, changed_bytes: u64, failure: Option<&str>) {
        let assign = JobOp::Assign {
            id,
            node: NodeId(1),
            after: 0,
            progress: JobProgress::default(),
        };
        assert!(apply(&mut self.table, &assign));
        assert_eq!(self.round(), None);
        let listed = OrderOp::Listed {
            id,
            bytes: vec![BYTES],
            is_complete: true,
        };
        self.table.apply_order(&listed).unwrap();
        let failures = Vec::from_iter(failure.map(|reason| JobFailure {
            path: "/data/file".to_owned(),
            reason: reason.to_owned(),
        }));
        let finish = JobOp::Finish {
            id,
            attempt: 1,
            progress: JobProgress {
                changed_bytes,
                failed_paths: failures.len() as u64,
                failures,
                ..JobProgress::default()
            },
            failed_list: None,
            now_ms: 0,
        };
        assert!(apply(&mut self.table, &finish));
    }

    /// Lets a second pass, in which the nodes count. Returns the restore that is queued then.
    fn round(&mut self) -> Option<JobId> {
        self.now += Duration::from_secs(1);
        let loads = self.table.loads.for_nodes();
        for (node, bytes) in [(1, self.present), (2, 0)] {
            let census = Census {
                epoch: self.view.epoch,
                last_stamp: loads.last_stamp,
                bytes: loads.loads.iter().map(|it| (it.stamp, bytes)).collect(),
            };
            self.restores.record(NodeId(node), Some(&census));
        }
        let due = self.restores.plan(&Round {
            table: &self.table,
            view: &self.view,
            gone_snapshots: &[],
            capacity: self.capacity,
            is_moving: self.is_moving,
            may_order: &|_| self.has_token,
            now: self.now,
            now_ms: 0,
        });
        let jobs = due.iter().map(|op| self.table.apply_order(op).unwrap().0);
        jobs.fold(None, Option::or)
    }

    fn restore_within(&mut self, seconds: u64) -> Option<JobId> {
        (0..seconds).find_map(|_| self.round())
    }

    fn shown(&self) -> String {
        self.restores.shown().map(PinnedLoad::describe).collect()
    }
}

fn load() -> JobSpec {
    spec(JobKind::Load, "/data")
}

#[test]
fn a_loss_is_restored_once_the_node_has_stayed_away() {
    let mut leader = Leader::after_load(&[]);
    assert_eq!(leader.restore_within(3600), None);
    leader.view.members[1].state = MemberState::Dead;
    leader.present = 970;
    assert_eq!(leader.restore_within(DEFAULT_WAIT.as_secs()), None);
    assert!(leader.shown().ends_with("waiting for a node that is away"));
    let restore = leader.restore_within(2).unwrap();
    assert_eq!(
        leader.shown(),
        "/data: 97 % of pinned bytes present, restoring"
    );
    leader.end(restore, 30, None);
    leader.present = BYTES;
    assert_eq!(leader.restore_within(3600), None);
    assert!(leader.shown().ends_with("complete"));
}

#[test]
fn the_time_of_a_restore_is_known_while_a_node_is_away() {
    let mut leader = Leader::after_load(&[]);
    leader.view.members[1].state = MemberState::Dead;
    leader.present = 500;
    assert_eq!(leader.restore_within(100), None);
    let load = leader.restores.shown().next().unwrap();
    let seconds = load.restore_in_seconds.unwrap();
    assert_eq!(leader.restore_within(seconds - 1), None);
    assert!(leader.restore_within(2).is_some());
}

/// Cordons the second node of a load of which the nodes have counted `present` bytes.
fn cordoned_at(present: u64) -> Leader {
    let mut leader = Leader::after_load(&[]);
    for bytes in [BYTES, present] {
        leader.present = bytes;
        assert_eq!(leader.round(), None);
    }
    leader.view.members[1].state = MemberState::Draining;
    leader.view.epoch = leader.view.epoch.next();
    leader.present = 500;
    assert_eq!(leader.round(), None);
    leader
}

#[test]
fn a_cordon_is_a_move_until_a_restore_leaves_a_lack() {
    let mut leader = cordoned_at(BYTES);
    let restore = leader.restore_within(20).unwrap();
    assert_eq!(leader.round(), None);
    assert_eq!(leader.shown(), "/data: moving to other nodes");
    leader.end(restore, 0, None);
    assert_eq!(leader.round(), None);
    assert!(leader.shown().ends_with("present, restoring"));
}

#[test]
fn a_long_drain_is_a_move_although_the_last_count_is_late() {
    let mut leader = cordoned_at(BYTES);
    leader.is_moving = true;
    assert_eq!(leader.restore_within(60), None);
    leader.is_moving = false;
    leader.view.members[1].state = MemberState::Left;
    leader.restore_within(2).unwrap();
    assert_eq!(leader.round(), None);
    assert_eq!(leader.shown(), "/data: moving to other nodes");
}

#[test]
fn a_cordon_hides_no_loss() {
    assert!(cordoned_at(900).shown().ends_with("restoring"));
    for (state, first) in [
        (MemberState::Dead, "restoring"),
        (MemberState::Left, "moving to other nodes"),
    ] {
        let mut leader = cordoned_at(BYTES);
        leader.view.members[1].state = state;
        assert_eq!(leader.round(), None);
        assert!(leader.shown().ends_with(first), "{state:?}");
        leader.restore_within(20).unwrap();
        assert_eq!(leader.round(), None);
        assert!(leader.shown().ends_with("restoring"), "{state:?}");
    }
}

#[test]
fn a_load_that_does_not_fit_waits_for_more_room() {
    let mut leader = Leader::after_load(&[]);
    leader.present = 500;
    for _ in 0..2 {
        let restore = leader.restore_within(20).unwrap();
        leader.end(restore, 100, Some(NO_ROOM));
    }
    leader.capacity += 10;
    assert_eq!(leader.restore_within(20 * 3600), None);
    assert!(leader.shown().ends_with("does not fit"));
    leader.capacity *= 2;
    assert!(leader.restore_within(2).is_some());
}

#[test]
fn a_restore_that_keeps_failing_is_repeated_less_and_less() {
    let mut leader = Leader::after_load(&[]);
    leader.present = 500;
    let (end, mut restores) = (leader.now + Duration::from_secs(4 * 3600), 0);
    while leader.now < end {
        if let Some(restore) = leader.round() {
            leader.end(restore, 0, Some("the store is down"));
            restores += 1;
        }
    }
    assert!((5..25).contains(&restores), "{restores}");
    assert_eq!(leader.table.jobs().count(), 2, "only the latest is kept");
}

#[test]
fn nothing_is_restored_against_an_option_or_without_a_token() {
    for (options, has_token, shown) in [
        (&[("cache_restore", "false")][..], true, "restoring is off"),
        (&[("cache_ttl", "1h")], true, ""),
        (&[], false, "its token has ended"),
    ] {
        let mut leader = Leader::after_load(options);
        (leader.present, leader.has_token) = (500, has_token);
        assert_eq!(leader.restore_within(3600), None);
        assert_eq!(leader.shown().rsplit(", ").next(), Some(shown));
    }
}

#[test]
fn a_restore_gives_way_to_the_jobs_of_users() {
    let mut leader = Leader::after_load(&[]);
    leader.present = 500;
    submit(&mut leader.table, spec(JobKind::Free, "/other")).unwrap();
    let nearby = submit(&mut leader.table, spec(JobKind::Load, "/data/part")).unwrap();
    assert_eq!(leader.restore_within(60), None);
    leader.end(nearby, 0, None);
    let restore = leader.restore_within(2).unwrap();
    assert!(needless_restores(&leader.table, &leader.view).is_empty());
    submit(&mut leader.table, spec(JobKind::Unpin, "/data")).unwrap();
    assert_eq!(
        needless_restores(&leader.table, &leader.view)[0].id,
        restore
    );
}

#[test]
fn equal_loads_of_one_author_are_one_job_unless_a_free_lies_between() {
    let mut leader = Leader::after_load(&[]);
    let first = leader.order("team", load());
    assert_eq!(leader.order("team", load()), first);
    assert_ne!(leader.order("other", load()), first);
    let free = JobSpec {
        force: true,
        ..spec(JobKind::Free, "/data")
    };
    submit(&mut leader.table, free).unwrap();
    assert_ne!(leader.order("team", load()), first);
}

#[test]
fn new_files_make_up_for_no_lost_node_but_its_return_does() {
    for returns in [false, true] {
        let mut leader = Leader::after_load(&[]);
        leader.view.members[1].state = MemberState::Dead;
        leader.present = 700;
        assert_eq!(leader.restore_within(60), None);
        leader.present = 1200;
        assert_eq!(leader.restore_within(60), None);
        assert!(leader.shown().starts_with("/data: 70 %"));
        if returns {
            leader.view.members[1].state = MemberState::Active;
        }
        assert_eq!(leader.restore_within(3600).is_none(), returns);
    }
}

#[test]
fn nodes_that_keep_leaving_do_not_put_a_restore_off_for_ever() {
    let mut leader = Leader::after_load(&[]);
    leader.present = 700;
    let restore = (0..40).position(|_| {
        leader.view.members[1].id.0 += 1;
        leader.view.members[1].state = MemberState::Dead;
        leader.restore_within(60).is_some()
    });
    assert_eq!(restore, Some(30));
}

#[test]
fn nobody_waits_for_a_node_that_has_drained() {
    let mut leader = Leader::after_load(&[]);
    leader.view.members[1].state = MemberState::Draining;
    assert_eq!(leader.round(), None);
    leader.view.members[1].state = MemberState::Left;
    leader.present = 700;
    assert!(leader.restore_within(20).is_some());
}

#[test]
fn an_order_outlasts_a_team_and_a_cancelled_job_but_not_its_mount() {
    let mut leader = Leader::after_load(&[]);
    let more = JobSpec {
        pin: true,
        replicas: 2,
        ..load()
    };
    let again = JobSpec {
        replicas: 1,
        ..more.clone()
    };
    let id = leader.order("token 7ea300000001 at 127.0.0.1", again);
    leader.end(id, 0, None);
    let id = leader.order("another operator", more);
    let cancel = JobOp::Cancel {
        id,
        progress: JobProgress::default(),
        now_ms: 0,
    };
    assert!(apply(&mut leader.table, &cancel));
    let (path, order) = leader.table.loads.by_path.first_key_value().unwrap();
    assert_eq!((order.replicas, order.by.as_str()), (1, "operator"));
    let path = path.clone();
    assert!(leader.table.end_loads_in(&path, &leader.view.mounts));
    assert!(leader.table.loads.by_path.is_empty());
}

#[test]
fn a_removed_mount_takes_its_pins_and_loads_along_and_no_others() {
    let mut leader = Leader::after_load(&[]);
    let [data, inner] = ["/data", "/data/inner"].map(|it| MountPath::parse(it).unwrap());
    let mount = Mount {
        id: MountId(2),
        path: inner,
        ..leader.view.mounts.by_id(MountId(1)).unwrap().clone()
    };
    leader.view.mounts.add(mount).unwrap();
    let [own, in_inner, above] = ["/data/a", "/data/inner/a", "/"].map(|path| {
        let pinned = JobSpec {
            pin: true,
            ..spec(JobKind::Load, path)
        };
        leader.order("operator", pinned)
    });
    let (table, mounts) = (&mut leader.table, &leader.view.mounts);
    assert!(table.has_work_in(&data, mounts));
    table.end_work_in(&data, mounts, 0).unwrap();
    assert!(!table.has_work_in(&data, mounts));
    let states = [own, in_inner, above].map(|id| table.job(id).unwrap().state);
    assert_eq!(
        states,
        [JobState::Cancelled, JobState::Queued, JobState::Queued]
    );
    assert!(
        table
            .pins
            .iter()
            .map(MountPath::as_str)
            .eq(["/", "/data/inner/a"])
    );
    assert!(table.loads.by_path.keys().eq(&table.pins));
}

#[test]
fn the_later_order_decides_also_if_it_finishes_first() {
    let mut leader = Leader::after_load(&[]);
    let [earlier, later] = [("earlier", Some(1)), ("later", None)].map(|(by, max_rate)| {
        let spec = JobSpec {
            pin: true,
            max_rate,
            ..load()
        };
        leader.order(by, spec)
    });
    leader.end(later, 0, None);
    leader.end(earlier, 0, None);
    leader.present = 0;
    let restore = leader.restore_within(60).unwrap();
    let restore = leader.table.job(restore).unwrap();
    assert_eq!(
        (&*restore.by, restore.spec.max_rate),
        ("later (restore)", None)
    );
}

#[test]
fn a_cancel_leaves_the_other_paths_of_a_running_job_alone() {
    let mut leader = Leader::after_load(&[]);
    let other = MountPath::parse("/data/other").unwrap();
    let mut both = JobSpec {
        pin: true,
        ..load()
    };
    let one = both.clone();
    both.paths.push(other.clone());
    leader.order("first", both);
    // As after `unpin` and a plain `pin`.
    leader.table.loads.by_path.remove(&other);
    let cancel = JobOp::Cancel {
        id: leader.order("second", one),
        progress: JobProgress::default(),
        now_ms: 0,
    };
    assert!(apply(&mut leader.table, &cancel));
    assert_eq!(leader.table.loads.by_path.len(), 1);
    assert!(leader.table.pins.contains(&other));
}
