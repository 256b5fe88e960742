//! Calls and commands that cannot have their effect fail, and do not pretend it.

use std::ffi::OsStr;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt as _;
use std::process::Command;

use millpond_s3_fixture::{Need, lacks};

use super::support::lake::Lake;
use super::support::mount_fixture::{MILLPOND, can_mount, succeeds, wait_for};

const MARK: &str = "!millpond-unfinished-rename";

#[test]
fn a_directory_whose_rename_is_unfinished_is_refused_until_it_is_removed() {
    if !can_mount() {
        return;
    }
    let mut lake = Lake::start(1, 1, &[]);
    // This is what a host leaves that dies after two of three copies.
    for dir in ["step", "step/", "step/sub/"] {
        lake.store.put("lake", &format!("{dir}{MARK}"), "");
    }
    for key in ["tmp/a", "tmp/b", "tmp/sub/c", "step/a", "step/sub/c"] {
        lake.store.put("lake", key, "x");
    }
    lake.mount_path("m", "/data", Command::new(MILLPOND), &[]);
    std::thread::scope(|scope| {
        let lake = &lake;
        for args in [
            &["fs", "ls", "/data/step"][..],
            &["fs", "ls", "/data/step/sub"],
            &["fs", "cp", "-r", "/data/step", "/data/copy"],
            &["fs", "mv", "/data/step", "/data/other"],
        ] {
            scope.spawn(move || {
                let error = lake.refused(args);
                assert!(error.contains("rename is unfinished"), "{error}");
            });
        }
        for name in ["a", "b", "sub/c"] {
            let error = fs::metadata(lake.path("m/step").join(name)).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::ResourceBusy, "{name}");
        }
    });
    let flags = lake.store_flags();
    let mut snapshot = vec!["snapshot", "create", "s3://lake", "v1"];
    snapshot.extend(flags.iter().map(String::as_str));
    assert!(lake.refused(&snapshot).contains("is being renamed"));
    let listed: Result<Vec<_>, _> = fs::read_dir(lake.path("m/step")).unwrap().collect();
    assert_eq!(listed.unwrap_err().kind(), ErrorKind::ResourceBusy);
    assert!(lake.process("m").log().contains("rename is unfinished"));

    let mut remove = Command::new("rm");
    succeeds(&remove.arg("-rf").arg(lake.path("m/step")).output().unwrap());
    assert!(lake.store.object("lake", &format!("step{MARK}")).is_none());
    assert!(!lake.path("m/step").exists());
    fs::rename(lake.path("m/tmp"), lake.path("m/step")).unwrap();
    assert_eq!(fs::read_dir(lake.path("m/step")).unwrap().count(), 3);
}

#[test]
fn a_copy_of_a_tree_names_the_objects_that_it_cannot_take_along() {
    let lake = Lake::start(1, 1, &[]);
    for key in ["d/a", "d/a/b", "d/x//y", "d/plain", "d/empty/b"] {
        lake.store.put("lake", key, "rows");
    }
    // Hadoop marks a directory so.
    lake.store.put("lake", "d/empty", "");
    let copy = format!("file://{}", lake.path("copy").display());
    let error = lake.refused(&["fs", "sync", "/data/d", &copy]);
    assert!(
        error.contains("/data/d/a:") && error.contains("/data/d/x//y:"),
        "{error}"
    );
    assert!(!error.contains("empty"), "{error}");
    assert!(lake.path("copy/a/b").exists() && lake.path("copy/plain").exists());
    lake.refused(&["fs", "cp", "-r", "/data/d", "/data/e"]);
    lake.run(&["fs", "sync", "/data/d", &copy, "--exclude=a", "--exclude=x"]);
    lake.run(&["fs", "sync", "/data/d/a", &copy]);

    lake.run(&["mounts", "add", "/local", &copy]);
    lake.run(&["fs", "sync", "/local", "/data/back"]);
    let latin_1 = OsStr::from_bytes(b"caf\xe9");
    fs::write(lake.path("copy/a").join(latin_1), "rows").unwrap();
    let error = lake.refused(&["fs", "sync", "/local", "/data/back"]);
    assert!(error.contains("/local/a/caf\u{fffd}:"), "{error}");
}

