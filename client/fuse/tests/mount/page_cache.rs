//! The modes of `--page-cache`: what each keeps in the kernel, and that programs see the same in all.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};

use millpond_fuse::PageCacheMode::{self, Always, Auto, Never};

use crate::mount::reading::map::Map;
use crate::mount::support::{Rig, local, pattern, skip, wait_for};

const MIB: usize = 1 << 20;
const MODES: [PageCacheMode; 3] = [Auto, Always, Never];

/// Mounts a directory with the file `f`, which has `data`.
fn rig(mode: PageCacheMode, read_only: bool, data: &[u8]) -> Option<(Rig, tempfile::TempDir)> {
    let (store, uri) = local();
    fs::write(store.path().join("f"), data).unwrap();
    let rig = Rig::with(&uri, BTreeMap::new(), |options| {
        (options.page_cache, options.read_only) = (mode, read_only);
    })?;
    Some((rig, store))
}

/// Keeps the inode of `f`, and so its pages, while other tests make the kernel drop unused ones.
fn hold(rig: &Rig) -> File {
    let mut by_name = File::options();
    by_name.read(true).custom_flags(libc::O_PATH);
    by_name.open(rig.path("f")).unwrap()
}

/// Reports whether `work` makes the kernel send a read.
fn reaches_mount(rig: &Rig, work: impl FnOnce()) -> bool {
    let before = rig.mounted().stats().reads;
    work();
    rig.mounted().stats().reads > before
}

/// Reports whether this kernel can map direct files. Says that the test is skipped if not.
fn has_direct_files() -> bool {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    let version: Vec<u32> = release.split('.').map_while(|n| n.parse().ok()).collect();
    let has = version >= vec![6, 6];
    if !has {
        skip("direct files need Linux 6.6");
    }
    has
}

#[test]
fn the_mode_decides_from_which_pass_on_the_kernel_answers() {
    let data = pattern(1, 4 * MIB);
    for (mode, asking_passes) in [(Always, 1), (Auto, 1), (Never, 4)] {
        for read_only in [false, true] {
            let Some((rig, _store)) = rig(mode, read_only, &data).filter(|_| has_direct_files())
            else {
                return;
            };
            let _used = hold(&rig);
            let pass = || assert!(fs::read(rig.path("f")).unwrap() == data);
            let asked: Vec<bool> = (0..4).map(|_| reaches_mount(&rig, pass)).collect();
            let expected: Vec<bool> = (0..4).map(|pass| pass < asking_passes).collect();
            assert_eq!(asked, expected, "{mode}, read-only {read_only}");
        }
    }
}

#[test]
fn a_program_that_has_streamed_much_bypasses_the_cache_until_it_reads_a_file_again() {
    let data = pattern(1, 4 * MIB);
    let Some((rig, store)) = rig(Auto, false, &data).filter(|_| has_direct_files()) else {
        return;
    };
    let long = File::create(store.path().join("long")).unwrap();
    long.set_len(136 << 20).unwrap();
    let (mut long, mut buffer) = (File::open(rig.path("long")).unwrap(), vec![0; MIB]);
    while long.read(&mut buffer).unwrap() > 0 {}
    let _used = hold(&rig);
    let pass = || assert!(fs::read(rig.path("f")).unwrap() == data);
    assert_eq!(
        [(); 3].map(|()| reaches_mount(&rig, pass)),
        [true, true, false]
    );
}

#[test]
fn an_open_file_that_was_read_stays_readable_when_it_is_replaced() {
    for (mode, len) in [(Auto, 4 * MIB), (Never, 4 * MIB), (Never, 1000)] {
        let data = pattern(8, len);
        let Some((rig, store)) = rig(mode, true, &data).filter(|_| has_direct_files()) else {
            return;
        };
        let (file, mut found) = (File::open(rig.path("f")).unwrap(), vec![0; len]);
        file.read_exact_at(&mut found, 0).unwrap();
        fs::write(store.path().join("next"), "new").unwrap();
        fs::rename(store.path().join("next"), store.path().join("f")).unwrap();
        wait_for("the new version", || {
            fs::metadata(rig.path("f")).unwrap().len() == 3
        });
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
        found.fill(0);
        file.read_exact_at(&mut found, 0).unwrap();
        assert!(found == data, "{mode}");
    }
}

