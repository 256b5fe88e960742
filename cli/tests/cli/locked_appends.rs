//! Appends on two hosts, by programs that hold a lock on another file.

use std::fs;
use std::path::Path;
use std::process::Command;

use millpond_s3_fixture::{Need, lacks};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::support::lake::Lake;
use super::support::mount_fixture::{MILLPOND, can_mount};
use super::support::python::Python;

/// The flag with which no open log is sent for the sake of time.
pub(super) const NO_TIMER: &str = "--log-interval=0s";

/// Has a child append to the file `name`, and keep it open until its standard input ends.
const CHILD_APPENDS: &str = "child = subprocess.Popen(['sh', '-c', \
    'exec 3>>$0; exec python3 -IS -c \"$1\"', name, \
    'import os; os.write(3, b\"part\"); print(flush=True); os.read(0, 1)'], stdin=-1, stdout=-1); \
    child.stdout.readline()";

const APPENDS: &str = "file = open(name, 'ab', 0); file.write(b'part')";

/// Starts a cluster, and mounts all of it as `one` and `two`.
fn two_hosts() -> Option<Lake> {
    if lacks(&[Need::Tool("python3")]) || !can_mount() {
        return None;
    }
    let mut lake = Lake::start(1, 1, &[]);
    for name in ["one", "two"] {
        lake.mount_path(name, "/", Command::new(MILLPOND), &[NO_TIMER]);
    }
    Some(lake)
}

/// Checks that the next holder finds the appends, however a lock ends, and that no others are sent.
/// The directories `one` and `two` are the same on two hosts.
pub(super) fn check_appends_precede_the_next_holder(one: &Path, two: &Path) {
    let [mut holder, mut stranger, mut next] = [one, one, two].map(Python::start);
    let mut cases = 0..;
    let mut check = |holder: &mut Python, call: &str, append: &str, end: &dyn Fn(&mut Python)| {
        let case = cases.next().unwrap();
        let open = format!("name = 'f{case}'; lock = open(name + '.lock', 'a+')");
        holder.run(&format!("{open}; {call}(lock, LOCK_EX); {append}"));
        next.tell(&format!(
            "{open}; {call}(lock, LOCK_SH); answer = open(name).read(); lock.close()"
        ));
        end(holder);
        assert_eq!(next.answer(), "part", "case {case}");
    };
    for (call, append, end) in [
        ("lockf", APPENDS, "lockf(lock, LOCK_UN)"),
        ("lockf", APPENDS, "lockf(lock, LOCK_SH)"),
        ("lockf", APPENDS, "lock.close()"),
        ("flock", APPENDS, "lock.close()"),
        ("flock", CHILD_APPENDS, "flock(lock, LOCK_UN)"),
    ] {
        check(&mut holder, call, append, &|holder| holder.run(end));
    }
    for (call, signal) in [("lockf", Signal::SIGKILL), ("flock", Signal::SIGTERM)] {
        // The child outlives its parent, because it has the input of that.
        let append = CHILD_APPENDS.replace("stdin=-1, ", "");
        check(&mut Python::start(one), call, &append, &|holder| {
            holder.process.signal(signal);
        });
    }

    holder.run("own = open('own', 'ab', 0); own.write(b'between two locks')");
    holder.run("lock = open('lock', 'w'); lockf(lock, LOCK_EX)");
    stranger.run("log = open('other', 'ab', 0); log.write(b'no holder')");
    holder.run("lockf(lock, LOCK_UN)");
    next.run("lock = open('lock', 'w'); lockf(lock, LOCK_EX); lock.close()");
    for name in ["own", "other"] {
        assert_eq!(fs::read(two.join(name)).unwrap_or_default(), b"", "{name}");
    }
}

#[test]
fn the_store_has_the_appends_of_a_holder_before_its_lock_passes_on() {
    let Some(lake) = two_hosts() else {
        return;
    };
    let [one, two] = ["one/data", "two/data"].map(|dir| lake.path(dir));
    check_appends_precede_the_next_holder(&one, &two);

    fs::write(one.join("whole"), "old").unwrap();
    let [mut holder, mut next] = [&one, &two].map(|dir| Python::start(dir));
    holder.run("lock = open('lock', 'w'); lockf(lock, LOCK_EX)");
    holder.run("file = open('whole', 'wb', 0); file.write(b'half')");
    holder.process.end(Signal::SIGKILL);
    next.run("lock = open('lock', 'w'); lockf(lock, LOCK_EX | LOCK_NB)");
    assert_eq!(next.ask("answer = open('whole').read()"), "old");

    // The locks also end with their mount.
    next.run(&format!("name = 'last'; {APPENDS}"));
    let mut waiter = Python::start(&one);
    waiter.tell("lock = open('lock', 'w'); lockf(lock, LOCK_EX); answer = open('last').read()");
    let mount = Pid::from_raw(lake.process("two").pid() as i32);
    kill(mount, Signal::SIGTERM).unwrap();
    assert_eq!(waiter.answer(), "part");
}

