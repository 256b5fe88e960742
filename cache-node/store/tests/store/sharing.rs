//! Tests of block files that are handed to other readers.

use std::os::unix::fs::FileExt as _;
use std::path::Path;

use millpond_net::seal::PageChecks;
use millpond_proto::checksum::page_checksums;
use millpond_store::{BlockStore, DiskConfig, DiskKey, DiskTier, Policy, SharedFile, StoreConfig};
use tokio_util::task::TaskTracker;

use super::support::{block, block_files, content, id};

const LEN: usize = 200_000;

/// Opens a tier of `capacity` bytes.
fn open(dir: &Path, capacity: u64) -> DiskTier {
    DiskTier::open(DiskConfig::new(dir.to_owned(), capacity, None)).unwrap()
}

/// Reads the whole block from its shared file.
fn bytes(shared: &SharedFile) -> Vec<u8> {
    let mut bytes = vec![0; shared.len as usize];
    shared.file.read_exact_at(&mut bytes, shared.start).unwrap();
    bytes
}

#[tokio::test]
async fn a_shared_file_has_the_block_and_its_checksums_until_it_is_closed() {
    let dir = tempfile::tempdir().unwrap();
    let tier = open(dir.path(), 1 << 20);
    let id = id(1, 0);
    assert!(tier.open_file(&id).await.is_none());
    tier.write_blocking(id, &block(&id, LEN));
    let shared = tier.open_file(&id).await.unwrap();
    let right = content(&id, LEN);
    assert_eq!(shared.len as usize, LEN);
    assert!(matches!(&shared.checks, PageChecks::Checksums(all) if *all == page_checksums(&right)));
    assert!(bytes(&shared) == right);
    tier.remove(&id);
    assert!(tier.open_file(&id).await.is_none());
    assert!(bytes(&shared) == right, "a removed block stays readable");
}

#[tokio::test]
async fn a_file_with_a_damaged_footer_is_not_handed_out() {
    let dir = tempfile::tempdir().unwrap();
    let tier = open(dir.path(), 1 << 20);
    let id = id(1, 0);
    tier.write_blocking(id, &block(&id, LEN));
    let path = block_files(dir.path()).remove(0);
    let mut file = std::fs::read(&path).unwrap();
    file[LEN + 1] ^= 1;
    std::fs::write(&path, file).unwrap();
    assert!(tier.open_file(&id).await.is_none());
    assert_eq!(tier.blocks(), 0);
}

#[tokio::test]
async fn a_damaged_file_is_dropped_even_if_the_block_is_in_memory() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Some((dir.path().to_owned(), 1 << 20));
    let store = BlockStore::open(StoreConfig::new(1 << 20, disk, None))
        .await
        .unwrap();
    let id = id(1, 0);
    store.insert(id, block(&id, LEN)).await;
    store.flush().await;
    assert!(store.open_file_to_map(&id).await.is_some());
    assert!(store.read_disk(&id, 0, 10).await.is_some());
    let path = block_files(dir.path()).remove(0);
    let mut file = std::fs::read(&path).unwrap();
    file[70_000] ^= 1;
    std::fs::write(&path, file).unwrap();
    assert!(
        store.read_disk(&id, 0, 10).await.is_some(),
        "of another page"
    );
    assert!(store.read_disk(&id, 66_000, 10).await.is_none());
    assert_eq!((store.stats().corrupt, store.stats().disk_blocks), (1, 0));
    assert!(store.open_file_to_map(&id).await.is_none());
    assert!(store.read_memory(&id, 66_000, 10).is_some());
}

