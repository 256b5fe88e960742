//! Locks on the files of a volume, which its database keeps.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;

use millpond_s3_fixture::{Need, lacks};

use super::TestVolume;
use crate::cli::locked_appends::{NO_TIMER, check_appends_precede_the_next_holder};
use crate::cli::sqlite_wal::check_one_host_at_a_time;
use crate::cli::support::locker::Locker;
use crate::cli::support::mount_fixture::{MILLPOND, succeeds, wait_for};
use crate::cli::support::supervised::SupervisedMount;

/// The answer of a [`Locker`] that finds a lock taken.
const HELD: &str = "11";

fn locker(path: &Path) -> Locker {
    Locker::new("cli::locks::locker", path)
}

#[test]
fn a_lock_follows_its_file_and_holds_between_hosts_with_and_without_a_cluster() {
    let Some(volume) = TestVolume::shared(&[]) else {
        return;
    };
    let (alone, mut cluster) = (volume.host(&[]), volume.cluster("nodes_only=true"));
    cluster.mount_path("all", "/", Command::new(MILLPOND), &["--log-level=warn"]);
    let (here, there) = (alone.fixture.dir(), cluster.path("all/data"));
    let mut first = locker(&here.join("f"));
    assert_eq!(first.ask("flock exclusive"), "ok");
    assert_eq!(first.ask("range exclusive 10 10"), "ok");
    fs::rename(there.join("f"), there.join("g")).unwrap();
    fs::hard_link(there.join("g"), there.join("h")).unwrap();

    let mut second = locker(&there.join("h"));
    assert_eq!(second.ask("flock try"), HELD);
    assert_eq!(second.ask("range try 15 10"), HELD);
    assert_eq!(second.ask("range try 20 10"), "ok");
    assert_eq!(first.ask("range try 0 0"), HELD);
    assert_eq!(locker(&there.join("f")).ask("flock try"), "ok");
    second.tell("flock exclusive");
    assert!(second.is_busy());
    first.kill();
    assert_eq!(second.answer(), "ok");
    assert_eq!(second.ask("range exclusive 0 0"), "ok");
}

#[test]
fn holders_of_a_lock_on_two_hosts_lose_no_update() {
    let Some(volume) = TestVolume::shared(&[]) else {
        return;
    };
    let hosts = [(); 2].map(|()| volume.host(&["--metadata-ttl=1h"]));
    let mut lockers = [0, 0, 1].map(|at| locker(&hosts[at].fixture.dir().join("f")));
    for command in ["count 10", "beside 10"] {
        lockers.iter_mut().for_each(|locker| locker.tell(command));
        assert_eq!(lockers.each_mut().map(Locker::answer), ["ok"; 3]);
    }
    for name in ["f", "f.number"] {
        let count = fs::read_to_string(hosts[1].fixture.dir().join(name)).unwrap();
        assert_eq!(count.trim(), "30");
    }
}

#[test]
fn a_granted_lock_brings_other_open_files_up_to_date() {
    let Some(volume) = TestVolume::shared(&[]) else {
        return;
    };
    let hosts = [(); 2].map(|()| volume.host(&["--metadata-ttl=1h"]));
    fs::write(hosts[0].fixture.dir().join("count"), [0]).unwrap();
    let mut lockers = hosts
        .each_ref()
        .map(|it| locker(&it.fixture.dir().join("lock")));
    let open = |host: &super::Host| {
        let mut options = File::options();
        options
            .read(true)
            .write(true)
            .open(host.fixture.dir().join("count"))
            .unwrap()
    };
    let files = hosts.each_ref().map(open);
    for turn in 0..10 {
        let (locker, file) = (&mut lockers[turn % 2], &files[turn % 2]);
        assert_eq!(locker.ask("flock exclusive"), "ok");
        let mut count = [0];
        file.read_exact_at(&mut count, 0).unwrap();
        assert_eq!(usize::from(count[0]), turn);
        file.write_all_at(&[count[0] + 1], 0).unwrap();
        file.sync_all().unwrap();
        assert_eq!(locker.ask("flock unlock"), "ok");
    }
}

