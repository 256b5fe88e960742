//! Supervised mounts whose process is killed while programs use them. The programs notice nothing but a pause.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{BufRead as _, Read as _, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use millpond_fuse::control::Stats;
use millpond_s3_fixture::{FailurePoint, S3Fixture, S3Op};
use millpond_test_cluster::usual_timeouts;
use nix::sys::signal::{Signal, kill};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rustix::fs::{CWD, FileType, Mode, RenameFlags, mknodat, renameat_with};

use super::support::cluster::Cluster;
use super::support::lake::Lake;
use super::support::mount_fixture::{MountFixture, millpond, wait_for};
use super::support::supervised::SupervisedMount;
use super::support::workloads::{
    self, DATA, DATA_LEN, Store, Workload, close, drop_pages, pattern,
};

/// Environment variable with the number of kills in each test that has workloads.
const KILLS_VARIABLE: &str = "MILLPOND_TEST_KILLS";

pub(super) const READERS: [Workload; 4] = [
    workloads::read_open_file,
    workloads::open_and_read,
    workloads::read_mapping,
    workloads::follow_remote_log,
];

pub(super) const WRITERS: [Workload; 4] = [
    workloads::write_checkpoints,
    workloads::change_names,
    workloads::write_mapping,
    workloads::follow_local_log,
];

impl Store for S3Fixture {
    fn get(&self, path: &str) -> Option<Vec<u8>> {
        let content = &self.object("lake", path)?.content;
        Some(content.read(0, content.len() as usize).to_vec())
    }

    fn put(&self, path: &str, content: &[u8]) {
        Self::put(self, "lake", path, content.to_vec());
    }

    fn append(&self, path: &str, more: &[u8]) {
        Store::put(
            self,
            path,
            &[&Store::get(self, path).unwrap(), more].concat(),
        );
    }
}

/// Kills the process of `mount` at random moments while `workloads` run: `kills` times, unless the environment says.
fn kill_during(mount: &SupervisedMount<'_>, store: &dyn Store, workloads: &[Workload], kills: u64) {
    let kills =
        std::env::var_os(KILLS_VARIABLE).map_or(kills, |n| n.to_str().unwrap().parse().unwrap());
    let mut random = StdRng::seed_from_u64(kills);
    workloads::run_during(&mount.dir(), store, workloads, || {
        for _ in 0..kills {
            std::thread::park_timeout(Duration::from_millis(random.random_range(0..120)));
            mount.kill_process();
        }
    });
    assert_eq!(mount.config().takeovers, Some(kills));
}

/// Returns all of `file` from the mount, not from the page cache.
fn read_again(file: &File) -> Vec<u8> {
    drop_pages(file);
    let mut content = vec![0; file.metadata().unwrap().len() as usize];
    file.read_exact_at(&mut content, 0).unwrap();
    content
}

#[test]
#[ignore = "long"]
fn readers_and_writers_survive_kills_with_and_without_the_page_cache() {
    for mode in ["always", "never"] {
        let Some(fixture) = MountFixture::new() else {
            return;
        };
        workloads::prepare(&fixture.store());
        let flags = ["--metadata-ttl", "50ms", "--page-cache", mode];
        let mount = SupervisedMount::start(&fixture, &fixture.uri(), &flags);
        kill_during(&mount, &fixture.store(), &[READERS, WRITERS].concat(), 15);
    }
}

#[test]
#[ignore = "long"]
fn readers_and_writers_survive_a_hundred_kills() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    workloads::prepare(&fixture.store());
    let mount = SupervisedMount::start(&fixture, &fixture.uri(), &["--metadata-ttl", "50ms"]);
    kill_during(&mount, &fixture.store(), &[READERS, WRITERS].concat(), 100);
    mount.assert_nothing_staged();
    for entry in fs::read_dir(fixture.store()).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        assert!(!name.starts_with('.'), "{name} was left in the store");
    }

    let status =
        fs::read_to_string(format!("/proc/{}/status", mount.supervisor_process())).unwrap();
    let resident = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))
        .unwrap();
    let kib: u64 = resident.trim().trim_end_matches(" kB").parse().unwrap();
    assert!(kib < 20 << 10, "the supervisor has {kib} KiB");
    let descriptors = fs::read_dir(format!("/proc/{}/fd", mount.supervisor_process())).unwrap();
    assert!(descriptors.count() < 30);
}

