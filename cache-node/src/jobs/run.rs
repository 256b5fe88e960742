//! The steps of one job: find its paths, list their files, work on their blocks, keep the failures for a retry.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use millpond_client::{FileSystem, decode_list, encode_list};
use millpond_net::clock;
use millpond_proto::error::error_chain;
use millpond_proto::job::{JobKind, JobPhase, JobSpec, ListId, MAX_LIST_BYTES};
use millpond_proto::wire::manage::{BlockChange, CacheCall};
use millpond_proto::{MountPath, NodeId};

use super::commits::Commits;
use super::load::Loader;
use super::manifest::{BlockInPass, Manifest};
use super::nodes::JobNodes;
use super::progress::ProgressCounter;
use crate::server::NodeService;

/// Longest wait for a piece of a list.
const LIST_PATIENCE: Duration = Duration::from_secs(5);
/// Most failed paths whose cached metadata a retry discards first.
const MAX_REFRESHED: usize = 1000;

/// Paths of the namespace, one at a time.
type Paths = Box<dyn Iterator<Item = String> + Send>;

/// One attempt at a job.
pub(super) struct JobRun {
    pub(super) spec: JobSpec,
    /// The pinned paths when the job began.
    pub(super) pins: Vec<MountPath>,
    /// The client through which files are listed.
    pub(super) files: FileSystem,
    pub(super) nodes: JobNodes,
    /// The node that runs the job.
    pub(super) service: Arc<NodeService>,
    pub(super) progress: Arc<ProgressCounter>,
    /// The directory for the manifest.
    pub(super) dir: PathBuf,
}

impl JobRun {
    /// Runs the job, or repeats only the paths in `failed_before`. Returns the list of the paths that failed this time.
    pub(super) async fn run(&self, failed_before: Option<ListId>) -> Option<ListId> {
        if let Err(error) = self.work(failed_before).await {
            self.progress.fail("", &error_chain(&error));
        }
        let failed = encode_list(self.progress.failed_paths()?).ok()?;
        // Without the list a retry repeats everything, which is only slower.
        self.files.share_list(&failed).await.ok()
    }

    /// Does the work. Failures of single paths are counted; an error is one of the whole job.
    async fn work(&self, failed_before: Option<ListId>) -> io::Result<()> {
        let began = clock::now();
        let roots = self.roots(failed_before).await?;
        let mut manifest = Manifest::create(self.dir.clone()).await?;
        let mut commits = Commits::default();
        let missing = self.list(roots, &mut manifest, &mut commits).await?;
        self.progress
            .update(|progress| progress.phase = JobPhase::Working);
        let change = match self.spec.kind {
            JobKind::Load => {
                Loader::new(self).load_all(&manifest).await?;
                self.load_records(&commits).await;
                self.check_names(began).await;
                return Ok(());
            }
            JobKind::Pin => {
                self.load_records(&commits).await;
                return self.change_all(&manifest, BlockChange::Pin).await;
            }
            JobKind::Free => BlockChange::Free,
            JobKind::Unpin => BlockChange::Unpin,
        };
        self.change_all(&manifest, change).await?;
        for path in &self.spec.paths {
            let swept = self.sweep(path, change).await;
            // Removing the pin of a deleted directory is no failure. Freeing a path that never was is a typing error.
            if let Some((_, error)) = missing.iter().find(|(missing, _)| missing == path.as_str())
                && swept == 0
                && change == BlockChange::Free
                && !self.is_known_to_nodes(path).await
            {
                self.progress.fail(path.as_str(), &error_chain(error));
            }
        }
        Ok(())
    }

    /// Returns the paths that the job works on.
    async fn roots(&self, failed_before: Option<ListId>) -> io::Result<Paths> {
        if let Some(id) = failed_before
            && let Some(list) = self.fetch_list(id).await
        {
            // A file that was missing or replaced would look the same again in the caches.
            let first: Vec<String> = self.paths_in(list.clone())?.take(MAX_REFRESHED).collect();
            join_all(first.iter().map(|path| self.files.refresh(path, false))).await;
            return self.paths_in(list);
        }
        let named: Vec<String> = self.spec.paths.iter().map(ToString::to_string).collect();
        let Some(id) = self.spec.list else {
            return Ok(Box::new(named.into_iter()));
        };
        let lost = || {
            io::Error::other("no running node has the job's list of paths; submit the job again")
        };
        let list = self.fetch_list(id).await.ok_or_else(lost)?;
        // Nodes that had a copy may be gone. A failure leaves the copies as they are.
        let _ = self.files.share_list(&list).await;
        Ok(Box::new(named.into_iter().chain(self.paths_in(list)?)))
    }

    /// Returns the paths in `list`. A damaged list fails the job.
    fn paths_in(&self, list: Vec<u8>) -> io::Result<Paths> {
        let progress = Arc::clone(&self.progress);
        let damaged = move |error: &io::Error| {
            progress.fail("", &format!("the list of paths is damaged: {error}"))
        };
        Ok(Box::new(
            decode_list(list)?.map_while(move |path| path.inspect_err(&damaged).ok()),
        ))
    }

    /// Returns a list from any node that has it.
    async fn fetch_list(&self, id: ListId) -> Option<Vec<u8>> {
        let first_piece = |node| async move { Some((node, self.piece(node, id, 0).await?)) };
        for (node, mut list) in self.nodes.ask_all(first_piece).await.into_iter().flatten() {
            while list.len() <= MAX_LIST_BYTES
                && let Some(piece) = self
                    .piece(node, id, list.len())
                    .await
                    .filter(|piece| !piece.is_empty())
            {
                list.extend(piece);
            }
            if ListId::of(&list) == id {
                return Some(list);
            }
        }
        None
    }

    /// Returns the piece of a list at `offset`; `None` if `node` does not send it.
    async fn piece(&self, node: NodeId, id: ListId, offset: usize) -> Option<Vec<u8>> {
        let call = CacheCall::GetList {
            id,
            offset: offset as u64,
        };
        self.nodes
            .call_once(node, &call, LIST_PATIENCE)
            .await
            .ok()?
    }

    /// Counts a block as done, and its file if that was its last one. Does nothing if the file has failed.
    pub(super) fn finish_block(&self, block: &BlockInPass) {
        if !block.of.has_failed() {
            let ends_file = block.of.finish_block();
            self.progress.update(|progress| {
                progress.done_bytes += block.len;
                progress.done_files += u64::from(ends_file);
            });
        }
    }

    /// Counts the file of a block as failed.
    pub(super) fn fail_block(&self, block: &BlockInPass, reason: &str) {
        if block.of.fail() {
            self.progress.fail(&block.of.file.path, reason);
        }
    }
}
