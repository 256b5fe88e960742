//! Verifies files whose versions name the hash of their content.
//!
//! A hash covers a whole file, and nodes see only blocks. So a client hashes the bytes that its
//! readers get, and the read that completes the file waits for the result. A wrong file is dropped
//! from all caches. The owners of an intact one remember that, which spares other clients the work.
//!
//! A file that was once found wrong is hashed as a whole before any read of it returns.

mod owners;

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use hashlink::LruCache;
use millpond_proto::FileId;
use millpond_ufs::ContentHasher;
use parking_lot::Mutex;
use rangemap::RangeSet;
use tokio::time::Instant;

use super::{FileHandle, PARALLEL_PIECES};
use crate::data::DataService;
use crate::data::fetch::{FetchMode, OpenFile};
use crate::error::ClientError;
use crate::pieces::{PieceRange, TRANSFER};
use crate::sources::OriginBytes;

/// Most files whose checks are kept for later handles.
const MAX_CHECKS: usize = 4096;

/// Reads are recorded in units of so many bytes, so that scattered ones take little memory.
const READ_UNIT: u64 = 64 << 10;

/// The checks of one client. Handles share them, because downloads read a file in many ranges.
#[derive(Debug)]
pub(crate) struct HashChecks(Mutex<LruCache<FileId, Arc<HashCheck>>>);

/// The part of a handle in a check.
#[derive(Debug)]
pub(super) struct HandleCheck {
    /// True if the disk tier had bytes of the file when it was opened.
    was_on_disk: bool,
    /// True once the owners were asked what they know. Other clients may have found the file
    /// wrong since the check began.
    has_asked: AtomicBool,
    /// Chosen by the first read.
    check: OnceLock<Arc<HashCheck>>,
}

/// The check of one pass over a file.
#[derive(Debug)]
pub(super) struct HashCheck {
    began: Instant,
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
    /// True once it is known that the owners cannot vouch for the bytes that readers get.
    needs_hash: bool,
    /// True if bytes were hashed that came from the caches again, and not from a reader.
    has_read_again: bool,
    /// True if no read returns before the whole file is hashed.
    withholds: bool,
    /// The bytes that readers have asked for.
    read: RangeSet<u64>,
    /// End of the bytes that need no more work. It reaches the file's end only with an outcome.
    done: u64,
}

impl HashChecks {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(LruCache::new(MAX_CHECKS)))
    }

    /// Returns the part of a new handle of `file`; `None` if it needs no check.
    pub(super) fn open(&self, data: &DataService, file: &OpenFile) -> Option<HandleCheck> {
        // A file of one piece comes in one request, which its store verifies.
        if file.size <= data.layout.piece_len() {
            return None;
        }
        ContentHasher::of(&file.version, file.size)?;
        let disk = data.disk.as_ref().filter(|disk| disk.knows(file.id));
        let is_intact = |check: &Arc<HashCheck>| check.outcome.get() == Some(&Outcome::Intact);
        let is_complete = disk.is_some_and(|disk| disk.backing(file.id).is_some());
        if is_complete && self.0.lock().get(&file.id).is_some_and(is_intact) {
            return None;
        }
        Some(HandleCheck {
            was_on_disk: disk.is_some(),
            has_asked: AtomicBool::new(false),
            check: OnceLock::new(),
        })
    }

    /// Returns the check for a handle whose first read is at `offset`.
    fn join(&self, file: &OpenFile, offset: u64, was_on_disk: bool) -> Option<Arc<HashCheck>> {
        let mut checks = self.0.lock();
        let is_wrong = |last: &Arc<HashCheck>| {
            last.outcome.get().map_or_else(
                || last.progress.lock().withholds,
                |it| *it == Outcome::Wrong,
            )
        };
        let withholds = checks.get(&file.id).is_some_and(is_wrong);
        // The owners know nothing about unverified bytes that this client has kept.
        let needs_hash = match checks.get(&file.id) {
            None => was_on_disk,
            Some(last) if last.outcome.get().is_some() => false,
            // A reader who begins anew may get other bytes than those that were hashed.
            Some(last) if offset == 0 && last.progress.lock().done > 0 => true,
            Some(last) => return Some(Arc::clone(last)),
        };
        let check = Arc::new(HashCheck {
            began: Instant::now(),
            outcome: OnceLock::new(),
            progress: Mutex::new(Progress {
                needs_hash,
                withholds,
                ..Progress::default()
            }),
            hasher: ContentHasher::of(&file.version, file.size)?.into(),
        });
        checks.insert(file.id, Arc::clone(&check));
        Some(check)
    }
}

impl HandleCheck {
    fn outcome(&self) -> Option<Outcome> {
        self.check.get()?.outcome.get().copied()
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
        (self.check.as_ref()).is_some_and(|check| check.outcome() != Some(Outcome::Intact))
    }

