//! Tests that a draining node counts only the blocks that their new owner has on disk.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use super::*;

/// Makes writes slow, or fail.
#[derive(Debug, Default)]
struct BadDisk {
    fails: AtomicBool,
}

impl DiskFaults for BadDisk {
    fn before(&self, op: FileOp, _: &Path) -> io::Result<()> {
        match op {
            FileOp::Write if self.fails.load(Ordering::Relaxed) => Err(io::Error::other("a fault")),
            FileOp::Rename => {
                #[expect(clippy::disallowed_methods, reason = "the delay is the fault")]
                std::thread::sleep(Duration::from_millis(100));
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_ends_with_the_blocks_on_disk_and_does_not_count_those_that_a_disk_refuses() {
    for (fails, handed_over) in [(false, 6), (true, 0)] {
        let world = World::new(6).await;
        let dir = tempfile::tempdir().unwrap();
        let disk = Arc::new(BadDisk::default());
        let mut config = StoreConfig::new(16 << 20, Some((dir.path().to_owned(), 16 << 20)), None);
        config.disks[0].faults = Some(Arc::clone(&disk) as Arc<dyn DiskFaults>);
        let leaves = world.node(1).await;
        let stays = Node::start(&world.ca, 2, &world.mounts, config).await;
        disk.fails.store(fails, Ordering::Relaxed);
        world.set_members(2, &[&leaves], &[&leaves, &stays]);
        for index in 0..6 {
            world.read(&leaves, index).await.unwrap();
        }
        leaves.wait_for_fills().await;
        let mut drains = (*view(3, &[&leaves, &stays], &world.mounts)).clone();
        drains.members[0].state = MemberState::Draining;
        let ring = Arc::new(Ring::new(drains.epoch, &drains.members));
        let drains = Arc::new(drains);
        for node in [&leaves, &stays] {
            node.view
                .advance(Arc::clone(&drains), Arc::clone(&ring), Instant::now());
        }
        let drain = Drain {
            service: Arc::clone(&leaves.service),
            peers: leaves.peers.clone(),
            rate: 1 << 30,
        };
        drain.run().await;
        assert_eq!(stays.store.stats().writing_bytes, 0);
        assert_eq!(stays.store.stats().disk_blocks, handed_over);
        assert_eq!(
            leaves.metrics.node_stats(&leaves.store).drained,
            handed_over
        );
    }
}
