//! Tests of a node that still scans its disk.

use std::io;
use std::path::Path;
use std::sync::Arc;

use millpond_net::block_client::BlockClientConfig;
use millpond_proto::wire::frame::Tier;
use millpond_store::disk::{DiskFaults, FileOp};
use millpond_store::{BlockStore, StoreConfig};
use tokio::sync::RwLock;

use super::one_node::OneNode;

/// Holds the listing of directories while the lock is taken.
#[derive(Debug, Default)]
pub(super) struct ScanGate(pub(super) RwLock<()>);

impl DiskFaults for ScanGate {
    fn before(&self, _: FileOp, path: &Path) -> io::Result<()> {
        if path.is_dir() {
            drop(self.0.blocking_read());
        }
        Ok(())
    }
}

#[tokio::test]
async fn a_block_that_the_scan_has_not_reached_is_served_from_disk() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = StoreConfig::new(0, Some((dir.path().to_owned(), 16 << 20)), None);
    let store = BlockStore::open(config.clone()).await.unwrap();
    OneNode::insert_into(&store, 0).await;
    store.shutdown().await;

    let gate = Arc::new(ScanGate::default());
    let _closed = gate.0.write().await;
    config.disks[0].faults = Some(Arc::clone(&gate) as Arc<dyn DiskFaults>);
    config.disks[0].read_limit *= 100;
    let store = BlockStore::start(config, u64::MAX).await.unwrap();
    let node = OneNode::with_store(store, dir, BlockClientConfig::default());
    assert_eq!(node.peek(0, 0, 100).await.unwrap(), Tier::Disk);
    node.peek(1, 0, 100).await.unwrap_err();
    assert_eq!(node.store.disks_scanning(), 1);
}
