//! File locks that hold on all mounts of a cluster, tested with real coordinators, two mounts and locking programs.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use millpond_s3_fixture::{Need, lacks};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use super::released::check_cluster;
use super::support::cluster::Cluster;
use super::support::locker;
use super::support::mount_fixture::{MILLPOND, wait_for};

/// Runs the locking program if this process was started as one. Otherwise does nothing.
#[test]
fn locker() {
    locker::serve();
}

/// The answer to a request for a lock that another program has: EAGAIN.
const WOULD_BLOCK: &str = "11";

#[test]
fn locks_hold_on_all_mounts_and_end_with_their_owners() {
    let _usual = millpond_test_cluster::usual_timeouts();
    let Some(cluster) = Cluster::with_mounts(1, 10) else {
        return;
    };
    let (mut a, mut b) = (cluster.locker("one", "f"), cluster.locker("two", "f"));

    // Locks of byte ranges exclude each other where they overlap.
    assert_eq!(a.ask("range exclusive 0 10"), "ok");
    assert_eq!(b.ask("range exclusive 10 10"), "ok");
    assert_eq!(b.ask("range try 9 1"), WOULD_BLOCK);
    // flock and fcntl locks do not exclude each other.
    assert_eq!(b.ask("flock try"), "ok");
    assert_eq!(a.ask("flock try"), WOULD_BLOCK);
    assert_eq!(a.ask("range try 0 0"), WOULD_BLOCK);
    let locks = cluster.locks();
    assert_eq!(locks.len(), 3, "{locks:?}");
    assert!(
        locks.iter().all(|lock| lock["path"] == "/data/f"),
        "{locks:?}"
    );

    // A waiting request is granted when the lock is released.
    b.tell("range exclusive 0 10");
    let wait_for_waiters = |count: usize| {
        let waits = |lock: &Value| lock["waits"] == true;
        wait_for(&format!("{count} waiting requests"), || {
            cluster.locks().into_iter().filter(waits).count() == count
        });
    };
    wait_for_waiters(1);
    assert!(b.is_busy());
    assert_eq!(a.ask("range unlock 0 10"), "ok");
    assert_eq!(b.answer(), "ok");

    // A waiting process can be killed, and the locks of a killed process are released.
    let mut c = cluster.locker("one", "f");
    c.tell("flock exclusive");
    assert!(c.is_busy());
    let began = Instant::now();
    c.kill();
    assert!(began.elapsed() < Duration::from_secs(10), "it waited on");
    a.tell("flock exclusive");
    assert!(a.is_busy());
    b.kill();
    assert_eq!(a.answer(), "ok");
    assert_eq!(a.ask("range try 0 0"), "ok");

    // A deadlock is refused.
    let (mut d, mut e) = (cluster.locker("one", "g"), cluster.locker("two", "g"));
    assert_eq!(
        (d.ask("range try 0 1"), e.ask("range try 1 1")),
        ("ok".into(), "ok".into())
    );
    wait_for_waiters(0);
    d.tell("range exclusive 1 1");
    wait_for_waiters(1);
    assert!(d.is_busy());
    assert_eq!(e.ask("range exclusive 0 1"), libc::EDEADLK.to_string());
    drop(e);
    assert_eq!(d.answer(), "ok");

    // A stopped mount cannot release its locks, so they end with its lease. When it continues, it knows that they are
    // lost.
    let mut f = cluster.locker("two", "f");
    f.tell("flock exclusive");
    assert!(f.is_busy());
    let began = Instant::now();
    let stopped = Pid::from_raw(cluster.process("one").pid() as i32);
    kill(stopped, Signal::SIGSTOP).unwrap();
    assert_eq!(f.answer(), "ok");
    assert!(began.elapsed() < 3 * cluster.lease, "{:?}", began.elapsed());
    kill(stopped, Signal::SIGCONT).unwrap();
    assert_eq!(a.ask("write"), libc::EIO.to_string());
    assert_eq!(a.ask("flock try"), libc::EIO.to_string());
}

/// Tests a mount without CAP_SYS_PTRACE, which cannot see whether a program calls `flock` or `fcntl`.
#[test]
fn a_lock_whose_kind_cannot_be_seen_excludes_both_kinds_on_all_mounts() {
    let Some(mut cluster) = Cluster::with_mounts(1, 10) else {
        return;
    };
    if lacks(&[Need::Admin, Need::Tool("setpriv")]) {
        return;
    }
    cluster.mount_without_ptrace("two");
    let (mut seen, mut unseen) = (cluster.locker("one", "f"), cluster.locker("two", "f"));
    let ok = "ok";
    assert_eq!(seen.ask("flock exclusive"), ok);
    assert_eq!(unseen.ask("flock try"), WOULD_BLOCK);
    assert_eq!(unseen.ask("range try 0 0"), WOULD_BLOCK);
    assert_eq!(
        seen.ask("range try 0 0"),
        ok,
        "what failed has left no lock"
    );
    assert_eq!(seen.ask("flock unlock"), ok);
    assert_eq!(seen.ask("range unlock 0 0"), ok);

    assert_eq!(unseen.ask("flock shared"), ok);
    assert_eq!(seen.ask("flock shared"), ok);
    // A failed request for an exclusive lock leaves the shared lock in place.
    assert_eq!(unseen.ask("flock try"), WOULD_BLOCK);
    assert_eq!(seen.ask("flock unlock"), ok);
    assert_eq!(seen.ask("range try 0 0"), WOULD_BLOCK);
    assert_eq!(unseen.ask("flock exclusive"), ok);
    assert_eq!(seen.ask("flock try"), WOULD_BLOCK);
    assert_eq!(unseen.ask("flock unlock"), ok);

    // Only fcntl can lock a part of a file, so flock locks are not excluded.
    assert_eq!(unseen.ask("range exclusive 0 10"), ok);
    assert_eq!(seen.ask("flock try"), ok);
    assert_eq!(seen.ask("range try 5 1"), WOULD_BLOCK);
}

