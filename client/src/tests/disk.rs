//! The local disk tier.

use std::fs;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use millpond_proto::ErrorKind;
use millpond_proto::wire::frame::Tier;

use super::*;
use crate::data::disk::LocalDisk;
use crate::{Backing, ClientError, FileHandle, SourceBytes};

const CAPACITY: u64 = 64 * MIB;

/// Returns a configuration with a disk tier of [`CAPACITY`] in `dir`.
fn with_disk(dir: &Path) -> ClientConfig {
    sized(dir, CAPACITY)
}

fn sized(dir: &Path, capacity: u64) -> ClientConfig {
    ClientConfig {
        memory: 16 * MIB,
        disk: Some((dir.to_owned(), capacity)),
        metadata_ttl: Duration::from_millis(1),
        ..small()
    }
}

fn disk(fs: &FileSystem) -> &LocalDisk {
    fs.services.data.disk.as_ref().unwrap()
}

/// Reads all of a file, in reads of 128 KiB.
async fn read_all(file: &FileHandle) -> Vec<u8> {
    let mut all = Vec::new();
    while all.len() as u64 != file.attr().size {
        let data = file.read(all.len() as u64, 128 << 10).await.unwrap();
        all.extend_from_slice(&data);
    }
    all
}

/// Reads a file, and waits until the tier has written it to disk.
async fn warm(fs: &FileSystem, path: &str) -> Vec<u8> {
    let file = fs.open(path).await.unwrap();
    let all = read_all(&file).await;
    disk(fs).drain(Duration::from_secs(20)).await;
    all
}

/// Returns the cache files below `dir` whose names end with `end`.
fn files(dir: &Path, end: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for fan in fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
    {
        if fan.is_dir() {
            let names = fs::read_dir(fan).unwrap();
            found.extend(names.map(|entry| entry.unwrap().path()));
        }
    }
    found.retain(|path| path.to_str().unwrap().ends_with(end));
    found
}

/// Returns the disk space of all cache files.
fn disk_space(dir: &Path) -> u64 {
    let found = files(dir, "");
    let blocks = found.iter().filter_map(|path| fs::metadata(path).ok());
    blocks.map(|metadata| metadata.blocks() * 512).sum()
}

/// Returns the error of a start with this configuration.
async fn refused(config: ClientConfig) -> ClientError {
    let (_, uri) = fresh_store();
    let registry = Mutex::new(Registry::default());
    let made = FileSystem::standalone(&uri, BTreeMap::new(), config, &registry).await;
    made.unwrap_err()
}

#[tokio::test]
async fn a_file_that_was_read_is_served_from_disk_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (store, uri) = fresh_store();
    let data = pattern(1, 5 * MIB + 77);
    store.put("f", data.clone());

    let fs = standalone(&uri, with_disk(dir.path())).await;
    assert!(warm(&fs, "/f").await == data);
    let read = fs.sources();
    assert_eq!((read.ufs, read.disk), (data.len() as u64, 0));
    fs.shutdown().await;
    drop(fs);

    let fs = standalone(&uri, with_disk(dir.path())).await;
    let file = fs.open("/f").await.unwrap();
    assert!(file.read(0, 6 << 20).await.unwrap() == data);
    let disk = SourceBytes {
        disk: data.len() as u64,
        ..SourceBytes::default()
    };
    assert_eq!(fs.sources(), disk);
    assert_eq!(fs.ufs_bytes(), 0);
    // Soon the file is verified, and in the kernel's page cache.
    wait_for("a read without waiting", || {
        file.try_read(MIB + 5, 4096)
            .is_some_and(|got| got == data[MIB as usize + 5..][..4096])
    })
    .await;
    fs.shutdown().await;
}

