//! Files with several names in a local directory, while they are written and lose names.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use crate::mount::support::{Rig, errno, local};

fn text(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap()
}

#[test]
fn a_write_changes_only_the_names_that_still_hold_the_file() {
    let (store, uri) = local();
    let Some(rig) = Rig::writable(&uri) else {
        return;
    };
    let stored = |name| store.path().join(name);
    fs::write(rig.path("f"), "old").unwrap();
    for name in ["kept", "replaced", "removed"] {
        fs::hard_link(rig.path("f"), rig.path(name)).unwrap();
    }
    let mut open = File::create(rig.path("f")).unwrap();
    fs::write(stored("other"), "other").unwrap();
    fs::rename(stored("other"), stored("replaced")).unwrap();
    fs::remove_file(stored("removed")).unwrap();
    for expected in ["x", "xx"] {
        open.write_all(b"x").unwrap();
        open.sync_all().unwrap();
        assert_eq!(text(stored("kept")), expected);
        assert_eq!(text(stored("replaced")), "other");
        assert!(!stored("removed").exists());
    }
}

#[test]
fn an_open_file_lives_on_under_the_names_that_are_left() {
    let (store, uri) = local();
    let Some(rig) = Rig::writable(&uri) else {
        return;
    };
    for (lost, left) in [("first", "second"), ("second", "first")] {
        for is_replaced in [false, true] {
            let dir = format!("{lost}-{is_replaced}");
            let at = |name: &str| rig.path(&format!("{dir}/{name}"));
            fs::create_dir(rig.path(&dir)).unwrap();
            let mut open = File::create_new(at("first")).unwrap();
            open.write_all(b"1").unwrap();
            fs::hard_link(at("first"), at("second")).unwrap();
            open.write_all(b"2").unwrap();
            if is_replaced {
                fs::write(at("other"), "other").unwrap();
                fs::rename(at("other"), at(lost)).unwrap();
            } else {
                fs::remove_file(at(lost)).unwrap();
            }
            open.write_all(b"3").unwrap();
            open.sync_all().unwrap();
            let stored = |name| fs::read_to_string(store.path().join(&dir).join(name)).ok();
            assert_eq!(stored(left).as_deref(), Some("123"), "{dir}");
            assert_eq!(stored(lost).as_deref(), is_replaced.then_some("other"));
            assert_eq!(text(at(left)), "123", "{dir}");
        }
    }
}

#[test]
fn a_reader_of_a_removed_name_sees_what_is_written_under_another() {
    let (store, uri) = local();
    let Some(rig) = Rig::writable(&uri) else {
        return;
    };
    fs::write(rig.path("first"), "old").unwrap();
    fs::hard_link(rig.path("first"), rig.path("second")).unwrap();
    let reader = File::open(rig.path("first")).unwrap();
    fs::remove_file(rig.path("first")).unwrap();
    fs::write(rig.path("second"), "new").unwrap();
    assert_eq!(text(store.path().join("second")), "new");
    let mut read = [0; 3];
    reader.read_exact_at(&mut read, 0).unwrap();
    assert_eq!(&read, b"new");
}

#[test]
fn names_that_hold_different_files_by_now_take_their_own_writes() {
    let (store, uri) = local();
    let Some(rig) = Rig::writable(&uri) else {
        return;
    };
    let stored = |name: &str| store.path().join(name);
    for (first, second, replaced) in [("a", "b", "a"), ("c", "d", "d")] {
        fs::write(rig.path(first), "old").unwrap();
        fs::hard_link(rig.path(first), rig.path(second)).unwrap();
        fs::write(stored("other"), "other").unwrap();
        fs::rename(stored("other"), stored(replaced)).unwrap();
        let before = text(stored(first));
        fs::write(rig.path(second), "new").unwrap();
        assert_eq!(
            [text(stored(first)), text(stored(second))],
            [before, "new".into()]
        );
    }
}

#[test]
fn a_further_name_shows_what_is_being_written() {
    let (_store, uri) = local();
    let Some(rig) = Rig::writable(&uri) else {
        return;
    };
    fs::write(rig.path("first"), "old").unwrap();
    fs::hard_link(rig.path("first"), rig.path("second")).unwrap();
    let mut open = File::create(rig.path("first")).unwrap();
    open.write_all(&[b'N'; 8192]).unwrap();
    assert_eq!(fs::metadata(rig.path("second")).unwrap().len(), 8192);
    open.write_all(b"N").unwrap();
    drop(open);
    assert_eq!(text(rig.path("second")), "N".repeat(8193));
}

#[test]
fn a_file_with_links_that_the_mount_has_not_made_is_not_written() {
    let (store, uri) = local();
    let stored = |name: &str| store.path().join(name);
    fs::write(stored("f"), "old").unwrap();
    fs::hard_link(stored("f"), stored("g")).unwrap();
    let Some(rig) = Rig::writable(&uri) else {
        return;
    };
    assert_eq!(errno(fs::write(rig.path("f"), "new")), libc::EPERM);
    let cut = nix::unistd::truncate(&rig.path("f"), 1);
    assert_eq!(cut, Err(nix::errno::Errno::EPERM));
    fs::hard_link(rig.path("f"), rig.path("h")).unwrap();
    assert_eq!(errno(fs::write(rig.path("h"), "new")), libc::EPERM);
    assert_eq!([text(stored("f")), text(stored("g"))], ["old", "old"]);

    fs::remove_file(rig.path("g")).unwrap();
    fs::write(rig.path("f"), "new").unwrap();
    assert_eq!(text(stored("h")), "new");
}
