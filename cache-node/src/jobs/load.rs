//! The passes of a job that loads blocks: one that makes their owners fill them, one that checks
//! that all are cached, and one that verifies the files whose versions name a hash.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt as _, TryStreamExt as _};
use millpond_client::{locate_copies, positions_by_owner};
use millpond_proto::error::error_chain;
use millpond_proto::job::JobPhase;
use millpond_proto::pinned_load::NO_ROOM;
use millpond_proto::wire::frame::{BlockSource, Tier};
use millpond_proto::wire::manage::{BlockChange, Change, Fill};
use millpond_proto::{BlockId, ErrorKind, NodeId};
use millpond_ufs::ContentHasher;
use millpond_ufs::window::TransferWindow;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until};

use super::manifest::{BlockInPass, Manifest, ManifestFile};
use super::run::JobRun;
use crate::ufs_table::is_snapshot;

/// Number of batches that are worked on at a time, so that the slowest block of one does not idle the nodes.
const BATCHES_AT_ONCE: usize = 3;
/// Number of files that are compared with their hashes at a time.
const VERIFIED_AT_ONCE: usize = 4;
/// Most fills that a job has in flight at one node: half of the requests that a connection takes.
const FILLS_PER_NODE: u32 = 256;
/// Slots with which the window of a node begins. A small block takes one.
const FIRST_SLOTS: u32 = 64;
/// The factor by which a window widens in a round trip, and by which it may slow a fill.
// Readers share the link with the job. With less, a model is loaded before the window is wide.
const SLOWDOWN: u32 = 6;
/// A block takes one more slot for so many bytes.
const BYTES_PER_SLOT: u64 = 1 << 20;
/// Attempts for a block whose store fails in a way that may pass.
const STORE_ATTEMPTS: u32 = 3;
/// Number of such failures in a row after which the job stops asking the store.
const HOPELESS_AFTER: u32 = 1000;
/// Pause before a block is asked for again. A node that refuses because it is shutting down has left the ring by then.
const PAUSE: Duration = Duration::from_secs(1);

/// The purpose of a pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// Loads the missing blocks, and counts the progress.
    First,
    /// Loads the blocks that a change of the ring has lost or moved.
    Repair,
    /// Finds the blocks that their nodes did not keep. If the ring has changed again, it loads them.
    Check,
}

/// The loading of one job.
pub(super) struct Loader<'a> {
    job: &'a JobRun,
    rooms: Mutex<HashMap<NodeId, Arc<NodeRoom>>>,
    /// Time at which the rate limit allows the next block.
    due: Mutex<Instant>,
    /// Number of fills in a row that failed at the store.
    store_failures: AtomicU32,
    /// The ring at the start of the last pass that loads.
    ring: Mutex<RingState>,
}

/// The limit of a job's transfers at one node. The node keeps them within its memory.
struct NodeRoom {
    requests: Semaphore,
    window: TransferWindow,
}

impl Default for NodeRoom {
    fn default() -> Self {
        Self {
            requests: Semaphore::new(FILLS_PER_NODE as usize),
            // A block of the default size takes five slots.
            window: TransferWindow::new(FIRST_SLOTS, 5 * FILLS_PER_NODE, SLOWDOWN),
        }
    }
}

/// The epoch, and the processes of the nodes. A node that restarts keeps its place, and loses its memory.
type RingState = (u64, Vec<u64>);

impl<'a> Loader<'a> {
    pub(super) fn new(job: &'a JobRun) -> Self {
        Self {
            job,
            rooms: Mutex::default(),
            due: Mutex::new(Instant::now()),
            store_failures: AtomicU32::new(0),
            ring: Mutex::default(),
        }
    }

    /// Loads all blocks of `manifest`, in at most three passes however often the ring changes.
    pub(super) async fn load_all(&self, manifest: &Manifest) -> io::Result<()> {
        *self.ring.lock() = self.ring_state();
        self.pass(manifest, Pass::First).await?;
        self.job
            .progress
            .update(|progress| progress.phase = JobPhase::Checking);
        if self.has_ring_changed() {
            *self.ring.lock() = self.ring_state();
            self.pass(manifest, Pass::Repair).await?;
        }
        self.pass(manifest, Pass::Check).await?;
        self.verify_all(manifest).await
    }

