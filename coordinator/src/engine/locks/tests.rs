//! Tests of the lock rules: each call gets an exact answer.

use proptest::prelude::*;

use super::*;
use crate::engine::{ClusterCommand, ClusterOp};

const LEASE: u64 = 10_000;

/// Clients with open lock sessions, which send their calls one after the other.
#[derive(Default)]
struct Scene {
    state: ClusterState,
    numbers: BTreeMap<u64, u64>,
}

impl Scene {
    /// Opens a lock session for each id in `sessions`.
    fn new(sessions: &[u64]) -> Self {
        let mut scene = Self::default();
        for session in sessions {
            let open = ClusterOp::OpenLocks {
                session: *session,
                client: format!("client-{session}"),
                lease_ms: LEASE,
            };
            scene.apply(open).unwrap();
        }
        scene
    }

    fn apply(&mut self, op: ClusterOp) -> Result<CommandAnswer, Failure> {
        self.state.apply(&ClusterCommand::new(op)).result
    }

    /// Sends one call as the next request of `session`, and returns its answer.
    fn call(&mut self, session: u64, call: LockCall) -> LockAnswer {
        let number = self.numbers.entry(session).or_default();
        *number += 1;
        let change = ClusterOp::ChangeLocks {
            session,
            number: *number,
            calls: vec![call],
        };
        match self.apply(change) {
            Ok(CommandAnswer::Locks(mut answers)) => answers.remove(0),
            other => panic!("no answers: {other:?}"),
        }
    }

    /// Requests `lock`. With a ticket the request may wait.
    fn take(&mut self, session: u64, lock: &Lock, ticket: Option<u64>) -> LockAnswer {
        let lock = lock.clone();
        self.call(session, LockCall::Take { lock, ticket })
    }

    /// Releases the bytes of `lock`.
    fn release(&mut self, session: u64, lock: &Lock) {
        let release = LockCall::Release {
            path: lock.path.clone(),
            family: lock.family,
            owner: lock.owner,
            range: lock.range,
        };
        assert!(matches!(
            self.call(session, release),
            LockAnswer::Done { .. }
        ));
    }

    /// Reports whether the request with this ticket still waits.
    fn waits(&self, session: u64, ticket: u64) -> bool {
        self.state
            .locks
            .settled_tickets(session, &[ticket])
            .unwrap()
            .is_empty()
    }
}

fn lock(family: LockFamily, path: &str, owner: u64, kind: LockKind, first: u64, last: u64) -> Lock {
    Lock {
        path: path.to_owned(),
        family,
        owner,
        pid: owner as u32,
        kind,
        range: LockRange { first, last },
    }
}

/// Returns an exclusive `fcntl` lock on the first ten bytes of `path`.
fn exclusive(path: &str, owner: u64) -> Lock {
    lock(LockFamily::Fcntl, path, owner, LockKind::Exclusive, 0, 9)
}

/// Reports whether a lock was granted or released at once.
fn is_done(answer: &LockAnswer) -> bool {
    matches!(answer, LockAnswer::Done { .. })
}

#[test]
fn waiting_requests_get_the_lock_in_order_of_arrival() {
    let mut scene = Scene::new(&[1, 2, 3]);
    let wanted = exclusive("/f", 7);
    assert!(is_done(&scene.take(1, &wanted, None)));
    let LockAnswer::Held {
        holder,
        same_client,
    } = scene.take(2, &wanted, None)
    else {
        panic!("the lock was granted twice");
    };
    assert_eq!((holder, same_client), (wanted.clone(), false));
    assert_eq!(scene.take(3, &wanted, Some(1)), LockAnswer::Waits);
    assert_eq!(scene.take(2, &wanted, Some(1)), LockAnswer::Waits);
    scene.release(1, &wanted);
    assert!(!scene.waits(3, 1) && scene.waits(2, 1));
    assert_eq!(
        scene.call(2, LockCall::GiveUp { ticket: 1 }),
        LockAnswer::GivenUp
    );
    assert!(
        is_done(&scene.call(3, LockCall::GiveUp { ticket: 1 })),
        "it was granted before"
    );
    scene.release(3, &wanted);
    assert_eq!(scene.state.locks.list().count(), 0);
    assert!(
        scene.state.locks.fcntl.is_empty(),
        "nothing is kept of files that nobody locks"
    );
}

