//! Trees with keys that no listing shows.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use crate::mount::support::{Rig, S3Server, errno, sorted_names};

/// Keys of the directory `run`, without its name. Only the first two have a path.
const KEYS: [&str; 10] = [
    "/model.pt",
    "/logs/0.txt",
    "//metrics.json",
    "/logs//a/b",
    "/./dot",
    "/../outside",
    "/tab\there",
    "/logs",
    "/",
    "",
];

#[test]
fn hidden_keys_move_with_their_directory_and_outlast_its_files() {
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
    assert_eq!(errno(fs::remove_dir_all(rig.path("best"))), libc::ENOTEMPTY);
    for key in &KEYS[2..] {
        assert!(s3.object("data", &format!("best{key}")).is_some(), "{key}");
    }
    assert_eq!(sorted_names(rig.dir()), ["best", "dot", "outside"]);
}

#[test]
fn a_rename_replaces_a_directory_only_if_it_hides_no_data() {
    let s3 = S3Server::start();
    let Some(rig) = Rig::with("s3://data", s3.options(), |options| {
        options.read_only = false
    }) else {
        return;
    };
    for (key, content) in [("new//x", "new"), ("full//x", "old"), ("empty//x", "")] {
        s3.put("data", key, content);
    }
    let refused = fs::rename(rig.path("new"), rig.path("full"));
    assert_eq!(errno(refused), libc::ENOTEMPTY);
    assert_eq!(s3.object("data", "full//x").unwrap().content.len(), 3);
    fs::rename(rig.path("new"), rig.path("empty")).unwrap();
    assert_eq!(s3.object("data", "empty//x").unwrap().content.len(), 3);
}

#[test]
fn a_new_mode_of_a_directory_keeps_the_data_in_its_marker() {
    let s3 = S3Server::start();
    let mut store = s3.options();
    store.insert("posix_attributes".into(), "full".into());
    let Some(rig) = Rig::with("s3://data", store, |options| options.read_only = false) else {
        return;
    };
    s3.put("data", "d/", "data");
    fs::set_permissions(rig.path("d"), fs::Permissions::from_mode(0o700)).unwrap();
    let mode = fs::metadata(rig.path("d")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o700);
    assert_eq!(s3.object("data", "d/").unwrap().content.len(), 4);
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