#[tokio::test]
async fn whole_pages_can_be_sent_from_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let tier = open(dir.path(), 1 << 20);
    let id = id(1, 0);
    tier.write_blocking(id, &block(&id, LEN));
    let right = content(&id, LEN);
    let end = LEN as u32;
    for (offset, len) in [
        (0, end),
        (0, 65_536),
        (65_536, 65_536),
        (131_072, end - 131_072),
        // The file is still open.
        (0, end),
    ] {
        let range = tier.open_range(&id, offset, len, false).await.unwrap();
        let mut bytes = vec![0; len as usize];
        range.file().read_exact_at(&mut bytes, range.start).unwrap();
        assert!(
            bytes == right[offset as usize..(offset + len) as usize],
            "{offset}"
        );
        assert_eq!(range.checksums(), page_checksums(&bytes));
        assert!(range.keep_cached(0, len).await);
    }
    // Empty, with a part of a page, or longer than the block.
    for (offset, len) in [
        (0, 0),
        (1, 65_535),
        (0, 65_535),
        (0, end + 1),
        (65_536, u32::MAX),
    ] {
        let range = tier.open_range(&id, offset, len, false).await;
        assert!(range.is_none(), "{offset}+{len}");
    }
    assert_eq!(tier.blocks(), 1);
    let path = block_files(dir.path()).remove(0);
    let file = std::fs::File::options().write(true).open(path).unwrap();
    file.set_len(100_000).unwrap();
    let beyond = tier.open_range(&id, 65_536, 65_536, false).await;
    assert!(beyond.is_none());
    assert_eq!(tier.blocks(), 0, "a truncated file is dropped");
}

#[tokio::test]
async fn a_range_that_was_opened_is_sent_without_waiting_for_the_disk() {
    // The usual place of temporary files may be in memory.
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (tier, id, mib) = (open(dir.path(), 16 << 20), id(1, 0), 1 << 20);
    tier.write_blocking(id, &block(&id, 4 << 20));
    let file = std::fs::File::open(block_files(dir.path()).remove(0)).unwrap();
    file.sync_all().unwrap();
    let mut bytes = vec![0; mib as usize];
    for offset in (0..4).map(|n| n * mib).cycle().take(16) {
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
        let range = tier.open_range(&id, offset, mib, false).await.unwrap();
        let flags = rustix::io::ReadWriteFlags::NOWAIT;
        let mut parts = [std::io::IoSliceMut::new(&mut bytes)];
        let read = rustix::io::preadv2(range.file(), &mut parts, range.start, flags);
        // Some file systems cannot tell.
        let is_cached = read == Ok(mib as usize) || read == Err(rustix::io::Errno::OPNOTSUPP);
        assert!(is_cached, "{offset}: {read:?}");
    }
}

#[tokio::test]
async fn the_space_of_a_removed_block_is_free_when_nobody_sends_it() {
    let dir = tempfile::tempdir().unwrap();
    let tier = open(dir.path(), 1 << 20);
    let id = id(1, 0);
    tier.write_blocking(id, &block(&id, LEN));
    let range = tier.open_range(&id, 0, 65_536, false).await.unwrap();
    tier.remove(&id);
    let mut byte = [0];
    range.file().read_exact_at(&mut byte, 0).unwrap();
    assert_eq!(byte[0], content(&id, LEN)[0]);
    assert!(tier.open_range(&id, 0, 65_536, false).await.is_none());
    let in_dir = |file: &std::path::PathBuf| file.starts_with(dir.path());
    let open_blocks = || {
        let files = std::fs::read_dir("/proc/self/fd").unwrap();
        let files = files.filter_map(|entry| std::fs::read_link(entry.unwrap().path()).ok());
        files
            .filter(in_dir)
            .filter(|file| file.to_string_lossy().ends_with(" (deleted)"))
            .count()
    };
    assert_eq!(open_blocks(), 1);
    drop(range);
    assert_eq!(open_blocks(), 0);
}

#[tokio::test]
async fn small_ranges_come_from_memory_if_it_has_them() {
    let dir = tempfile::tempdir().unwrap();
    for (memory, from_file) in [(1 << 20, false), (0, true)] {
        let disk = Some((dir.path().join(memory.to_string()), 1 << 20));
        let store = BlockStore::open(StoreConfig::new(memory, disk, None))
            .await
            .unwrap();
        let id = id(1, 0);
        store.insert(id, block(&id, LEN)).await;
        store.flush().await;
        let range = store.open_range(&id, 0, 65_536).await;
        assert_eq!(range.is_some(), from_file);
    }
}

const LONG: usize = (1 << 20) + 1000;

