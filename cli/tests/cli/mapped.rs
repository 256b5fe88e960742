//! Files that are written through shared memory mappings.
//!
//! The mount runs in another process than the test: the kernel writes mapped pages back while it holds locks of the
//! process that mapped them.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt as _;

use super::support::map::Map;
use super::support::mount_fixture::{MountFixture, millpond, succeeds, wait_for};

const LEN: usize = 300_000;

/// Opens or creates a file of the mount.
fn open(fixture: &MountFixture, name: &str) -> File {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    options.open(fixture.dir().join(name)).unwrap()
}

#[test]
fn writes_through_a_mapping_reach_the_store() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    succeeds(&fixture.mount(&fixture.options("")));
    let stored = |name: &str| fs::read(fixture.store().join(name)).unwrap_or_default();
    let mut expected = vec![0; LEN];

    // The file is written after its last descriptor was closed.
    let file = open(&fixture, "new");
    file.set_len(LEN as u64).unwrap();
    let mut map = Map::of(&file, LEN);
    drop(file);
    map.bytes()[100_000..100_005].copy_from_slice(b"hello");
    expected[100_000..100_005].copy_from_slice(b"hello");
    assert!(
        fs::read(fixture.dir().join("new")).unwrap() == expected,
        "read while it is mapped"
    );
    map.sync();
    assert!(stored("new") == expected, "after msync");
    map.bytes()[LEN - 3..].copy_from_slice(b"end");
    expected[LEN - 3..].copy_from_slice(b"end");
    drop(map);
    wait_for("what was written after msync", || stored("new") == expected);

    // An existing file is changed through a mapping and by `write` at the same time.
    let file = open(&fixture, "d/07");
    let mut map = Map::of(&file, 10_000);
    assert!(map.bytes() == [7; 10_000]);
    map.bytes()[0] = 1;
    file.write_all_at(&[2], 1).unwrap();
    map.bytes()[2] = 3;
    let mut written = vec![7; 10_000];
    written[..3].copy_from_slice(&[1, 2, 3]);
    assert!(map.bytes() == written);
    map.sync();
    assert!(stored("d/07") == written);
    drop((map, file));

    succeeds(&millpond(&["umount"], &fixture.dir()));
    succeeds(&fixture.mount(&fixture.options("")));
    assert!(
        fs::read(fixture.dir().join("new")).unwrap() == expected,
        "mounted again"
    );
    assert!(
        fs::read(fixture.dir().join("d/07")).unwrap() == written,
        "mounted again"
    );
}

#[test]
fn a_mapped_file_that_is_truncated_and_grows_has_zeros_at_its_end() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    succeeds(&fixture.mount(&fixture.options("")));
    let file = open(&fixture, "cut");
    file.write_all_at(&vec![9; LEN], 0).unwrap();
    let mut map = Map::of(&file, LEN);
    map.bytes()[10] = 1;
    map.bytes()[200_000] = 1;
    file.set_len(5000).unwrap();
    assert_eq!(map.bytes()[4999..5001], [9, 0], "the rest of the page");
    file.set_len(LEN as u64).unwrap();
    let mut expected = vec![0; LEN];
    expected[..5000].fill(9);
    expected[10] = 1;
    assert!(map.bytes() == expected, "through the mapping");
    map.sync();
    drop((map, file));
    assert!(fs::read(fixture.dir().join("cut")).unwrap() == expected);
    assert!(fs::read(fixture.store().join("cut")).unwrap() == expected);
}
