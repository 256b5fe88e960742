//! `millpond format`, `status` and `fsck` on an erasure-coded store.

use std::fs;

use serde_json::Value;

use super::support::process::isolated_millpond;

#[test]
fn a_store_is_formatted_and_its_disk_replaced() {
    let home = tempfile::tempdir().unwrap();
    let run = |line: &str, code| {
        let output = isolated_millpond()
            .args(line.split(' '))
            .env("HOME", home.path())
            .current_dir(&home)
            .output()
            .unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let empty = |disk| {
        let _ = fs::remove_dir_all(home.path().join(disk));
        fs::create_dir(home.path().join(disk)).unwrap();
    };
    ["a", "b", "c"].into_iter().for_each(empty);
    let text = "some text\n".repeat(100);
    fs::write(home.path().join("file"), &text).unwrap();
    run("format ec://pond --disks a,b,c --parity 2", 2);
    run("format ec://pond --disks a,b,c --parity 1", 0);
    run("format ec://pond --disks a,b,c --parity 1", 2);
    run("fs put file ec://pond/file", 0);

    empty("a");
    assert!(run("fsck ec://pond --repair", 1).contains("--replace"));
    assert!(run("status ec://pond --disks c,a,b", 0).contains("no more disk may fail"));
    let report: Value =
        serde_json::from_str(&run("fsck ec://pond --replace a -o json", 0)).unwrap();
    assert_eq!(report["findings"][0]["key"], "file");
    assert_eq!(report["status"]["tolerated_failures"], 1);

    empty("b");
    assert_eq!(run("fs cat ec://pond/file", 0), text);
    empty("c");
    assert_eq!(run("fs cat ec://pond/file", 1), "");
}
