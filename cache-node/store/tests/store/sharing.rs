//! Tests of block files that are handed to other readers.

use std::os::unix::fs::FileExt as _;
use std::path::Path;

use millpond_proto::checksum::page_checksums;
use millpond_store::{BlockStore, DiskConfig, DiskTier, SharedFile, StoreConfig};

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
    assert_eq!(shared.checksums, page_checksums(&right));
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
    assert!(store.open_file(&id).await.is_some());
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
    assert!(store.open_file(&id).await.is_none());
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