#[test]
fn a_host_with_another_directory_than_the_nodes_changes_nothing() {
    if lacks(&[Need::Admin]) {
        return;
    }
    let lake = Lake::start(1, 1, &[]);
    let [share, bare] = ["share", "bare"].map(|name| lake.path(name));
    for dir in [&share, &bare] {
        fs::create_dir(dir).unwrap();
        fs::write(dir.join("f"), "old").unwrap();
    }
    lake.run(&[
        "mounts",
        "add",
        "/share",
        &format!("file://{}", share.display()),
    ]);
    let write_on_host_with = |dir| {
        let script = r#"mount --bind "$1" "$2" && printf new | "$3" fs write /share/f"#;
        let mut host = Command::new("unshare");
        host.args(["--mount", "sh", "-c", script, "sh"]);
        host.arg(dir).arg(&share).arg(MILLPOND);
        host.env("MILLPOND_COORDINATOR", lake.addrs.join(","));
        host.output().unwrap()
    };
    let refused = write_on_host_with(&bare);
    let error = String::from_utf8_lossy(&refused.stderr);
    assert!(
        !refused.status.success() && error.contains("another directory"),
        "{error}"
    );
    succeeds(&write_on_host_with(&share));
    for (dir, content) in [(&bare, "old"), (&share, "new")] {
        assert_eq!(fs::read_to_string(dir.join("f")).unwrap(), content);
        assert_eq!(fs::read_dir(dir).unwrap().count(), 1);
    }
}

#[test]
fn commands_do_not_split_hard_links() {
    let lake = Lake::start(1, 1, &[]);
    fs::create_dir(lake.path("share")).unwrap();
    for name in ["share/f", "share/new", "local"] {
        fs::write(lake.path(name), name).unwrap();
    }
    fs::hard_link(lake.path("share/f"), lake.path("share/g")).unwrap();
    let uri = |name| format!("file://{}", lake.path(name).display());
    lake.run(&["mounts", "add", "/share", &uri("share")]);
    for args in [
        &["fs", "append", "/share/g"][..],
        &["fs", "cp", "/share/new", "/share/g"],
        &["fs", "cp", &uri("local"), "/share/g"],
    ] {
        let error = lake.refused(args);
        assert!(error.contains("hard links"), "{error}");
    }
    lake.run(&["fs", "mv", "/share/new", "/share/g"]);
    assert_eq!(lake.read("/share/f"), b"share/f");
}

#[test]
fn touch_shows_on_another_host_and_keeps_the_object() {
    if !can_mount() {
        return;
    }
    let mut lake = Lake::start(1, 1, &["metadata_ttl=1h"]);
    // As for an object of several parts, a copy has another ETag.
    lake.store.backend().set_random_etags(true);
    lake.store.put("lake", "f", "content");
    for host in ["one", "two"] {
        lake.mount_path(host, "/data", Command::new(MILLPOND), &[]);
    }
    let time = |host: &str| {
        lake.path(host)
            .join("f")
            .metadata()
            .unwrap()
            .modified()
            .unwrap()
    };
    let reader = fs::File::open(lake.path("two/f")).unwrap();
    for is_on_mount in [true, false] {
        let before = time("two");
        wait_for("the next second", || {
            before.elapsed().is_ok_and(|age| age.as_secs() >= 1)
        });
        match is_on_mount {
            true => succeeds(
                &Command::new("touch")
                    .arg(lake.path("one/f"))
                    .output()
                    .unwrap(),
            ),
            false => lake.run(&["fs", "touch", "/data/f"]),
        };
        assert!(
            time("one") > before && time("two") > before,
            "{is_on_mount}"
        );
    }
    assert_eq!(std::io::read_to_string(reader).unwrap(), "content");
}
