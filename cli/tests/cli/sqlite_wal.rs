//! SQLite's WAL mode works on one host at a time.

use std::path::Path;
use std::process::Command;

use millpond_s3_fixture::{Need, lacks};
use nix::sys::signal::Signal;

use super::support::lake::Lake;
use super::support::mount_fixture::{MILLPOND, can_mount};
use super::support::python::Python;

const CONNECT: &str = "db = sqlite3.connect('db', isolation_level=None)";
const INSERT: &str = "db.execute('insert into t values (zeroblob(5000))')";
const COUNT: &str = "answer = db.execute('select count(*) from t').fetchall()[0][0]";
const REFUSED: &str = "OperationalError('disk I/O error')";

/// Checks the rule with the directories `one` and `two`, which are the same on two hosts.
pub(super) fn check_one_host_at_a_time(one: &Path, two: &Path) {
    let [mut first, mut neighbour, mut far] = [one, one, two].map(Python::start);
    first.run(CONNECT);
    first.run("db.executescript('pragma journal_mode=wal; create table t (x)')");
    first.run(INSERT);

    // The refused host harms neither the programs that run, nor those that come.
    far.run(CONNECT);
    assert_eq!(far.ask(INSERT), REFUSED);
    far.run("db.close()");
    neighbour.run(CONNECT);
    neighbour.run(INSERT);
    assert_eq!(first.ask(COUNT), "2");

    // This connection has opened the log before its last rows, which nobody syncs.
    far.run(CONNECT);
    assert_eq!(far.ask(COUNT), REFUSED);
    first.run("db.execute('pragma synchronous=off')");
    first.run(INSERT);
    neighbour.run("db.close()");
    assert_eq!(far.ask(COUNT), REFUSED);
    first.process.end(Signal::SIGKILL);
    far.run(INSERT);
    assert_eq!(far.ask(COUNT), "4");

    neighbour.run(CONNECT);
    assert_eq!(neighbour.ask(COUNT), REFUSED);
    neighbour.run("db.close()");
    far.run("db.close()");
    neighbour.run(CONNECT);
    assert_eq!(neighbour.ask(COUNT), "4");
    let check = "answer = db.execute('pragma integrity_check').fetchall()";
    assert_eq!(neighbour.ask(check), "[('ok',)]");

    // Of two hosts that begin at once, one gets its lock, until it unlocks.
    let mut hosts = [neighbour, far];
    let lock = "lockf(index, LOCK_SH, 1, 128)";
    for round in 0..3 {
        for host in &mut hosts {
            host.tell(&format!(
                "index = os.open('{round}-shm', os.O_RDWR | os.O_CREAT); {lock}"
            ));
        }
        let mut answers = hosts.each_mut().map(Python::answer);
        let winner = usize::from(answers[1] == "ok");
        answers.sort();
        assert_eq!(answers, ["ENOLCK", "ok"]);
        hosts[winner].run("lockf(index, LOCK_UN, 1, 128)");
        hosts[1 - winner].run(lock);
    }

    // The refused host does not store the log that it has made too.
    for host in &mut hosts {
        host.run("log = os.open('new-wal', os.O_RDWR | os.O_CREAT)");
    }
    hosts[0].run("os.write(log, b'rows'); os.close(log)");
    hosts[1].run("os.close(log)");
    assert_eq!(std::fs::read(one.join("new-wal")).unwrap(), b"rows");
}

#[test]
fn a_second_host_is_refused_until_the_first_has_finished() {
    if lacks(&[Need::Tool("python3")]) || !can_mount() {
        return;
    }
    let mut lake = Lake::start(1, 1, &[]);
    lake.mount_path("one", "/data", Command::new(MILLPOND), &[]);
    lake.mount_with("two", &[]);
    check_one_host_at_a_time(&lake.path("one"), &lake.path("two"));
    let log = lake.process("two").log();
    assert!(log.contains("journal_mode=DELETE"), "{log}");
}