#[test]
fn an_append_in_mode_a_plus_is_one_request_and_can_be_read_and_mapped() {
    let Some(lake) = two_hosts() else {
        return;
    };
    let config = fs::read_to_string(lake.path("one/.millpond/config")).unwrap();
    let config: serde_json::Value = serde_json::from_str(&config).unwrap();
    let writes = || {
        let metrics = fs::read_to_string(lake.path("one/.millpond/metrics")).unwrap();
        let counts = metrics.lines().filter(|line| {
            line.starts_with("millpond_fuse_requests_total") && line.contains("op=\"write\"")
        });
        let counts = counts.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap());
        counts.sum::<u64>()
    };
    fs::write(lake.path("two/data/f"), [b'a'; 4090]).unwrap();
    let mut python = Python::start(&lake.path("one/data"));
    python.run("file = open('f', 'a+b', 0)");
    // An upload between two requests would put the lines of another host in the middle of this one.
    python.run("file.write(b'over a page end')");
    // Older kernels cannot map a file that bypasses their cache.
    if config["page_cache"] == "auto" {
        assert_eq!(writes(), 1);
    }
    python.run("file.seek(4089); assert file.read() == b'aover a page end'");
    python.run("map = mmap.mmap(file.fileno(), 0); assert map[4089:] == b'aover a page end'");
    python.run("file.write(b'!'); map[0:1] = b'b'; map.close()");
    python.run("map = mmap.mmap(file.fileno(), 0, mmap.MAP_PRIVATE); assert map[-2:] == b'd!'");
    python.run("map.close(); file.close()");
    let stored = fs::read(lake.path("two/data/f")).unwrap();
    assert!(stored.starts_with(b"ba") && stored.ends_with(b"aover a page end!"));
}

#[test]
fn ranks_that_hold_locks_of_their_own_keep_equal_lines_and_follow_a_rotation() {
    let Some(lake) = two_hosts() else { return };
    let mut ranks = ["one/data", "two/data"].map(|dir| Python::start(&lake.path(dir)));
    for (number, rank) in ranks.iter_mut().enumerate() {
        rank.run(&format!(
            "lock = open('{number}.pid', 'w'); flock(lock, LOCK_EX)"
        ));
        rank.run("file = open('progress', 'ab', 0)");
    }
    for at in [0, 1, 0, 1] {
        ranks[at].run("file.write(b'x'); os.fsync(file)");
    }
    assert_eq!(lake.read("/data/progress"), b"xxxx");
    ranks[0].run("file = open('own', 'ab', 0); file.write(b'old'); os.fsync(file)");
    ranks[1].run("os.rename('own', 'own.1')");
    ranks[0].run("file.write(b'new'); file.close()");
    assert_eq!(lake.read("/data/own"), b"new");
}

#[test]
fn the_next_holder_sees_what_was_written_through_a_mapping() {
    let Some(lake) = two_hosts() else {
        return;
    };
    fs::write(lake.path("one/data/f"), "......").unwrap();
    let mut hosts = ["one/data", "two/data"].map(|dir| Python::start(&lake.path(dir)));
    for host in &mut hosts {
        host.run("fd = os.open('f', os.O_RDWR); pages = mmap.mmap(fd, 6)");
    }
    for at in 0..6 {
        let lock = if at < 3 { "flock" } else { "lockf" };
        hosts[at % 2].run(&format!(
            "{lock}(fd, LOCK_EX); pages[{at}] = ord('{at}'); {lock}(fd, LOCK_UN)"
        ));
    }
    assert_eq!(lake.read("/data/f"), b"012345");
}

#[test]
fn a_job_under_a_lock_keeps_its_lines_when_another_host_empties_or_removes_its_log() {
    let Some(lake) = two_hosts() else { return };
    let [mut job, mut other] = ["one/data", "two/data"].map(|dir| Python::start(&lake.path(dir)));
    job.run("lock = open('job.lock', 'w'); flock(lock, LOCK_EX)");
    let rotations = [
        "os.truncate('f', 0)",
        "os.rename('f', 'f.1'); os.unlink('f.1')",
    ];
    for first_step in ["pass", "file.write(b'1'); os.fsync(file)"] {
        for rotation in rotations {
            job.run(&format!("file = open('f', 'ab', 0); file.write(b'0'); file.close(); file = open('f', 'ab', 0); {first_step}"));
            other.run(rotation);
            job.run("file.write(b'2'); file.close()");
            assert_eq!(lake.read("/data/f"), b"2", "{first_step}, {rotation}");
        }
    }
}

#[test]
fn a_flock_does_not_end_with_that_of_the_file_that_was_closed_before() {
    let Some(lake) = two_hosts() else {
        return;
    };
    let [mut near, mut far] = ["one/data", "two/data"].map(|dir| Python::start(&lake.path(dir)));
    near.run("fd = os.open('lock', os.O_RDWR | os.O_CREAT); flock(fd, LOCK_EX)");
    far.run("fd = os.open('lock', os.O_RDWR)");
    for _ in 0..10 {
        // The release has to wait for these bytes.
        near.run("log = open('log', 'ab', 0); log.write(b'x')");
        near.run("os.close(fd); fd = os.open('lock', os.O_RDWR); flock(fd, LOCK_EX)");
        assert_eq!(far.ask("flock(fd, LOCK_EX | LOCK_NB)"), "EAGAIN");
    }
}
