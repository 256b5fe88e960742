//! Files that the kernel reads from the disk tier itself.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use millpond_fuse::MountOptions;
use tempfile::TempDir;

use crate::mount::reading::map::Map;
use crate::mount::support::{Rig, errno, memory, open_direct, pattern, skip, wait_for};

const MIB: usize = 1 << 20;

/// Makes a mount with a disk tier. `None` if the kernel does not support passthrough.
fn rig(uri: &str) -> Option<(Rig, TempDir)> {
    let (rig, cache) = rig_with(uri, |_| {})?;
    // The kernel tells its capabilities in its first request.
    let _ = std::fs::metadata(rig.dir());
    if rig.mounted().stats().passthrough_off_because.is_some() {
        skip("no FUSE passthrough");
        return None;
    }
    Some((rig, cache))
}

/// Makes a mount with a disk tier, also where the kernel does not support passthrough.
fn rig_with(uri: &str, adjust: impl FnOnce(&mut MountOptions)) -> Option<(Rig, TempDir)> {
    let cache = tempfile::tempdir().unwrap();
    let disk = Some((cache.path().to_owned(), 64 << 20));
    let rig = Rig::with_client(uri, BTreeMap::new(), |client| client.disk = disk, adjust);
    Some((rig?, cache))
}

/// Opens `path` once the kernel reads it itself.
fn open_passed(rig: &Rig, path: &Path) -> File {
    std::fs::read(path).unwrap();
    let mut passed = None;
    wait_for("the kernel to read the file itself", || {
        let before = rig.mounted().stats().passthrough_opens;
        // A handle that is not passed through is closed again: later ones would get the same mode.
        let file = File::open(path).unwrap();
        passed = (rig.mounted().stats().passthrough_opens > before).then_some(file);
        passed.is_some()
    });
    passed.unwrap()
}

/// Reads the whole file, which must have `len` bytes.
fn read_all(file: &File, len: usize) -> Vec<u8> {
    let mut all = vec![0; len];
    file.read_exact_at(&mut all, 0).unwrap();
    let mut more = [0; 1];
    assert_eq!(file.read_at(&mut more, len as u64).unwrap(), 0, "the end");
    all
}

#[test]
fn a_completely_cached_file_is_read_without_requests() {
    let (store, uri) = memory();
    let sizes = [1, 5000, 5 * MIB + 4097];
    for size in sizes {
        store.put(&format!("f{size}"), pattern(size as u64, size));
    }
    let Some((rig, _cache)) = rig(&uri) else {
        return;
    };
    let config = std::fs::read_to_string(rig.path(".millpond/config")).unwrap();
    assert!(config.contains(r#""passthrough": "on""#), "{config}");
    for size in sizes {
        let data = pattern(size as u64, size);
        let path = rig.path(&format!("f{size}"));
        let file = open_passed(&rig, &path);
        let reads = rig.mounted().stats().reads;
        assert!(read_all(&file, size) == data, "{size}");
        assert!(Map::of(&file, size, true).bytes() == data, "{size} mapped");
        assert!(
            Map::of(&file, size, false).bytes() == data,
            "{size} private"
        );
        for at in [0, size / 2, size - 1] {
            let mut byte = [0];
            file.read_exact_at(&mut byte, at as u64).unwrap();
            assert_eq!(byte[0], data[at]);
        }
        assert_eq!(file.metadata().unwrap().len(), size as u64);
        assert_eq!(rig.mounted().stats().reads, reads, "asked for {size}");
    }
    assert_eq!(errno(File::create(rig.path("f1"))), libc::EROFS);
}

#[test]
fn an_inode_is_passed_through_for_all_handles_or_for_none() {
    let (store, uri) = memory();
    let data = pattern(1, 5 * MIB);
    store.put("f", data.clone());
    let Some((rig, _cache)) = rig(&uri) else {
        return;
    };
    let path = rig.path("f");
    // Opened before the file is completely cached: the mount serves this handle, and all others.
    let first = File::open(&path).unwrap();
    assert!(read_all(&first, data.len()) == data);
    let other = rig.runtime.block_on(rig.fs.open("/f")).unwrap();
    wait_for("the file to be cached completely", || {
        other.backing().is_some()
    });
    let second = File::open(&path).unwrap();
    assert_eq!(rig.mounted().stats().passthrough_opens, 0);
    assert!(read_all(&second, data.len()) == data);
    // A mapping keeps the file open, too.
    let map = Map::of(&first, data.len(), true);
    drop((first, second));
    let third = File::open(&path).unwrap();
    assert_eq!(rig.mounted().stats().passthrough_opens, 0);
    assert!(read_all(&third, data.len()) == data && map.bytes() == data);
    drop((third, map));

    let passed = open_passed(&rig, &path);
    let count = rig.mounted().stats().passthrough_opens;
    let (again, direct) = (File::open(&path).unwrap(), open_direct(&path));
    assert_eq!(rig.mounted().stats().passthrough_opens, count + 2);
    let reads = rig.mounted().stats().reads;
    assert!(read_all(&passed, data.len()) == data && read_all(&again, data.len()) == data);
    assert_eq!(rig.mounted().stats().reads, reads);
    // A direct read goes from the disk to the buffer, also one that reaches beyond the end.
    let mut buffer = vec![0; data.len() + 3 * 4096];
    let head = buffer.as_ptr().align_offset(4096);
    let pages = &mut buffer[head..][..data.len().next_multiple_of(4096)];
    let len = direct.read_at(pages, 8192).unwrap();
    assert!(pages[..len] == data[8192..]);
    assert_eq!(rig.mounted().stats().reads, reads);
}

#[test]
fn concurrent_opens_and_closes_all_read_the_right_bytes() {
    let (store, uri) = memory();
    let data = pattern(2, 4 * MIB + 1);
    store.put("f", data.clone());
    let Some((rig, _cache)) = rig(&uri) else {
        return;
    };
    let path = rig.path("f");
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..40 {
                    let file = File::open(&path).unwrap();
                    assert!(read_all(&file, data.len()) == data);
                }
            });
        }
    });
    drop(open_passed(&rig, &path));
}

