//! The files that a load finds: new ones, and those behind links, patterns and lists.

use std::fs;
use std::os::unix::fs::symlink;

use super::support::lake::Lake;
use super::support::mount_fixture::can_mount;

/// Runs a load that must succeed, and returns the number of its files.
#[track_caller]
fn load(lake: &Lake, args: &[&str]) -> u64 {
    let job = lake.json(&[&["load", "--wait"], args].concat());
    assert_eq!(job["state"], "done", "{args:?}: {job}");
    job["progress"]["done_files"].as_u64().unwrap()
}

/// Starts a cluster with a model in the layout of the Hugging Face cache, at `/data/hub`.
fn model_with_links() -> Lake {
    let lake = Lake::start(1, 1, &[]);
    let hub = lake.path("hub");
    for dir in ["blobs", "extra", "snapshots/r1"] {
        fs::create_dir_all(hub.join(dir)).unwrap();
    }
    for file in ["blobs/a", "blobs/unused", "extra/b"] {
        fs::write(hub.join(file), file).unwrap();
    }
    for (link, target) in [
        ("weights", "../../blobs/a"),
        ("again", "weights"),
        ("dir", "../../extra"),
        ("self", "."),
    ] {
        symlink(target, hub.join("snapshots/r1").join(link)).unwrap();
    }
    symlink("snapshots/r1", hub.join("latest")).unwrap();
    let uri = format!("file://{}", hub.display());
    lake.run(&[
        "mounts",
        "add",
        "/data/hub",
        &uri,
        "--option",
        "metadata=immutable",
    ]);
    lake
}

#[test]
fn a_load_lists_the_store_and_leaves_the_metadata_alone_while_that_is_down() {
    let lake = Lake::start(1, 2, &["cache_profile=dataset"]);
    lake.put_files("set/day1", 2, 1000);
    assert_eq!(load(&lake, &["/data/set"]), 2);
    lake.put_files("set/day2", 2, 1000);
    lake.store.put("lake", "set/day1/00000", "new");
    assert_eq!(load(&lake, &["/data/set"]), 4);
    lake.put_files("set/day3", 1, 1000);
    assert_eq!(lake.json(&["fs", "prefetch", "/data/set"])["files"], 5);

    lake.store.faults().fail_all(500);
    assert_eq!(
        lake.json(&["load", "/data/set", "--wait"])["state"],
        "failed"
    );
    assert_eq!(lake.cached("/data/set")["cached_bytes"], 4003);
}

#[test]
fn links_are_followed_once_and_those_that_lead_nowhere_fail() {
    let lake = model_with_links();
    assert_eq!(lake.cached("/data/hub/latest")["cached_percent"], 0.0);
    assert_eq!(load(&lake, &["/data/hub/latest", "--pin"]), 2);
    assert_eq!(lake.cached("/data/hub")["pinned_bytes"], 14);
    fs::write(lake.path("hub/extra/new"), "new").unwrap();
    assert_eq!(load(&lake, &["/data/hub/latest/dir/*"]), 2);
    assert_eq!(load(&lake, &["/data/hub"]), 4);

    for (link, target) in [
        ("broken", "none"),
        ("loop", "loop"),
        ("absolute", "/data/hub"),
        ("out", "../../../../../x"),
    ] {
        symlink(target, lake.path("hub/snapshots/r1").join(link)).unwrap();
    }
    let job = lake.json(&["load", "/data/hub/latest", "--wait"]);
    assert_eq!(job["progress"]["failed_paths"], 4, "{job}");
    assert_eq!(job["progress"]["done_files"], 3, "{job}");
    lake.run(&["unpin", "/data/hub/latest"]);
    assert_eq!(lake.cached("/data/hub")["pinned_bytes"], 0);

    lake.run(&["pin", "/data/hub/blobs"]);
    assert!(
        lake.json(&["free", "/data/hub/latest"])
            .to_string()
            .contains("unpin /data/hub/blobs first")
    );
    assert_eq!(lake.cached("/data/hub/latest")["cached_files"], 1);
}

#[test]
fn paths_on_a_mount_may_have_links_and_patterns() {
    if !can_mount() {
        return;
    }
    let mut lake = model_with_links();
    lake.mount_with("gpu", &[]);
    let pattern = lake.path("gpu/hub/snap*/r?").display().to_string();
    assert_eq!(load(&lake, &[&pattern]), 2);
    assert_eq!(lake.json(&["fs", "prefetch", &pattern])["files"], 2);
}

