//! Commands on trees with keys that no listing shows.

use super::support::lake::Lake;

const HIDDEN: [&str; 5] = ["d", "d/", "d//part", "d/sub", "d/deep/./x"];

#[test]
fn rm_removes_hidden_keys_and_a_move_to_another_store_does_not() {
    let lake = Lake::start(1, 0, &[]);
    for key in HIDDEN.into_iter().chain(["d/sub/file", "d-other"]) {
        lake.store.put("lake", key, "rows");
    }
    let has = |key: &&str| lake.store.object("lake", key).is_some();
    let other = tempfile::tempdir().unwrap();
    let uri = format!("file://{}", other.path().display());
    lake.run(&["mounts", "add", "/other", &uri]);

    let error = lake.refused(&["fs", "mv", "/data/d", "/other/d"]);
    assert!(other.path().join("d/sub/file").exists(), "{error}");
    assert!(HIDDEN.iter().all(has), "{error}");

    lake.store.put("lake", "d/sub/file", "rows");
    lake.run(&["fs", "rm", "-r", "/data/d"]);
    assert!(!HIDDEN.iter().any(has));
    assert!(has(&"d-other"));
}
