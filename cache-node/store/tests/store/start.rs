//! Tests of a store that serves while it scans its disks, and of files that hang on a working disk.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use millpond_proto::wire::frame::Tier;
use millpond_store::disk::{DiskFaults, FileOp};
use millpond_store::{BlockStore, DiskConfig, Policy, StoreConfig};

use super::faulty_disk::FaultyDisk;
use super::support::{PATIENCE, assert_right, block, block_files, id, until};

const LEN: usize = 1000;

/// Applies faults only to the paths that the function picks.
#[derive(Debug)]
struct OnlyAt(fn(&Path) -> bool, Arc<dyn DiskFaults>);

impl DiskFaults for OnlyAt {
    fn before(&self, op: FileOp, path: &Path) -> io::Result<()> {
        match self.0(path) {
            true => self.1.before(op, path),
            false => Ok(()),
        }
    }
}

/// Returns the configuration of `count` disks, whose listings have the faults of `disk`.
fn config(dir: &Path, count: u8, disk: &FaultyDisk) -> StoreConfig {
    let one = |number: u8| DiskConfig {
        read_limit: PATIENCE,
        write_limit: PATIENCE,
        faults: Some(Arc::new(OnlyAt(Path::is_dir, disk.faults().unwrap()))),
        ..DiskConfig::new(dir.join(number.to_string()), 1 << 20, None)
    };
    StoreConfig {
        disks: (0..count).map(one).collect(),
        ..StoreConfig::new(1 << 20, None, None)
    }
}

/// Leaves 60 blocks on the disks, of which the first 20 are pinned.
async fn fill(config: StoreConfig) {
    let store = BlockStore::open(config).await.unwrap();
    for id in (0..60).map(|index| id(1, index)) {
        let policy = if id.index < 20 {
            Policy::Pin
        } else {
            Policy::default()
        };
        store.insert(id, block(&id, LEN).with_policy(policy)).await;
    }
    store.shutdown().await;
}

#[tokio::test]
async fn blocks_are_read_pinned_and_removed_while_all_disks_are_scanned() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, _heals) = FaultyDisk::new();
    let config = config(dir.path(), 2, &disk);
    fill(config.clone()).await;
    disk.hang(|op| op == FileOp::Open);
    let store = BlockStore::start(config, u64::MAX).await.unwrap();
    until("both scans have begun", || disk.hanging() == 2).await;

    for id in (10..30).map(|index| id(1, index)) {
        store.discover(&id).await;
        assert_right(&store.read(&id, 0, 100).await.unwrap(), &id, LEN, 0);
        assert_eq!(store.is_pinned(&id), id.index < 20);
    }
    assert_eq!(store.set_policy(&[id(1, 40)], Policy::Pin).await, [true]);
    assert_eq!(
        store.remove_all(&[id(1, 41), id(1, 99)]).await,
        [true, false]
    );
    store.remove(&id(1, 42)).await;
    let new = id(2, 0);
    let inserted = store.insert(new, block(&new, LEN)).await;
    assert!(
        !inserted.on_disk().await.unwrap().is_in(),
        "the room is unknown"
    );
    assert_eq!(store.disks_scanning(), 2);

    disk.heal();
    until("the new block is written", || {
        store.stats().disk_writes == 1
    })
    .await;
    let blocks = store.list().await;
    assert_eq!((blocks.len(), store.stats().disk_used), (59, 59 * 4096));
    assert_eq!(blocks.iter().filter(|id| store.is_pinned(id)).count(), 21);
}

#[tokio::test]
async fn a_start_with_memory_for_fewer_blocks_keeps_the_pinned_ones() {
    let dir = tempfile::tempdir().unwrap();
    let config = config(dir.path(), 1, &FaultyDisk::default());
    fill(config.clone()).await;
    let store = BlockStore::start(config, 25).await.unwrap();
    store.wait_for_scan().await;
    assert_eq!(block_files(&dir.path().join("0")).len(), 25);
    assert!((0..20).all(|index| store.is_pinned(&id(1, index))));
}

#[tokio::test]
async fn a_disk_that_hangs_in_its_scan_is_not_waited_for() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, _heals) = FaultyDisk::new();
    let mut config = config(dir.path(), 1, &disk);
    fill(config.clone()).await;
    config.disks[0].read_limit = Duration::from_millis(50);
    disk.hang(|op| op == FileOp::Open);
    let store = BlockStore::start(config, u64::MAX).await.unwrap();
    until("the disk is given up", || store.disks_scanning() == 0).await;
    disk.heal();
    until("the scan goes on", || store.stats().disk_blocks == 60).await;
}

#[tokio::test]
async fn a_hanging_file_is_a_miss_although_the_disk_completes_other_reads() {
    let dir = tempfile::tempdir().unwrap();
    let (disk, _heals) = FaultyDisk::new();
    let mut config = config(dir.path(), 1, &disk);
    fill(config.clone()).await;
    let is_first = |path: &Path| path.extension().is_some_and(|index| index == "0");
    config.disks[0].faults = Some(Arc::new(OnlyAt(is_first, disk.faults().unwrap())));
    config.disks[0].read_limit = Duration::from_millis(500);
    let store = BlockStore::open(config).await.unwrap();
    disk.hang(|op| op == FileOp::Read);
    let hanging = id(1, 0);
    let read_another = async {
        loop {
            store.read(&id(1, 1), 0, 100).await;
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        hit = store.read(&hanging, 0, 100) => assert!(hit.is_none()),
        _ = tokio::time::timeout(PATIENCE, read_another) => panic!("the reader still waits"),
    }
    assert_eq!(store.locate(&hanging), Tier::None);
    disk.heal();
    until("the block is back", || store.locate(&hanging) == Tier::Disk).await;
}