#[tokio::test]
async fn small_files_are_cached_on_disk() {
    const FILES: u64 = 60;
    let dir = tempfile::tempdir().unwrap();
    let (store, uri) = fresh_store();
    for n in 0..FILES {
        store.put(&format!("f{n}"), pattern(n, 1 + n * 10));
    }
    let read_all = async |fs: &FileSystem| {
        for n in 0..FILES {
            let file = fs.open(&format!("/f{n}")).await.unwrap();
            assert_eq!(file.read(0, 1024).await.unwrap(), pattern(n, 1 + n * 10));
        }
    };
    let fs = standalone(&uri, with_disk(dir.path())).await;
    read_all(&fs).await;
    disk(&fs).drain(Duration::from_secs(20)).await;
    fs.shutdown().await;

    let fs = standalone(&uri, with_disk(dir.path())).await;
    read_all(&fs).await;
    assert_eq!(fs.ufs_bytes(), 0);
    fs.shutdown().await;
}

#[tokio::test]
async fn a_cached_file_is_one_sparse_file_of_the_same_length() {
    let dir = tempfile::tempdir().unwrap();
    let (store, uri) = fresh_store();
    let data = pattern(2, 16 * MIB);
    store.put("f", data.clone());
    let fs = standalone(&uri, with_disk(dir.path())).await;
    let file = fs.open("/f").await.unwrap();
    file.read(5 * MIB, 10).await.unwrap();
    disk(&fs).drain(Duration::from_secs(20)).await;

    let cached = &files(dir.path(), ".data")[0];
    let metadata = fs::metadata(cached).unwrap();
    assert_eq!(metadata.len(), 16 * MIB);
    assert!(metadata.blocks() * 512 <= 2 * MIB, "{}", metadata.blocks());
    let cached = fs::File::open(cached).unwrap();
    let mut page = vec![0; 64 << 10];
    cached.read_exact_at(&mut page, 5 * MIB).unwrap();
    assert!(page == data[5 * MIB as usize..][..page.len()]);

    fs.services.data.memory.clear();
    let local = async |block| {
        fs.reading()
            .locate("/f", block..block + 1)
            .await
            .unwrap()
            .blocks[0]
            .here
    };
    assert_eq!(local(5 * MIB / (256 * KIB)).await, Tier::Disk);
    assert_eq!(local(0).await, Tier::None);
    fs.shutdown().await;
}

#[tokio::test]
async fn damaged_pages_are_fetched_again() {
    let dir = tempfile::tempdir().unwrap();
    let (store, uri) = fresh_store();
    let data = pattern(3, 3 * MIB + 1);
    store.put("f", data.clone());
    let fs = standalone(&uri, with_disk(dir.path())).await;
    warm(&fs, "/f").await;
    fs.shutdown().await;

    let cached = fs::OpenOptions::new()
        .write(true)
        .open(&files(dir.path(), ".data")[0]);
    // One byte of the second page, and the last byte.
    let cached = cached.unwrap();
    cached.write_all_at(&[!data[70_000]], 70_000).unwrap();
    let last = 3 * MIB;
    cached.write_all_at(&[!data[last as usize]], last).unwrap();

    let fs = standalone(&uri, with_disk(dir.path())).await;
    assert!(warm(&fs, "/f").await == data);
    assert_eq!(fs.services.cluster.metrics.disk.corrupt(), 2);
    assert!(fs.ufs_bytes() > 0 && fs.ufs_bytes() < data.len() as u64);
    fs.shutdown().await;

    // The pages that were fetched again are on disk again.
    let fs = standalone(&uri, with_disk(dir.path())).await;
    assert!(warm(&fs, "/f").await == data);
    assert_eq!(
        (fs.services.cluster.metrics.disk.corrupt(), fs.ufs_bytes()),
        (0, 0)
    );
    fs.shutdown().await;
}

#[tokio::test]
async fn a_file_is_fetched_again_if_its_cache_files_are_damaged() {
    let harm: [fn(&Path); 4] = [
        |dir| fs::write(&files(dir, ".map")[0], [0; 10]).unwrap(),
        |dir| fs::remove_file(&files(dir, ".map")[0]).unwrap(),
        |dir| fs::remove_file(&files(dir, ".data")[0]).unwrap(),
        |dir| {
            let data = fs::OpenOptions::new()
                .write(true)
                .open(&files(dir, ".data")[0]);
            data.unwrap().set_len(MIB).unwrap();
        },
    ];
    for (n, harm) in harm.into_iter().enumerate() {
        let dir = tempfile::tempdir().unwrap();
        let (store, uri) = fresh_store();
        let data = pattern(4, 2 * MIB);
        store.put("f", data.clone());
        let fs = standalone(&uri, with_disk(dir.path())).await;
        warm(&fs, "/f").await;
        fs.shutdown().await;
        harm(dir.path());
        let fs = standalone(&uri, with_disk(dir.path())).await;
        assert!(warm(&fs, "/f").await == data, "harm {n}");
        assert_eq!(fs.ufs_bytes(), data.len() as u64, "harm {n}");
        fs.shutdown().await;
        let fs = standalone(&uri, with_disk(dir.path())).await;
        assert!(warm(&fs, "/f").await == data, "harm {n}");
        assert_eq!(fs.ufs_bytes(), 0, "harm {n}");
        fs.shutdown().await;
    }
}

