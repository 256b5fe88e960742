//! Tests that the memory tier, the disk tier, and the store with both keep the same rules.

use std::path::Path;
use std::time::Duration;

use millpond_proto::wire::frame::Tier;
use millpond_store::{
    Admission, BlockStore, DiskConfig, DiskTier, MemoryTier, Policy, RefusalReason, StoreConfig,
};

use super::support::{assert_right, block, id};
use super::tier::BlockTier;

const ROOM: u64 = 1 << 20;

type Subject = Box<dyn BlockTier>;

/// Creates a tier of each kind with its name. Each has room for 1 MiB.
async fn tiers(dir: &Path) -> Vec<(&'static str, Subject)> {
    let disk = DiskConfig::new(dir.join("disk"), ROOM, None);
    let store = |memory, name: &str| {
        let disk = Some((dir.join(name), ROOM));
        BlockStore::open(StoreConfig::new(memory, disk, None))
    };
    vec![
        ("memory", Box::new(MemoryTier::new(ROOM))),
        ("disk", Box::new(DiskTier::open(disk).unwrap())),
        ("both", Box::new(store(ROOM, "both").await.unwrap())),
        ("no memory", Box::new(store(0, "none").await.unwrap())),
    ]
}

const LENGTHS: [usize; 7] = [1, 100, 65_535, 65_536, 65_537, 131_072, 200_001];

#[tokio::test]
async fn any_range_of_an_inserted_block_can_be_read() {
    let dir = tempfile::tempdir().unwrap();
    for (name, subject) in tiers(dir.path()).await {
        for (file, len) in LENGTHS.into_iter().enumerate() {
            let id = id(file as u8, 3);
            let admission = subject.insert(id, block(&id, len)).await;
            assert_eq!(admission, Admission::Accepted, "{name} {len}");
            let edges = [0, 1, 65_535, 65_536, len / 2, len - 1, len];
            for start in edges.into_iter().filter(|&e| e <= len) {
                for end in edges.into_iter().filter(|&e| start <= e && e <= len) {
                    let (offset, len_read) = (start as u32, (end - start) as u32);
                    let hit = subject.read(&id, offset, len_read).await;
                    let Some(hit) = hit else {
                        panic!("{name}: {start}..{end} of {len} is not there");
                    };
                    assert_eq!(hit.data.len(), end - start, "{name}");
                    assert_right(&hit, &id, len, offset);
                }
            }
            let past = subject.read(&id, len as u32, 1).await;
            assert!(past.is_none(), "{name}: read past the end of {len}");
            let far = subject.read(&id, u32::MAX, u32::MAX).await;
            assert!(far.is_none(), "{name}: read far past the end of {len}");
        }
    }
}

#[tokio::test]
async fn missing_and_removed_blocks_are_misses() {
    let dir = tempfile::tempdir().unwrap();
    for (name, subject) in tiers(dir.path()).await {
        assert!(subject.read(&id(1, 0), 0, 1).await.is_none(), "{name}");
        subject.insert(id(1, 0), block(&id(1, 0), 5000)).await;
        assert!(subject.read(&id(1, 1), 0, 1).await.is_none(), "{name}");
        assert!(subject.read(&id(1, 0), 0, 1).await.is_some(), "{name}");
        subject.flush().await;
        subject.remove(&id(1, 0)).await;
        assert!(subject.read(&id(1, 0), 0, 1).await.is_none(), "{name}");
        subject.insert(id(1, 0), block(&id(1, 0), 5000)).await;
        assert!(subject.read(&id(1, 0), 0, 1).await.is_some(), "{name}");
    }
}

#[tokio::test]
async fn a_second_insert_of_a_block_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    for (name, subject) in tiers(dir.path()).await {
        let id = id(9, 9);
        subject.insert(id, block(&id, 70_000)).await;
        subject.flush().await;
        let again = subject.insert(id, block(&id, 70_000)).await;
        assert_eq!(again, Admission::Present, "{name}");
        let hit = subject.read(&id, 10, 65_600).await.unwrap();
        assert_right(&hit, &id, 70_000, 10);
    }
}

