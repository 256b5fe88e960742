//! Changes of blocks that are already stored, as cache jobs make them.

use std::sync::Arc;
use std::time::Duration;

use millpond_proto::BlockId;
use millpond_proto::wire::frame::Tier;
use tokio::time::timeout;

use super::{BlockStore, BlockStoreInner};
use crate::disk::{DiskTier, PinRoom};
use crate::policy::Policy;

/// Most threads that change or remove blocks at a time. Each fill may have a block to evict.
pub(super) const MAX_THREADS: usize = 4;

/// Time after which a change no longer counts for [`MAX_THREADS`], so that a hanging disk does not
/// hold up the changes of other disks.
const SLOW_CHANGE: Duration = Duration::from_millis(250);

impl BlockStore {
    /// Reports whether a tier has the block as a pinned one. Does not count as a use.
    pub fn is_pinned(&self, id: &BlockId) -> bool {
        let mut disks = self.inner.disks.iter();
        self.inner.memory.is_pinned(id) || disks.any(|disk| disk.index().is_pinned(id))
    }

    /// Waits until a new block is on disk, and counts a use of it.
    // S3-FIFO gives blocks that were never used a tenth of a full tier. A loaded dataset would evict itself from there.
    pub async fn keep_loaded(&self, id: &BlockId) {
        self.inner.writes.wait_until_written(id).await;
        self.inner.memory.renew(id);
        for disk in self.inner.disks.iter() {
            disk.index().renew(id);
        }
    }

    /// Counts a reader's miss of a block that is not fetched. Misses show which held blocks nobody reads any more.
    pub fn count_miss(&self, id: &BlockId) {
        self.inner.memory.count_miss(id);
        if let Some(disk) = self.inner.disks.preferred(id) {
            disk.index().count_miss(id);
        }
    }

    /// Reports whether a tier would keep a block of `len` bytes with [`Policy::Hold`].
    pub fn would_hold(&self, id: &BlockId, len: u32) -> bool {
        let disk = self.inner.disks.preferred(id);
        self.inner.memory.would_hold(id, len) || disk.is_some_and(|it| it.index().would_hold(len))
    }

    /// Returns room for a pinned block of `len` bytes, or `None` if it would evict another one from the last tier.
    pub fn room_to_pin(&self, id: &BlockId, len: u32) -> Option<PinRoom> {
        match self.inner.disks.preferred(id) {
            Some(disk) => disk.room_to_pin(len),
            None => (self.inner.memory.has_room_to_pin(id, len)).then(PinRoom::default),
        }
    }

    /// Lets loaded blocks take the room of held ones that are not used from now on.
    pub fn begin_load(&self) {
        self.inner.memory.begin_load();
        self.inner.disks.iter().for_each(DiskTier::begin_load);
    }

    /// Ends the pins and holds of these blocks, and makes them the first to go when room is needed.
    /// A new policy undoes that.
    pub async fn release(&self, blocks: &[BlockId]) {
        self.set_policy(blocks, Policy::ScanResistant).await;
        self.inner.released.lock().extend(blocks.iter().copied());
    }

    /// Reports whether the last tier takes a block of `len` bytes without evicting another one.
    pub fn has_free_room(&self, len: u32) -> bool {
        // The shards of the memory tier do not fill up evenly.
        let uneven = match self.inner.disks.is_empty() {
            true => self.inner.memory.capacity() / 16,
            false => 0,
        };
        !self.lacks_room(u64::from(len) + uneven)
    }

    /// Reports whether an insert of `bytes` may evict a block from the last tier.
    fn lacks_room(&self, bytes: u64) -> bool {
        let inner = &self.inner;
        if inner.disks.is_empty() {
            return inner.memory.lacks_room(bytes);
        }
        let bytes = bytes + inner.writes.bytes();
        inner.disks.iter().any(|it| it.index().lacks_room(bytes))
    }

    /// Removes released blocks until the last tier has room for `bytes`, or none is left.
    pub(super) async fn evict_released(&self, bytes: u64) {
        let inner = &self.inner;
        let first = || inner.released.lock().front().copied();
        while let Some(id) = first()
            && self.lacks_room(bytes)
        {
            self.remove(&id).await;
        }
    }

    /// Gives these blocks `policy` in all tiers. Returns for each block whether that changed it.
    pub async fn set_policy(&self, blocks: &[BlockId], policy: Policy) -> Vec<bool> {
        self.change_each(blocks, move |store, id| {
            let in_memory = store.memory.set_policy(id, policy);
            store.disks.iter().fold(in_memory, |changed, disk| {
                disk.set_policy(id, policy) | changed
            })
        })
        .await
    }

    /// Removes these blocks from all tiers. Returns for each block whether it was there.
    pub async fn remove_all(&self, blocks: &[BlockId]) -> Vec<bool> {
        self.change_each(blocks, |store, id| {
            store.memory.remove(id);
            store.disks.remove(id);
            true
        })
        .await
    }