    /// Fails if the file was found wrong: its reader may have wrong bytes, and must not complete them.
    pub(super) fn refuse_if_wrong(&self) -> Result<(), ClientError> {
        match self.check.as_ref().and_then(HandleCheck::outcome) {
            Some(Outcome::Wrong) => Err(ClientError::WrongHash {
                path: self.file.path.clone(),
            }),
            _ => Ok(()),
        }
    }

    /// Records a read of `range`. Returns the check if the read has to work on it before it returns.
    pub(super) fn due_check(&self, range: Range<u64>) -> Option<&HashCheck> {
        let own = self.check.as_ref().filter(|_| !range.is_empty())?;
        let check = match own.check.get() {
            Some(check) => check,
            None => {
                let joined =
                    (self.service.hash_checks).join(&self.file, range.start, own.was_on_disk)?;
                own.check.get_or_init(|| joined)
            }
        };
        if let Some(outcome) = check.outcome.get() {
            return (*outcome == Outcome::Wrong).then_some(check);
        }
        let end = range.end.next_multiple_of(READ_UNIT).min(self.file.size);
        let mut progress = check.progress.lock();
        progress
            .read
            .insert(range.start / READ_UNIT * READ_UNIT..end);
        let has_work = progress.withholds || progress.done < progress.read_without_gap();
        (has_work || !own.has_asked.load(Relaxed)).then_some(check)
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
        if let Some(own) = self
            .check
            .as_ref()
            .filter(|own| !own.has_asked.load(Relaxed))
        {
            let known = self.ask_owners().await;
            let mut progress = check.progress.lock();
            if known.is_intact && !progress.needs_hash {
                return Ok(Some(Outcome::Intact));
            }
            progress.needs_hash = true;
            progress.withholds |= known.wrong_ago.is_some();
            own.has_asked.store(true, Relaxed);
        }
        let (end, withholds) = match &*check.progress.lock() {
            progress if progress.withholds => (self.file.size, true),
            progress => (progress.read_without_gap(), false),
        };
        let known = hasher.position().checked_sub(offset);
        let next = known.and_then(|known| at_hand.get(known as usize..));
        let chunks = next.unwrap_or_default().chunks(TRANSFER as usize);
        for (index, bytes) in chunks.enumerate() {
            if index > 0 {
                tokio::task::yield_now().await;
            }
            hasher.update(bytes);
        }
        // Reads that came out of order have left their bytes only in the caches.
        let (from, file) = (hasher.position(), &self.file);
        let len = end.saturating_sub(from);
        let spans = self.service.data.layout.plan(file.id, file.size, from, len);
        let fetches = stream::iter(spans).map(|span| self.read_again(span, withholds));
        let mut pieces = fetches.buffered(PARALLEL_PIECES).boxed();
        while let Some(Some(bytes)) = pieces.try_next().await? {
            hasher.update(&bytes);
            check.progress.lock().has_read_again = true;
            tokio::task::yield_now().await;
        }
        let Some(is_intact) = hasher.is_intact() else {
            check.progress.lock().done = hasher.position();
            return Ok(None);
        };
        self.tell_nodes(is_intact).await;
        if is_intact && !self.may_have_given_wrong_bytes(check).await {
            return Ok(Some(Outcome::Intact));
        }
        tracing::error!(path = file.path, "a file does not match its hash");
        self.drop_own_copies();
        Ok(Some(Outcome::Wrong))
    }

    /// Drops the file from every place where this client reads without asking a node.
    fn drop_own_copies(&self) {
        // Only the disk tier can drop a single file.
        if let Some(disk) = &self.service.data.disk {
            disk.drop_replaced(self.file.id);
        }
        if let Some(peers) = &self.service.cluster.peers {
            peers.client.close_block_files();
        }
        self.service.data.memory.clear();
    }

    /// Reports whether another client has dropped a wrong copy, which readers may have got in place
    /// of the bytes that were hashed.
    async fn may_have_given_wrong_bytes(&self, check: &HashCheck) -> bool {
        if !check.progress.lock().has_read_again {
            return false;
        }
        let wrong_ago = self.ask_owners().await.wrong_ago;
        wrong_ago.is_some_and(|ago| ago < check.began.elapsed())
    }

    /// Returns `span` without counting it as read. Returns `None` if that would take a second
    /// download, unless it `is_needed` now: the check then waits for a read that has these bytes.
    async fn read_again(
        &self,
        span: PieceRange,
        is_needed: bool,
    ) -> Result<Option<Bytes>, ClientError> {
        let (data, mut uncounted) = (&self.service.data, OriginBytes::default());
        if let Some(piece) = self.in_memory(&span) {
            return Ok(Some(piece.hand_out(&mut uncounted)));
        }
        if !is_needed && data.reads_directly() && data.disk.is_none() {
            return Ok(None);
        }
        let mode = FetchMode {
            isolated: true,
            ..FetchMode::default()
        };
        let deadline = Instant::now() + self.service.cluster.config.deadline;
        let piece = data.read_part(&self.file, span, mode, deadline);
        Ok(Some(piece.await?.hand_out(&mut uncounted)))
    }
}
