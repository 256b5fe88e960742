//! Tests of a failing disk: reads return correct bytes or a miss in limited time, each insert has an outcome, and the
//! tier recovers.

use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use futures::future::join_all;
use millpond_proto::wire::frame::Tier;
use millpond_store::disk::FileOp;
use millpond_store::{
    Admission, BlockStore, BreakerState, Demand, DiskAccess, DiskConfig, RefusalReason, StoreConfig,
};
use rustix::io::Errno;
use tokio::time::timeout;

use super::faulty_disk::FaultyDisk;
use super::support::{PATIENCE, assert_accounted, assert_right, block, block_files, id, until};

const ROOM: u64 = 8 << 20;
const LEN: usize = 100_000;

/// Opens a store without a memory tier on a disk that can be made to fail.
async fn store(dir: &Path, disk: &FaultyDisk, limit: Duration) -> BlockStore {
    let config = DiskConfig {
        read_limit: limit,
        write_limit: limit,
        faults: disk.faults(),
        ..DiskConfig::new(dir.join("blocks"), ROOM, None)
    };
    let config = StoreConfig {
        disks: vec![config],
        ..StoreConfig::new(0, None, None)
    };
    BlockStore::open(config).await.unwrap()
}

/// Opens a store whose limits are so long that a busy machine does not make its disk seem to hang.
async fn patient_store(dir: &Path, disk: &FaultyDisk) -> BlockStore {
    store(dir, disk, PATIENCE).await
}

/// Inserts block `index` and returns its outcome in the disk tier.
async fn insert(store: &BlockStore, index: u64) -> Admission {
    let id = id(1, index);
    let inserted = store.insert(id, block(&id, LEN)).await;
    inserted.on_disk().await.unwrap()
}

/// Reports whether block `index` can be read, and checks its bytes.
async fn holds(store: &BlockStore, index: u64) -> bool {
    let id = id(1, index);
    match store.read(&id, 10, 70_000).await {
        Some(hit) => {
            assert_right(&hit, &id, LEN, 10);
            true
        }
        None => false,
    }
}

/// Returns the state of the breaker for this kind of access.
fn state(store: &BlockStore, access: DiskAccess) -> BreakerState {
    let health = &store.disk_health()[0];
    match access {
        DiskAccess::Read => health.reads,
        DiskAccess::Write => health.writes,
    }
}

/// Waits until requests of both kinds use the disk again.
async fn until_disk_works(store: &BlockStore) {
    until("the disk works again", || {
        DiskAccess::ALL
            .into_iter()
            .all(|access| state(store, access) == BreakerState::Normal)
    })
    .await;
}

#[tokio::test]
async fn a_hanging_disk_blocks_no_reader_and_few_threads() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, _heals) = FaultyDisk::new();
    let store = store(dir.path(), &disk, Duration::from_millis(500)).await;
    // On a very busy machine the disk may already seem to fail and refuse some blocks.
    let mut kept = Vec::new();
    while kept.len() < 40 {
        until_disk_works(&store).await;
        for index in 0..40 {
            if !kept.contains(&index) && insert(&store, index).await.is_in() {
                kept.push(index);
            }
        }
    }
    until_disk_works(&store).await;

    disk.hang(|op| op == FileOp::Read);
    let reads = (0..200u64).map(|n| {
        let store = &store;
        async move { store.read(&id(1, n % 40), 0, 70_000).await }
    });
    let hits = timeout(PATIENCE, join_all(reads)).await;
    let hits = hits.expect("the disk blocks a reader");
    assert!(
        hits.iter().all(Option::is_none),
        "a hanging disk returned bytes"
    );
    assert_ne!(state(&store, DiskAccess::Read), BreakerState::Normal);
    assert!(store.stats().disk_overdue > 0);

    // From now on requests bypass the disk: no further thread hangs, and no block is reported as present.
    until("the probe hangs, too", || {
        state(&store, DiskAccess::Read) == BreakerState::Out
    })
    .await;
    let before = disk.operations();
    for index in 0..40 {
        assert!(!holds(&store, index).await);
        assert_eq!(store.locate(&id(1, index)), Tier::None);
    }
    // Some threads were just about to start an operation.
    let more = disk.operations() - before;
    assert!(
        more <= 17,
        "requests do not bypass the disk: {more} operations"
    );
    // All reading threads, and the one that probes.
    assert!(
        disk.most_hanging() <= 17,
        "{} threads hang",
        disk.most_hanging()
    );

    disk.heal();
    until_disk_works(&store).await;
    until("no thread hangs", || disk.hanging() == 0).await;
    let mut found = std::collections::BTreeSet::new();
    let all = async {
        while found.len() < kept.len() {
            for index in kept.iter().copied() {
                if holds(&store, index).await {
                    found.insert(index);
                }
            }
        }
    };
    let all = timeout(PATIENCE, all).await;
    assert!(all.is_ok(), "some blocks are gone");
}

