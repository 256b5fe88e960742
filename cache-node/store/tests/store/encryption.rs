//! Tests of disk tiers with a key.

use std::fs;
use std::path::Path;

use millpond_store::{BlockStore, DiskKey, StoreConfig};

use super::support::{assert_right, block, block_files, content, id};

const LEN: usize = 150_000;

/// Opens a store without a memory tier in `dir`, with the key that consists of the byte `key`.
async fn open(dir: &Path, key: Option<u8>) -> BlockStore {
    let mut config = StoreConfig::new(0, Some((dir.to_owned(), 8 << 20)), None);
    config.disks[0].key = key.map(|byte| DiskKey::new(&[byte; 32]));
    BlockStore::open(config).await.unwrap()
}

async fn fill_and_close(store: BlockStore) {
    for id in (0..3).map(|index| id(1, index)) {
        store.insert(id, block(&id, LEN)).await;
    }
    store.shutdown().await;
}

#[tokio::test]
async fn only_authentic_blocks_are_read_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    fill_and_close(open(dir.path(), Some(1)).await).await;
    let mut files = block_files(dir.path());
    files.sort_by_key(|file| file.file_name().unwrap().to_owned());
    assert_ne!(fs::read(&files[0]).unwrap()[..64], content(&id(1, 0), 64));
    fs::copy(&files[0], &files[1]).unwrap();
    let mut modified = fs::read(&files[2]).unwrap();
    modified[5] ^= 1;
    fs::write(&files[2], modified).unwrap();

    let store = open(dir.path(), Some(1)).await;
    for (offset, len) in [(0, 150_000), (65_535, 2), (149_999, 1)] {
        assert_right(
            &store.read(&id(1, 0), offset, len).await.unwrap(),
            &id(1, 0),
            LEN,
            offset,
        );
    }
    for index in [1, 2] {
        assert!(store.read(&id(1, index), 0, 10).await.is_none());
    }
    store.shutdown().await;
}

#[tokio::test]
async fn a_change_of_the_key_removes_all_blocks() {
    let dir = tempfile::tempdir().unwrap();
    for key in [None, Some(1), Some(2), None] {
        let store = open(dir.path(), key).await;
        assert!(block_files(dir.path()).is_empty(), "{key:?}");
        fill_and_close(store).await;
        assert_eq!(block_files(dir.path()).len(), 3);
    }
}