/// Returns the files in the cache directory that hold a file of `len` bytes.
fn cached_files(cache: &Path, len: usize) -> Vec<PathBuf> {
    let fans = std::fs::read_dir(cache)
        .unwrap()
        .map(|fan| fan.unwrap().path());
    let names = fans.filter_map(|fan| std::fs::read_dir(fan).ok()).flatten();
    let paths = names.map(|name| name.unwrap().path());
    let is_it = |path: &PathBuf| {
        path.extension().is_some_and(|end| end == "data")
            && std::fs::metadata(path).is_ok_and(|metadata| metadata.len() == len as u64)
    };
    paths.filter(is_it).collect()
}

#[test]
fn a_replaced_file_keeps_its_bytes_for_programs_that_have_it_open() {
    let (store, uri) = memory();
    let (old, new) = (pattern(3, 5 * MIB), pattern(4, 3 * MIB));
    store.put("f", old.clone());
    let Some((rig, cache)) = rig(&uri) else {
        return;
    };
    let path = rig.path("f");
    let reader = open_passed(&rig, &path);
    let ino = reader.metadata().unwrap().ino();
    store.put("f", new.clone());
    wait_for("the new version", || {
        std::fs::read(&path).is_ok_and(|seen| seen == new)
    });
    // The kernel reads the old version from the cached file.
    assert!(read_all(&reader, old.len()) == old);
    assert_eq!(reader.metadata().unwrap().len(), old.len() as u64);
    let second = open_passed(&rig, &path);
    assert_ne!(second.metadata().unwrap().ino(), ino);
    assert!(read_all(&second, new.len()) == new);
    assert!(read_all(&reader, old.len()) == old);
    drop(reader);
    wait_for("the old version to be removed", || {
        cached_files(cache.path(), old.len()).is_empty()
    });
}

#[test]
fn an_open_file_stays_readable_when_the_cache_directory_is_deleted() {
    let (store, uri) = memory();
    let data = pattern(5, 5 * MIB);
    store.put("f", data.clone());
    let Some((rig, cache)) = rig(&uri) else {
        return;
    };
    let path = rig.path("f");
    let reader = open_passed(&rig, &path);
    std::fs::remove_dir_all(cache.path()).unwrap();
    assert!(read_all(&reader, data.len()) == data);
    drop(reader);
    assert!(std::fs::read(&path).unwrap() == data);
}

#[test]
fn nothing_is_passed_through_without_a_disk_tier_or_when_switched_off() {
    let (store, uri) = memory();
    let data = pattern(6, 5 * MIB);
    store.put("f", data.clone());
    let off = |options: &mut MountOptions| options.passthrough = false;
    let Some((rig, _cache)) = rig_with(&uri, off) else {
        return;
    };
    let without = Rig::new(&uri).unwrap();
    for (rig, reason) in [
        (&rig, "it is switched off"),
        (&without, "there is no cache directory"),
    ] {
        for _ in 0..5 {
            assert!(std::fs::read(rig.path("f")).unwrap() == data);
        }
        let stats = rig.mounted().stats();
        assert_eq!(
            (stats.passthrough_off_because, stats.passthrough_opens),
            (Some(reason), 0)
        );
    }
}