#[test]
fn listings_do_not_disturb_programs_that_follow_a_log() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    workloads::prepare(&fixture.store());
    let mount = SupervisedMount::start(&fixture, &fixture.uri(), &["--metadata-ttl", "50ms"]);
    let followers = [workloads::follow_remote_log, workloads::follow_local_log];
    workloads::run_during(&mount.dir(), &fixture.store(), &followers, || {
        wait_for("fifty lines", || {
            assert!(fs::read_dir(mount.dir()).unwrap().count() > 2);
            fixture.store().get(workloads::LOG).unwrap().lines().count() > 50
        });
    });
}

#[test]
fn readers_and_writers_of_a_cluster_with_s3_survive_kills() {
    // An append waits until the nodes give up a killed process that was changing its file.
    let _usual = usual_timeouts();
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let lake = Lake::start(1, 1, &["posix_attributes=full"]);
    workloads::prepare(&lake.store);
    let source = format!("{}/data", lake.addrs[0]);
    let mount = SupervisedMount::start(&fixture, &source, &["--metadata-ttl", "50ms"]);
    kill_during(&mount, &lake.store, &[READERS, WRITERS].concat(), 8);
    mount.assert_nothing_staged();
}

#[test]
#[ignore = "long"]
fn an_append_in_a_cluster_is_stored_after_a_kill_during_its_upload() {
    let _usual = usual_timeouts();
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let lake = Lake::start(1, 1, &[]);
    Store::put(&lake.store, "log", b"one ");
    let mount = SupervisedMount::start(&fixture, &format!("{}/data", lake.addrs[0]), &[]);
    let path = fixture.dir().join("log");
    let mut log = OpenOptions::new().append(true).open(path).unwrap();
    log.write_all(b"two ").unwrap();
    std::thread::scope(|scope| {
        let uploads = lake.store.faults().hold(Some(S3Op::Write));
        scope.spawn(|| log.sync_all().unwrap());
        wait_for("the upload", || uploads.waiting() > 0);
        mount.kill_process();
    });
    log.write_all(b"three").unwrap();
    close(log);
    assert_eq!(Store::get(&lake.store, "log").unwrap(), b"one two three");
}

#[test]
fn a_repeated_creation_does_not_take_the_file_of_another_host_for_its_own() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let lake = Lake::start(1, 0, &[]);
    let flags = lake.store_flags();
    let flags: Vec<_> = flags.iter().map(String::as_str).collect();
    let mount = SupervisedMount::start(&fixture, "s3://lake", &flags);
    let path = fixture.dir().join("lock");
    let process = mount.process();
    let made = std::thread::scope(|scope| {
        let uploads = lake.store.faults().hold(Some(S3Op::Write));
        let making = scope.spawn(|| mknodat(CWD, &path, FileType::RegularFile, Mode::RUSR, 0));
        wait_for("the upload", || uploads.waiting() > 0);
        Store::put(&lake.store, "lock", b"another host");
        // The successor cannot be awaited yet: the call has locked the directory.
        kill(process, Signal::SIGKILL).unwrap();
        uploads.release();
        making.join().unwrap()
    });
    mount.wait_for_successor(process);
    assert_eq!(made, Err(rustix::io::Errno::EXIST));
}

#[test]
fn readers_of_files_that_the_kernel_opens_itself_survive_kills() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    workloads::prepare(&fixture.store());
    let mount = SupervisedMount::start(
        &fixture,
        &fixture.uri(),
        &["--read-only", "--metadata-ttl", "50ms"],
    );
    kill_during(&mount, &fixture.store(), &READERS, 10);
}