#[tokio::test]
async fn a_hanging_disk_is_detected_even_if_its_readers_give_up() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, _heals) = FaultyDisk::new();
    let store = store(dir.path(), &disk, Duration::from_millis(500)).await;
    until_disk_works(&store).await;
    while !insert(&store, 1).await.is_in() {
        until_disk_works(&store).await;
    }
    until_disk_works(&store).await;
    disk.hang(|op| op == FileOp::Open);
    let gave_up = {
        let id = id(1, 1);
        let read = store.read(&id, 0, 10);
        let hangs = until("the read hangs", || disk.hanging() > 0);
        tokio::select! {
            biased;
            hit = read => hit,
            () = hangs => None,
        }
    };
    assert!(gave_up.is_none());
    until("the hanging read is detected", || {
        state(&store, DiskAccess::Read) != BreakerState::Normal
    })
    .await;
}

#[tokio::test]
async fn a_disk_with_hanging_writes_refuses_new_blocks_and_serves_the_others() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, _heals) = FaultyDisk::new();
    let config = DiskConfig {
        write_limit: Duration::from_secs(1),
        read_limit: PATIENCE,
        faults: disk.faults(),
        ..DiskConfig::new(dir.path().join("blocks"), ROOM, None)
    };
    let config = StoreConfig {
        disks: vec![config],
        ..StoreConfig::new(0, None, None)
    };
    let store = BlockStore::open(config).await.unwrap();
    while !insert(&store, 0).await.is_in() {
        until_disk_works(&store).await;
    }
    until_disk_works(&store).await;

    disk.hang(|op| op == FileOp::Rename);
    let mut hanging = Vec::new();
    for index in 1..4 {
        let id = id(1, index);
        hanging.push(store.insert(id, block(&id, LEN)).await);
    }
    until("the hanging writes are detected", || {
        state(&store, DiskAccess::Write) != BreakerState::Normal
    })
    .await;
    let refused = store.stats().disk_refused.count(RefusalReason::Bypassed);
    assert_eq!(
        insert(&store, 9).await,
        Admission::Refused(RefusalReason::Bypassed)
    );
    // A late thread may have been refused, too.
    assert!(store.stats().disk_refused.count(RefusalReason::Bypassed) > refused);
    // A block whose write hangs can be read from the write buffer, and others from the disk.
    assert!(holds(&store, 0).await);
    assert_eq!(state(&store, DiskAccess::Read), BreakerState::Normal);

    disk.heal();
    for inserted in hanging {
        let outcome = inserted.on_disk().await.unwrap();
        assert!(
            matches!(
                outcome,
                Admission::Accepted | Admission::Refused(RefusalReason::Bypassed)
            ),
            "{outcome:?}"
        );
    }
    until_disk_works(&store).await;
    let again = async {
        while !insert(&store, 9).await.is_in() {
            until_disk_works(&store).await;
        }
    };
    assert!(timeout(PATIENCE, again).await.is_ok());
    assert!(holds(&store, 9).await);
}

/// Lets the operations that `which` selects fail with `errno`. Checks that inserts are refused for the reason
/// `refusal`, that stored blocks can still be read, and that the disk is used again after the fault.
async fn check_failing_writes(which: fn(FileOp) -> bool, errno: Errno, refusal: RefusalReason) {
    let dir = tempfile::tempdir().unwrap();
    let (disk, _heals) = FaultyDisk::new();
    let store = patient_store(dir.path(), &disk).await;
    for index in 0..3 {
        assert_eq!(insert(&store, index).await, Admission::Accepted);
    }
    disk.fail(which, errno);
    assert_eq!(insert(&store, 3).await, Admission::Refused(refusal));
    until("the probe fails", || {
        state(&store, DiskAccess::Write) == BreakerState::Out
    })
    .await;
    assert_eq!(
        insert(&store, 4).await,
        Admission::Refused(RefusalReason::Bypassed)
    );
    for index in 0..3 {
        assert!(holds(&store, index).await, "stored blocks can be read");
    }
    assert!(!holds(&store, 3).await && !holds(&store, 4).await);
    assert_eq!(state(&store, DiskAccess::Read), BreakerState::Normal);

    disk.heal();
    until_disk_works(&store).await;
    for index in 3..6 {
        assert_eq!(insert(&store, index).await, Admission::Accepted);
        assert!(holds(&store, index).await);
    }
    let stats = store.stats();
    assert_eq!(
        (
            stats.disk_refused.count(refusal),
            stats.disk_refused.count(RefusalReason::Bypassed)
        ),
        (1, 1)
    );
    assert_accounted(&stats, 8);
}