#[tokio::test]
async fn a_full_tier_stays_within_its_limit_and_uses_it() {
    let dir = tempfile::tempdir().unwrap();
    for (name, subject) in tiers(dir.path()).await {
        for index in 0..100 {
            let id = id(4, index);
            subject.insert(id, block(&id, 50_000)).await;
            assert!(subject.is_within_limits(), "{name} at {index}");
        }
        subject.flush().await;
        assert!(subject.is_within_limits(), "{name} after flush");
        let mut kept = 0;
        for index in 0..100 {
            let id = id(4, index);
            if let Some(hit) = subject.read(&id, 0, 50_000).await {
                assert_right(&hit, &id, 50_000, 0);
                kept += 1;
            }
        }
        assert!(
            kept >= 15,
            "{name} keeps only {kept} blocks of 50 kB in 1 MiB"
        );
    }
}

#[tokio::test]
async fn a_block_larger_than_the_tier_is_refused_and_evicts_nothing() {
    let dir = tempfile::tempdir().unwrap();
    for (name, subject) in tiers(dir.path()).await {
        let small = id(1, 1);
        subject.insert(small, block(&small, 1000)).await;
        let large = id(1, 2);
        let refused = subject.insert(large, block(&large, 2 << 20)).await;
        subject.flush().await;
        // A store writes to disk in the background, so only the final result counts there.
        if matches!(name, "memory" | "disk") {
            assert_eq!(
                refused,
                Admission::Refused(RefusalReason::TooLarge),
                "{name}"
            );
        }
        assert!(subject.read(&large, 0, 1).await.is_none(), "{name}");
        assert!(subject.read(&small, 0, 1000).await.is_some(), "{name}");
    }
}

#[tokio::test]
async fn concurrent_use_returns_the_right_bytes_within_the_limits() {
    let dir = tempfile::tempdir().unwrap();
    for (name, subject) in tiers(dir.path()).await {
        let subject: std::sync::Arc<dyn BlockTier> = subject.into();
        let tasks = tokio_util::task::TaskTracker::new();
        for worker in 0..8u64 {
            let subject = std::sync::Arc::clone(&subject);
            tasks.spawn(async move {
                for step in 0..60u64 {
                    let id = id(1, (worker * 31 + step * 7) % 40);
                    let len = 30_000 + id.index as usize * 1000;
                    match subject.read(&id, 5, 20_000).await {
                        Some(hit) => assert_right(&hit, &id, len, 5),
                        None => {
                            subject.insert(id, block(&id, len)).await;
                        }
                    }
                    if step % 13 == 0 {
                        subject.remove(&id).await;
                    }
                    assert!(subject.is_within_limits());
                }
            });
        }
        let mut kept = 0;
        tasks.close();
        tasks.wait().await;
        for index in 0..40 {
            let id = id(1, index);
            let len = 30_000 + index as usize * 1000;
            if let Some(hit) = subject.read(&id, 0, len as u32).await {
                assert_right(&hit, &id, len, 0);
                kept += 1;
            }
        }
        assert!(kept > 0, "{name} kept nothing");
    }
}

