//! Verifies files whose versions name the hash of their content.
//!
//! A hash covers a whole file, and nodes see only blocks. So a client hashes the bytes that its
//! readers get, and the read that completes the file waits for the result. A wrong file is dropped
//! from all caches. The owners of an intact one remember that, which spares other clients the work.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use hashlink::LruCache;
use millpond_net::block_client::PeerAddr;
use millpond_proto::wire::manage::CacheCall;
use millpond_proto::{BlockId, FileId};
use millpond_ufs::ContentHasher;
use parking_lot::Mutex;
use rangemap::RangeSet;
use tokio::time::Instant;

use super::{FileHandle, PARALLEL_PIECES, part};
use crate::data::DataService;
use crate::data::fetch::{FetchMode, OpenFile};
use crate::error::ClientError;
use crate::pieces::{PieceSpan, TRANSFER};
use crate::sources::OriginBytes;

/// Most files whose checks are kept for later handles.
const MAX_CHECKS: usize = 4096;

/// Reads are recorded in units of so many bytes, so that scattered ones take little memory.
const READ_UNIT: u64 = 64 << 10;

/// Longest wait for a node to say whether a file is verified. Without an answer it is hashed.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// Longest wait for a node to act on a result.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// The checks of one client. Handles share them, because downloads read a file in many ranges.
#[derive(Debug)]
pub(crate) struct HashChecks(Mutex<LruCache<FileId, Arc<HashCheck>>>);

/// The check of one file.
#[derive(Debug)]
pub(super) struct HashCheck {
    outcome: OnceLock<Outcome>,
    progress: Mutex<Progress>,
    /// Locked by the read that works on the check.
    hasher: tokio::sync::Mutex<ContentHasher>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Intact,
    Wrong,
}

#[derive(Debug, Default)]
struct Progress {
    /// True once the owners have said that the file is not verified.
    has_asked: bool,
    /// The bytes that readers have asked for.
    read: RangeSet<u64>,
    /// End of the bytes that need no more work. It reaches the file's end only with an outcome.
    done: u64,
}

impl HashChecks {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(LruCache::new(MAX_CHECKS)))
    }

    /// Returns the check for a new handle of `file`; `None` if it needs none.
    pub(super) fn join(&self, data: &DataService, file: &OpenFile) -> Option<Arc<HashCheck>> {
        // A file of one piece comes in one request, which its store verifies.
        if file.size <= data.layout.piece_len() {
            return None;
        }
        let hasher = ContentHasher::of(&file.version, file.size)?;
        let is_on_disk =
            || (data.disk.as_ref()).is_some_and(|disk| disk.backing(file.id).is_some());
        let mut checks = self.0.lock();
        if let Some(check) = checks.get(&file.id) {
            match check.outcome.get() {
                None => return Some(Arc::clone(check)),
                Some(Outcome::Intact) if is_on_disk() => return None,
                // The file may be fetched from its store again.
                Some(_) => {}
            }
        }
        let check = Arc::new(HashCheck {
            outcome: OnceLock::new(),
            progress: Mutex::default(),
            hasher: hasher.into(),
        });
        checks.insert(file.id, Arc::clone(&check));
        Some(check)
    }
}

impl Progress {
    /// Returns the end of the bytes that were read without a gap from the file's start.
    fn read_without_gap(&self) -> u64 {
        self.read.get(&0).map_or(0, |range| range.end)
    }
}

