//! Caches the descriptors of block files that nodes on this host have passed.

use std::sync::Arc;
use std::time::Duration;

use hashlink::LruCache;
use millpond_proto::BlockId;
use parking_lot::Mutex;

use super::file::BlockFile;
use crate::local::descriptor_limit;
use crate::metrics::BlockClientMetrics;

/// The most descriptors that are kept.
const MAX_DESCRIPTORS: usize = 1024;

/// Time for which a descriptor is used.
const LIFETIME: Duration = Duration::from_secs(10);

/// Interval between two searches for descriptors that have to be closed.
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The descriptors of block files that one client keeps, from all nodes on its host.
///
/// At most [`MAX_DESCRIPTORS`] are kept, and none for longer than [`LIFETIME`].
pub(crate) struct DescriptorCache {
    files: Mutex<DescriptorTable>,
    capacity: usize,
    metrics: Arc<BlockClientMetrics>,
}

struct DescriptorTable {
    // The node does not matter: a block has the same content everywhere.
    by_block: LruCache<BlockId, Arc<BlockFile>>,
    /// True while a task calls [`DescriptorCache::sweep`] at present.
    sweeping: bool,
}

impl DescriptorCache {
    /// Returns an empty cache whose capacity fits the limits of the process.
    pub(super) fn new(metrics: Arc<BlockClientMetrics>) -> Self {
        Self::with_capacity(descriptor_limit(MAX_DESCRIPTORS), metrics)
    }

    /// Returns an empty cache for at most `capacity` descriptors.
    fn with_capacity(capacity: usize, metrics: Arc<BlockClientMetrics>) -> Self {
        Self {
            files: Mutex::new(DescriptorTable {
                by_block: LruCache::new(capacity),
                sweeping: false,
            }),
            capacity,
            metrics,
        }
    }

    /// Returns the file of a block, if its descriptor is recent enough.
    pub(super) fn get(&self, block: &BlockId) -> Option<Arc<BlockFile>> {
        let mut files = self.files.lock();
        let file = files.by_block.get(block)?;
        (file.received.elapsed() < LIFETIME).then(|| Arc::clone(file))
    }

    /// Keeps a file for later reads. Returns true if the caller must start a task that calls [`sweep`](Self::sweep)
    /// until it returns false.
    pub(super) fn insert(&self, block: BlockId, file: Arc<BlockFile>) -> bool {
        if self.capacity == 0 {
            return false;
        }
        let mut files = self.files.lock();
        files.by_block.insert(block, file);
        self.update_gauge(&files);
        !std::mem::replace(&mut files.sweeping, true)
    }

    /// Drops `file` from the cache, unless another one was inserted for the same block since.
    pub(super) fn remove(&self, block: &BlockId, file: &Arc<BlockFile>) {
        let mut files = self.files.lock();
        let cached = files.by_block.peek(block);
        if cached.is_some_and(|cached| Arc::ptr_eq(cached, file)) {
            files.by_block.remove(block);
        }
        self.update_gauge(&files);
    }

    /// Closes all descriptors.
    pub(crate) fn clear(&self) {
        let mut files = self.files.lock();
        files.by_block.clear();
        self.update_gauge(&files);
    }

    /// Closes the descriptors that are too old or whose block the node has dropped. Returns whether any are left.
    pub(super) fn sweep(&self) -> bool {
        // Copied, so that the system calls below do not hold the lock, which every local read takes.
        let all: Vec<_> = {
            let files = self.files.lock();
            let pairs = files.by_block.iter();
            pairs.map(|(id, file)| (*id, Arc::clone(file))).collect()
        };
        for (block, file) in all {
            // The descriptor of a deleted file keeps its space on the node's disk. And a node that is asked again
            // learns that its block is still in use.
            if file.received.elapsed() >= LIFETIME || file.is_unlinked() {
                self.remove(&block, &file);
            }
        }
        let mut files = self.files.lock();
        files.sweeping = !files.by_block.is_empty();
        files.sweeping
    }

    /// Sets the metric to the number of descriptors.
    fn update_gauge(&self, files: &DescriptorTable) {
        let count = i64::try_from(files.by_block.len()).unwrap_or(i64::MAX);
        self.metrics.descriptors.set(count);
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use millpond_proto::wire::frame::Tier;
    use millpond_proto::{Epoch, FileId};

    use super::*;

    /// Opens the file `block` in `dir`, and creates it if it does not exist.
    fn open(dir: &std::path::Path) -> Arc<BlockFile> {
        let path = dir.join("block");
        if !path.exists() {
            std::fs::write(&path, b"1").unwrap();
        }
        let file = File::open(path).unwrap();
        Arc::new(
            BlockFile::new(
                file.into(),
                0,
                1,
                crate::seal::PageChecks::Checksums(vec![0]),
                Tier::Disk,
                Epoch(1),
            )
            .unwrap(),
        )
    }

    fn block(n: u64) -> BlockId {
        BlockId::new(FileId([1; 16]), n)
    }

    #[test]
    fn the_least_recently_used_descriptor_makes_room() {
        let dir = tempfile::tempdir().unwrap();
        let metrics = Arc::new(BlockClientMetrics::default());
        let kept = DescriptorCache::with_capacity(2, Arc::clone(&metrics));
        assert!(
            kept.insert(block(1), open(dir.path())),
            "the first needs a sweeper"
        );
        assert!(!kept.insert(block(2), open(dir.path())));
        assert!(kept.get(&block(1)).is_some());
        kept.insert(block(3), open(dir.path()));
        assert!(kept.get(&block(2)).is_none());
        assert!(kept.get(&block(1)).is_some() && kept.get(&block(3)).is_some());
        assert_eq!(metrics.descriptors.get(), 2);
        kept.clear();
        assert_eq!(metrics.descriptors.get(), 0);
        assert!(!kept.sweep());
        assert!(
            kept.insert(block(1), open(dir.path())),
            "the earlier sweeper has ended"
        );
    }

    #[test]
    fn a_sweep_closes_descriptors_of_deleted_files() {
        let dir = tempfile::tempdir().unwrap();
        let kept = DescriptorCache::with_capacity(4, Arc::default());
        kept.insert(block(1), open(dir.path()));
        std::fs::remove_file(dir.path().join("block")).unwrap();
        kept.insert(block(2), open(dir.path()));
        assert!(kept.get(&block(1)).is_some(), "it can be read until then");
        assert!(kept.sweep());
        assert!(kept.get(&block(1)).is_none() && kept.get(&block(2)).is_some());
    }

    #[test]
    fn removing_a_file_keeps_its_successor() {
        let dir = tempfile::tempdir().unwrap();
        let kept = DescriptorCache::with_capacity(4, Arc::default());
        let (old, new) = (open(dir.path()), open(dir.path()));
        kept.insert(block(1), Arc::clone(&old));
        kept.insert(block(1), new);
        kept.remove(&block(1), &old);
        assert!(kept.get(&block(1)).is_some());
    }

    #[test]
    fn a_cache_without_capacity_keeps_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let kept = DescriptorCache::with_capacity(0, Arc::default());
        assert!(!kept.insert(block(1), open(dir.path())));
        assert!(kept.get(&block(1)).is_none());
    }
}