#[tokio::test]
async fn a_full_disk_does_not_count_as_failing_and_is_not_emptied_in_vain() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, _heals) = FaultyDisk::new();
    let store = patient_store(dir.path(), &disk).await;
    for index in 0..5 {
        assert_eq!(insert(&store, index).await, Admission::Accepted);
    }
    disk.fail(|op| op == FileOp::Write, Errno::NOSPC);
    for index in 5..10 {
        assert_eq!(
            insert(&store, index).await,
            Admission::Refused(RefusalReason::Full)
        );
    }
    assert!(holds(&store, 4).await && store.disk_health()[0].is_full);
    assert_eq!(state(&store, DiskAccess::Write), BreakerState::Normal);
    assert_eq!(
        (store.stats().disk_blocks, store.stats().disk_errors),
        (3, 0)
    );
    disk.heal();
    assert_eq!(insert(&store, 10).await, Admission::Accepted);
    assert_accounted(&store.stats(), 11);
}

#[tokio::test]
async fn a_read_only_disk_is_still_read() {
    check_failing_writes(FileOp::changes, Errno::ROFS, RefusalReason::Failed).await;
}

#[tokio::test]
async fn a_disk_with_failing_writes_is_still_read() {
    check_failing_writes(
        |op| op == FileOp::Sync || op == FileOp::Write,
        Errno::IO,
        RefusalReason::Failed,
    )
    .await;
}

#[tokio::test]
async fn a_disk_with_failing_reads_is_bypassed_and_keeps_its_blocks() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, _heals) = FaultyDisk::new();
    let store = patient_store(dir.path(), &disk).await;
    for index in 0..20 {
        assert_eq!(insert(&store, index).await, Admission::Accepted);
    }
    disk.fail(|op| op == FileOp::Read, Errno::IO);
    for index in 0..20 {
        assert!(!holds(&store, index).await);
    }
    until("the probe fails", || {
        state(&store, DiskAccess::Read) == BreakerState::Out
    })
    .await;
    disk.heal();
    until_disk_works(&store).await;
    let mut left = 0;
    for index in 0..20 {
        left += u32::from(holds(&store, index).await);
    }
    // A few blocks are dropped before the breaker blames the disk.
    assert!(left >= 17, "{left} blocks are left");
    let stats = store.stats();
    assert_eq!(stats.disk_blocks, u64::from(left));
    assert_accounted(&stats, 20);
}

#[tokio::test]
async fn an_expired_block_is_not_read_from_the_write_buffer() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, _heals) = FaultyDisk::new();
    let store = patient_store(dir.path(), &disk).await;
    disk.hang(|op| op == FileOp::Write);
    let (brief, lasting) = (id(1, 0), id(1, 1));
    let expiring = block(&brief, LEN).with_ttl(Some(Duration::from_millis(10)));
    store.insert(brief, expiring).await;
    store.insert(lasting, block(&lasting, LEN)).await;
    until("the block has expired", || {
        store.read_memory(&brief, 0, 10).is_none()
    })
    .await;
    assert_eq!(store.locate(&brief), Tier::None);
    assert!(holds(&store, 1).await);
}

#[tokio::test]
async fn a_removed_directory_is_created_again() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, _heals) = FaultyDisk::new();
    let store = patient_store(dir.path(), &disk).await;
    for index in 0..10 {
        assert_eq!(insert(&store, index).await, Admission::Accepted);
    }
    std::fs::remove_dir_all(dir.path().join("blocks")).unwrap();
    for index in 0..10 {
        assert!(!holds(&store, index).await);
    }
    let refused = insert(&store, 10).await;
    until_disk_works(&store).await;
    let again = async {
        while !insert(&store, 11).await.is_in() {
            until_disk_works(&store).await;
        }
    };
    assert!(timeout(PATIENCE, again).await.is_ok(), "after {refused:?}");
    assert!(holds(&store, 11).await);
    assert!(dir.path().join("blocks/millpond-store.json").exists());
    let stats = store.stats();
    assert!(stats.disk_used <= stats.disk_blocks * 106_496, "{stats:?}");
    assert!(stats.disk_lost + stats.disk_dropped >= 10, "{stats:?}");
}