    /// Compares the loaded files with the hashes that their versions name. A wrong one is dropped.
    async fn verify_all(&self, manifest: &Manifest) -> io::Result<()> {
        let (client, progress) = (&self.job.files, &self.job.progress);
        let verify = |file: ManifestFile| async move {
            let version = file.source.version.clone();
            if ContentHasher::of(&version, file.size).is_none() || progress.has_failed(&file) {
                return Ok(());
            }
            let opened = client.reading().open_listed(&file.path, version, file.size);
            if let Err(error) = async { opened.await?.verify().await }.await {
                progress.fail_file(&file, &error_chain(&error));
                progress.update(|progress| {
                    progress.done_bytes = progress.done_bytes.saturating_sub(file.size);
                    progress.done_files = progress.done_files.saturating_sub(1);
                });
            }
            Ok(())
        };
        let files = manifest
            .pages()
            .map_ok(|page| futures::stream::iter(page).map(io::Result::Ok));
        (files.try_flatten())
            .try_for_each_concurrent(VERIFIED_AT_ONCE, verify)
            .await
    }

    fn ring_state(&self) -> RingState {
        let placement = self.job.nodes.view.load();
        (
            placement.epoch().0,
            placement
                .view()
                .serving()
                .map(|member| member.incarnation)
                .collect(),
        )
    }

    fn has_ring_changed(&self) -> bool {
        *self.ring.lock() != self.ring_state()
    }

    /// Goes over all blocks once.
    async fn pass(&self, manifest: &Manifest, pass: Pass) -> io::Result<()> {
        let batches = manifest.batches(self.job.nodes.view.load().view().block_size);
        batches
            .try_for_each_concurrent(BATCHES_AT_ONCE, |mut batch| async move {
                if pass != Pass::First {
                    batch.retain(|block| {
                        block.of.has_failed() || !self.job.progress.has_failed(&block.of.file)
                    });
                }
                let holders = self.find_holders(&batch, pass).await;
                join_all(
                    batch
                        .iter()
                        .zip(holders)
                        .map(|(block, holders)| self.work_on(block, holders, pass)),
                )
                .await;
                Ok(())
            })
            .await
    }

    /// Returns the nodes that should have `block`, the first owner first.
    fn owners(&self, block: &BlockId) -> Vec<NodeId> {
        let owners = self
            .job
            .nodes
            .view
            .load()
            .ring()
            .owners(block, self.job.spec.replicas.into());
        owners.as_slice().to_vec()
    }

    /// Returns for each block those of its owners that have it. Outside of a check, also pins or renews these copies.
    async fn find_holders(&self, batch: &[BlockInPass], pass: Pass) -> Vec<Vec<NodeId>> {
        let (nodes, spec) = (&self.job.nodes, &self.job.spec);
        let ids: &Vec<BlockId> = &batch.iter().map(|block| block.id).collect();
        let owners = positions_by_owner(nodes.view.load().ring(), ids, spec.replicas.into());
        // A node that fails here has nothing, as far as is known. Loading its blocks then shows the reason.
        let calls = locate_copies(ids, owners, |node, call| async move {
            nodes.call(node, &call).await.ok()?
        });
        let mut asked = Vec::new();
        for answer in calls {
            asked.push(async move {
                let (node, copies) = answer.await;
                let mut held: Vec<usize> = copies.into_iter().flatten().map(|(at, _)| at).collect();
                if pass != Pass::Check {
                    (self.job).name_pinned(node, batch, &held).await;
                }
                let pins = spec.pin.then_some(BlockChange::Pin);
                for change in pins.into_iter().chain([BlockChange::Renew]) {
                    if pass == Pass::Check || held.is_empty() {
                        break;
                    }
                    let call = Change {
                        mount: batch[0].of.file.source.mount,
                        blocks: held.iter().map(|at| ids[*at]).collect(),
                        change,
                    };
                    // The others get a fill, which names their files to the node.
                    let changed = nodes.call(node, &call).await.ok().flatten();
                    let mut changed = changed.unwrap_or_default().into_iter();
                    held.retain(|_| changed.next() == Some(true));
                }
                (node, held)
            });
        }
        let mut holders = vec![Vec::new(); batch.len()];
        for (node, held) in join_all(asked).await {
            held.into_iter().for_each(|at| holders[at].push(node));
        }
        holders
    }

    /// Does the work of `pass` for a block that `holders` have, and counts it.
    async fn work_on(&self, block: &BlockInPass, holders: Vec<NodeId>, pass: Pass) {
        let result = match pass {
            Pass::First | Pass::Repair => self.load_block(block, holders).await,
            Pass::Check if self.owners(&block.id).iter().all(|it| holders.contains(it)) => Ok(()),
            Pass::Check if self.has_ring_changed() => self.load_block(block, holders).await,
            Pass::Check => Err(format!(
                "{NO_ROOM} in the nodes or in the mount's cache_quota, or its cache_ttl has passed. \
                 `millpond status` says if the nodes' --memory allows no more files"
            )),
        };
        match (result, pass) {
            (Ok(()), Pass::First) => self.job.finish_block(block),
            (Ok(()), _) => {}
            (Err(reason), Pass::First) => self.job.fail_block(block, &reason),
            (Err(reason), _) => {
                // The first pass has counted the block and its file as done.
                let is_first = block.of.fail();
                self.job.progress.fail_file(&block.of.file, &reason);
                self.job.progress.update(|progress| {
                    progress.done_bytes = progress.done_bytes.saturating_sub(block.len);
                    progress.done_files = progress.done_files.saturating_sub(is_first.into());
                });
            }
        }
    }

