//! The keepers of file locks, on mounts with default settings and with `--locks`.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _, symlink};
use std::path::Path;
use std::process::Command;

use millpond_fuse::control::Config;
use millpond_s3_fixture::{Need, lacks};
use rustix::fs::{FlockOperation, fcntl_lock};

use super::support::lake::Lake;
use super::support::mount_fixture::{
    MILLPOND, MountFixture, can_mount, millpond, succeeds, wait_for,
};
use super::support::python::Python;
use super::support::supervised::SupervisedMount;

/// Starts a cluster with a bucket at /data and a dataset at /set, and mounts all of it twice.
fn two_hosts(nodes: usize, options: &[&str]) -> Option<Lake> {
    let mut lake = (can_mount() && !lacks(&[Need::Tool("python3")]))
        .then(|| Lake::start(1, nodes, options))?;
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
fn hosts_share_locks_with_nodes_and_without() {
    for nodes in [1, 0] {
        let Some(lake) = two_hosts(nodes, &["metadata_ttl=1h"]) else {
            return;
        };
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
fn a_holder_that_has_written_and_closed_is_not_in_the_way_of_a_lock_that_does_not_wait() {
    let Some(lake) = two_hosts(1, &[]) else {
        return;
    };
    let open = "fd = os.open('f', os.O_RDWR | os.O_CREAT)";
    let mut holder = Python::start(&lake.path("one/data"));
    for host in ["one", "two"] {
        let mut next = Python::start(&lake.path(host).join("data"));
        holder.run(&format!("{open}; flock(fd, LOCK_EX)"));
        next.run(open);
        holder.run("os.pwrite(fd, b'more', os.fstat(fd).st_size)");
        assert_eq!(next.ask("flock(fd, LOCK_EX | LOCK_NB)"), "EAGAIN");
        holder.run("flock(fd, LOCK_UN); os.close(fd)");
        next.run("flock(fd, LOCK_EX | LOCK_NB); os.close(fd)");
    }
}

#[test]
fn one_of_two_hosts_makes_a_lock_file() {
    let Some(lake) = two_hosts(1, &[]) else {
        return;
    };
    let _made = File::create_new(lake.path("one/data/lock")).unwrap();
    let refused = File::create_new(lake.path("two/data/lock")).unwrap_err();
    assert_eq!(refused.raw_os_error(), Some(libc::EEXIST));
}

#[test]
fn readers_of_what_nobody_writes_lock_without_coordinators() {
    let Some(mut lake) = two_hosts(1, &[]) else {
        return;
    };
    lake.write("/data/f", b"sample");
    let fixed = format!("file://{}", lake.path("set").display());
    lake.run(&["mounts", "add", "/fixed", &fixed, "--option=read_only=true"]);
    lake.mount_path("ro", "/", Command::new(MILLPOND), &["--read-only"]);
    wait_for("the new cluster mount", || {
        lake.path("one/fixed/f").exists()
    });

    // A data set can be written, so a writer's lock still excludes other hosts.
    let [mut near, mut far] = ["one", "two"].map(|host| lake.locker(host, "set/lock"));
    assert_eq!(near.ask("flock try"), "ok");
    assert_eq!(far.ask("flock try"), libc::EAGAIN.to_string());

    lake.kill_coordinator(0);
    for path in ["one/set/f", "one/fixed/f", "ro/data/f"] {
        let [first, second] = [(); 2].map(|()| File::open(lake.path(path)).unwrap());
        fcntl_lock(&first, FlockOperation::LockShared).unwrap();
        first.lock().unwrap();
        assert!(second.try_lock_shared().is_err(), "{path}");
        drop(first);
        second.lock_shared().unwrap();
    }
}

#[test]
fn a_reader_of_many_files_needs_few_commits_and_still_excludes_writers() {
    let Some(lake) = two_hosts(1, &[]) else {
        return;
    };
    lake.put_files("many", 50, 10);
    let [mut reader, mut neighbour, mut far] =
        ["one", "one", "two"].map(|host| Python::start(&lake.path(host).join("data/many")));
    reader.run("names = sorted(os.listdir()); files = [open(name) for name in names]");
    let commits = || {
        let metrics = lake.metrics("coordinator-0");
        let name = r#"millpond_coordinator_rpc_duration_seconds_count{rpc="change_locks"} "#;
        let count = metrics.lines().find_map(|line| line.strip_prefix(name));
        count.map_or(0, |it| it.parse::<u64>().unwrap())
    };
    let before = commits();
    reader.run("for file in files * 10: flock(file, LOCK_SH | LOCK_NB); flock(file, LOCK_UN)");
    let used = commits() - before;
    assert!((1..500).contains(&used), "{used} commits for 1,000 calls");

    let lock_all = "files = [open(name) for name in names]; \
        [flock(file, LOCK_SH | LOCK_NB) for file in files]";
    for writer in [&mut neighbour, &mut far] {
        writer.run("last = open('00049', 'r+')");
        reader.run(lock_all);
        assert_eq!(writer.ask("flock(last, LOCK_EX | LOCK_NB)"), "EAGAIN");
        reader.run("files = None");
        writer.run("flock(last, LOCK_EX)");
        assert_eq!(reader.ask(lock_all), "EAGAIN");
        reader.run("files = None");
        writer.run("last.close()");
    }
    reader.run(lock_all);
    wait_for("the coordinators to list all locks", || {
        lake.locks().len() == 50
    });
    reader.run("flock(files[-1], LOCK_EX); files = None");
    wait_for("the end of all locks", || lake.locks().is_empty());
}

#[test]
fn a_mount_without_a_cluster_refuses_exclusive_locks_unless_it_is_alone() {
    for (flags, error) in [(&[][..], Some(libc::ENOSYS)), (&["--locks=local"], None)] {
        let Some(fixture) = MountFixture::new() else {
            return;
        };
        let mount = SupervisedMount::start(&fixture, &fixture.uri(), flags);
        let file = File::create_new(mount.dir().join("lock")).unwrap();
        for _ in 0..2 {
            file.lock_shared().unwrap();
            let refused = file.lock().err().and_then(|it| it.raw_os_error());
            assert_eq!(refused, error);
            let ranged = fcntl_lock(&file, FlockOperation::LockExclusive);
            assert_eq!(ranged.err().map(|it| it.raw_os_error()), error);
        }
        let log = mount.log();
        let hints = log.matches("give --locks local").count();
        assert_eq!(hints, usize::from(error.is_some()), "{log}");
        mount.kill_process();
        assert_eq!(file.lock().err().and_then(|it| it.raw_os_error()), error);
    }
}

#[test]
fn files_are_passed_through_until_their_locks_expect_writers() {
    let Some(mut lake) = two_hosts(1, &[]) else {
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
    // As HDF5 locks.
    File::open(&path).unwrap().try_lock_shared().unwrap();
    let mut passed = None;
    wait_for("passthrough, where the kernel allows it", || {
        let before = passed_opens();
        let file = File::open(&path).unwrap();
        passed = (passed_opens() != before).then_some(file);
        passed.is_some() || config(&lake.path("disk")).passthrough == "off"
    });
    if let Some(passed) = passed {
        passed.try_lock_shared().unwrap();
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
fn mounts_name_the_option_that_gives_links_and_modes() {
    let Some(lake) = two_hosts(1, &[]) else {
        return;
    };
    let (link, mode) = (lake.path("one/data/link"), Permissions::from_mode(0o750));
    fs::write(lake.path("one/data/f"), "").unwrap();
    for _ in 0..2 {
        symlink("f", &link).unwrap_err();
        fs::set_permissions(lake.path("one/data/f"), mode.clone()).unwrap();
    }
    let log = lake.process("one").log();
    for hint in ["refused a symbolic link", "ignored a chmod"] {
        assert_eq!(log.matches(hint).count(), 1, "{log}");
    }
    lake.set_option("shared=true");
    wait_for("the option", || symlink("f", &link).is_ok());
    fs::set_permissions(&link, mode).unwrap();
    wait_for("the mode on the other host", || {
        fs::metadata(lake.path("two/data/link"))
            .is_ok_and(|it| it.permissions().mode() & 0o777 == 0o750)
    });
}

#[test]
fn a_flag_or_a_setting_chooses_the_keeper_of_all_locks() {
    let Some(mut lake) = two_hosts(1, &[]) else {
        return;
    };
    let status = succeeds(&millpond(&["status"], &lake.path("one")));
    assert!(status.contains("locks hold between hosts"), "{status}");
    let printed = succeeds(&millpond(&["mount", "--print-config"], &lake.path("new")));
    assert!(printed.contains("# locks is not set"), "{printed}");
    let file = lake.path("local.toml");
    fs::write(&file, "[mount]\nlocks = 'local'\n").unwrap();
    let in_file = format!("--config={}", file.display());
    lake.write("/data/f", b"");
    for (name, flags, path, listed) in [
        ("flag", &["--locks=local"][..], "data/f", 0),
        ("file", &[&in_file], "data/f", 0),
        ("all", &["--locks=cluster", "--read-only"], "set/f", 1),
    ] {
        lake.mount_path(name, "/", Command::new(MILLPOND), flags);
        let reader = File::open(lake.path(name).join(path)).unwrap();
        reader.lock().unwrap();
        assert_eq!(lake.locks().len(), listed, "{name}");
    }
}

#[test]
fn a_takeover_keeps_the_scope_of_locks() {
    for (flags, scope, listed) in [(&["--locks=local"][..], "local", 0), (&[], "cluster", 1)] {
        let Some(fixture) = MountFixture::new() else {
            return;
        };
        let lake = Lake::start(1, 0, &[]);
        let mount = SupervisedMount::start(&fixture, &format!("{}/data", lake.addrs[0]), flags);
        mount.kill_process();
        mount.kill_process();
        assert_eq!(mount.config().locks, scope);
        let file = File::create(mount.dir().join(scope)).unwrap();
        file.lock().unwrap();
        assert_eq!(lake.locks().len(), listed);
    }
}