#[test]
fn readers_of_files_that_are_passed_through_survive_kills() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    workloads::prepare(&fixture.store());
    let cache = format!("--cache-dir={}", fixture.root().join("cache").display());
    let mount = SupervisedMount::start(&fixture, &fixture.uri(), &[&cache]);
    if mount.config().passthrough != "on" {
        return millpond_s3_fixture::skip(format!("{:?}", mount.config().passthrough_off_because));
    }
    let reads = || {
        let stats = fs::read(fixture.dir().join(".millpond/stats")).unwrap();
        serde_json::from_slice::<Stats>(&stats).unwrap().read_bytes
    };
    wait_for("the file to be passed through", || {
        let (file, before) = (File::open(fixture.dir().join(DATA)).unwrap(), reads());
        assert_eq!(read_again(&file).len(), DATA_LEN);
        // Longer than the kernel keeps a snapshot of the statistics.
        std::thread::park_timeout(Duration::from_millis(150));
        reads() == before
    });
    kill_during(&mount, &fixture.store(), &READERS[..3], 5);
}

/// Makes one call of each kind that must not take effect twice, below `dir` of the mount.
fn change_in_every_way(mount: &Path, store: &dyn Store, dir: &str) {
    let at = |name: &str| mount.join(dir).join(name);
    fs::create_dir(mount.join(dir)).unwrap();
    let mut file = OpenOptions::new()
        .append(true)
        .create_new(true)
        .open(at("new"))
        .unwrap();
    file.write_all(b"one ").unwrap();
    file.sync_all().unwrap();
    renameat_with(CWD, at("new"), CWD, at("renamed"), RenameFlags::NOREPLACE).unwrap();
    file.write_all(b"two").unwrap();
    close(file);
    assert_eq!(store.get(&format!("{dir}/renamed")).unwrap(), b"one two");
    assert_eq!(store.get(&format!("{dir}/new")), None);
    let reader = File::open(at("renamed")).unwrap();
    let moved = mount.join(format!("{dir}-moved"));
    fs::rename(mount.join(dir), &moved).unwrap();
    fs::remove_file(moved.join("renamed")).unwrap();
    assert_eq!(read_again(&reader), b"one two");
    fs::remove_dir(moved).unwrap();
}

#[test]
#[ignore = "long"]
fn each_change_takes_effect_once_at_whichever_request_the_process_is_killed() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let s3 = runtime.block_on(S3Fixture::start());
    s3.create_bucket("lake");
    let options = s3.options().into_iter();
    let flags: Vec<String> = options
        .map(|(key, value)| format!("--option={key}={value}"))
        .collect();
    let flags: Vec<&str> = flags
        .iter()
        .map(String::as_str)
        .chain(["--if-match"])
        .collect();
    let mount = SupervisedMount::start(&fixture, "s3://lake", &flags);
    let (dir, mut kills) = (fixture.dir(), 0);
    for request in 1.. {
        let process = mount.process();
        // Fails nothing, and counts the requests from here on.
        s3.faults().fail_at(0, 0, FailurePoint::Before, 500);
        let was_killed = std::thread::scope(|scope| {
            let changes = scope.spawn(|| change_in_every_way(&dir, &s3, &format!("dir-{request}")));
            while !changes.is_finished() {
                if s3.faults().request_count() >= request {
                    return kill(process, Signal::SIGKILL).is_ok();
                }
                std::thread::park_timeout(Duration::from_micros(200));
            }
            false
        });
        if !was_killed {
            break;
        }
        kills += 1;
        mount.wait_for_successor(process);
    }
    assert!(kills > 15, "{kills}");
    mount.assert_nothing_staged();
}

