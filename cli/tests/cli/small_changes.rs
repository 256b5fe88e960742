//! The requests that changes of small files cost the store, and what they must not lose by sparing some.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::process::Command;

use millpond_s3_fixture::{Need, lacks};

use super::support::lake::Lake;
use super::support::mount_fixture::{MILLPOND, MountFixture, can_mount, succeeds};
use super::support::process::Process;
use super::support::python::Python;

const FILES: u64 = 100;

/// With this, the counts do not depend on the speed of the machine.
const LONG_TTL: &str = "metadata_ttl=1h";

/// Starts a cluster with `options`, and mounts it as the hosts `one` and `two`.
fn two_hosts(options: &[&str]) -> Option<Lake> {
    if lacks(&[Need::Tool("python3")]) || !can_mount() {
        return None;
    }
    let mut lake = Lake::start(1, 1, options);
    for host in ["one", "two"] {
        lake.mount_path(host, "/data", Command::new(MILLPOND), &[]);
    }
    Some(lake)
}

/// Runs `script` beside the mounts, and returns the number of requests that the store has got.
fn requests(lake: &Lake, script: &str) -> u64 {
    let before = lake.store.counters().requests;
    let mut shell = Command::new("sh");
    shell.args(["-ec", script]).current_dir(lake.path(""));
    succeeds(&shell.output().unwrap());
    lake.store.counters().requests - before
}

/// Fails if a script costs more than its number of requests.
fn assert_costs(option: &str, costs: [(&str, u64); 6]) {
    if lacks(&["git", "rsync", "tar"].map(Need::Tool)) {
        return;
    }
    let Some(lake) = two_hosts(&[option, LONG_TTL]) else {
        return;
    };
    let prepare = format!(
        "mkdir code; for n in $(seq {FILES}); do echo $n >code/$n.py; done; tar cf code.tar code
         cp -r code repo; cd repo; git init -q --template=; git add .
         git -c user.name=test -c user.email=test@example.com commit -qm test"
    );
    requests(&lake, &prepare);
    let seen = costs.map(|(script, most)| (script, requests(&lake, script), most));
    assert!(seen.iter().all(|(_, seen, most)| seen <= most), "{seen:?}");
}

const UNPACK: &str = "tar xf code.tar -C one";
const MOVE_TREE: &str = "mv one/code one/moved";
const MOVE_FILE: &str = "mv one/copy/1.py one/copy/first.py; stat one/copy/first.py";
const REMOVE: &str = "rm -r one/moved";
const COPY: &str = "rsync -a code/ one/copy/";
const CLONE: &str = "git clone -q --template= file://$PWD/repo one/clone";

/// Requests for the directory `.git` of a clone, whatever it has.
const REPOSITORY: u64 = 400;

/// Requests by which `mv` looks up both of its names.
const LOOK_UPS: u64 = 4;

/// Returns the limit for `each` requests per file, and a tenth more for directories.
const fn for_files(each: u64) -> u64 {
    each * FILES * 11 / 10
}

#[test]
fn small_files_cost_few_requests() {
    let costs = [
        (UNPACK, for_files(2)),
        (MOVE_TREE, for_files(4)),
        (REMOVE, for_files(2)),
        (COPY, for_files(7)),
        (MOVE_FILE, 4 + LOOK_UPS),
        (CLONE, for_files(2) + REPOSITORY),
    ];
    assert_costs("shared=false", costs);
}

#[test]
fn small_files_with_attributes_cost_few_requests() {
    let costs = [
        (UNPACK, for_files(3)),
        (MOVE_TREE, for_files(4)),
        (REMOVE, for_files(3)),
        (COPY, for_files(12)),
        (MOVE_FILE, 4 + LOOK_UPS),
        (CLONE, for_files(2) + REPOSITORY),
    ];
    assert_costs("shared=true", costs);
}

#[test]
fn a_rename_follows_the_store_if_the_cache_is_outdated() {
    let Some(lake) = two_hosts(&[LONG_TTL]) else {
        return;
    };
    for name in ["replaced", "removed", "kept"] {
        lake.store.put("lake", name, "old");
    }
    let mut host = Python::start(&lake.path("one"));
    host.run("[os.path.exists(name) for name in 'replaced removed kept new dir'.split()]");
    lake.store.put("lake", "replaced", "the new one");
    lake.store.delete("lake", "removed");
    lake.store.put("lake", "dir/member", "");

    host.run("os.rename('replaced', 'new')");
    assert_eq!(lake.read("/data/new"), b"the new one");
    assert!(lake.store.object("lake", "replaced").is_none());
    assert_eq!(host.ask("os.rename('removed', 'new')"), "ENOENT");
    assert_eq!(host.ask("os.rename('kept', 'dir')"), "EISDIR");
    assert_eq!(lake.read("/data/kept"), b"old");
}