#[test]
fn patterns_select_as_in_a_shell() {
    let lake = Lake::start(1, 1, &[]);
    for key in [
        "a/08.tar",
        "a/09.tar",
        "a/10.tar",
        "a/.x.tar",
        "a/deep/1.tar",
        "b/1.txt",
        "[ab]",
    ] {
        lake.store.put("lake", key, "data");
    }
    for (pattern, files) in [
        ("a/*.tar", 3),
        ("**/*.tar", 4),
        ("?/1*", 2),
        ("a/{08..10}.tar", 3),
        ("*/*.{txt,png}", 1),
        ("a/d*", 1),
        ("[ab]", 1),
        ("a/**", 4),
    ] {
        assert_eq!(
            load(&lake, &[&format!("/data/{pattern}")]),
            files,
            "{pattern}"
        );
    }
    for (pattern, files) in [("a/{08..10}.tar", 3), ("*/*.{txt,png}", 1), ("[ab]", 1)] {
        let (from, to) = (format!("/data/{pattern}"), lake.path("copies"));
        let copied = lake.json(&["fs", "cp", &from, &format!("file://{}/", to.display())]);
        assert_eq!(copied["files"], files, "{pattern}");
    }
    assert_eq!(
        load(&lake, &["/data/a/0*", "/data/a/*9.tar", "/data/a/08.tar"]),
        2
    );
    for (pattern, reason) in [
        ("a/*.zip", "*.zip does not exist"),
        ("a/{08.tar,*.zip}", "*.zip} does not exist"),
        ("a/{10..11}.tar", "11.tar does not exist"),
        ("{0..9999}{0..9999}", "too many"),
    ] {
        let job = lake.json(&["load", &format!("/data/{pattern}"), "--wait"]);
        assert!(
            job["progress"]["failures"].to_string().contains(reason),
            "{job}"
        );
    }
}

#[test]
fn loads_and_commands_find_the_same_files() {
    let lake = Lake::start(1, 1, &[]);
    let deep = "d/".repeat(30) + "f";
    for key in ["{x,y}/f", "x/f", "x/g", "y/f", &deep] {
        lake.store.put("lake", key, "1");
    }
    for (pattern, files) in [
        ("{x,y}/*", 1),
        ("{y,x}/*", 3),
        ("*/f", 3),
        ("{x,y}/g*", 1),
        (&("**/d/".repeat(12) + "f"), 1),
    ] {
        let path = format!("/data/{pattern}");
        assert_eq!(load(&lake, &[&path]), files, "{pattern}");
        let found = lake.json(&["fs", "stat", &path]);
        assert_eq!(found.as_array().unwrap().len() as u64, files, "{pattern}");
    }
}

#[test]
fn a_list_names_the_same_files_however_it_is_saved() {
    let lake = Lake::start(1, 1, &[]);
    for (key, content) in [
        ("d/a", "1"),
        ("é b", "22"),
        ("other", "4444"),
        ("other ", "333"),
    ] {
        lake.store.put("lake", key, content);
    }
    let file = lake.path("list").display().to_string();
    let texts = [
        "d/a \né b\u{a0}\t\n",
        "  d/a\r\t/data/é b\r",
        "d/a\t0\t1\nd/a\t1\t1\t\né b",
        "\"d/a\",\r\n,,\r\n\"\"\r\né b;;\r\n\u{1a}",
        " # Windows\n.\\d\\a\n\u{feff}'é b'",
        "./d/a\0./é b\0",
        "other \n",
    ];
    for list in texts.map(str::as_bytes) {
        fs::write(&file, list).unwrap();
        let job = lake.json(&["load", "/data", "--list", &file, "--wait"]);
        assert!(
            job["state"] == "done" && job["progress"]["done_bytes"] == 3,
            "{}: {job}",
            list.escape_ascii()
        );
    }
    for unknown_encoding in [&b"d\0/\0a\0\n\0"[..], b"d/a\n\xe9 b\n"] {
        fs::write(&file, unknown_encoding).unwrap();
        let error = lake.refused(&["load", "/data", "--list", &file]);
        assert!(error.contains("save the file as UTF-8"), "{error}");
    }
}
