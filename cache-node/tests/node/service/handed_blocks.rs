//! Tests that a draining node counts only the blocks that their new owner has on disk.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use super::*;

/// Makes writes slow, or lets them fail or hang.
#[derive(Debug, Default)]
struct BadDisk {
    fails: AtomicBool,
    /// Writes hang while this is locked.
    gate: std::sync::RwLock<()>,
}

impl DiskFaults for BadDisk {
    fn before(&self, op: FileOp, _: &Path) -> io::Result<()> {
        match op {
            FileOp::Write if self.fails.load(Ordering::Relaxed) => Err(io::Error::other("a fault")),
            FileOp::Rename => {
                drop(self.gate.read());
                #[expect(clippy::disallowed_methods, reason = "the delay is the fault")]
                std::thread::sleep(Duration::from_millis(100));
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

/// Number of blocks that are handed over.
const BLOCKS: u64 = 6;

/// A node with pinned blocks, and the node to which it drains.
struct Pair {
    world: World,
    leaves: Node,
    stays: Node,
    disk: Arc<BadDisk>,
    _dir: tempfile::TempDir,
}

impl Pair {
    /// Starts both. The disk of the node that stays has `capacity` bytes.
    async fn start(capacity: u64) -> Self {
        let world = World::with_options(BLOCKS, &[("cache_profile", "pin")]).await;
        let dir = tempfile::tempdir().unwrap();
        let disk = Arc::new(BadDisk::default());
        let mut config = StoreConfig::new(16 << 20, Some((dir.path().to_owned(), capacity)), None);
        config.disks[0].faults = Some(Arc::clone(&disk) as Arc<dyn DiskFaults>);
        let leaves = world.node(1).await;
        let stays = Node::start(&world.ca, 2, &world.mounts, config).await;
        world.set_members(2, &[&leaves], &[&leaves, &stays]);
        for index in 0..BLOCKS {
            world.read(&leaves, index).await.unwrap();
        }
        leaves.wait_for_fills().await;
        Self {
            world,
            leaves,
            stays,
            disk,
            _dir: dir,
        }
    }

    /// Drains at `rate` bytes a second, and returns the number of blocks that count as handed over.
    async fn drain(&self, rate: u64) -> u64 {
        let Self { leaves, stays, .. } = self;
        let mut drains = (*view(3, &[leaves, stays], &self.world.mounts)).clone();
        drains.members[0].state = MemberState::Draining;
        let ring = Arc::new(Ring::new(drains.epoch, &drains.members));
        let drains = Arc::new(drains);
        for node in [leaves, stays] {
            node.view
                .advance(Arc::clone(&drains), Arc::clone(&ring), Instant::now());
        }
        let drain = Drain {
            service: Arc::clone(&leaves.service),
            peers: leaves.peers.clone(),
            rate,
        };
        drain.run().await;
        leaves.metrics.node_stats(&leaves.store).drained
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_ends_with_the_blocks_on_disk_and_does_not_count_those_that_a_disk_refuses() {
    for (fails, handed_over) in [(false, BLOCKS), (true, 0)] {
        let pair = Pair::start(16 << 20).await;
        pair.disk.fails.store(fails, Ordering::Relaxed);
        assert_eq!(pair.drain(1 << 30).await, handed_over);
        assert_eq!(pair.stays.store.stats().writing_bytes, 0);
        assert_eq!(pair.stays.store.stats().disk_blocks, handed_over);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_gives_up_on_a_disk_that_hangs() {
    let pair = Pair::start(16 << 20).await;
    let _closed = pair.disk.gate.write();
    // The repetitions of a single offer would take longer.
    let drained = tokio::time::timeout(Duration::from_secs(90), pair.drain(1 << 30));
    assert_eq!(drained.await, Ok(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pinned_blocks_that_are_handed_over_do_not_push_each_other_out() {
    let pair = Pair::start(5 * BLOCK).await;
    // At this rate, two blocks move at a time.
    let handed_over = pair.drain(128 << 20).await;
    let on_disk = pair.stays.store.stats().disk_blocks;
    assert!((1..BLOCKS - 1).contains(&on_disk), "{on_disk}");
    assert!(
        (on_disk..=on_disk + 1).contains(&handed_over),
        "{handed_over}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_block_whose_mount_is_removed_while_it_is_on_its_way_arrives_without_its_pin() {
    let pair = Pair::start(16 << 20).await;
    let Pair { leaves, stays, .. } = &pair;
    // Only the node that stays has heard of the removal.
    let mut later = (*view(4, &[leaves, stays], &MountTable::default())).clone();
    later.members[0].state = MemberState::Draining;
    let ring = Arc::new(Ring::new(later.epoch, &later.members));
    stays.view.advance(Arc::new(later), ring, Instant::now());
    assert_eq!(pair.drain(1 << 30).await, BLOCKS);
    assert!((0..BLOCKS).all(|index| !stays.store.is_pinned(&pair.world.block(index))));
}