#[test]
fn of_two_removals_one_wins_and_the_directory_stays() {
    let Some(lake) = two_hosts(&[LONG_TTL]) else {
        return;
    };
    let mut hosts = ["one", "two"].map(|host| Python::start(&lake.path(host)));
    let mut remove_at_once = |paths: [String; 2]| {
        for (host, path) in hosts.iter_mut().zip(&paths) {
            host.run(&format!("os.stat('{path}')"));
        }
        for (host, path) in hosts.iter_mut().zip(&paths) {
            host.tell(&format!("os.unlink('{path}')"));
        }
        let mut answers = hosts.each_mut().map(Python::answer);
        answers.sort();
        answers
    };
    let latency = std::time::Duration::from_millis(10);
    lake.store.faults().set_latency(latency);
    for dir in 0..5 {
        let [common, first, second] = [0, 1, 2].map(|n| format!("{dir}/{n:05}"));
        lake.put_files(&dir.to_string(), 3, 1);
        assert_eq!(remove_at_once([common.clone(), common]), ["ENOENT", "ok"]);
        assert_eq!(remove_at_once([first, second]), ["ok", "ok"]);
        assert!(lake.store.object("lake", &format!("{dir}/")).is_some());
    }
}

#[test]
fn a_new_file_keeps_the_attributes_that_another_host_has_set_before_its_close() {
    let Some(lake) = two_hosts(&["shared=true"]) else {
        return;
    };
    let [mut near, mut far] = ["one", "two"].map(|host| Python::start(&lake.path(host)));
    near.run("fd = os.open('f', os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o600)");
    far.run("os.setxattr('f', 'user.kind', b'log')");
    near.run("os.write(fd, b'x'); os.close(fd)");
    let shown = "answer = oct(os.stat('f').st_mode), os.getxattr('f', 'user.kind')";
    assert_eq!(far.ask(shown), "('0o100600', b'log')");
}

#[test]
fn hosts_without_a_cluster_ask_the_store_for_what_the_other_has_changed() {
    if lacks(&[Need::Tool("python3")]) || !can_mount() {
        return;
    }
    let lake = Lake::start(1, 0, &[]);
    let mut flags = lake.store_flags();
    flags.push("--option=posix_attributes=full".to_owned());
    let fixtures = [(); 2].map(|()| MountFixture::new().unwrap());
    let mount = |fixture: &MountFixture| {
        Process(fixture.foreground(Command::new(MILLPOND), "s3://lake", &flags))
    };
    let _mounts = fixtures.each_ref().map(mount);
    let [mut near, mut far] = fixtures.each_ref().map(|it| Python::start(&it.dir()));

    near.run("open('f', 'w').close()");
    far.run("os.chmod('f', 0o600)");
    near.run("with open('f', 'w') as file: file.write('new')");
    assert_eq!(near.ask("answer = oct(os.stat('f').st_mode)"), "0o100600");

    near.run("os.path.exists('dir')");
    far.run("os.mkdir('dir')");
    assert_eq!(near.ask("os.rename('f', 'dir')"), "EISDIR");

    far.run("os.unlink('f')");
    assert_eq!(near.ask("os.unlink('f')"), "ENOENT");
}

#[test]
fn both_hosts_show_the_same_attributes_of_a_renamed_file() {
    let Some(lake) = two_hosts(&["shared=true", LONG_TTL]) else {
        return;
    };
    fs::write(lake.path("one/old"), "text").unwrap();
    fs::set_permissions(lake.path("one/old"), fs::Permissions::from_mode(0o640)).unwrap();
    fs::rename(lake.path("one/old"), lake.path("one/new.txt")).unwrap();
    let [near, far] = ["one/new.txt", "two/new.txt"].map(|path| {
        let shown = fs::metadata(lake.path(path)).unwrap();
        (shown.mode(), shown.len(), shown.modified().unwrap())
    });
    assert_eq!(near, far);
    assert_eq!(near.0, 0o100_640);
}

#[test]
fn a_renamed_tree_keeps_its_links_and_modes() {
    let Some(lake) = two_hosts(&["shared=true"]) else {
        return;
    };
    let old = lake.path("one/old");
    fs::create_dir_all(old.join("bin")).unwrap();
    fs::write(old.join("bin/tool"), "#!").unwrap();
    // One link is the largest member, which is removed last.
    symlink("bin/tool", old.join("long")).unwrap();
    symlink("bin", old.join("short")).unwrap();
    for path in ["bin", "bin/tool"] {
        fs::set_permissions(old.join(path), fs::Permissions::from_mode(0o750)).unwrap();
    }
    fs::rename(&old, lake.path("one/new")).unwrap();

    fs::rename(lake.path("one/new/short"), lake.path("one/new/link")).unwrap();
    assert!(lake.path("one/new/link").is_symlink());

    let new = lake.path("two/new");
    assert!(!lake.path("two/old").exists());
    for (link, target) in [("long", "bin/tool"), ("link", "bin")] {
        assert_eq!(fs::read_link(new.join(link)).unwrap().as_os_str(), target);
        assert_eq!(fs::metadata(new.join(link)).unwrap().mode() & 0o777, 0o750);
    }
}