#[tokio::test]
async fn blocks_for_a_failing_disk_go_to_another_directory() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, _heals) = FaultyDisk::new();
    let config = |name: &str, faults| DiskConfig {
        read_limit: PATIENCE,
        write_limit: PATIENCE,
        faults,
        ..DiskConfig::new(dir.path().join(name), ROOM, None)
    };
    let config = StoreConfig {
        disks: vec![config("failing", disk.faults()), config("working", None)],
        ..StoreConfig::new(0, None, None)
    };
    let store = BlockStore::open(config).await.unwrap();
    for index in 0..30 {
        assert_eq!(insert(&store, index).await, Admission::Accepted);
    }
    let in_failing = block_files(&dir.path().join("failing")).len();
    assert!(
        in_failing > 0 && in_failing < 30,
        "{in_failing} of 30 blocks are in the first directory"
    );
    disk.fail(|_| true, Errno::IO);
    for index in 30..60 {
        assert_eq!(insert(&store, index).await, Admission::Accepted);
        assert!(holds(&store, index).await);
    }
    disk.heal();
    until_disk_works(&store).await;
    for index in 0..60 {
        assert!(holds(&store, index).await, "{index}");
    }
}

/// Leaves a thread hanging in a read of block 1, whose caller has given up.
async fn abandon_a_read(store: &BlockStore, disk: &FaultyDisk) {
    disk.hang(|op| op == FileOp::Open);
    let read_again_and_again = async {
        loop {
            holds(store, 1).await;
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        () = read_again_and_again => {}
        () = until("the read hangs", || disk.hanging() > 0) => {}
    }
}

#[tokio::test]
async fn a_directory_is_free_after_a_shutdown_during_which_a_thread_used_it() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, _heals) = FaultyDisk::new();
    let store = patient_store(dir.path(), &disk).await;
    assert!(insert(&store, 1).await.is_in());
    abandon_a_read(&store, &disk).await;
    let mut shutdown = pin!(store.shutdown());
    let early = timeout(Duration::from_millis(100), &mut shutdown).await;
    assert!(early.is_err(), "the thread still has the directory");
    disk.heal();
    shutdown.await;
    assert!(holds(&patient_store(dir.path(), &disk).await, 1).await);
}

#[tokio::test]
async fn a_shutdown_ends_although_a_read_hangs() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, _heals) = FaultyDisk::new();
    let first = patient_store(dir.path(), &disk).await;
    assert!(insert(&first, 1).await.is_in());
    first.shutdown().await;
    let store = store(dir.path(), &disk, Duration::from_millis(500)).await;
    abandon_a_read(&store, &disk).await;
    timeout(PATIENCE, store.shutdown()).await.unwrap();
    assert!(disk.hanging() > 0);
}

#[tokio::test]
async fn a_load_outlasts_a_pause_of_the_disk_and_a_read_does_not() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, _heals) = FaultyDisk::new();
    let config = StoreConfig {
        disks: vec![DiskConfig {
            write_limit: PATIENCE,
            faults: disk.faults(),
            ..DiskConfig::new(dir.path().join("blocks"), ROOM, None)
        }],
        write_buffer: LEN as u64,
        write_wait: Duration::from_millis(10),
        ..StoreConfig::new(0, None, None)
    };
    let store = BlockStore::open(config).await.unwrap();
    disk.hang(|op| op == FileOp::Rename);
    let (first, loaded) = (id(1, 0), id(1, 1));
    let _fills_the_buffer = store.insert(first, block(&first, LEN)).await;
    let load = store.insert(loaded, block(&loaded, LEN).with_demand(Demand::Load));
    let read = async {
        let busy = Admission::Refused(RefusalReason::Busy);
        assert_eq!(insert(&store, 2).await, busy);
        assert_eq!(insert(&store, 3).await, busy);
        disk.heal();
    };
    let (inserted, ()) = futures::join!(load, read);
    assert_eq!(inserted.on_disk().await, Some(Admission::Accepted));
}

#[tokio::test]
async fn a_slow_removal_holds_up_no_write_of_another_file() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, _heals) = FaultyDisk::new();
    let store = patient_store(dir.path(), &disk).await;
    assert_eq!(insert(&store, 0).await, Admission::Accepted);
    disk.hang(|op| op == FileOp::Remove);
    let removed = id(1, 0);
    let write = async {
        until("the removal hangs", || disk.hanging() == 1).await;
        let other = id(2, 0);
        let inserted = store.insert(other, block(&other, LEN)).await;
        let written = timeout(PATIENCE, inserted.on_disk()).await;
        assert_eq!(written, Ok(Some(Admission::Accepted)));
        disk.heal();
    };
    futures::join!(store.remove(&removed), write);
}