#[test]
fn files_of_every_kind_stay_open() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let (store, at) = (fixture.store(), |name: &str| fixture.dir().join(name));
    let (short, long, very_long) = (pattern(1, 5000), pattern(2, 3 << 20), pattern(3, 9 << 20));
    for name in ["removed-reader", "renamed-reader", "linked"] {
        store.put(name, &short);
    }
    store.put("patched", &very_long);
    let mount = SupervisedMount::start(&fixture, &fixture.uri(), &[]);
    let mut open = Vec::new();
    for (name, content) in [
        ("short", &short),
        ("long", &long),
        ("removed-short", &short),
        ("removed-long", &long),
    ] {
        let mut file = File::create_new(at(name)).unwrap();
        file.write_all(content).unwrap();
        open.push((name, file, content.clone()));
    }
    open[0]
        .1
        .set_permissions(fs::Permissions::from_mode(0o604))
        .unwrap();
    let patched = OpenOptions::new()
        .read(true)
        .write(true)
        .open(at("patched"))
        .unwrap();
    let mut content = very_long;
    for offset in [10, 5 << 20] {
        patched.write_all_at(b"patch", offset as u64).unwrap();
        content[offset..offset + 5].copy_from_slice(b"patch");
    }
    open.push(("patched", patched, content));
    let sparse = File::create_new(at("sparse")).unwrap();
    sparse.write_all_at(b"end", 1 << 40).unwrap();
    let readers =
        ["removed-reader", "renamed-reader", "linked"].map(|name| File::open(at(name)).unwrap());
    for name in ["removed-short", "removed-long", "removed-reader"] {
        fs::remove_file(at(name)).unwrap();
    }
    fs::rename(at("renamed-reader"), at("d/moved")).unwrap();
    fs::hard_link(at("linked"), at("d/second-name")).unwrap();

    for round in 0..3 {
        mount.kill_process();
        for reader in &readers {
            assert!(read_again(reader) == short);
        }
        for (name, file, content) in &mut open {
            assert!(read_again(file) == *content, "{name} in round {round}");
            file.write_all_at(b"more", content.len() as u64).unwrap();
            content.extend(b"more");
        }
        sparse.write_all_at(b"start", 0).unwrap();
    }
    assert_eq!(
        store.get("short"),
        Some(Vec::new()),
        "an open file was sent"
    );
    assert_eq!(
        at("d/second-name").metadata().unwrap().ino(),
        readers[2].metadata().unwrap().ino()
    );
    for (name, file, content) in open {
        close(file);
        assert!(
            store.get(name) == (!name.starts_with("removed")).then_some(content),
            "{name}"
        );
    }
    close(sparse);
    assert!(store.join("sparse").metadata().unwrap().blocks() < 100_000);
    assert_eq!(
        store.join("short").metadata().unwrap().mode() & 0o777,
        0o604
    );
    drop(readers);
    mount.assert_nothing_staged();
}

#[test]
fn a_handle_that_is_released_while_a_request_still_has_it_stays_closed() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let s3 = runtime.block_on(S3Fixture::start());
    s3.create_bucket("lake");
    let options = s3.options().into_iter();
    let flags: Vec<String> = options
        .map(|(key, value)| format!("--option={key}={value}"))
        .collect();
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let mount = SupervisedMount::start(&fixture, "s3://lake", &flags);
    let path = fixture.dir().join("f");
    let content = pattern(1, 2 << 20);
    let mut file = File::create_new(&path).unwrap();
    file.write_all(&content).unwrap();

    // The `fsync` of a killed program is answered at once, and keeps its handle until it is done.
    let uploads = s3.faults().hold(Some(S3Op::Write));
    let mut sync = Command::new("sync").arg(&path).spawn().unwrap();
    wait_for("the upload", || uploads.waiting() > 0);
    sync.kill().unwrap();
    sync.wait().unwrap();
    wait_for("the release", || {
        let stats = fs::read(fixture.dir().join(".millpond/stats")).unwrap();
        serde_json::from_slice::<Stats>(&stats).unwrap().open_files == 1
    });
    mount.kill_process();
    uploads.release();

    close(file);
    assert!(Store::get(&s3, "f").unwrap() == content);
    // A file that is removed while it is open is kept in the staging directory.
    fs::remove_file(&path).unwrap();
    mount.assert_nothing_staged();
}

#[test]
fn a_reader_never_gets_bytes_of_a_version_that_it_has_not_opened() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    for flags in [&[][..], &["--read-only"]] {
        fixture.store().put("replaced", &pattern(1, 100_000));
        let mount = SupervisedMount::start(&fixture, &fixture.uri(), flags);
        let mut file = File::open(fixture.dir().join("replaced")).unwrap();
        fixture.store().put("new", &pattern(2, 100_000));
        fs::rename(
            fixture.store().join("new"),
            fixture.store().join("replaced"),
        )
        .unwrap();
        mount.kill_process();
        let error = file.read(&mut [0; 100]).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::ESTALE), "{flags:?}");
        wait_for("the new version", || {
            fs::read(fixture.dir().join("replaced")).is_ok_and(|read| read == pattern(2, 100_000))
        });
    }
}