#[tokio::test]
async fn the_least_recently_used_files_are_evicted_to_keep_the_capacity() {
    const CAPACITY: u64 = 6 * MIB;
    let dir = tempfile::tempdir().unwrap();
    let (store, uri) = fresh_store();
    for n in 0..10 {
        store.put(&format!("f{n}"), pattern(n, MIB));
    }
    let config = || sized(dir.path(), CAPACITY);
    let fs = standalone(&uri, config()).await;
    for n in 0..10 {
        warm(&fs, &format!("/f{n}")).await;
        assert!(disk(&fs).used() <= CAPACITY);
        assert!(disk_space(dir.path()) <= CAPACITY);
    }
    assert_eq!(files(dir.path(), ".data").len(), 5);
    fs.shutdown().await;

    // The order of these opens is known after the next restart.
    let fs = standalone(&uri, config()).await;
    for n in [9, 8, 7, 6, 5] {
        assert!(warm(&fs, &format!("/f{n}")).await == pattern(n, MIB));
    }
    assert_eq!(fs.ufs_bytes(), 0);
    fs.shutdown().await;
    let fs = standalone(&uri, sized(dir.path(), 2 * MIB + MIB / 2)).await;
    assert!(disk(&fs).used() <= 2 * MIB + MIB / 2);
    for n in [5, 6] {
        warm(&fs, &format!("/f{n}")).await;
    }
    assert_eq!(fs.ufs_bytes(), 0);
    fs.shutdown().await;
}

#[tokio::test]
async fn files_that_wait_for_a_sync_give_way_to_new_ones() {
    let dir = tempfile::tempdir().unwrap();
    let (store, uri) = fresh_store();
    let fs = standalone(&uri, sized(dir.path(), 4 * MIB)).await;
    let _slow_disk = disk(&fs).hold_syncs().await;
    for n in 0..8 {
        let path = format!("/f{n}");
        store.put(&path[1..], pattern(n, MIB));
        warm(&fs, &path).await;
        // A file that is opened again is synced.
        let file = fs.open(&path).await.unwrap();
        assert!(disk(&fs).holds(file.file_id(), &(0..MIB)), "{path}");
    }
}

#[tokio::test]
async fn a_file_larger_than_the_capacity_is_cached_in_part() {
    const CAPACITY: u64 = 4 * MIB;
    let dir = tempfile::tempdir().unwrap();
    let (store, uri) = fresh_store();
    let data = pattern(5, 9 * MIB);
    store.put("f", data.clone());
    let fs = standalone(&uri, sized(dir.path(), CAPACITY)).await;
    assert!(warm(&fs, "/f").await == data);
    assert!(disk_space(dir.path()) <= CAPACITY);
    fs.services.data.memory.clear();
    let before = fs.ufs_bytes();
    assert!(warm(&fs, "/f").await == data);
    assert!(
        fs.ufs_bytes() - before <= 6 * MIB,
        "{}",
        fs.ufs_bytes() - before
    );
    fs.shutdown().await;
}