#[test]
fn the_next_owner_of_a_lock_sees_earlier_writes() {
    let Some(mut cluster) = Cluster::with_mounts(1, 10) else {
        return;
    };
    const TIMES: usize = 8;
    let read = |name: &str, at: usize| {
        let text = fs::read_to_string(cluster.path("store").join(name)).unwrap();
        let number = text[at..text.len().min(at + 10)].trim_matches([' ', '\0']);
        number.parse::<usize>().unwrap()
    };
    // The number is in the locked file, in another file, or each program has its own part of one file.
    for (task, file, count) in [
        ("count", "open", "open"),
        ("beside", "lock", "lock.number"),
        ("record", "records", ""),
    ] {
        let on = ["one", "two", "one", "two"];
        let mut all: Vec<_> = on.map(|mount| cluster.locker(mount, file)).into();
        for (number, locker) in all.iter_mut().enumerate() {
            match task {
                "record" => locker.tell(&format!("record {number} {TIMES}")),
                _ => locker.tell(&format!("{task} {TIMES}")),
            }
        }
        for locker in &mut all {
            assert_eq!(locker.answer(), "ok", "{task}");
        }
        match task {
            "record" => {
                let records = [0, 1, 2, 3].map(|number| read(file, 10 * number));
                assert_eq!(records, [TIMES; 4]);
            }
            _ => assert_eq!(read(count, 0), 4 * TIMES, "{task}"),
        }
    }
    // Not a test of its own, which would have to start another cluster.
    check_cluster(&mut cluster);
}

/// One program's lock drops the page that the other is writing, and its read fills the page again.
#[test]
fn programs_that_lock_records_of_one_page_read_their_own_writes() {
    let Some(cluster) = Cluster::with_mounts(1, 10) else {
        return;
    };
    const TIMES: usize = 60;
    let on = ["one", "one", "one", "two", "two", "two"];
    let mut all: Vec<_> = on.map(|mount| cluster.locker(mount, "records")).into();
    for (number, locker) in all.iter_mut().enumerate() {
        locker.tell(&format!("record {number} {TIMES}"));
    }
    for locker in &mut all {
        assert_eq!(locker.answer(), "ok");
    }
    let records = fs::read_to_string(cluster.path("store").join("records")).unwrap();
    assert_eq!(records, format!("{TIMES:10}").repeat(on.len()));
}

/// A mount tells the kernel of another host's growth by storing the file's last byte, which must not
/// land in a write of that byte. The moment is short, so it takes hundreds of new files to meet it.
#[test]
#[ignore = "long"]
fn programs_that_extend_a_file_under_locks_keep_their_records() {
    let Some(cluster) = Cluster::with_mounts(1, 10) else {
        return;
    };
    const TIMES: usize = 2;
    let on = ["one", "two", "one", "two"];
    for round in 0..600 {
        let name = format!("records-{round}");
        let mut all: Vec<_> = on.map(|mount| cluster.locker(mount, &name)).into();
        for (number, locker) in all.iter_mut().enumerate() {
            locker.tell(&format!("record {number} {TIMES}"));
        }
        for locker in &mut all {
            assert_eq!(locker.answer(), "ok", "{name}");
        }
        let records = fs::read_to_string(cluster.path("store").join(&name)).unwrap();
        assert_eq!(records, format!("{TIMES:10}").repeat(on.len()), "{name}");
    }
}

#[test]
#[ignore = "long"]
fn locks_survive_the_death_of_the_leading_coordinator() {
    let _usual = millpond_test_cluster::usual_timeouts();
    let Some(mut cluster) = Cluster::with_mounts(3, 8) else {
        return;
    };
    let (mut a, mut b) = (cluster.locker("one", "f"), cluster.locker("two", "f"));
    assert_eq!(a.ask("flock exclusive"), "ok");
    assert_eq!(a.ask("range exclusive 0 10"), "ok");
    b.tell("flock exclusive");
    assert!(b.is_busy());
    let leader = cluster.wait_for_leader();
    cluster.kill_coordinator(leader);
    wait_for("another leader", || {
        cluster.leader().is_some_and(|now| now != leader)
    });
    // Longer than a lease, which both mounts must renew at the new leader.
    let until = Instant::now() + cluster.lease + Duration::from_secs(1);
    while Instant::now() < until {
        assert!(b.is_busy(), "two have one lock");
    }
    let locks = cluster.locks();
    assert_eq!(locks.len(), 3, "{locks:?}");
    let mut c = cluster.locker("two", "f");
    assert_eq!(c.ask("range try 5 1"), WOULD_BLOCK);
    assert_eq!(a.ask("flock unlock"), "ok");
    assert_eq!(b.answer(), "ok");
    assert_eq!(a.ask("range unlock 0 0"), "ok");
    assert_eq!(c.ask("range try 5 1"), "ok");
}

#[test]
fn cluster_locks_are_refused_for_a_mount_of_one_store() {
    let temp = tempfile::tempdir().unwrap();
    let uri = format!("file://{}", temp.path().display());
    let output = Command::new(MILLPOND)
        .args(["mount", "--locks", "cluster", &uri])
        .arg(Path::new("/nowhere"))
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{stderr}");
    assert!(
        stderr.contains("--locks cluster needs a cluster"),
        "{stderr}"
    );
}