#[test]
fn a_listing_goes_on_where_it_was_while_its_entries_are_removed() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let names: BTreeSet<String> = (0..1500).map(|number| format!("{number:060}")).collect();
    fs::create_dir(fixture.store().join("many")).unwrap();
    for name in &names {
        fixture.store().put(&format!("many/{name}"), b"");
    }
    let mount = SupervisedMount::start(&fixture, &fixture.uri(), &[]);
    let mut listed = BTreeSet::new();
    for entry in fs::read_dir(fixture.dir().join("many")).unwrap() {
        let entry = entry.unwrap();
        assert!(listed.insert(entry.file_name().into_string().unwrap()));
        if listed.len() % 3 != 0 {
            fs::remove_file(entry.path()).unwrap();
        }
        if listed.len() % 400 == 0 {
            mount.kill_process();
        }
    }
    assert_eq!(listed, names);
}

#[test]
fn a_file_whose_beginning_is_only_in_an_upload_fails_and_is_not_stored() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let mount = SupervisedMount::start(&fixture, &fixture.uri(), &["--staging-size", "20MiB"]);
    let mut file = File::create_new(fixture.dir().join("huge")).unwrap();
    file.write_all(&pattern(1, 30 << 20)).unwrap();
    let refused = millpond(&["upgrade"], &fixture.dir());
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("/huge is being written"),
        "{refused:?}"
    );
    file.write_all(b"goes on").unwrap();

    mount.kill_process();
    assert_eq!(
        file.write_all(b"more").unwrap_err().raw_os_error(),
        Some(libc::EIO)
    );
    assert_eq!(nix::unistd::close(file), Err(nix::errno::Errno::EIO));
    assert_eq!(fixture.store().get("huge"), Some(Vec::new()));
    assert!(
        mount
            .log()
            .contains("cannot continue a file that was being written")
    );
    wait_for("the rest to be put aside", || {
        mount.config().unsent.len() == 1
    });
}

#[test]
fn a_cluster_on_a_bare_directory_name_survives_a_kill_and_an_upgrade() {
    let _usual = usual_timeouts();
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let cluster = Cluster::start(1, 4);
    let added = cluster.command(&["mounts", "add", "/data", &fixture.uri()]);
    assert!(added.status.success(), "{added:?}");
    let mount = SupervisedMount::start_by_name(&fixture, &format!("{}/data", cluster.addrs[0]));
    let mut file = File::create(fixture.dir().join("open")).unwrap();
    // The kernel forgets the attributes of the mount point, so a look at it has to ask the mount.
    fs::create_dir(fixture.dir().join("first")).unwrap();
    mount.kill_process();
    fs::create_dir(fixture.dir().join("second")).unwrap();
    let upgraded = millpond(&["upgrade"], &fixture.dir());
    assert!(upgraded.status.success(), "{upgraded:?}");
    file.write_all(b"still open").unwrap();
}

#[test]
fn the_holder_of_a_cluster_lock_learns_that_it_is_lost() {
    let _usual = usual_timeouts();
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let cluster = Cluster::start(1, 4);
    assert!(
        cluster
            .command(&["mounts", "add", "/data", &fixture.uri()])
            .status
            .success()
    );
    let mount = SupervisedMount::start(
        &fixture,
        &format!("{}/data", cluster.addrs[0]),
        &["--locks", "cluster"],
    );
    let (mut locked, mut other) = ["locked", "other"]
        .map(|name| File::create(fixture.dir().join(name)).unwrap())
        .into();
    locked.lock().unwrap();
    let refused = millpond(&["upgrade"], &fixture.dir());
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("cluster lock on /data/locked"),
        "{refused:?}"
    );
    locked.write_all(b"still held").unwrap();

    mount.kill_process();
    assert_eq!(
        locked.write_all(b"x").unwrap_err().raw_os_error(),
        Some(libc::EIO)
    );
    other.write_all(b"x").unwrap();
    drop(locked);
    let mut again = File::create(fixture.dir().join("locked")).unwrap();
    again.lock().unwrap();
    again.write_all(b"x").unwrap();
}