    /// Makes each owner of a block fill it, one after the other, so that only the first reads the store. Returns the reason
    /// of a failure.
    async fn load_block(
        &self,
        block: &BlockInPass,
        mut holders: Vec<NodeId>,
    ) -> Result<(), String> {
        let mut attempts = 0;
        loop {
            let owners = self.owners(&block.id);
            if owners.is_empty() {
                // All nodes are cordoned or restarting. The job can be cancelled meanwhile.
                sleep(PAUSE).await;
                continue;
            }
            let Some(owner) = owners.into_iter().find(|owner| !holders.contains(owner)) else {
                return Ok(());
            };
            let (kind, reason) = match self.fill(block, owner, holders.first().copied()).await {
                Ok(is_filled) => {
                    holders.extend(is_filled.then_some(owner));
                    continue;
                }
                Err(failure) => failure,
            };
            if self.job.is_restore && matches!(kind, ErrorKind::NotFound | ErrorKind::Stale) {
                // The next restore would else go by the same outdated name.
                let _ = self.job.files.refresh(&block.of.file.path, false).await;
            }
            attempts += 1;
            if !matches!(
                kind,
                ErrorKind::Unavailable | ErrorKind::Timeout | ErrorKind::Corrupt
            ) || attempts >= STORE_ATTEMPTS
            {
                return Err(reason);
            }
            self.store_failures.fetch_add(1, Relaxed);
            sleep(PAUSE * attempts).await;
        }
    }

    /// Makes `owner` fill a block, from `holder` or else from the store. Returns false if the owner is gone.
    async fn fill(
        &self,
        block: &BlockInPass,
        owner: NodeId,
        holder: Option<NodeId>,
    ) -> Result<bool, (ErrorKind, String)> {
        let room = Arc::clone(self.rooms.lock().entry(owner).or_default());
        let _request = room.requests.acquire().await;
        let slots = (1 + block.len / BYTES_PER_SLOT).min((FIRST_SLOTS / 2).into());
        let transfer = room.window.admit(slots).await;
        if block.of.has_failed() {
            return Err((
                ErrorKind::Invalid,
                "another block of the file has failed".to_owned(),
            ));
        }
        if self.store_failures.load(Relaxed) >= HOPELESS_AFTER {
            return Err((
                ErrorKind::Invalid,
                format!("not tried, because {HOPELESS_AFTER} requests in a row have failed"),
            ));
        }
        if !self.owners(&block.id).contains(&owner) {
            return Ok(false);
        }
        if holder.is_none() {
            self.wait_for_rate(block.len).await;
        }
        let file = &block.of.file;
        let name = file
            .names
            .get(self.job.nodes.view.load().view().block_size, block.id.index);
        let call = Fill {
            block: block.id,
            source: BlockSource {
                version: name.version.clone(),
                ..file.source.clone()
            },
            file_size: name.file_size,
            // The block of a restore is pinned by its path, and then evicts no other pinned one.
            pin: self.job.spec.pin && !self.job.is_restore,
            holder,
        };
        // A call takes several KiB. Unboxed, the thousands of blocks that wait for a slot would, too.
        match Box::pin(self.job.nodes.call(owner, &call)).await {
            Ok(from) => {
                transfer.arrived();
                if from == Some(Tier::Ufs) {
                    self.store_failures.store(0, Relaxed);
                    self.job
                        .progress
                        .update(|progress| progress.changed_bytes += block.len);
                }
                Ok(from.is_some())
            }
            Err(error) if error.kind() == ErrorKind::Stale && !self.is_in_snapshot(file) => Err((
                ErrorKind::Stale,
                "the file was replaced after it was listed; a retry loads its new version"
                    .to_owned(),
            )),
            Err(error) => Err((error.kind(), error_chain(&error))),
        }
    }

    fn is_in_snapshot(&self, file: &ManifestFile) -> bool {
        let placement = self.job.nodes.view.load();
        let mount = placement.view().mounts.by_id(file.source.mount);
        mount.is_some_and(is_snapshot)
    }

    /// Waits until the job's rate limit allows `bytes` more from the store.
    async fn wait_for_rate(&self, bytes: u64) {
        let Some(rate) = self.job.spec.max_rate else {
            return;
        };
        let due = {
            let mut due = self.due.lock();
            *due = Instant::now().max(*due)
                + Duration::from_secs_f64(bytes as f64 / rate.max(1) as f64);
            *due
        };
        sleep_until(due).await;
    }
}