#[test]
fn locks_of_different_families_or_of_one_owner_do_not_conflict() {
    let mut scene = Scene::new(&[1, 2]);
    let range = exclusive("/f", 1);
    let whole = lock(LockFamily::Flock, "/f", 1, LockKind::Exclusive, 0, 9);
    assert!(is_done(&scene.take(1, &range, None)));
    assert!(is_done(&scene.take(2, &whole, None)));
    assert!(is_done(&scene.take(1, &range, None)));
    let inner = lock(LockFamily::Fcntl, "/f", 1, LockKind::Shared, 3, 5);
    assert!(is_done(&scene.take(1, &inner, None)));
    let list: Vec<_> = scene.state.locks.list().collect();
    assert_eq!(list.len(), 4, "{list:?}");
    let test = LockCall::Test {
        lock: lock(LockFamily::Fcntl, "/f", 1, LockKind::Shared, 3, 5),
    };
    assert!(
        is_done(&scene.call(2, test)),
        "the middle can be shared now"
    );
}

#[test]
fn converting_a_flock_lock_releases_it_first() {
    let mut scene = Scene::new(&[1]);
    let of = |owner, kind| lock(LockFamily::Flock, "/f", owner, kind, 0, 9);
    for owner in [1, 2] {
        assert!(is_done(&scene.take(1, &of(owner, LockKind::Shared), None)));
    }
    let first = scene.take(1, &of(1, LockKind::Exclusive), Some(1));
    assert_eq!(first, LockAnswer::Waits);
    assert!(is_done(&scene.take(
        1,
        &of(2, LockKind::Exclusive),
        Some(2)
    )));
    scene.release(1, &of(2, LockKind::Exclusive));
    assert!(!scene.waits(1, 1));
}

#[test]
fn a_deadlock_is_refused_and_a_chain_of_waiting_owners_is_not() {
    let mut scene = Scene::new(&[1, 2, 3]);
    for session in [1, 2, 3] {
        let own = exclusive(&format!("/{session}"), 0);
        assert!(is_done(&scene.take(session, &own, None)));
    }
    assert_eq!(
        scene.take(1, &exclusive("/2", 0), Some(1)),
        LockAnswer::Waits
    );
    assert_eq!(
        scene.take(2, &exclusive("/3", 0), Some(1)),
        LockAnswer::Waits
    );
    assert_eq!(
        scene.take(3, &exclusive("/1", 0), Some(1)),
        LockAnswer::Deadlock
    );
    scene.release(3, &exclusive("/3", 0));
    assert!(!scene.waits(2, 1) && scene.waits(1, 1));
}

#[test]
fn a_repeated_request_gets_the_stored_answers_and_a_late_one_is_refused() {
    let mut scene = Scene::new(&[1, 2]);
    let take = |lock: &Lock, ticket| LockCall::Take {
        lock: lock.clone(),
        ticket,
    };
    let change = |number, call: LockCall| ClusterOp::ChangeLocks {
        session: 1,
        number,
        calls: vec![call],
    };
    let wanted = exclusive("/f", 1);
    let first = scene.apply(change(1, take(&wanted, None))).unwrap();
    let before = scene.state.clone();
    assert_eq!(scene.apply(change(1, take(&wanted, None))), Ok(first));
    assert_eq!(scene.state, before);
    scene.numbers.insert(1, 1);
    scene.release(1, &wanted);
    let late = scene.apply(change(1, take(&wanted, None)));
    assert_eq!(late, Err(LOCKS_ENDED));
    assert_eq!(scene.state.locks.list().count(), 0);
}

#[test]
fn the_locks_of_a_closed_session_pass_to_waiting_requests() {
    let mut scene = Scene::new(&[1, 2]);
    let wanted = exclusive("/f", 1);
    scene.take(1, &wanted, None);
    scene.take(1, &exclusive("/g", 1), None);
    assert_eq!(scene.take(2, &wanted, Some(1)), LockAnswer::Waits);
    assert_eq!(
        scene.take(1, &exclusive("/f", 5), Some(1)),
        LockAnswer::Waits
    );
    scene.apply(ClusterOp::CloseLocks { session: 1 }).unwrap();
    assert!(!scene.waits(2, 1));
    let list: Vec<_> = scene.state.locks.list().collect();
    assert_eq!(list.len(), 1);
    assert_eq!((list[0].client, list[0].waits), ("client-2", false));
    assert_eq!(scene.state.locks.settled_tickets(1, &[]), Err(LOCKS_ENDED));
    let again = ClusterOp::ChangeLocks {
        session: 1,
        number: 3,
        calls: vec![],
    };
    assert_eq!(scene.apply(again), Err(LOCKS_ENDED));
}