#[tokio::test]
async fn a_store_reads_from_the_fastest_tier_and_reports_it() {
    let dir = tempfile::tempdir().unwrap();
    let config = StoreConfig::new(64 << 10, Some((dir.path().join("d"), 4 << 20)), None);
    let store = BlockStore::open(config).await.unwrap();
    let (a, b) = (id(1, 0), id(2, 0));
    assert_eq!(store.locate(&a), Tier::None);
    store.insert(a, block(&a, 50_000)).await;
    assert_eq!(store.locate(&a), Tier::Memory);
    assert_eq!(store.read(&a, 0, 10).await.unwrap().tier, Tier::Memory);
    store.insert(b, block(&b, 50_000)).await;
    store.flush().await;
    let tiers = [store.locate(&a), store.locate(&b)];
    assert!(
        tiers.contains(&Tier::Memory) && tiers.contains(&Tier::Disk),
        "{tiers:?}"
    );
    for id in [a, b] {
        let tier = store.locate(&id);
        let hit = store.read(&id, 100, 1000).await.unwrap();
        assert_eq!(hit.tier, tier);
        assert_right(&hit, &id, 50_000, 100);
        assert_eq!(store.read_memory(&id, 0, 1).is_some(), tier == Tier::Memory);
    }
    let stats = store.stats();
    assert_eq!((stats.disk_blocks, stats.disk_writes), (2, 2));
    assert_eq!(stats.writing_bytes, 0);
}

#[tokio::test]
async fn a_block_that_is_being_written_to_disk_can_be_read() {
    let dir = tempfile::tempdir().unwrap();
    let config = StoreConfig::new(0, Some((dir.path().join("d"), 64 << 20)), None);
    let store = BlockStore::open(config).await.unwrap();
    for index in 0..20 {
        let id = id(1, index);
        store.insert(id, block(&id, 1 << 20)).await;
        let hit = store.read(&id, 0, 1 << 20).await.unwrap();
        assert_right(&hit, &id, 1 << 20, 0);
        let stats = store.stats();
        assert!(stats.writing_bytes <= 32 << 20, "{stats:?}");
    }
    store.flush().await;
    for index in 0..20 {
        let id = id(1, index);
        assert_eq!(store.locate(&id), Tier::Disk);
    }
}

#[tokio::test]
async fn a_block_is_a_miss_after_its_expiry_time() {
    let dir = tempfile::tempdir().unwrap();
    let (lasting, brief) = (id(1, 1), id(1, 2));
    for (name, subject) in tiers(dir.path()).await {
        let expiring = block(&brief, 5000).with_ttl(Some(Duration::from_millis(300)));
        subject.insert(brief, expiring).await;
        let long = block(&lasting, 5000).with_ttl(Some(Duration::from_secs(3600)));
        subject.insert(lasting, long).await;
        subject.flush().await;
        assert!(subject.read(&lasting, 0, 5000).await.is_some(), "{name}");
        while subject.read(&brief, 0, 1).await.is_some() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        // A new block with the same id does not inherit the expiry time.
        subject.insert(brief, block(&brief, 5000)).await;
        assert!(subject.read(&brief, 0, 5000).await.is_some(), "{name}");
        assert!(subject.read(&lasting, 0, 5000).await.is_some(), "{name}");
    }
}

#[tokio::test]
async fn expired_blocks_are_removed_without_a_read_even_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let open = || {
        BlockStore::open(StoreConfig::new(
            0,
            Some((dir.path().join("d"), ROOM)),
            None,
        ))
    };
    let store = open().await.unwrap();
    let (pinned, brief, long) = (id(1, 0), id(1, 1), id(1, 2));
    store
        .insert(pinned, block(&pinned, 9000).with_policy(Policy::Pin))
        .await;
    let with_ttl = |id: &_, seconds| block(id, 9000).with_ttl(Some(Duration::from_secs(seconds)));
    store.insert(brief, with_ttl(&brief, 1)).await;
    store
        .insert(long, with_ttl(&long, 3600).with_policy(Policy::Hold))
        .await;
    store.flush().await;
    store.shutdown().await;
    let store = open().await.unwrap();
    assert_eq!(store.stats().disk_found, 3);
    // The block is removed although nobody reads it.
    while store.stats().disk_blocks > 2 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    // A pinned block is still pinned after a restart.
    for index in 10..100 {
        let id = id(2, index);
        store.insert(id, block(&id, 50_000)).await;
        store.flush().await;
    }
    assert_eq!(store.locate(&brief), Tier::None);
    assert!(store.read(&long, 0, 9000).await.is_some());
    assert!(store.read(&pinned, 0, 9000).await.is_some());
}
