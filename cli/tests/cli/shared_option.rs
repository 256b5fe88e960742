//! Cluster mounts with the option `shared`, through mounts without flags.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _, symlink};
use std::path::Path;
use std::process::Command;

use millpond_fuse::control::Config;
use rustix::fs::{FlockOperation, fcntl_lock};

use super::support::lake::Lake;
use super::support::mount_fixture::{
    MILLPOND, MountFixture, can_mount, millpond, succeeds, wait_for,
};
use super::support::supervised::SupervisedMount;

/// The answer to a request for a lock that another program has: EAGAIN.
const WOULD_BLOCK: &str = "11";

/// Starts a cluster with a bucket at /data and a dataset at /set, and mounts all of it twice.
fn two_hosts(nodes: usize, options: &[&str]) -> Option<Lake> {
    let mut lake = can_mount().then(|| Lake::start(1, nodes, options))?;
    fs::create_dir(lake.path("set")).unwrap();
    fs::write(lake.path("set/f"), "sample").unwrap();
    let set = format!("file://{}", lake.path("set").display());
    lake.run(&[
        "mounts",
        "add",
        "/set",
        &set,
        "--option=cache_profile=dataset",
    ]);
    for name in ["one", "two"] {
        lake.mount_path(name, "/", Command::new(MILLPOND), &[]);
    }
    Some(lake)
}

fn config(dir: &Path) -> Config {
    serde_json::from_slice(&fs::read(dir.join(".millpond/config")).unwrap()).unwrap()
}

#[test]
fn hosts_share_locks_links_and_modes_with_nodes_and_without() {
    for nodes in [1, 0] {
        let Some(lake) = two_hosts(nodes, &["shared=true", "metadata_ttl=1h"]) else {
            return;
        };
        symlink("f", lake.path("one/data/link")).unwrap();
        fs::write(lake.path("one/data/f"), "").unwrap();
        fs::set_permissions(lake.path("one/data/f"), Permissions::from_mode(0o750)).unwrap();
        let seen = fs::metadata(lake.path("two/data/link")).unwrap();
        assert_eq!(seen.permissions().mode() & 0o777, 0o750);

        let mut lockers = ["one", "two"].map(|host| lake.locker(host, "data/f"));
        for (command, file) in [("count 5", "f"), ("beside 5", "f.number")] {
            for locker in &mut lockers {
                locker.tell(command);
            }
            for locker in &mut lockers {
                assert_eq!(locker.answer(), "ok");
            }
            let stored = lake.read(&format!("/data/{file}"));
            assert_eq!(stored.trim_ascii(), b"10", "{command}, {nodes} nodes");
        }
    }
}

#[test]
fn locks_of_a_data_set_beside_it_hold_on_one_host_without_coordinators() {
    let Some(mut lake) = two_hosts(1, &["shared=true"]) else {
        return;
    };
    let [mut a, mut b, mut other] = ["one", "one", "two"].map(|host| lake.locker(host, "set/f"));
    lake.kill_coordinator(0);
    assert_eq!(a.ask("flock try"), "ok");
    assert_eq!(b.ask("flock try"), WOULD_BLOCK);
    assert_eq!(other.ask("flock try"), "ok");
    assert_eq!(a.ask("flock unlock"), "ok");

    let reader = File::open(lake.path("one/set/f")).unwrap();
    fcntl_lock(&reader, FlockOperation::LockShared).unwrap();
    assert_eq!(b.ask("range try 0 0"), WOULD_BLOCK);
    drop(reader);
    assert_eq!(b.ask("range exclusive 0 0"), "ok");
}

#[test]
fn files_are_passed_through_until_they_are_locked() {
    let Some(mut lake) = two_hosts(1, &["shared=true"]) else {
        return;
    };
    let cache = format!("--cache-dir={}", lake.path("cache").display());
    lake.mount_path("disk", "/", Command::new(MILLPOND), &[&cache]);
    let write = |byte| fs::write(lake.path("one/data/f"), vec![byte; 1 << 20]).unwrap();
    let passed_opens = || {
        let metrics = fs::read_to_string(lake.path("disk/.millpond/metrics")).unwrap();
        let mut lines = metrics.lines();
        let line = lines.find(|it| it.starts_with("millpond_fuse_passthrough_opens"));
        line.unwrap().to_owned()
    };
    write(1);
    let path = lake.path("disk/data/f");
    fs::read(&path).unwrap();
    let mut passed = None;
    wait_for("passthrough, where the kernel allows it", || {
        let before = passed_opens();
        let file = File::open(&path).unwrap();
        passed = (passed_opens() != before).then_some(file);
        passed.is_some() || config(&lake.path("disk")).passthrough == "off"
    });
    if let Some(passed) = passed {
        passed.lock_shared().unwrap();
        passed.unlock().unwrap();
        write(2);
        let refused = passed.lock_shared().unwrap_err();
        assert_eq!(refused.raw_os_error(), Some(libc::ESTALE));
    }
    let reader = File::open(&path).unwrap();
    let mut byte = [0];
    reader.read_exact_at(&mut byte, 0).unwrap();
    write(3);
    reader.lock_shared().unwrap();
    reader.read_exact_at(&mut byte, 0).unwrap();
    assert_eq!(byte, [3]);
}