impl FileHandle {
    /// Compares the whole file with the hash that its version names, unless its owners know that it
    /// is intact. Does nothing for other versions.
    ///
    /// # Errors
    /// [`ClientError::WrongHash`], and the errors of [`read`](Self::read).
    pub fn verify(&self) -> BoxFuture<'_, Result<(), ClientError>> {
        Box::pin(self.check_read(0..self.file.size, &[]))
    }

    /// Reports whether a check has to see the reads of this handle, so that none may bypass it.
    pub fn is_being_verified(&self) -> bool {
        (self.check.as_ref()).is_some_and(|check| check.outcome.get() != Some(&Outcome::Intact))
    }

    /// Fails if the file was found wrong: its reader may have wrong bytes, and must not complete them.
    pub(super) fn refuse_if_wrong(&self) -> Result<(), ClientError> {
        match self.check.as_ref().and_then(|check| check.outcome.get()) {
            Some(Outcome::Wrong) => Err(ClientError::WrongHash {
                path: self.file.path.clone(),
            }),
            _ => Ok(()),
        }
    }

    /// Records a read of `range`. Returns the check if the read has to work on it before it returns.
    pub(super) fn due_check(&self, range: Range<u64>) -> Option<&HashCheck> {
        let check = self.check.as_deref().filter(|_| !range.is_empty())?;
        if let Some(outcome) = check.outcome.get() {
            return (*outcome == Outcome::Wrong).then_some(check);
        }
        let end = range.end.next_multiple_of(READ_UNIT).min(self.file.size);
        let mut progress = check.progress.lock();
        progress
            .read
            .insert(range.start / READ_UNIT * READ_UNIT..end);
        (!progress.has_asked || progress.done < progress.read_without_gap()).then_some(check)
    }

    /// Lets the check see `bytes`, which were read at `offset`.
    pub(super) async fn check_bytes(&self, offset: u64, bytes: &[u8]) -> Result<(), ClientError> {
        if self.check.is_none() {
            return Ok(());
        }
        // Boxed, so that the future of an ordinary read stays small.
        Box::pin(self.check_read(offset..offset + bytes.len() as u64, bytes)).await
    }

    /// Lets the check see a read of `range`, whose bytes begin with `at_hand`.
    ///
    /// # Cancel safety
    /// Safe. The next read goes on with the work.
    pub(super) async fn check_read(
        &self,
        range: Range<u64>,
        at_hand: &[u8],
    ) -> Result<(), ClientError> {
        let Some(check) = self.due_check(range.clone()) else {
            return Ok(());
        };
        let mut hasher = check.hasher.lock().await;
        if check.outcome.get().is_none() {
            let work = self.advance_check(check, &mut hasher, range.start, at_hand);
            if let Some(outcome) = work.await? {
                check.outcome.get_or_init(|| outcome);
            }
        }
        self.refuse_if_wrong()
    }

    /// Hashes as far as the file was read without a gap. Returns the outcome once there is one.
    async fn advance_check(
        &self,
        check: &HashCheck,
        hasher: &mut ContentHasher,
        offset: u64,
        at_hand: &[u8],
    ) -> Result<Option<Outcome>, ClientError> {
        if !check.progress.lock().has_asked && self.is_verified_by_owners().await {
            return Ok(Some(Outcome::Intact));
        }
        let end = {
            let mut progress = check.progress.lock();
            progress.has_asked = true;
            progress.read_without_gap()
        };
        let known = hasher.position().checked_sub(offset);
        let next = known.and_then(|known| at_hand.get(known as usize..));
        for (index, bytes) in next
            .unwrap_or_default()
            .chunks(TRANSFER as usize)
            .enumerate()
        {
            if index > 0 {
                tokio::task::yield_now().await;
            }
            hasher.update(bytes);
        }
        // Reads that came out of order have left their bytes only in the caches.
        let (from, file) = (hasher.position(), &self.file);
        let len = end.saturating_sub(from);
        let spans = self.service.data.layout.plan(file.id, file.size, from, len);
        let fetches = stream::iter(spans).map(|span| self.read_again(span));
        let mut pieces = fetches.buffered(PARALLEL_PIECES).boxed();
        while let Some(Some(bytes)) = pieces.try_next().await? {
            hasher.update(&bytes);
            tokio::task::yield_now().await;
        }
        let Some(is_intact) = hasher.is_intact() else {
            check.progress.lock().done = hasher.position();
            return Ok(None);
        };
        self.report(is_intact).await;
        Ok(Some(match is_intact {
            true => Outcome::Intact,
            false => Outcome::Wrong,
        }))
    }

    /// Returns `span` without counting it as read. Returns `None` if that would take a second
    /// download: the check then waits for a read that has these bytes.
    async fn read_again(&self, span: PieceSpan) -> Result<Option<Bytes>, ClientError> {
        let (data, mut uncounted) = (&self.service.data, OriginBytes::default());
        if let Some(piece) = self.in_memory(span) {
            return Ok(Some(piece.hand_out(&mut uncounted)));
        }
        if data.reads_directly() && data.disk.is_none() {
            return Ok(None);
        }
        let mode = FetchMode {
            isolated: false,
            holder: None,
        };
        let deadline = Instant::now() + self.service.cluster.config.deadline;
        let piece = data.read_part(&self.file, part(span), mode, deadline);
        Ok(Some(piece.await?.hand_out(&mut uncounted)))
    }

    /// Returns the nodes that readers ask for the file's blocks.
    fn owners(&self) -> Vec<PeerAddr> {
        let count = self.service.data.layout.block_size().count(self.file.size);
        let blocks = (0..count).map(|index| BlockId::new(self.file.id, index));
        let owners = blocks.filter_map(|block| self.service.cluster.first_owner(&block));
        let by_id: BTreeMap<_, _> = owners.map(|owner| (owner.id, owner)).collect();
        by_id.into_values().collect()
    }

    /// Reports whether the file was verified after its owners last fetched a block of it.
    async fn is_verified_by_owners(&self) -> bool {
        let Some(peers) = &self.service.cluster.peers else {
            return false;
        };
        let owners = self.owners();
        let call = || CacheCall::IsVerified(self.file.id);
        let calls = (owners.iter()).map(|node| peers.client.manage(node, call(), ASK_TIMEOUT));
        let answers = join_all(calls).await;
        !answers.is_empty() && answers.iter().all(|answer| matches!(answer, Ok(true)))
    }

    /// Has the owners remember an intact file. Drops a wrong one from all nodes that answer and from
    /// this client, whose whole memory tier is emptied.
    async fn report(&self, is_intact: bool) {
        let (cluster, data, file) = (&self.service.cluster, &self.service.data, &self.file);
        if let Some(peers) = &cluster.peers {
            let snapshot = cluster.snapshot();
            let all = snapshot.view().serving();
            let nodes = match is_intact {
                true => self.owners(),
                false => all.filter_map(|node| snapshot.peer(node.id)).collect(),
            };
            let call = || CacheCall::Verified {
                source: file.source(&file.version),
                file_size: file.size,
                is_intact,
            };
            let calls =
                (nodes.iter()).map(|to| peers.client.manage::<()>(to, call(), REPORT_TIMEOUT));
            let failure = join_all(calls).await.into_iter().find_map(Result::err);
            if let Some(error) = failure.filter(|_| !is_intact) {
                tracing::warn!(%error, path = file.path, "a node may keep a damaged file");
            }
        }
        if !is_intact {
            tracing::error!(path = file.path, "a file does not match its hash");
            data.memory.clear();
            if let Some(disk) = &data.disk {
                disk.drop_replaced(file.id);
            }
        }
    }
}