#[test]
fn a_client_learns_that_others_released_locks_before() {
    let mut scene = Scene::new(&[1, 2]);
    let wanted = exclusive("/f", 1);
    let done = |others| LockAnswer::Done { others };
    assert_eq!(scene.take(1, &wanted, None), done(false));
    scene.release(1, &wanted);
    assert_eq!(
        scene.take(1, &wanted, None),
        done(false),
        "only this client released it"
    );
    scene.release(1, &wanted);
    assert_eq!(
        scene.take(2, &exclusive("/g", 1), None),
        done(true),
        "releases of other files count, too"
    );
    assert_eq!(
        scene.take(2, &wanted, None),
        done(false),
        "it was told before"
    );
    scene.release(2, &wanted);
    assert_eq!(scene.take(1, &wanted, None), done(true));
}

#[test]
fn a_client_cannot_exceed_its_limit_of_locks() {
    let mut scene = Scene::new(&[1, 2]);
    let byte = |at| {
        lock(
            LockFamily::Fcntl,
            "/f",
            1,
            LockKind::Exclusive,
            2 * at,
            2 * at,
        )
    };
    for at in 0..MAX_LOCKS_PER_CLIENT as u64 {
        assert!(is_done(&scene.take(1, &byte(at), None)), "{at}");
    }
    let before = scene.state.locks.list().count();
    assert_eq!(before, MAX_LOCKS_PER_CLIENT);
    let more = byte(MAX_LOCKS_PER_CLIENT as u64);
    assert_eq!(scene.take(1, &more, None), LockAnswer::Full);
    assert_eq!(scene.state.locks.list().count(), before);
    assert!(
        is_done(&scene.take(2, &more, None)),
        "another client has a limit of its own"
    );
    let all = lock(LockFamily::Fcntl, "/f", 1, LockKind::Exclusive, 0, 5000);
    assert!(
        is_done(&scene.take(1, &all, None)),
        "one lock replaces many"
    );
    scene.release(1, &byte(0));
}

/// Generates a call of one of three clients.
fn any_call() -> impl Strategy<Value = (u64, LockCall)> {
    let range = (0..8_u64, 0..8_u64).prop_map(|(a, b)| (a.min(b), a.max(b)));
    let wanted = (any::<bool>(), 0..2_u8, 0..2_u64, any::<bool>(), range);
    let wanted = wanted.prop_map(|(flock, path, owner, exclusive, (first, last))| {
        let (family, first, last) = match flock {
            true => (LockFamily::Flock, 0, 7),
            false => (LockFamily::Fcntl, first, last),
        };
        let kind = if exclusive {
            LockKind::Exclusive
        } else {
            LockKind::Shared
        };
        lock(family, &format!("/{path}"), owner, kind, first, last)
    });
    let call = prop_oneof![
        4 => (wanted.clone(), proptest::option::of(0..1000_u64))
            .prop_map(|(lock, ticket)| LockCall::Take { lock, ticket }),
        3 => wanted.prop_map(|lock| LockCall::Release {
            path: lock.path,
            family: lock.family,
            owner: lock.owner,
            range: lock.range,
        }),
        1 => (0..1000_u64).prop_map(|ticket| LockCall::GiveUp { ticket }),
    ];
    (1..4_u64, call)
}

proptest! {
    /// After any sequence of calls: no two owners hold conflicting locks, no request waits for a free lock, the counts
    /// are right, and closing all sessions removes all locks.
    #[test]
    fn lock_rules_hold_after_every_call(calls in prop::collection::vec(any_call(), 0..60)) {
        let mut scene = Scene::new(&[1, 2, 3]);
        for (session, call) in calls {
            scene.call(session, call);
            let locks = &scene.state.locks;
            for tables in [&locks.flock, &locks.fcntl] {
                for table in tables.values() {
                    prop_assert!(!table.locks().is_empty());
                    for held in table.locks() {
                        let mut in_the_way = table.conflicts(held.owner, held.kind, held.range);
                        prop_assert_eq!(in_the_way.next(), None);
                    }
                }
            }
            for waiting in &locks.waiting {
                let mut in_the_way = locks.conflicts(waiting.session, &waiting.lock);
                prop_assert!(in_the_way.next().is_some(), "{:?} waits for a free lock", waiting);
            }
            for (session, known) in locks.sessions() {
                let client = format!("client-{session}");
                let own = locks.list().filter(|listed| listed.client == client);
                prop_assert_eq!(known.lock_count, own.count());
            }
        }
        let json = serde_json::to_string(&scene.state).unwrap();
        let back: ClusterState = serde_json::from_str(&json).unwrap();
        prop_assert_eq!(&back, &scene.state);
        for session in 1..4 {
            scene.apply(ClusterOp::CloseLocks { session }).unwrap();
        }
        prop_assert_eq!(scene.state.locks.list().count(), 0);
    }
}