#[test]
fn mounts_name_the_option_and_say_if_they_cannot_follow_it() {
    let Some(mut lake) = two_hosts(1, &[]) else {
        return;
    };
    let status = succeeds(&millpond(&["status"], &lake.path("one")));
    assert!(status.contains("on this host only"), "{status}");
    fs::write(lake.path("one/data/f"), "").unwrap();
    for _ in 0..2 {
        symlink("f", lake.path("one/data/link")).unwrap_err();
        fs::set_permissions(lake.path("one/data/f"), Permissions::from_mode(0o750)).unwrap();
    }
    lake.set_option("shared=true");
    lake.mount_path("local", "/", Command::new(MILLPOND), &["--locks=local"]);
    let printed = succeeds(&millpond(&["mount", "--print-config"], &lake.path("new")));
    assert!(printed.contains("# locks is not set"), "{printed}");
    for (name, key) in [("file", "locks = 'local'"), ("new", "read_only = true")] {
        let file = lake.path(&format!("{name}.toml"));
        fs::write(&file, format!("[mount]\n{key}\n")).unwrap();
        let flag = format!("--config={}", file.display());
        lake.mount_path(name, "/", Command::new(MILLPOND), &[&flag]);
    }
    let warning = "despite shared=true";
    for name in ["one", "local", "file"] {
        wait_for("a warning", || lake.process(name).log().contains(warning));
    }
    for name in ["one", "local", "new"] {
        let report = millpond(&["doctor"], &lake.path(name)).stdout;
        let report = String::from_utf8_lossy(&report);
        assert_eq!(report.contains(warning), name != "new", "{report}");
    }
    let log = lake.process("one").log();
    for hint in [
        "refused a symbolic link",
        "ignored a chmod",
        "this host only;",
    ] {
        assert_eq!(log.matches(hint).count(), 1, "{log}");
    }
    let reader = File::open(lake.path("new/data/f")).unwrap();
    reader.lock_shared().unwrap();
    assert_eq!(lake.locks().len(), 1);
}

#[test]
fn held_locks_outlast_a_change_of_the_option() {
    let Some(lake) = two_hosts(1, &["shared=true"]) else {
        return;
    };
    for (option, scope, file) in [
        ("shared=false", "local", "data/f"),
        ("shared=true", "shared", "data/g"),
    ] {
        let [mut a, mut b] = ["one"; 2].map(|host| lake.locker(host, file));
        assert_eq!(a.ask("flock try"), "ok");
        lake.set_option(option);
        wait_for("the option", || config(&lake.path("one")).locks == scope);
        assert_eq!(b.ask("flock try"), WOULD_BLOCK);
        assert_eq!(a.ask("flock unlock"), "ok");
        assert_eq!(b.ask("flock try"), "ok");
        assert_eq!(lake.locks().len(), 1);
        assert_eq!(b.ask("flock unlock"), "ok");
    }
}

#[test]
fn a_takeover_keeps_the_scope_of_locks() {
    let (Some(early), Some(late)) = (MountFixture::new(), MountFixture::new()) else {
        return;
    };
    let lake = Lake::start(1, 0, &[]);
    let source = format!("{}/data", lake.addrs[0]);
    let early = SupervisedMount::start(&early, &source, &[]);
    lake.set_option("shared=true");
    let late = SupervisedMount::start(&late, &source, &[]);
    for (mount, scope, listed) in [(&early, "local", 0), (&late, "shared", 1)] {
        mount.kill_process();
        mount.kill_process();
        assert_eq!(mount.config().locks, scope);
        let file = File::create(mount.dir().join(scope)).unwrap();
        file.lock().unwrap();
        assert_eq!(lake.locks().len(), listed);
    }
}
