//! The steps of one job: find its paths, list their files, work on their blocks, keep the failures for a retry.

use std::fs::File;
use std::io::{self, Seek as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use millpond_client::{FileSystem, read_list};
use millpond_net::clock;
use millpond_proto::error::error_chain;
use millpond_proto::job::{JobKind, JobPhase, JobSpec, ListId};
use millpond_proto::wire::manage::{BlockChange, GetList};
use millpond_proto::{MountPath, NodeId};

use super::commits::Commits;
use super::lists::ListStore;
use super::load::Loader;
use super::manifest::{BlockInPass, Manifest};
use super::nodes::JobNodes;
use super::progress::ProgressCounter;
use super::tally::PathTally;
use crate::pins::Pins;
use crate::quotas::Quotas;
use crate::snapshot_watch::GoneSnapshots;
use crate::ufs_table::UfsTable;
use crate::view::CurrentView;

/// Longest wait for a piece of a list.
const LIST_PATIENCE: Duration = Duration::from_secs(5);
/// Most failed paths whose cached metadata a retry discards first.
const MAX_REFRESHED: usize = 1000;

/// Paths of the namespace, one at a time.
type Paths = Box<dyn Iterator<Item = String> + Send>;

/// The parts of a node that its jobs use.
#[derive(Debug, Clone)]
pub(crate) struct JobHost {
    pub(crate) me: NodeId,
    pub(crate) view: Arc<CurrentView>,
    pub(crate) pins: Pins,
    pub(crate) ufs: Arc<UfsTable>,
    pub(crate) lists: ListStore,
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) gone_snapshots: GoneSnapshots,
}

/// One attempt at a job.
pub(super) struct JobRun {
    pub(super) spec: JobSpec,
    /// True if the coordinators have ordered it for a pinned load. It then takes the names that
    /// nodes have, and makes no room.
    pub(super) is_restore: bool,
    /// The pinned paths when the job began.
    pub(super) pins: Vec<MountPath>,
    /// The paths that a team's job must not leave; none if its token is gone. `None` for other jobs.
    pub(super) within: Option<Vec<MountPath>>,
    /// The client through which files are listed.
    pub(super) files: FileSystem,
    pub(super) nodes: JobNodes,
    pub(super) host: JobHost,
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
        let failed = self.progress.take_failed_paths();
        // Without the list a retry repeats everything, which is only slower.
        let listed = tokio::task::spawn_blocking(|| failed.into_list()).await;
        let (id, list) = listed.ok()?.ok()??;
        self.files.share_list(id, &list).await.ok()
    }

    /// Does the work. Failures of single paths are counted; an error is one of the whole job.
    async fn work(&self, failed_before: Option<ListId>) -> io::Result<()> {
        if self.within.as_ref().is_some_and(Vec::is_empty) {
            return Err(io::Error::other(
                "the job's token has expired or was revoked; submit the job again with a valid one",
            ));
        }
        let began = clock::now();
        let roots = self.roots(failed_before).await?;
        // A retry lists only some of the files.
        let mut tally = PathTally::new(&self.spec, failed_before.is_none());
        let mut manifest = Manifest::create(self.dir.clone()).await?;
        let mut commits = Commits::default();
        let missing = self
            .list(roots, &mut manifest, &mut commits, &mut tally)
            .await?;
        self.progress.set_listed(tally.finish());
        self.progress
            .update(|progress| progress.phase = JobPhase::Working);
        let change = match self.spec.kind {
            JobKind::Load => {
                Loader::new(self).load_all(&manifest).await?;
                self.load_records(&commits).await;
                if !self.is_restore {
                    self.check_names(began).await;
                }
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
            let first: Vec<String> = self
                .paths_in(list.try_clone()?)?
                .take(MAX_REFRESHED)
                .collect();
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
        let _ = self.files.share_list(id, &list).await;
        Ok(Box::new(named.into_iter().chain(self.paths_in(list)?)))
    }

    /// Returns the paths in `list`. A damaged list fails the job.
    fn paths_in(&self, mut list: File) -> io::Result<Paths> {
        list.rewind()?;
        let progress = Arc::clone(&self.progress);
        let damaged = move |error: &io::Error| {
            progress.fail("", &format!("the list of paths is damaged: {error}"))
        };
        Ok(Box::new(
            read_list(list)?.map_while(move |path| path.inspect_err(&damaged).ok()),
        ))
    }

    /// Opens this node's copy of a list, which it first gets from any node that has one.
    async fn fetch_list(&self, id: ListId) -> Option<File> {
        let lists = &self.host.lists;
        if let Some(list) = lists.open(id).await {
            return Some(list);
        }
        let has_it = |node| async move { self.piece(node, id, 0).await.map(|_| node) };
        for node in self.nodes.ask_all(has_it).await.into_iter().flatten() {
            let mut offset = 0;
            while let Some(piece) = self.piece(node, id, offset).await {
                let len = piece.len() as u64;
                match lists.put(id, offset, piece, len == 0).await {
                    Ok(true) => return lists.open(id).await,
                    Ok(false) => offset += len,
                    Err(_) => break,
                }
            }
        }
        None
    }

    /// Returns the piece of a list at `offset`; `None` if `node` does not send it.
    async fn piece(&self, node: NodeId, id: ListId, offset: u64) -> Option<Vec<u8>> {
        let call = GetList { id, offset };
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
            self.progress.fail_file(&block.of.file, reason);
        }
    }
}
