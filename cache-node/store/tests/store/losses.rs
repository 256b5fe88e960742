//! Tests that no inserted block disappears without a count, even if disk operations fail.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use millpond_store::{
    Admission, BlockStore, DiskConfig, DiskTier, Policy, RefusalReason, StoreConfig,
};
use proptest::prelude::*;

use super::faulty_disk::FaultyDisk;
use super::support::{assert_accounted, assert_right, block, disk_usage, id};

const ROOM: u64 = 300_000;

#[derive(Debug, Clone)]
enum Action {
    Insert { key: u8, len: usize, held: bool },
    Read { key: u8 },
    Remove { key: u8 },
    Probe,
}

fn actions() -> impl Strategy<Value = Vec<Action>> {
    let key = 0u8..10;
    let action = prop_oneof![
        6 => (key.clone(), prop_oneof![1usize..400, 60_000usize..140_000], any::<bool>())
            .prop_map(|(key, len, held)| Action::Insert { key, len, held }),
        4 => key.clone().prop_map(|key| Action::Read { key }),
        1 => key.prop_map(|key| Action::Remove { key }),
        3 => Just(Action::Probe),
    ];
    proptest::collection::vec(action, 1..60)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn every_insert_is_accounted_for_even_if_disk_operations_fail(
        actions in actions(),
        failing in proptest::collection::vec(0u64..400, 0..60),
    ) {
        let dir = tempfile::tempdir().unwrap();
        let (disk, _heals) = FaultyDisk::new();
        let tier = DiskTier::open(DiskConfig {
            faults: disk.faults(),
            read_limit: Duration::from_secs(600),
            write_limit: Duration::from_secs(600),
            ..DiskConfig::new(dir.path().to_owned(), ROOM, None)
        });
        let tier = tier.unwrap();
        disk.fail_numbers(failing);
        let mut lens: HashMap<u8, usize> = HashMap::new();
        let mut inserts = 0;
        for action in actions {
            match action {
                Action::Insert { key, len, held } => {
                    let len = *lens.entry(key).or_insert(len);
                    let policy = if held { Policy::Hold } else { Policy::ScanResistant };
                    let id = id(key, 0);
                    let admission = tier.write_blocking(id, &block(&id, len).with_policy(policy));
                    inserts += 1;
                    if admission == Admission::Accepted
                        && let Some(hit) = tier.read_blocking(&id, 0, len as u32)
                    {
                        assert_right(&hit, &id, len, 0);
                    }
                }
                Action::Read { key } => {
                    let id = id(key, 0);
                    let len = lens.get(&key).copied().unwrap_or(0);
                    match tier.read_blocking(&id, 0, len as u32) {
                        Some(hit) => assert_right(&hit, &id, len, 0),
                        // A miss is allowed. But a second read must not find what the first one did not.
                        None => prop_assert!(tier.read_blocking(&id, 0, len as u32).is_none()),
                    }
                }
                Action::Remove { key } => {
                    tier.remove(&id(key, 0));
                    prop_assert!(tier.read_blocking(&id(key, 0), 0, 0).is_none());
                }
                Action::Probe => tier.probe_blocking(),
            }
            let stats = tier.stats();
            prop_assert!(stats.disk_used <= ROOM, "{:?}", stats);
            // A file that cannot be removed stays in `disk_used`. The file of a probe may be there in addition.
            prop_assert!(disk_usage(dir.path()) <= stats.disk_used + 4096, "{:?}", stats);
            assert_accounted(&stats, inserts);
        }
        // A disk that works again accepts blocks again.
        disk.heal();
        tier.probe_blocking();
        let id = id(77, 7);
        let admission = tier.write_blocking(id, &block(&id, 100));
        let full = matches!(admission, Admission::Refused(RefusalReason::Busy));
        prop_assert!(admission == Admission::Accepted || full, "{admission:?}");
    }
}

#[tokio::test]
async fn an_insert_returns_its_outcome_on_disk() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("d");
    let config = |memory| StoreConfig::new(memory, Some((path.clone(), ROOM)), None);
    let store = BlockStore::open(config(0)).await.unwrap();
    let (small, large) = (id(1, 1), id(1, 2));
    let inserted = store.insert(small, block(&small, 100_000)).await;
    let too_large = Admission::Refused(RefusalReason::TooLarge);
    assert_eq!(store.stats().memory_refused, 1);
    let again = store.insert(small, block(&small, 100_000)).await;
    assert_eq!(store.stats().disk_present, 1);
    assert_eq!(inserted.on_disk().await, Some(Admission::Accepted));
    assert!(again.on_disk().await.unwrap().is_in());
    let inserted = store.insert(large, block(&large, 400_000)).await;
    assert_eq!(inserted.on_disk().await, Some(too_large));
    assert_accounted(&store.stats(), 3);
    assert_eq!(store.stats().memory_refused, 3);
    let clone = store.clone();
    store.shutdown().await;
    let late = clone.insert(id(1, 3), block(&id(1, 3), 100)).await;
    assert_eq!(
        late.on_disk().await,
        Some(Admission::Refused(RefusalReason::Closed))
    );
    assert_accounted(&clone.stats(), 4);
    drop(clone);

    // A block that was reported as stored on disk is there after a restart.
    let store = BlockStore::open(config(0)).await.unwrap();
    assert_eq!(store.stats().disk_found, 1);
    let hit = store.read(&small, 0, 100_000).await.unwrap();
    assert_right(&hit, &small, 100_000, 0);

    let memory = BlockStore::open(StoreConfig::new(1 << 20, None, None))
        .await
        .unwrap();
    let inserted = memory.insert(small, block(&small, 100)).await;
    assert_eq!(inserted.on_disk().await, None);
    assert!(memory.read_memory(&small, 0, 100).is_some());
}

#[tokio::test]
async fn each_of_many_concurrent_inserts_has_an_outcome() {
    let dir = tempfile::tempdir().unwrap();
    let config = StoreConfig {
        write_buffer: 300_000,
        write_wait: Duration::from_millis(1),
        ..StoreConfig::new(0, Some((dir.path().join("d"), ROOM)), None)
    };
    let store = Arc::new(BlockStore::open(config).await.unwrap());
    let inserts = (0..200u64).map(|n| {
        let store = Arc::clone(&store);
        async move {
            let id = id(1, n % 50);
            let inserted = store.insert(id, block(&id, 50_000)).await;
            inserted.on_disk().await.unwrap()
        }
    });
    let outcomes = futures::future::join_all(inserts).await;
    store.flush().await;
    let stats = store.stats();
    assert_accounted(&stats, 200);
    let refused = outcomes
        .iter()
        .filter(|o| matches!(o, Admission::Refused(_)));
    // The second insert of a block gets the outcome of the first one.
    assert!(
        refused.count() as u64 >= stats.disk_refused.total(),
        "{stats:?}"
    );
    assert!(stats.disk_writes > 0, "{stats:?}");
}