#[test]
fn the_parts_of_a_long_write_with_o_direct_arrive_at_their_places() {
    let data = pattern(9, 6 * MIB);
    for flags in [libc::O_DIRECT, libc::O_DIRECT | libc::O_APPEND] {
        let Some((rig, store)) = rig(Always, false, b"") else {
            return;
        };
        let mut options = File::options();
        options.read(true).write(true).custom_flags(flags);
        let (mut file, mut found) = (options.open(rig.path("f")).unwrap(), vec![0; data.len()]);
        file.write_all(&data).unwrap();
        file.read_exact_at(&mut found, 0).unwrap();
        drop(file);
        assert!(found == data && fs::read(store.path().join("f")).unwrap() == data);
    }
}

#[test]
fn a_file_that_was_mapped_keeps_its_pages() {
    let data = pattern(2, 4 * MIB);
    let Some((rig, _store)) = rig(Auto, false, &data) else {
        return;
    };
    let _used = hold(&rig);
    let map = || {
        let file = File::open(rig.path("f")).unwrap();
        assert!(Map::of(&file, data.len(), true).bytes() == data);
    };
    map();
    assert!(!reaches_mount(&rig, map));
}

#[test]
fn readers_and_mappings_see_each_write_at_once() {
    for mode in MODES {
        let mut data = pattern(3, 2 * MIB);
        let Some((rig, store)) = rig(mode, false, &data) else {
            return;
        };
        let writer = File::options().write(true).open(rig.path("f")).unwrap();
        let reader = File::open(rig.path("f")).unwrap();
        let map = Map::of(&reader, data.len(), true);
        for (seed, at) in [(4, 0), (5, MIB - 7), (6, 4097)] {
            assert!(map.bytes() == data, "{mode}");
            let change = pattern(seed, 70_000);
            writer.write_all_at(&change, at as u64).unwrap();
            data[at..at + change.len()].copy_from_slice(&change);
            let mut found = vec![0; data.len()];
            reader.read_exact_at(&mut found, 0).unwrap();
            assert!(found == data && map.bytes() == data, "{mode}");
        }
        drop(writer);
        assert!(fs::read(store.path().join("f")).unwrap() == data, "{mode}");
    }
}

#[test]
fn a_synchronous_write_is_in_the_store_when_it_returns() {
    for mode in MODES {
        let Some((rig, store)) = rig(mode, false, b"") else {
            return;
        };
        let mut options = File::options();
        options.write(true).create(true).custom_flags(libc::O_SYNC);
        let mut file = options.open(rig.path("new")).unwrap();
        file.write_all(b"kept").unwrap();
        assert_eq!(
            fs::read(store.path().join("new")).unwrap(),
            b"kept",
            "{mode}"
        );
    }
}

#[test]
fn a_reader_at_the_end_gets_what_another_host_appends() {
    for (mode, read_only) in MODES
        .into_iter()
        .flat_map(|mode| [(mode, false), (mode, true)])
    {
        let Some((rig, store)) = rig(mode, read_only, &pattern(7, 2 * MIB)) else {
            return;
        };
        let (mut reader, mut found) = (File::open(rig.path("f")).unwrap(), Vec::new());
        assert_eq!(reader.read_to_end(&mut found).unwrap(), 2 * MIB);
        let log = File::options().append(true).open(store.path().join("f"));
        log.unwrap().write_all(b"more").unwrap();
        wait_for(&format!("the appended bytes with {mode}"), || {
            reader.read_to_end(&mut found).unwrap();
            found.len() > 2 * MIB
        });
        assert_eq!(&found[2 * MIB..], b"more");
    }
}
