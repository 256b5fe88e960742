//! Fills the cache nodes with parts of many files, of which most may be cached already.

use std::collections::{BTreeMap, HashSet};
use std::ops::Range;
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt as _, stream};
use millpond_proto::BlockId;
use millpond_proto::wire::frame::Tier;
use millpond_proto::wire::manage::{CacheCall, MAX_CALL_BLOCKS, Presence};

use super::{LoadSummary, block_summary, no_nodes};
use crate::cluster::peers::Peers;
use crate::data::DataService;
use crate::data::fetch::OpenFile;
use crate::error::ClientError;

/// Blocks that are filled at a time.
const PARALLEL_BLOCKS: usize = 32;
/// Longest wait for a node to say which blocks it has. After it, all of them count as missing.
const PATIENCE: Duration = Duration::from_secs(2);

impl DataService {
    /// Makes the owners of the blocks that hold `ranges` fill those that they lack.
    ///
    /// # Errors
    /// The first error of [`load`](Self::load), after all other blocks were tried.
    pub(crate) async fn load_ranges(
        &self,
        ranges: Vec<(&OpenFile, Range<u64>)>,
    ) -> Result<LoadSummary, ClientError> {
        let (mut summary, mut failure) = (LoadSummary::default(), None);
        let (size, mut seen, mut blocks) = (self.layout.block_size(), HashSet::new(), Vec::new());
        for (file, range) in ranges {
            let end = range.end.min(file.size);
            let indexes = range.start / size.bytes()..size.count(end);
            for index in indexes {
                let block = file.block_name(size, index).await.id;
                if range.start >= end || !seen.insert(block) {
                    continue;
                }
                summary.bytes += u64::from(size.block_len(block.index, file.size));
                blocks.push((file, block));
            }
        }
        for batch in blocks.chunks(MAX_CALL_BLOCKS) {
            let peers = self
                .cluster
                .peers
                .as_ref()
                .filter(|_| !self.reads_directly());
            let peers = peers.ok_or_else(|| no_nodes(batch[0].0))?;
            let ids = batch.iter().map(|(_, block)| *block).collect();
            let (cached, mut fills) = (self.cached_at_owners(peers, ids).await, Vec::new());
            for (file, block) in batch {
                match cached.contains(block) {
                    true => summary = summary.and(block_summary(false, true)),
                    false => fills.push(self.load_block(peers, file, *block)),
                }
            }
            let mut fills = stream::iter(fills).buffer_unordered(PARALLEL_BLOCKS);
            while let Some(filled) = fills.next().await {
                match filled {
                    Ok(filled) => summary = summary.and(filled),
                    Err(error) => failure = failure.or(Some(error)),
                }
            }
        }
        failure.map_or(Ok(summary), Err)
    }

    /// Returns those of `blocks` that their owners have. Each owner is asked once.
    async fn cached_at_owners(&self, peers: &Peers, blocks: Vec<BlockId>) -> HashSet<BlockId> {
        let (snapshot, mut by_owner) = (self.cluster.snapshot(), BTreeMap::new());
        for block in blocks {
            if let Some(owner) = snapshot.owners(&block, 1).pop() {
                let (_, blocks) = by_owner
                    .entry(owner.id)
                    .or_insert_with(|| (owner, Vec::new()));
                blocks.push(block);
            }
        }
        let mut calls = Vec::new();
        for (owner, blocks) in by_owner.into_values() {
            calls.push(async move {
                let call = CacheCall::Locate(blocks.clone());
                let found = peers.client.manage::<Vec<Presence>>(&owner, call, PATIENCE);
                (blocks, found.await.unwrap_or_default())
            });
        }
        let mut cached = HashSet::new();
        for (blocks, found) in join_all(calls).await {
            let answers = blocks.into_iter().zip(found);
            cached
                .extend(answers.filter_map(|(block, at)| (at.tier != Tier::None).then_some(block)));
        }
        cached
    }
}