#[test]
fn the_lock_of_an_open_file_is_gone_when_its_last_close_returns() {
    if lacks(&[Need::Tool("python3")]) {
        return;
    }
    let Some(volume) = TestVolume::with_settings(false, None, &[]) else {
        return;
    };
    let host = volume.host(&[]);
    // In a process of its own, since children of this one would keep the file open.
    let script = "
import fcntl, os, struct, sys
def lock(fd, call):
    return struct.unpack('hhqqi', fcntl.fcntl(fd, call, struct.pack('hhqqi', fcntl.F_WRLCK, 0, 0, 10, 0)))[0]
asker = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
for _ in range(20):
    holder = os.open(sys.argv[1], os.O_RDWR)
    lock(holder, fcntl.F_OFD_SETLK)
    os.close(os.dup(holder))
    assert lock(asker, fcntl.F_OFD_GETLK) == fcntl.F_WRLCK
    os.close(holder)
    assert lock(asker, fcntl.F_OFD_GETLK) == fcntl.F_UNLCK
";
    let mut python = Command::new("python3");
    python
        .args(["-c", script])
        .arg(host.fixture.dir().join("f"));
    succeeds(&python.output().unwrap());
}

#[test]
fn locks_guard_the_appends_of_their_holder_and_keep_sqlites_wal_mode_on_one_host() {
    if lacks(&[Need::Tool("python3")]) {
        return;
    }
    let Some(volume) = TestVolume::with_settings(false, None, &[]) else {
        return;
    };
    let hosts = [(); 2].map(|()| volume.host(&[NO_TIMER]));
    let [one, two] = hosts.each_ref().map(|host| host.fixture.dir());
    check_appends_precede_the_next_holder(&one, &two);
    check_one_host_at_a_time(&one, &two);
}

#[test]
fn a_lock_outlasts_a_takeover() {
    let Some(volume) = TestVolume::with_settings(false, None, &[]) else {
        return;
    };
    let (mount, other) = (
        SupervisedMount::start(&volume.fixture, &volume.uri, &[]),
        volume.host(&[]),
    );
    let [mut holder, mut neighbour] = [(); 2].map(|()| locker(&mount.dir().join("f")));
    let mut far = locker(&other.fixture.dir().join("f"));
    assert_eq!(holder.ask("flock exclusive"), "ok");
    mount.kill_process();
    assert_eq!(
        [&mut neighbour, &mut far].map(|it| it.ask("flock try")),
        [HELD; 2]
    );
    assert_eq!(
        ["write", "flock unlock"].map(|command| holder.ask(command)),
        ["ok"; 2]
    );
    assert_eq!(far.ask("flock try"), "ok");
}

#[test]
fn objects_beside_a_volume_keep_their_locks_on_one_host_and_a_removed_volume_fails_its_writers() {
    let Some(volume) = TestVolume::with_settings(false, None, &[]) else {
        return;
    };
    let mut cluster = volume.cluster("metadata=ttl");
    fs::create_dir(cluster.path("plain")).unwrap();
    let plain = format!("file://{}", cluster.path("plain").display());
    succeeds(&cluster.command(&["mounts", "add", "/plain", &plain]));
    cluster.mount_path("all", "/", Command::new(MILLPOND), &["--log-level=error"]);
    let [mut first, mut second] = [(); 2].map(|()| cluster.locker("all", "plain/f"));
    assert_eq!(first.ask("range exclusive 0 1"), "ok");
    assert_eq!(second.ask("range try 0 1"), HELD);
    assert_eq!(second.ask("range exclusive 1 1"), "ok");
    first.tell("range exclusive 1 1");
    second.tell("range exclusive 0 1");
    // Whichever comes second closes the cycle.
    let mut refused = None;
    wait_for("a deadlock", || {
        refused = [&mut first, &mut second]
            .into_iter()
            .position(|it| !it.is_busy());
        refused.is_some()
    });
    let (refused, mut waiting) = if refused == Some(0) {
        (first, second)
    } else {
        (second, first)
    };
    refused.kill();
    assert_eq!(waiting.answer(), "ok");

    let mut file = File::create(cluster.path("all/data/f")).unwrap();
    succeeds(&cluster.command(&["mounts", "rm", "/data"]));
    wait_for("the end of the volume", || {
        !cluster.path("all/data").exists()
    });
    assert!(
        file.write_all(b"lost")
            .and_then(|()| file.sync_all())
            .is_err()
    );
}
