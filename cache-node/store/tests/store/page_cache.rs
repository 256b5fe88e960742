//! Tests of the blocks that are written past the page cache, and of those that are not.

use std::fs::File;
use std::io::{self, IoSliceMut};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use millpond_store::disk::{DiskFaults, FileOp};
use millpond_store::{BlockStore, DiskKey, StoreConfig};
use rustix::io::{Errno, ReadWriteFlags, preadv2};

use super::faulty_disk::FaultyDisk;
use super::support::{assert_right, block, block_files, id, until};

const MIB: usize = 1 << 20;

/// A temporary directory on a disk. That of the system may be in memory.
fn on_disk() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

fn config(dir: &Path) -> StoreConfig {
    StoreConfig::new(8 << 20, Some((dir.to_owned(), 1 << 30)), None)
}

/// Reports whether the page cache has the first byte of the one block in `dir`.
fn is_in_page_cache(dir: &Path) -> bool {
    let file = File::open(&block_files(dir)[0]).unwrap();
    let mut byte = [0];
    let read = preadv2(
        &file,
        &mut [IoSliceMut::new(&mut byte)],
        0,
        ReadWriteFlags::NOWAIT,
    );
    read != Err(Errno::AGAIN)
}

#[tokio::test]
async fn long_blocks_of_any_length_pass_the_page_cache_and_are_read_after_a_restart() {
    let id = id(1, 0);
    for key in [None, Some(DiskKey::new(&[7; 32]))] {
        for len in [MIB - 1, MIB, 3 * MIB + 4097, 4 * MIB] {
            let dir = on_disk();
            let mut config = config(dir.path());
            config.disks[0].key.clone_from(&key);
            let store = BlockStore::open(config.clone()).await.unwrap();
            store.insert(id, block(&id, len)).await;
            store.flush().await;
            assert_eq!(is_in_page_cache(dir.path()), len < MIB, "{len}");
            store.shutdown().await;
            let store = BlockStore::open(config).await.unwrap();
            let hit = store.read(&id, 0, len as u32).await.unwrap();
            assert_right(&hit, &id, len, 0);
        }
    }
}

#[tokio::test]
async fn the_page_cache_takes_blocks_whose_readers_would_not_find_them_in_memory() {
    let id = id(1, 0);
    for (has_local_reader, unread, is_cached) in [
        (false, 4 << 20, false),
        (false, 64 << 20, true),
        (true, 0, true),
    ] {
        let dir = on_disk();
        let store = BlockStore::open(config(dir.path())).await.unwrap();
        if has_local_reader {
            assert!(store.open_file_to_map(&id).await.is_none());
        }
        store.insert_ahead(id, block(&id, MIB), unread).await;
        store.flush().await;
        assert_eq!(is_in_page_cache(dir.path()), is_cached, "{unread}");
    }
}

#[tokio::test]
async fn a_local_reader_of_a_loaded_block_gets_memory_until_the_page_cache_has_it() {
    let dir = on_disk();
    let id = id(1, 0);
    let store = BlockStore::open(config(dir.path())).await.unwrap();
    store.insert(id, block(&id, MIB)).await;
    store.flush().await;
    let gets_file = async || store.open_file_to_read(&id, 0, MIB as u32).await.is_some();
    assert!(!gets_file().await);
    let wait = millpond_test_cluster::Wait::at_most(super::support::PATIENCE);
    wait.until_async("the file is read", gets_file).await;
}

#[tokio::test]
async fn a_local_reader_gets_the_file_from_a_file_system_in_memory() {
    let dir = tempfile::tempdir_in("/dev/shm").unwrap();
    let id = id(1, 0);
    let store = BlockStore::open(config(dir.path())).await.unwrap();
    store.insert(id, block(&id, MIB)).await;
    store.flush().await;
    assert!(store.open_file_to_read(&id, 0, MIB as u32).await.is_some());
}

#[tokio::test]
async fn a_block_that_would_take_most_of_the_write_buffer_goes_through_the_page_cache() {
    let dir = on_disk();
    let id = id(1, 0);
    let mut config = config(dir.path());
    config.write_buffer = 4 << 20;
    let store = BlockStore::open(config).await.unwrap();
    store.insert(id, block(&id, 4 * MIB)).await;
    store.flush().await;
    assert!(is_in_page_cache(dir.path()));
}

/// A disk on which only the first write meets the faults of another.
#[derive(Debug)]
struct FirstWrite(Arc<dyn DiskFaults>, AtomicUsize);

impl DiskFaults for FirstWrite {
    fn before(&self, op: FileOp, path: &Path) -> io::Result<()> {
        match op == FileOp::Write && self.1.fetch_add(1, Ordering::Relaxed) == 0 {
            true => self.0.before(op, path),
            false => Ok(()),
        }
    }
}

#[tokio::test]
async fn no_block_is_refused_while_a_direct_write_waits_for_the_disk() {
    let dir = on_disk();
    let (disk, _heal) = FaultyDisk::new();
    disk.hang(|_| true);
    let mut config = config(dir.path());
    config.write_buffer = 2 << 20;
    config.write_wait = super::support::PATIENCE;
    config.disks[0].write_limit = super::support::PATIENCE;
    config.disks[0].faults = Some(Arc::new(FirstWrite(disk.faults().unwrap(), 0.into())));
    let store = BlockStore::open(config).await.unwrap();
    for id in (0..40).map(|index| id(1, index)) {
        store.insert(id, block(&id, MIB)).await;
    }
    until("the other blocks are written", || {
        store.stats().disk_writes == 39
    })
    .await;
    assert_eq!((disk.hanging(), store.stats().disk_refused.total()), (1, 0));
}
