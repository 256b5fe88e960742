//! Combines the directories of the disk tier, one per device.

use std::cmp::Reverse;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use millpond_disk::DiskError;
use millpond_proto::BlockId;

use crate::admission::{Admission, RefusalReason};
use crate::block::{Block, Hit};
use crate::disk::{DiskAccess, DiskConfig, DiskTier, FileRange, SharedFile};
use crate::stats::TierStats;

/// The directories of the disk tier. Blocks are spread over them in proportion to capacity. If a disk fails, its blocks
/// go to the next directory.
#[derive(Debug)]
pub(crate) struct Disks {
    tiers: Vec<DiskTier>,
}

impl Disks {
    /// Opens the directories side by side, each by `open`. Ignores those whose capacity is 0.
    pub(crate) async fn open(
        configs: Vec<DiskConfig>,
        open: fn(DiskConfig) -> Result<DiskTier, DiskError>,
    ) -> Result<Self, DiskError> {
        let mut tiers = Vec::with_capacity(configs.len());
        let used = configs.into_iter().filter(|config| config.capacity > 0);
        let start = |config: DiskConfig| {
            (
                config.dir.clone(),
                tokio::task::spawn_blocking(move || open(config)),
            )
        };
        let openings: Vec<_> = used.map(start).collect();
        for (dir, opening) in openings {
            let opened = opening.await.unwrap_or_else(|panic| {
                Err(DiskError::Io {
                    doing: "open",
                    path: dir,
                    source: std::io::Error::other(panic),
                })
            });
            match opened {
                Err(error) if error.is_full() => {
                    tracing::warn!(%error, "the disk is full, so it is not used until the next start")
                }
                opened => tiers.push(opened?),
            }
        }
        Ok(Self { tiers })
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.tiers.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &DiskTier> {
        self.tiers.iter()
    }

    /// Returns the part of `blocks` that falls to `tier`, by its capacity.
    pub(crate) fn share(&self, tier: &DiskTier, blocks: u64) -> u64 {
        let all: u128 = self.iter().map(|it| u128::from(it.capacity())).sum();
        (u128::from(blocks) * u128::from(tier.capacity()) / all) as u64
    }

    /// Returns the number of working disks whose scan has not ended.
    pub(crate) fn scanning(&self) -> usize {
        self.iter().filter(|tier| tier.is_scanning()).count()
    }

    /// Looks for a block that the scans may not have reached, first where it would be written.
    pub(crate) async fn discover(&self, id: &BlockId) {
        for tier in self.preference_order(id) {
            tier.discover(id).await;
            if tier.contains(id) {
                return;
            }
        }
    }

    /// Reports whether a working disk has the block. Never waits.
    pub(crate) fn contains(&self, id: &BlockId) -> bool {
        self.tiers.iter().any(|tier| tier.contains(id))
    }

    /// Reads `len` bytes from `offset` of a block, from the first directory that can. Returns `None` if none can.
    pub(crate) async fn read(&self, id: &BlockId, offset: u32, len: u32) -> Option<Hit> {
        // All are asked: if the preferred disk failed when the block was written, another one has it.
        for tier in &self.tiers {
            if let Some(hit) = tier.read(id, offset, len).await {
                return Some(hit);
            }
        }
        None
    }

    /// Reads a whole block with its policy and expiry time, from the first directory that can. Returns `None` if none
    /// can.
    pub(crate) async fn read_whole(&self, id: &BlockId) -> Option<Block> {
        for tier in &self.tiers {
            if let Some(block) = tier.read_whole(id).await {
                return Some(block);
            }
        }
        None
    }

    /// Opens the file of a block. Returns `None` if no working disk has it.
    pub(crate) async fn open_file(&self, id: &BlockId) -> Option<SharedFile> {
        for tier in &self.tiers {
            if let Some(shared) = tier.open_file(id).await {
                return Some(shared);
            }
        }
        None
    }

    /// Does the same for a reader that needs plain pages; see [`DiskTier::open_plain_file`].
    pub(crate) async fn open_plain_file(&self, id: &BlockId) -> Option<SharedFile> {
        let tier = self.tiers.iter().find(|tier| tier.contains(id))?;
        tier.open_plain_file(id).await
    }

    /// Opens `len` bytes from `offset` of a block to be sent from its file; see [`DiskTier::open_range`]. Returns
    /// `None` if no working disk has them.
    pub(crate) async fn open_range(
        &self,
        id: &BlockId,
        offset: u32,
        len: u32,
        must_be_cached: bool,
    ) -> Option<FileRange> {
        for tier in &self.tiers {
            if let Some(range) = tier.open_range(id, offset, len, must_be_cached).await {
                return Some(range);
            }
        }
        None
    }

    /// Returns the directory to which a block is written first.
    pub(crate) fn preferred(&self, id: &BlockId) -> Option<&DiskTier> {
        self.preference_order(id).into_iter().next()
    }

    /// Reports whether any disk admits writes.
    pub(crate) fn admits_writes(&self) -> bool {
        self.tiers.iter().any(|tier| tier.admits(DiskAccess::Write))
    }

    /// Writes a block to its preferred directory, or to the next one while the disk fails or is full. Returns the last
    /// outcome. Once `hurry` has ended, the block goes through the page cache.
    pub(crate) async fn write<F: Future<Output = ()>>(
        &self,
        id: BlockId,
        block: Block,
        hurry: impl Fn() -> F,
    ) -> Admission {
        let mut outcome = Admission::Refused(RefusalReason::Bypassed);
        for tier in self.preference_order(&id) {
            outcome = tier.write_directly_until(id, block.clone(), hurry()).await;
            let disk_fails = matches!(
                outcome,
                Admission::Refused(
                    RefusalReason::Bypassed | RefusalReason::Failed | RefusalReason::Full
                )
            );
            if !disk_fails {
                break;
            }
        }
        outcome
    }

    /// Counts an insert that was refused before it reached a disk, and returns the refusal.
    pub(crate) fn count_refusal(&self, id: &BlockId, why: RefusalReason) -> Admission {
        self.preferred(id)
            .map_or(Admission::Refused(why), |tier| tier.count_refusal(why))
    }

    /// Counts an insert of a block that is already stored or being written.
    pub(crate) fn count_present(&self, id: &BlockId) -> Admission {
        if let Some(first) = self.preference_order(id).first() {
            first.counters().present.inc();
        }
        Admission::Present
    }

    /// Removes a block from all directories.
    pub(crate) fn remove(&self, id: &BlockId) {
        for tier in &self.tiers {
            tier.remove(id);
        }
    }

    /// Adds the counters of all directories to `stats`.
    pub(crate) fn add_to(&self, stats: &mut TierStats) {
        for tier in &self.tiers {
            tier.add_to(stats);
        }
        // The directories have added up their progress. The average is reported.
        stats.scrub.permille /= self.tiers.len().max(1) as u64;
    }

    /// Returns the directories in the order in which a write of the block tries them. It is the same in each process.
    fn preference_order(&self, id: &BlockId) -> Vec<&DiskTier> {
        let mut order: Vec<&DiskTier> = self.tiers.iter().collect();
        if order.len() > 1 {
            // Weighted rendezvous hashing: each directory gets blocks in proportion to its capacity, and a new one
            // takes some from each of the others.
            order.sort_by_cached_key(|tier| {
                // This hasher has fixed keys, unlike that of a `HashMap`, so the order survives a restart.
                let mut hasher = DefaultHasher::new();
                (tier.dir(), id).hash(&mut hasher);
                Reverse(rendezvous_score(hasher.finish(), tier.capacity()))
            });
        }
        order
    }
}

/// Returns the score of a directory of `capacity` bytes for a block. `hash` is that of both together. The directory
/// with the largest score comes first.
fn rendezvous_score(hash: u64, capacity: u64) -> u64 {
    // Strictly between 0 and 1, so that the logarithm is finite and not 0.
    let unit = ((hash >> 12) as f64 + 0.5) / (1u64 << 52) as f64;
    // The bits of positive floats sort like the floats themselves, and integers can be sort keys.
    (capacity as f64 / -unit.ln()).to_bits()
}

#[cfg(test)]
mod tests {
    use millpond_proto::FileId;