/// Waits until the whole file is verified, and returns the file for the kernel.
async fn backing(fs: &FileSystem, path: &str) -> Backing {
    for _ in 0..1000 {
        if let Some(backing) = fs.open(path).await.unwrap().backing() {
            return backing;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("{path} was never whole");
}

fn bytes_of(file: impl AsFd, len: usize) -> Vec<u8> {
    let file = fs::File::from(file.as_fd().try_clone_to_owned().unwrap());
    let mut all = vec![0; len];
    file.read_exact_at(&mut all, 0).unwrap();
    all
}

#[tokio::test]
async fn a_whole_file_is_given_to_the_kernel_once_it_is_verified() {
    let dir = tempfile::tempdir().unwrap();
    let (store, uri) = fresh_store();
    for (name, len) in [("small", 1000), ("large", 5 * MIB + 3)] {
        store.put(name, pattern(len, len));
    }
    let fs = standalone(&uri, with_disk(dir.path())).await;
    for (name, len) in [("/small", 1000), ("/large", 5 * MIB + 3)] {
        let file = fs.open(name).await.unwrap();
        file.read(0, 10).await.unwrap();
        assert!(file.backing().is_none());
        warm(&fs, name).await;
        let whole = backing(&fs, name).await;
        assert!(bytes_of(&whole, len as usize) == pattern(len, len));
    }
    fs.shutdown().await;

    // After a restart, a file is verified again before the kernel gets it.
    let fs = standalone(&uri, with_disk(dir.path())).await;
    let file = fs.open("/large").await.unwrap();
    assert!(file.backing().is_none());
    file.read(0, 10).await.unwrap();
    backing(&fs, "/large").await;
    assert_eq!(fs.ufs_bytes(), 0);
    fs.shutdown().await;
}

#[tokio::test]
async fn a_damaged_file_is_repaired_before_it_is_given_to_the_kernel() {
    let dir = tempfile::tempdir().unwrap();
    let (store, uri) = fresh_store();
    let data = pattern(6, 5 * MIB);
    store.put("f", data.clone());
    let fs = standalone(&uri, with_disk(dir.path())).await;
    warm(&fs, "/f").await;
    fs.shutdown().await;
    let cached = fs::OpenOptions::new()
        .write(true)
        .open(&files(dir.path(), ".data")[0]);
    cached
        .unwrap()
        .write_all_at(&[!data[3_000_000]], 3_000_000)
        .unwrap();

    let fs = standalone(&uri, with_disk(dir.path())).await;
    fs.open("/f").await.unwrap().read(0, 10).await.unwrap();
    // The damaged page is fetched when the file is opened again.
    let whole = backing(&fs, "/f").await;
    assert!(bytes_of(&whole, data.len()) == data);
    assert_eq!(fs.services.cluster.metrics.disk.corrupt(), 1);
    fs.shutdown().await;
}

#[tokio::test]
async fn a_half_cached_file_is_completed_when_it_is_opened_again() {
    let dir = tempfile::tempdir().unwrap();
    let (store, uri) = fresh_store();
    let data = pattern(7, 6 * MIB);
    store.put("f", data.clone());
    let fs = standalone(&uri, with_disk(dir.path())).await;
    let file = fs.open("/f").await.unwrap();
    for piece in [0, 2, 4] {
        file.read(piece * MIB, 1 << 20).await.unwrap();
    }
    disk(&fs).drain(Duration::from_secs(20)).await;
    let whole = backing(&fs, "/f").await;
    assert!(bytes_of(&whole, data.len()) == data);
    fs.shutdown().await;
}

#[tokio::test]
async fn a_file_that_the_kernel_reads_is_not_evicted_and_survives_its_replacement() {
    const CAPACITY: u64 = 8 * MIB;
    let dir = tempfile::tempdir().unwrap();
    let (store, uri) = fresh_store();
    let data = pattern(8, 5 * MIB);
    store.put("f", data.clone());
    store.put("other", pattern(9, 6 * MIB));
    let fs = standalone(&uri, sized(dir.path(), CAPACITY)).await;
    warm(&fs, "/f").await;
    let whole = backing(&fs, "/f").await;

    // There is no space for all of another file, since the file in use is not evicted.
    warm(&fs, "/other").await;
    assert!(disk(&fs).used() <= CAPACITY);
    assert!(bytes_of(&whole, data.len()) == data);

    // A replaced file is unlinked at once, and its space counts until it is closed.
    let new = pattern(10, MIB);
    store.put("f", new.clone());
    let mut seen = Vec::new();
    for _ in 0..1000 {
        seen = warm(&fs, "/f").await;
        if seen == new {
            break;
        }
    }
    assert!(seen == new);
    wait_for("the old version unlinked", || {
        let sizes = files(dir.path(), ".data");
        let mut sizes = sizes.iter().filter_map(|path| fs::metadata(path).ok());
        sizes.all(|metadata| metadata.len() != data.len() as u64)
    })
    .await;
    assert!(bytes_of(&whole, data.len()) == data);
    let used = disk(&fs).used();
    assert!(used >= 5 * MIB, "{used}");
    drop(whole);
    assert!(disk(&fs).used() + 5 * MIB <= used + 4096);
    fs.shutdown().await;
}

#[tokio::test]
async fn a_replaced_version_is_cached_until_its_last_reader_closes_it() {
    let dir = tempfile::tempdir().unwrap();
    let (store, uri) = fresh_store();
    let (old, new) = (pattern(11, 2 * MIB), pattern(12, 3 * MIB));
    store.put("f", old.clone());
    let fs = standalone(&uri, with_disk(dir.path())).await;
    warm(&fs, "/f").await;
    let reader = fs.open("/f").await.unwrap();
    store.put("f", new.clone());
    tokio::time::sleep(Duration::from_millis(5)).await;
    assert!(warm(&fs, "/f").await == new);
    fs.services.data.memory.clear();
    assert!(read_all(&reader).await == old);
    drop(reader);
    wait_for("the old version removed", || {
        files(dir.path(), ".data").len() == 1
    })
    .await;
    assert!(warm(&fs, "/f").await == new);
    fs.shutdown().await;
}

#[tokio::test]
async fn a_failing_disk_fails_no_read_and_is_used_again_later() {
    let dir = tempfile::tempdir().unwrap();
    let (store, uri) = fresh_store();
    for n in 0..4 {
        store.put(&format!("f{n}"), pattern(n, MIB));
    }
    let fs = standalone(&uri, with_disk(dir.path())).await;
    warm(&fs, "/f0").await;
    // No file can be created any more, not even by root.
    let aside = dir.path().with_extension("aside");
    fs::rename(dir.path(), &aside).unwrap();
    for n in 0..4 {
        assert!(warm(&fs, &format!("/f{n}")).await == pattern(n, MIB));
    }
    assert!(fs.services.cluster.metrics.disk.failures() > 0);
    fs::rename(&aside, dir.path()).unwrap();
    let mut kept = 0;
    for _ in 0..1000 {
        fs.services.data.memory.clear();
        warm(&fs, "/f3").await;
        kept = files(dir.path(), ".data").len();
        if kept == 2 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(kept, 2);
    fs.shutdown().await;
}

#[tokio::test]
async fn a_cache_directory_with_other_files_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("precious"), "x").unwrap();
    let error = refused(with_disk(dir.path())).await;
    assert_eq!(error.kind(), ErrorKind::Invalid);
    assert!(error.to_string().contains("precious"), "{error}");
    // The directory of a cache node.
    fs::write(dir.path().join("millpond-store.json"), "{}").unwrap();
    let error = refused(with_disk(dir.path())).await;
    assert_eq!(error.kind(), ErrorKind::Invalid);
    assert!(error.to_string().contains("block directory"), "{error}");
    assert!(dir.path().join("precious").exists());
}

#[tokio::test]
async fn a_cache_directory_serves_one_mount_at_a_time_and_one_format() {
    let dir = tempfile::tempdir().unwrap();
    let (_, uri) = fresh_store();
    let fs = standalone(&uri, with_disk(dir.path())).await;
    let error = refused(with_disk(dir.path())).await;
    assert_eq!(error.kind(), ErrorKind::Busy);
    fs.shutdown().await;
    standalone(&uri, with_disk(dir.path()))
        .await
        .shutdown()
        .await;

    let marker = dir.path().join("millpond-cache.json");
    fs::write(marker, r#"{"format":2,"cluster":null}"#).unwrap();
    let error = refused(with_disk(dir.path())).await;
    assert_eq!(error.kind(), ErrorKind::Invalid);
    assert!(error.to_string().contains("format 2"), "{error}");
}
