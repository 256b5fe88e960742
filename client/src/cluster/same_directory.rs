//! Checks that this host has the same directory for a `file://` store as the cache nodes.
//!
//! A host that lacks the share has a bare mount point or a copy there, and would write where nobody
//! reads. So before its first change, a client leaves a hidden file and asks nodes whether they find it.

use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use millpond_net::block_client::{PeerAddr, VerifiedData};
use millpond_proto::checksum::page_checksums;
use millpond_proto::path::join;
use millpond_proto::wire::query::{PathQuery, encode};
use millpond_proto::{ErrorKind, compiled_once};
use millpond_ufs::object_call::ObjectCall;
use millpond_ufs::remote::{RemoteAnswer, RemoteCall};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::cluster::ClusterService;
use crate::cluster::target::Target;
use crate::error::ClientError;

/// Most nodes that are asked.
const MAX_ASKED: usize = 3;

/// The knowledge of one client about one store.
#[derive(Debug, Default, Clone, Copy)]
enum Proof {
    #[default]
    Missing,
    /// No node could tell. Changes go on, and the nodes are asked again from this time on.
    PutOff(Instant),
    Given,
}

/// The proof for one store. It is locked while the nodes are asked.
#[derive(Debug, Default)]
pub(crate) struct DirectoryProof(Mutex<Proof>);

impl ClusterService {
    /// Fails if `target` is in a local directory that most of the nodes which answer do not have.
    #[compiled_once]
    pub(super) async fn check_same_directory(&self, target: &Target) -> Result<(), ClientError> {
        let snapshot = self.snapshot();
        // Write-back has a mark in its log, which also covers reads.
        let store = snapshot.store(target.mount).filter(|it| it.log.is_none());
        let (Some(store), Some(service)) = (store, self.me.upgrade()) else {
            return Ok(());
        };
        let mut proof = store.directory_proof.0.lock().await;
        match *proof {
            Proof::Given => return Ok(()),
            Proof::PutOff(until) if Instant::now() < until => return Ok(()),
            Proof::Missing | Proof::PutOff(_) => {}
        }
        let mut nodes = self.nodes_to_ask(None);
        nodes.truncate(MAX_ASKED);
        if nodes.is_empty() {
            return Ok(());
        }
        let id = format!("{:016x}", rand::random::<u64>());
        let Some(path) = put_probe(target, &id).await else {
            return Ok(());
        };
        let is_same = service.ask_for_probe(&nodes, target, &path, &id).await;
        if let Err(error) = target.ufs.abort_upload(&path, &id).await {
            tracing::debug!(%error, "a probe is left; `millpond gc` removes it");
        }
        *proof = match is_same {
            Some(true) => Proof::Given,
            None => Proof::PutOff(Instant::now() + self.config.deadline),
            Some(false) => {
                let uri = target.ufs.uri();
                let why = format!(
                    "{uri} is another directory on this host than on the cache nodes: mount the share"
                );
                // Callers neither repeat this kind, nor take it for a missing file.
                return Err(ClientError::Other(ErrorKind::Internal, why));
            }
        };
        Ok(())
    }

    /// Reports whether at least half of the `nodes` that tell find the probe `id` at `path`.
    async fn ask_for_probe(
        self: &Arc<Self>,
        nodes: &[PeerAddr],
        target: &Target,
        path: &str,
        id: &str,
    ) -> Option<bool> {
        let call = RemoteCall::Object {
            path: path.to_owned(),
            call: ObjectCall::FindProbe(id.to_owned()),
        };
        let query = PathQuery::Store {
            mount: target.mount,
            call: encode(&call).ok()?,
        };
        let no_data = VerifiedData {
            bytes: Default::default(),
            checksums: page_checksums(&[]),
        };
        let mut answers = FuturesUnordered::new();
        for node in nodes {
            let call = self.call_store(node, query.clone(), &no_data);
            answers.push(timeout(self.timeouts().writer_patience(), call));
        }
        let (mut found, mut missed) = (0, 0);
        while 2 * found < nodes.len()
            && let Some(answer) = answers.next().await
        {
            match answer.ok().and_then(Result::ok).map(|it| it.answer) {
                Some(RemoteAnswer::Object(_)) => found += 1,
                Some(RemoteAnswer::Failed(error)) => {
                    missed += usize::from(error.into_error().kind() == ErrorKind::NotFound);
                }
                _ => {}
            }
        }
        (found + missed > 0).then_some(found >= missed)
    }
}

/// Leaves the probe `id` in the root of the store, or else beside `target`, and returns its path.
/// Returns `None` if this process may write at neither place.
async fn put_probe(target: &Target, id: &str) -> Option<String> {
    let beside = target.below.rsplit_once('/').map(|(dir, _)| dir);
    let call = ObjectCall::PutProbe(id.to_owned());
    for dir in [Some(""), beside].into_iter().flatten() {
        let path = join(dir, "probe");
        if target.ufs.object_call(&path, &call).await.is_ok() {
            return Some(path);
        }
    }
    None
}