    use super::*;

    /// Opens one directory of each capacity below `root`, named by its position.
    fn disks(root: &std::path::Path, capacities: &[u64]) -> Disks {
        let open = |(n, capacity): (usize, &u64)| {
            let config = DiskConfig::new(root.join(n.to_string()), *capacity, None);
            DiskTier::open(config).unwrap()
        };
        let tiers = capacities.iter().enumerate().map(open).collect();
        Disks { tiers }
    }

    #[test]
    fn each_directory_is_preferred_by_its_share_of_the_blocks() {
        let dir = tempfile::tempdir().unwrap();
        let disks = disks(dir.path(), &[1 << 20, 1 << 20, 2 << 20]);
        let mut first = [0; 3];
        for index in 0..4000 {
            let order = disks.preference_order(&BlockId::new(FileId([7; 16]), index));
            assert_eq!(order.len(), 3);
            let name = order[0].dir().file_name().unwrap().to_str().unwrap();
            first[name.parse::<usize>().unwrap()] += 1;
        }
        // The paths differ from run to run: the expected 1000, 1000, 2000 within ten deviations.
        assert!((700..1300).contains(&first[0]), "{first:?}");
        assert!((700..1300).contains(&first[1]), "{first:?}");
        assert!((1650..2350).contains(&first[2]), "{first:?}");
    }
}
