//! foyer's disk engine behind the interface of a tier, for the comparison with [`DiskTier`](millpond_store::DiskTier).
//! Cache nodes do not use it (`docs/develop/decisions/0031-files-or-foyers-engine.md`), so it is part of this package.

use std::fmt;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use bytes::{BufMut as _, Bytes, BytesMut};
use foyer::{
    BlockEngineConfig, DeviceBuilder as _, FsDeviceBuilder, HybridCache, HybridCacheBuilder,
    HybridCachePolicy, PsyncIoEngineConfig, RecoverMode,
};
use millpond_proto::BlockId;
use millpond_proto::checksum::{PAGE_SIZE, crc32c, page_count};
use millpond_proto::wire::frame::Tier;
use millpond_store::{Admission, Block, BlockTier, Hit, RefusalReason};

/// Blocks in foyer's block engine. An entry consists of a block and the CRC32C of each of its pages.
pub(super) struct FoyerTier {
    cache: HybridCache<Vec<u8>, Bytes>,
    dir: PathBuf,
    capacity: u64,
}

/// Size in bytes of the units in which the engine writes and reclaims space. This is its default.
const UNIT: usize = 16 << 20;

/// Size in bytes of the buffers for blocks that are being written.
const BUFFERS: usize = 64 << 20;

impl FoyerTier {
    /// Opens the engine in `dir` with a capacity in bytes, and with the blocks that an earlier process left there.
    ///
    /// # Errors
    /// The errors of the engine.
    pub(super) async fn open(dir: &Path, capacity: u64) -> Result<Self, foyer::Error> {
        let device = FsDeviceBuilder::new(dir)
            .with_capacity(usize::try_from(capacity).unwrap_or(usize::MAX))
            .with_direct(false)
            .build()?;
        let engine = BlockEngineConfig::new(device)
            .with_block_size(UNIT)
            .with_buffer_pool_size(BUFFERS)
            .with_flushers(2)
            .with_reclaimers(2);
        let cache = HybridCacheBuilder::new()
            .with_name("foyer-tier")
            .with_policy(HybridCachePolicy::WriteOnInsertion)
            // As little memory as possible, because the disk engines are compared.
            .memory(1)
            .with_shards(1)
            .storage()
            .with_engine_config(engine)
            .with_io_engine_config(PsyncIoEngineConfig::new())
            .with_recover_mode(RecoverMode::Quiet)
            .build()
            .await?;
        Ok(Self {
            cache,
            dir: dir.to_owned(),
            capacity,
        })
    }

    /// Writes all accepted blocks and closes the directory.
    ///
    /// # Errors
    /// The errors of the engine.
    pub(super) async fn close(&self) -> Result<(), foyer::Error> {
        self.cache.close().await
    }
}

#[async_trait]
impl BlockTier for FoyerTier {
    /// Inserts a block. `Accepted` does not mean that the block will be written, because the engine does not report
    /// failures.
    async fn insert(&self, id: BlockId, block: Block) -> Admission {
        // An entry has to fit into one unit of the engine.
        if block.len() as u64 >= self.capacity.min(UNIT as u64) {
            return Admission::Refused(RefusalReason::TooLarge);
        }
        let key = key(&id);
        if self.cache.contains(&key) {
            return Admission::Present;
        }
        let mut entry = BytesMut::with_capacity(block.len() + block.checksums.len() * 4);
        entry.extend_from_slice(&block.data);
        for checksum in block.checksums.iter() {
            entry.put_u32_le(*checksum);
        }
        self.cache.insert(key, entry.freeze());
        Admission::Accepted
    }

    async fn read(&self, id: &BlockId, offset: u32, len: u32) -> Option<Hit> {
        let entry = self.cache.get(&key(id)).await.ok()??;
        let entry = entry.value();
        // Each page has a checksum of four bytes.
        let pages = entry.len().div_ceil(PAGE_SIZE as usize + 4);
        let (data, sums) = entry.split_at(entry.len() - pages * 4);
        let sums: Vec<u32> = sums
            .as_chunks::<4>()
            .0
            .iter()
            .copied()
            .map(u32::from_le_bytes)
            .collect();
        let end = offset
            .checked_add(len)
            .filter(|&end| end as usize <= data.len())?;
        // Verifies only the pages that the range touches, like the other tiers.
        for page in offset / PAGE_SIZE..page_count(end).max(offset / PAGE_SIZE) {
            let start = (page * PAGE_SIZE) as usize;
            let page_end = data.len().min(start + PAGE_SIZE as usize);
            if crc32c(&data[start..page_end]) != sums[page as usize] {
                return None;
            }
        }
        let data = entry.slice(..data.len());
        Block::verified(data, sums)?.range(offset, len, Tier::Disk)
    }

    async fn remove(&self, id: &BlockId) {
        self.cache.remove(&key(id));
    }

    async fn flush(&self) {
        self.cache.storage().wait().await;
    }

    /// Always returns `true`, because the engine allocates its files in their final size.
    fn is_within_limits(&self) -> bool {
        true
    }
}

impl fmt::Debug for FoyerTier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FoyerTier")
            .field("dir", &self.dir)
            .field("capacity", &self.capacity)
            .finish_non_exhaustive()
    }
}

/// Returns the key of a block in the engine.
fn key(id: &BlockId) -> Vec<u8> {
    let mut key = Vec::with_capacity(24);
    key.extend_from_slice(&id.file.0);
    key.extend_from_slice(&id.index.to_le_bytes());
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Minimum capacity of the engine in bytes: a few of its units.
    const ROOM: u64 = 128 << 20;

    #[tokio::test]
    async fn a_block_is_read_back_in_parts_also_after_the_engine_was_opened_again() {
        let dir = tempfile::tempdir().unwrap();
        let id = BlockId {
            file: millpond_proto::FileId([7; 16]),
            index: 3,
        };
        let data: Vec<u8> = (0..200_001u32).map(|i| (i % 251) as u8).collect();
        let tier = FoyerTier::open(dir.path(), ROOM).await.unwrap();
        let block = Block::new(data.clone().into());
        assert_eq!(tier.insert(id, block).await, Admission::Accepted);
        tier.flush().await;
        tier.close().await.unwrap();

        let tier = FoyerTier::open(dir.path(), ROOM).await.unwrap();
        for (start, end) in [(0, 1), (65_535, 65_537), (100, 200_001), (0, 200_001)] {
            let hit = tier.read(&id, start, end - start).await.unwrap();
            assert_eq!(hit.data, data[start as usize..end as usize]);
            assert_eq!(hit.tier, Tier::Disk);
        }
        assert!(tier.read(&id, 200_001, 1).await.is_none(), "past the end");
        tier.remove(&id).await;
        assert!(tier.read(&id, 0, 1).await.is_none(), "removed");
    }
}
