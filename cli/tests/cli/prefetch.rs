//! `millpond fs prefetch` on a mount, which loads files into the cache directory.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;

use millpond_s3_fixture::{Need, lacks};
use serde_json::Value;

use super::support::mount_fixture::{MountFixture, millpond, succeeds, wait_for};

#[test]
fn prefetch_loads_the_other_files_and_names_the_one_that_failed() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let cache = fixture.root().join("cache");
    let options = format!(",metadata=immutable,cache_dir={}", cache.display());
    succeeds(&fixture.mount(&fixture.options(&options)));
    let dir = fixture.dir().join("d");
    assert_eq!(dir.read_dir().unwrap().count(), 20);

    // The cached listing still has the file, so the command fails only when it opens it.
    fs::remove_file(fixture.store().join("d/03")).unwrap();
    let output = millpond(&["fs", "prefetch", "--json"], &dir);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert!(stderr.contains("d/03"), "{stderr}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(
        (&report["files"], &report["bytes"]),
        (&19.into(), &190_000.into())
    );
    assert_eq!(
        (&report["failed"], &report["total"]["files"]),
        (&1.into(), &20.into())
    );

    // The last files are written to the disk after their readers have them.
    wait_for("the cache directory", || {
        let stats = fs::read(fixture.dir().join(".millpond/stats")).unwrap();
        let stats: Value = serde_json::from_slice(&stats).unwrap();
        stats["client"]["disk"]["used"].as_u64() >= Some(190_000)
    });
}

#[test]
fn prefetch_takes_a_mount_point_whose_name_is_no_text() {
    let Some(fixture) = MountFixture::at(OsStr::from_bytes(b"m\xff")) else {
        return;
    };
    succeeds(&fixture.mount(&fixture.options("")));
    let dir = fixture.dir().join("d");
    let report = succeeds(&millpond(&["fs", "prefetch", "--json"], &dir));
    assert_eq!(serde_json::from_str::<Value>(&report).unwrap()["files"], 20);

    // Only then does a mount accept lists.
    if lacks(&[Need::Admin]) {
        return;
    }
    let list = fixture.root().join("list");
    fs::write(&list, "d/00\n").unwrap();
    let args = ["fs", "prefetch", "--list", list.to_str().unwrap()];
    assert!(succeeds(&millpond(&args, &fixture.dir())).contains("sent 1 paths"));
}