#[tokio::test]
async fn long_blocks_are_sealed_until_they_are_mapped_and_both_kinds_outlast_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let tier = open(dir.path(), 16 << 20);
    let ids = [id(1, 0), id(1, 1)];
    for id in ids {
        tier.write_blocking(id, &block(&id, LONG).with_policy(Policy::Pin));
    }
    let sealed = tier.open_file(&ids[0]).await.unwrap();
    let used = tier.used();
    let plain = tier.open_plain_file(&ids[0]).await.unwrap();
    assert!(bytes(&plain) == content(&ids[0], LONG));
    assert_eq!((tier.used(), block_files(dir.path()).len()), (used, 2));
    // A reader of the earlier file goes on.
    let (PageChecks::Sealed(seal), mut pages) = (&sealed.checks, bytes(&sealed)) else {
        panic!("a long block is plain");
    };
    seal.open(0, &mut pages).unwrap();
    assert!(pages == content(&ids[0], LONG));

    drop(tier);
    let tier = open(dir.path(), 16 << 20);
    assert_eq!((tier.used(), tier.held_bytes()), (used, used));
    for (id, is_sealed) in ids.into_iter().zip([false, true]) {
        assert_eq!(
            tier.open_file(&id).await.unwrap().checks.is_sealed(),
            is_sealed
        );
        assert!(tier.read(&id, 0, LONG as u32).await.unwrap().data == content(&id, LONG));
        assert!(tier.read(&id, 1, LONG as u32).await.is_none());
        let range = tier
            .open_range(&id, 65_536, LONG as u32 - 65_536, false)
            .await;
        assert!(range.unwrap().read().await.unwrap().data == content(&id, LONG)[65_536..]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_do_not_take_a_block_that_is_being_unsealed_for_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let tier = open(dir.path(), 64 << 20);
    for index in 0..40 {
        let id = id(1, index);
        tier.write_blocking(id, &block(&id, LONG));
        let map = || {
            let tier = tier.clone();
            TaskTracker::new().spawn(async move { tier.open_plain_file(&id).await })
        };
        let mappers = [map(), map(), map()];
        let right = content(&id, LONG);
        while !mappers.iter().all(tokio::task::JoinHandle::is_finished) {
            let hit = tier.read_blocking(&id, 70_000, 10);
            assert!(hit.is_some_and(|hit| hit.data == right[70_000..70_010]));
        }
        for mapper in mappers {
            assert!(bytes(&mapper.await.unwrap().unwrap()) == right);
        }
    }
    assert_eq!((tier.stats().corrupt, tier.blocks()), (0, 40));
}

#[tokio::test]
async fn an_encrypted_disk_is_never_unsealed() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = DiskConfig::new(dir.path().to_owned(), 16 << 20, None);
    config.key = Some(DiskKey::new(&[1; 32]));
    let tier = DiskTier::open(config).unwrap();
    let id = id(1, 0);
    tier.write_blocking(id, &block(&id, LONG));
    assert!(tier.open_plain_file(&id).await.is_none());
    assert!(tier.open_file(&id).await.unwrap().checks.is_sealed());
}

#[tokio::test]
async fn a_file_in_tmpfs_is_sent_although_memory_has_its_block() {
    let dir = tempfile::tempdir_in("/dev/shm").unwrap();
    let disk = Some((dir.path().to_owned(), 16 << 20));
    let store = BlockStore::open(StoreConfig::new(16 << 20, disk, None))
        .await
        .unwrap();
    let id = id(1, 0);
    store.insert(id, block(&id, LONG)).await;
    store.flush().await;
    assert!(store.open_range(&id, 0, 1 << 20).await.is_some());
}

#[tokio::test]
async fn a_file_that_was_cut_before_the_start_is_dropped_by_a_read_behind_its_end() {
    for len in [LEN, LONG] {
        let dir = tempfile::tempdir().unwrap();
        let id = id(1, 0);
        open(dir.path(), 16 << 20).write_blocking(id, &block(&id, len));
        let path = block_files(dir.path()).remove(0);
        let file = std::fs::File::options().write(true).open(path).unwrap();
        file.set_len(len as u64 / 2).unwrap();
        let tier = open(dir.path(), 16 << 20);
        assert!(tier.read(&id, len as u32 - 1, 1).await.is_none());
        assert_eq!(tier.blocks(), 0, "{len}");
    }
}
