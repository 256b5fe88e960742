//! Tells the nodes the results of checks, and asks them for those of other clients.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use millpond_net::block_client::PeerAddr;
use millpond_proto::wire::manage::{IsVerified, MAX_CALL_BLOCKS, Verification, Verified};
use millpond_proto::{BlockId, compiled_once};

use crate::reading::file::FileHandle;

/// Longest wait for a node to act on a result.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

impl FileHandle {
    /// Reports whether the nodes remember that a client found this version not to match its hash.
    #[compiled_once]
    pub async fn was_found_wrong(&self) -> bool {
        self.ask_owners().await.wrong_ago.is_some()
    }

    /// Returns the nodes that readers ask for the file, each with its blocks.
    fn owners(&self) -> Vec<(PeerAddr, Vec<BlockId>)> {
        let count = self.service.data.layout.block_size().count(self.file.size);
        let mut owners = BTreeMap::new();
        for block in (0..count).map(|index| BlockId::new(self.file.id, index)) {
            if let Some(owner) = self.service.cluster.first_owner(&block) {
                let (_, blocks) = owners.entry(owner.id).or_insert((owner, Vec::new()));
                blocks.push(block);
            }
        }
        owners.into_values().collect()
    }

    /// Returns the knowledge of all owners. The file is intact only if each of them says so.
    #[compiled_once]
    pub(super) async fn ask_owners(&self) -> Verification {
        let Some(peers) = &self.service.cluster.peers else {
            return Verification::default();
        };
        let (owners, mut calls) = (self.owners(), Vec::new());
        for (node, blocks) in &owners {
            for blocks in blocks.chunks(MAX_CALL_BLOCKS) {
                let call = IsVerified {
                    blocks: blocks.to_vec(),
                };
                calls.push(
                    peers
                        .client
                        .call(node, call, peers.client.timeouts().hint()),
                );
            }
        }
        let answers = join_all(calls).await.into_iter();
        let all = answers
            .map(Result::unwrap_or_default)
            .reduce(|a, b| Verification {
                is_intact: a.is_intact && b.is_intact,
                wrong_ago: a.wrong_ago.into_iter().chain(b.wrong_ago).min(),
            });
        all.unwrap_or_default()
    }

    /// Has the owners remember an intact file, and all nodes that answer drop a wrong one.
    pub(super) async fn tell_nodes(&self, is_intact: bool) {
        let (cluster, file) = (&self.service.cluster, &self.file);
        let Some(peers) = &cluster.peers else {
            return;
        };
        let snapshot = cluster.snapshot();
        let all = snapshot.view().serving();
        let nodes: Vec<_> = match is_intact {
            true => self.owners().into_iter().map(|(node, _)| node).collect(),
            false => all.filter_map(|node| snapshot.peer(node.id)).collect(),
        };
        let call = || Verified {
            source: file.source(&file.version),
            file_size: file.size,
            is_intact,
        };
        let calls = (nodes.iter()).map(|to| peers.client.call(to, call(), REPORT_TIMEOUT));
        let failure = join_all(calls).await.into_iter().find_map(Result::err);
        if let Some(error) = failure.filter(|_| !is_intact) {
            tracing::warn!(%error, path = file.path, "a node may keep a damaged file");
        }
    }
}
