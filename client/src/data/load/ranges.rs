//! Fills the cache nodes with parts of many files, of which most may be cached already.

use std::collections::HashSet;
use std::ops::Range;

use futures::future::join_all;
use futures::{StreamExt as _, stream};
use millpond_proto::BlockId;
use millpond_proto::wire::manage::MAX_CALL_BLOCKS;

use super::{LoadSummary, block_summary, no_nodes};
use crate::cluster::peers::Peers;
use crate::data::DataService;
use crate::data::fetch::OpenFile;
use crate::error::ClientError;
use crate::survey::{locate_copies, positions_by_owner};

/// Blocks that are filled at a time.
const PARALLEL_BLOCKS: usize = 32;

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
        let snapshot = &self.cluster.snapshot();
        let asked = positions_by_owner(&snapshot.routing().ring, &blocks, 1);
        let calls = locate_copies(&blocks, asked, |node, call| async move {
            let owner = snapshot.peer(node)?;
            peers
                .client
                .call(&owner, call, peers.client.timeouts().inventory())
                .await
                .ok()
        });
        let answers = join_all(calls).await.into_iter();
        let copies = answers.filter_map(|(_, copies)| copies).flatten();
        copies.map(|(at, _)| blocks[at]).collect()
    }
}