    /// Calls `change` for each of `blocks` that is stored, all on one blocking thread. Returns its results, and false for the
    /// other blocks.
    async fn change_each(
        &self,
        blocks: &[BlockId],
        change: impl Fn(&BlockStoreInner, &BlockId) -> bool + Send + 'static,
    ) -> Vec<bool> {
        let mut stored = Vec::with_capacity(blocks.len());
        for id in blocks {
            self.inner.released.lock().remove(id);
            self.discover(id).await;
            stored.push((self.locate(id) != Tier::None).then_some(*id));
            // A pending write would undo the change.
            self.inner.writes.wait_until_written(id).await;
        }
        let changed = self.change_on_thread(move |store| {
            stored
                .iter()
                .map(|id| id.is_some_and(|id| change(store, &id)))
                .collect()
        });
        changed.await.unwrap_or_else(|| vec![false; blocks.len()])
    }

    /// Runs `change` on one of a few blocking threads. Returns `None` only if it panics.
    pub(super) async fn change_on_thread<T: Send + 'static>(
        &self,
        change: impl FnOnce(&BlockStoreInner) -> T + Send + 'static,
    ) -> Option<T> {
        let permit = self.inner.changers.acquire().await;
        let store = Arc::clone(&self.inner);
        let mut running = tokio::task::spawn_blocking(move || change(&store));
        if let Ok(ended) = timeout(SLOW_CHANGE, &mut running).await {
            return ended.ok();
        }
        drop(permit);
        running.await.ok()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use millpond_proto::FileId;

    use super::*;
    use crate::{Block, StoreConfig};

    const BLOCK: usize = 60 << 10;

    fn ids(file: u8, count: u64) -> Vec<BlockId> {
        (0..count)
            .map(|index| BlockId::new(FileId([file; 16]), index))
            .collect()
    }

    async fn open(dir: &tempfile::TempDir) -> BlockStore {
        let config = StoreConfig::new(0, Some((dir.path().to_owned(), 100 * (64 << 10))), None);
        BlockStore::open(config).await.unwrap()
    }

    async fn load(store: &BlockStore, blocks: &[BlockId]) {
        for id in blocks {
            store
                .insert(*id, Block::new(Bytes::from(vec![7; BLOCK])))
                .await;
            store.keep_loaded(id).await;
        }
    }

    fn stored(store: &BlockStore, blocks: &[BlockId]) -> usize {
        blocks
            .iter()
            .filter(|id| store.locate(id) != Tier::None)
            .count()
    }

    #[tokio::test]
    async fn a_later_pin_survives_a_restart_and_other_data_until_it_is_undone() {
        let (dir, pinned) = (tempfile::tempdir().unwrap(), ids(1, 20));
        let store = open(&dir).await;
        load(&store, &pinned).await;
        assert_eq!(store.set_policy(&pinned, Policy::Pin).await, [true; 20]);
        assert_eq!(store.set_policy(&pinned, Policy::Pin).await, [false; 20]);
        store.shutdown().await;

        let store = open(&dir).await;
        load(&store, &ids(2, 300)).await;
        assert!(pinned.iter().all(|id| store.is_pinned(id)));
        assert!(store.read(&pinned[0], 0, 10).await.is_some());
        store.set_policy(&pinned, Policy::ScanResistant).await;
        load(&store, &ids(3, 600)).await;
        assert_eq!(stored(&store, &pinned), 0);
    }

    // A paused clock stands still while a blocking thread runs, so no change is slow by itself.
    #[tokio::test(start_paused = true)]
    async fn changes_share_a_few_threads_and_pass_those_that_hang() {
        let store = BlockStore::open(StoreConfig::new(0, None, None));
        let store = store.await.unwrap();
        let (begun, mut begins) = tokio::sync::mpsc::channel(2 * MAX_THREADS);
        let disk = Arc::new(tokio::sync::RwLock::new(()));
        let (hang, mut changes) = (disk.write().await, tokio::task::JoinSet::new());
        for _ in 0..2 * MAX_THREADS {
            let (store, begun, disk) = (store.clone(), begun.clone(), Arc::clone(&disk));
            let change = move |_: &BlockStoreInner| {
                begun.try_send(tokio::time::Instant::now()).unwrap();
                drop(disk.blocking_read());
            };
            changes.spawn(async move { store.change_on_thread(change).await });
        }
        for _ in 0..2 {
            let now = tokio::time::Instant::now();
            for _ in 0..MAX_THREADS {
                assert_eq!(begins.recv().await, Some(now));
            }
            assert!(begins.is_empty());
            tokio::time::advance(2 * SLOW_CHANGE).await;
        }
        drop(hang);
        assert!(changes.join_all().await.iter().all(Option::is_some));
    }

    #[tokio::test]
    async fn a_load_finds_room_in_a_full_tier_and_can_be_removed() {
        let (dir, loaded) = (tempfile::tempdir().unwrap(), ids(2, 50));
        let store = open(&dir).await;
        load(&store, &ids(1, 200)).await;
        load(&store, &loaded).await;
        assert_eq!(store.remove_all(&loaded).await, [true; 50]);
        assert_eq!(store.remove_all(&loaded).await, [false; 50]);
    }
}
