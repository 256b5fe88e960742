//! Trees with keys that no listing shows.

use std::fs;

use crate::mount::support::{Rig, S3Server, sorted_names};

/// Keys of the directory `run`, without its name. Only the first two have a path.
const KEYS: [&str; 9] = [
    "/model.pt",
    "/logs/0.txt",
    "//metrics.json",
    "/logs//a/b",
    "/./dot",
    "/../outside",
    "/tab\there",
    "/logs",
    "",
];

#[test]
fn hidden_keys_are_moved_and_removed_with_their_directory() {
    let s3 = S3Server::start();
    let Some(rig) = Rig::with("s3://data", s3.options(), |options| {
        options.read_only = false
    }) else {
        return;
    };
    for key in KEYS {
        s3.put("data", &format!("run{key}"), "x");
    }
    s3.put("data", "outside", "stays");
    s3.put("data", "dot", "stays");
    let keys_of = |dir: &str| {
        KEYS.iter()
            .filter(|key| s3.object("data", &format!("{dir}{key}")).is_some())
            .count()
    };

    fs::rename(rig.path("run"), rig.path("best")).unwrap();
    assert_eq!((keys_of("run"), keys_of("best")), (0, KEYS.len()));
    fs::remove_dir_all(rig.path("best")).unwrap();
    assert_eq!(keys_of("best"), 0);
    assert_eq!(sorted_names(rig.dir()), ["dot", "outside"]);
}

#[test]
fn a_directory_that_shows_a_name_keeps_its_hidden_keys() {
    let s3 = S3Server::start();
    let Some(rig) = Rig::with("s3://data", s3.options(), |options| {
        options.read_only = false
    }) else {
        return;
    };
    let keys = ["d/\t1", "d/\t2", "d/\t3", "d/shown"];
    for key in keys {
        s3.put("data", key, "x");
    }
    let refused = fs::remove_dir(rig.path("d")).unwrap_err();
    assert_eq!(refused.raw_os_error(), Some(libc::ENOTEMPTY));
    assert!(keys.iter().all(|key| s3.object("data", key).is_some()));
}
