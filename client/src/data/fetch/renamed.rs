//! Lets an open file follow its renames and changes of attributes in the cluster.
//!
//! The file keeps its id in this client. Only nodes and the store are asked under the new name.

use std::sync::{Arc, OnceLock};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use millpond_names::calls::trees::FindRenamed;
use millpond_proto::{BlockId, FileVersion};
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout_at};

use super::OpenFile;
use crate::cluster::snapshot::OWNERS;
use crate::data::DataService;
use crate::retry::StoreRetries;

/// A node's answer to [`FindRenamed`].
type Whereabouts = (Option<(String, FileVersion)>, bool);

impl OpenFile {
    /// Returns the same content under the last name that it is known to have got.
    pub(crate) fn latest(self: &Arc<Self>) -> &Arc<Self> {
        let mut file = self;
        while let Some(next) = file.renamed.get().filter(|_| file.retained.get().is_none()) {
            file = next;
        }
        file
    }

    /// Returns the same content at the path `below` of its mount, where it has `version`.
    fn moved_to(&self, below: String, version: FileVersion) -> Self {
        let root = self.path.strip_suffix(&self.below).unwrap_or("/");
        Self {
            path: format!("{root}{below}"),
            id: self
                .ufs
                .file_id(&self.ufs.object_uri(&below), &version, self.size),
            below,
            version,
            mount: self.mount,
            ufs: Arc::clone(&self.ufs),
            size: self.size,
            account: Arc::clone(&self.account),
            record: Arc::clone(&self.record),
            pace: Arc::clone(&self.pace),
            ahead_gate: Arc::clone(&self.ahead_gate),
            retained: OnceLock::new(),
            renamed: OnceCell::new(),
            block_names: OnceCell::new(),
        }
    }
}

impl DataService {
    /// Asks the nodes whether `file` was renamed, and reports whether it has a [later](OpenFile::latest) name now.
    pub(crate) async fn follow_rename(&self, file: &OpenFile, deadline: Instant) -> bool {
        if file.version.inode().is_some() || file.retained.get().is_some() {
            return false;
        }
        let deadline = deadline.min(Instant::now() + self.cluster.timeouts().pending());
        let finding = file.renamed.get_or_try_init(|| async {
            let mut retries = StoreRetries::until(deadline);
            loop {
                let (found, is_unsettled) = self.ask_whereabouts(file).await;
                if let Some((below, version)) = found {
                    return Ok(Arc::new(file.moved_to(below, version)));
                }
                // A change of this client may be waiting for this very read.
                let is_own = self.metadata.coherence.reader().is_changing(&file.path);
                match retries.next_pause() {
                    Some(pause) if is_unsettled && !is_own => sleep(pause).await,
                    _ => return Err(()),
                }
            }
        });
        matches!(timeout_at(deadline, finding).await, Ok(Ok(_)))
    }

    /// Asks the nodes whether the version `earlier` of the same path has become `file`.
    pub(crate) async fn has_content_of(&self, file: &OpenFile, earlier: &FileVersion) -> bool {
        let earlier = file.moved_to(file.below.clone(), earlier.clone());
        let (found, _) = self.ask_whereabouts(&earlier).await;
        found.is_some_and(|(below, version)| below == file.below && version == file.version)
    }

    /// Asks several nodes for `file`, since one may have started after its rename.
    pub(crate) async fn ask_whereabouts(&self, file: &OpenFile) -> Whereabouts {
        let Some(peers) = &self.cluster.peers else {
            return (None, false);
        };
        let call = FindRenamed {
            mount: file.mount,
            below: file.below.clone(),
            version: file.version.clone(),
            size: file.size,
        };
        let nodes = self
            .cluster
            .snapshot()
            .owners(&BlockId::new(file.id, 0), OWNERS);
        let patience = self.cluster.timeouts().writer_patience();
        let mut answers = FuturesUnordered::new();
        for node in &nodes {
            answers.push(peers.client.call(node, call.clone(), patience));
        }
        let mut is_unsettled = false;
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(found @ (Some(_), _)) => return found,
                Ok((None, may_follow)) => is_unsettled |= may_follow,
                Err(error) => {
                    tracing::debug!(path = file.path, %error, "a node did not tell of renames")
                }
            }
        }
        (None, is_unsettled)
    }
}
