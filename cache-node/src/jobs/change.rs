//! The pass of a job that frees, pins or unpins blocks.

use std::io;

use futures::TryStreamExt as _;
use futures::future::join_all;
use millpond_client::nodes_to_ask;
use millpond_proto::error::error_chain;
use millpond_proto::wire::frame::BlockSource;
use millpond_proto::wire::manage::{
    BlockChange, Change, FileAtPath, Knows, PinnedAt, Sweep, split_for_calls,
};
use millpond_proto::{BlockId, MountPath, NodeId};
use millpond_store::Policy;

use super::manifest::{BlockInPass, Manifest, ManifestFile};
use super::run::JobRun;

/// Number of batches that are changed at a time.
const BATCHES_AT_ONCE: usize = 4;

/// The reason why a file fails that a job cannot pin.
const UNPROTECTED: &str = "it is not fully cached, and a pattern, a link or a long list pins only \
    cached blocks: use `millpond load --pin`, or pin its directory";

impl JobRun {
    /// Makes `change` to all blocks of `manifest`, at each node that may have them.
    pub(super) async fn change_all(
        &self,
        manifest: &Manifest,
        change: BlockChange,
    ) -> io::Result<()> {
        let batches = manifest.batches(self.nodes.view.load().view().block_size);
        batches
            .try_for_each_concurrent(BATCHES_AT_ONCE, |batch| async move {
                self.change_batch(&batch, change).await;
                Ok(())
            })
            .await
    }

    /// Makes `change` to the blocks of one batch.
    async fn change_batch(&self, batch: &[BlockInPass], change: BlockChange) {
        let (placement, mount) = (self.nodes.view.load(), batch[0].of.file.source.mount);
        let ids: Vec<BlockId> = batch.iter().map(|block| block.id).collect();
        let calls = nodes_to_ask(placement.view(), placement.ring(), &ids)
            .into_iter()
            .map(|(node, positions)| {
                let call = Change {
                    mount,
                    blocks: positions.iter().map(|at| ids[*at]).collect(),
                    change,
                };
                async move {
                    let answer = self.nodes.call(node, &call).await;
                    if let (BlockChange::Pin, Ok(Some(is_here))) = (change, &answer) {
                        let held = positions.iter().zip(is_here).filter(|(_, it)| **it);
                        let held = Vec::from_iter(held.map(|(at, _)| *at));
                        self.name_pinned(node, batch, &held).await;
                    }
                    (positions, answer)
                }
            });
        let mut changed = vec![false; batch.len()];
        for (positions, answer) in join_all(calls).await {
            match answer {
                Ok(answer) => positions
                    .into_iter()
                    .zip(answer.unwrap_or_default())
                    .for_each(|(at, here)| changed[at] |= here),
                Err(error) => {
                    let reason = error_chain(&error);
                    positions
                        .into_iter()
                        .for_each(|at| self.fail_block(&batch[at], &reason));
                }
            }
        }
        for (block, changed) in batch.iter().zip(changed) {
            self.progress
                .update(|progress| progress.changed_bytes += if changed { block.len } else { 0 });
            match change == BlockChange::Pin && !changed && !self.pins_later_blocks(&block.of.file)
            {
                true => self.fail_block(block, UNPROTECTED),
                false => self.finish_block(block),
            }
        }
    }

    /// Tells `node` the pinned paths of the blocks at the positions `held` of `batch`. It may know
    /// their files only by others.
    pub(super) async fn name_pinned(&self, node: NodeId, batch: &[BlockInPass], held: &[usize]) {
        let block_size = self.nodes.view.load().view().block_size;
        let mut blocks = Vec::from_iter(held.iter().map(|at| &batch[*at]));
        blocks.dedup_by_key(|block| (block.of.file.number, block.id.file));
        blocks.retain(|block| self.spec.pins() || self.is_under_pin(&block.of.file));
        let files = blocks.into_iter().map(|block| {
            let name = block.of.file.names.get(block_size, block.id.index);
            FileAtPath {
                file: block.id.file,
                source: BlockSource {
                    version: name.version.clone(),
                    ..block.of.file.source.clone()
                },
                size: name.file_size,
            }
        });
        for files in split_for_calls(files) {
            // A node that misses this finds most paths by itself, and a restore names the others.
            let _ = self.nodes.call(node, &PinnedAt { files }).await;
        }
    }

    fn is_under_pin(&self, file: &ManifestFile) -> bool {
        let placement = self.nodes.view.load();
        let mount = placement.view().mounts.by_id(file.source.mount);
        mount.is_some_and(|it| self.host.pins.policy(it, &file.source.path) == Policy::Pin)
    }

    /// Reports whether a block of `file` will be pinned when it is cached later.
    fn pins_later_blocks(&self, file: &ManifestFile) -> bool {
        self.is_under_pin(file)
            // A later job may have removed the pin of this one already.
            || self.spec.paths.iter().any(|named| named.covers(&file.path))
    }

    /// Reports whether a node remembers a file at or below `path`, whose blocks may be gone already.
    pub(super) async fn is_known_to_nodes(&self, path: &MountPath) -> bool {
        let call = Knows { path: path.clone() };
        let ask = |node| self.nodes.call(node, &call);
        let answers = self.nodes.ask_all(ask).await;
        answers
            .iter()
            .any(|answer| matches!(answer, Ok(Some(true))))
    }

    /// Makes `change` to the blocks that nodes know at and below `path` and no listing shows: those of replaced and deleted
    /// files. Returns the number of bytes that changed.
    pub(super) async fn sweep(&self, path: &MountPath, change: BlockChange) -> u64 {
        let call = Sweep {
            path: path.clone(),
            change,
        };
        let mut bytes = 0;
        let ask = |node| self.nodes.call(node, &call);
        for answer in self.nodes.ask_all(ask).await {
            match answer {
                Ok(changed) => bytes += changed.unwrap_or_default(),
                Err(error) => self.progress.fail(path.as_str(), &error_chain(&error)),
            }
        }
        // Blocks that stay cached were counted by the pass, if their files were listed.
        if change == BlockChange::Free {
            self.progress
                .update(|progress| progress.changed_bytes += bytes);
        }
        bytes
    }
}