#[test]
fn a_kernel_that_cannot_repeat_requests_fails_only_those_in_flight() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    workloads::prepare(&fixture.store());
    let mount = SupervisedMount::start(&fixture, &fixture.uri(), &["--without-resend"]);
    let mut written = File::create(fixture.dir().join("written")).unwrap();
    written.write_all(b"before ").unwrap();
    let read = File::open(fixture.dir().join(DATA)).unwrap();
    mount.kill_process();
    mount.kill_process();
    assert!(read_again(&read) == pattern(0, DATA_LEN));
    written.write_all(b"after").unwrap();
    close(written);
    assert_eq!(fixture.store().get("written").unwrap(), b"before after");
}

#[test]
fn a_takeover_needs_no_answer_from_the_bucket() {
    let lake = Lake::start(1, 0, &[]);
    lake.put_files("dir", 1, 1);
    let subtree = format!("{}/data/dir", lake.addrs[0]);
    for (name, source, flags) in [
        ("alone", "s3://lake/dir", lake.store_flags()),
        ("in-cluster", subtree.as_str(), Vec::new()),
    ] {
        let Some(fixture) = MountFixture::new() else {
            return;
        };
        let flags: Vec<_> = flags.iter().map(String::as_str).collect();
        let mount = SupervisedMount::start(&fixture, source, &flags);
        let mut file = File::create(fixture.dir().join(name)).unwrap();
        file.write_all(b"before ").unwrap();
        let process = mount.process();
        let outage = lake.store.faults().hold(None);
        kill(process, Signal::SIGKILL).unwrap();
        wait_for("the takeover", || {
            mount.log().contains("took the mount over")
        });
        outage.release();
        file.write_all(b"after").unwrap();
        close(file);
        let stored = Store::get(&lake.store, &format!("dir/{name}"));
        assert_eq!(stored.unwrap(), b"before after");
    }
}

#[test]
fn programs_wait_for_a_store_that_is_missing_and_a_signal_ends_the_wait() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let mut mount = SupervisedMount::start(&fixture, &fixture.uri(), &[]);
    let mut file = File::create(fixture.dir().join("written")).unwrap();
    file.write_all(b"before ").unwrap();
    let away = fixture.root().join("away");
    let kill_without_store = |mount: &SupervisedMount<'_>| {
        let (process, failures) = (
            mount.process(),
            mount.log().matches("error: cannot mount").count(),
        );
        fs::rename(fixture.store(), &away).unwrap();
        kill(process, Signal::SIGKILL).unwrap();
        wait_for("a failed takeover", || {
            mount.log().matches("error: cannot mount").count() > failures
        });
        process
    };
    let killed = kill_without_store(&mount);
    fs::rename(&away, fixture.store()).unwrap();
    file.write_all(b"after").unwrap();
    close(file);
    assert_eq!(fixture.store().get("written").unwrap(), b"before after");

    // For 0.1 s the kernel still shows the `config` that names the killed process.
    mount.wait_for_successor(killed);
    kill_without_store(&mount);
    kill(mount.supervisor_process(), Signal::SIGTERM).unwrap();
    assert!(!mount.supervisor.wait().unwrap().success());
    assert!(!fixture.is_mounted());
}

#[test]
fn a_stop_after_a_takeover_keeps_what_was_written() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let mut mount = SupervisedMount::start(&fixture, &fixture.uri(), &[]);
    let [mut unfinished, mut removed] =
        ["unfinished", "removed"].map(|name| File::create(fixture.dir().join(name)).unwrap());
    unfinished.write_all(b"half").unwrap();
    removed.write_all(&pattern(1, 2 << 20)).unwrap();
    fs::remove_file(fixture.dir().join("removed")).unwrap();
    // The signal comes while no process serves the mount.
    kill(mount.process(), Signal::SIGKILL).unwrap();
    wait_for("the supervisor to notice", || {
        mount.log().contains("another one takes over")
    });
    kill(mount.supervisor_process(), Signal::SIGTERM).unwrap();
    assert!(mount.supervisor.wait().unwrap().success());
    drop((mount, unfinished, removed));

    let unsent = SupervisedMount::start(&fixture, &fixture.uri(), &[])
        .config()
        .unsent;
    assert_eq!(unsent.len(), 1, "{unsent:?}");
    assert_eq!(fs::read(&unsent[0].kept).unwrap(), b"half");
    assert_eq!(fixture.store().get("unfinished"), None);
}
