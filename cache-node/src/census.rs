//! Counts what this node has of each pinned load, and finds the copies whose pins do not match the
//! number of replicas that was ordered.

use millpond_proto::pinned_load::Census;
use millpond_proto::ring::MAX_OWNERS;
use millpond_proto::wire::frame::Tier;
use millpond_proto::{BlockId, FileId, MountPath, NodeId};
use millpond_store::{BlockStore, Policy};

use crate::catalog::{CatalogEntry, Depth, FileCatalog, blocks_of};
use crate::pins::{KeptLoads, is_snapshot_object};
use crate::view::Placement;

/// The parts of a node that a census looks at.
pub(crate) struct CensusTaker<'a> {
    pub(crate) me: NodeId,
    pub(crate) placement: &'a Placement,
    pub(crate) loads: &'a KeptLoads,
    pub(crate) catalog: &'a FileCatalog,
    pub(crate) store: &'a BlockStore,
}

/// The copies whose pins are wrong.
#[derive(Debug, Default)]
pub(crate) struct WrongPins {
    /// Ordered copies that are not pinned.
    pub(crate) missing: Vec<BlockId>,
    /// Pinned copies that nobody has ordered, such as those of much read blocks.
    pub(crate) surplus: Vec<BlockId>,
    /// Ordered copies in memory, with their lengths. A disk that was full may lack them.
    pub(crate) in_memory: Vec<(BlockId, u32)>,
}

impl CensusTaker<'_> {
    /// Goes over the cached files of all pinned loads. Asks no store, and takes long.
    pub(crate) fn count(&self) -> (Census, WrongPins) {
        let mut wrong = WrongPins::default();
        let mut bytes = Vec::new();
        for load in self.loads.all() {
            let mut sum = 0;
            for (file, entry) in self.files_at(&load.path) {
                sum += self.count_file(file, &entry, load.replicas, &mut wrong);
            }
            bytes.extend((sum > 0).then_some((load.stamp, sum)));
        }
        let census = Census {
            epoch: self.placement.epoch(),
            last_stamp: self.loads.last_stamp(),
            bytes,
        };
        (census, wrong)
    }

    /// Returns the known files at and below `path` that the store still has. A snapshot's own
    /// object is none of them: no load has ordered it, so its bytes would hide a loss.
    fn files_at<'a>(&'a self, path: &'a MountPath) -> impl Iterator<Item = (FileId, CatalogEntry)> {
        let mounts = self.placement.view().mounts.iter();
        mounts
            .filter(|mount| mount.path.overlaps(path))
            .flat_map(|mount| {
                let below = mount.path.strip(path.as_str()).unwrap_or_default();
                let files = self.catalog.files_at(mount.id, below, Depth::Tree);
                files.filter(|(_, it)| !it.is_gone && !is_snapshot_object(mount, &it.below))
            })
    }

    /// Returns the bytes of `file` that this node has as one of their first `replicas` owners.
    fn count_file(
        &self,
        file: FileId,
        entry: &CatalogEntry,
        replicas: u8,
        wrong: &mut WrongPins,
    ) -> u64 {
        let block_size = self.placement.view().block_size;
        // Another load may have more replicas, at this path or another.
        let mounts = &self.placement.view().mounts;
        let most = self.loads.most_replicas(mounts, &self.catalog.paths(file));
        let most = most.unwrap_or(replicas);
        let mut sum = 0;
        for block in blocks_of(file, entry.size, block_size) {
            let tier = self.store.locate(&block);
            if tier == Tier::None {
                continue;
            }
            let owners = self.placement.ring().owners(&block, MAX_OWNERS);
            let rank = owners.as_slice().iter().position(|it| *it == self.me);
            let is_among = |count: u8| rank.is_some_and(|rank| rank < count.into());
            if is_among(replicas) {
                let len = block_size.block_len(block.index, entry.size);
                sum += u64::from(len);
                (wrong.in_memory).extend((tier == Tier::Memory).then_some((block, len)));
            }
            match (self.store.is_pinned(&block), is_among(most)) {
                (false, true) if entry.rule == Some(Policy::Pin) => wrong.missing.push(block),
                (true, false) if !self.placement.leads_zone(owners.as_slice(), self.me) => {
                    wrong.surplus.push(block);
                }
                _ => {}
            }
        }
        sum
    }
}
