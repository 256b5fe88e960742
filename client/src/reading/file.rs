//! An open file.

mod hash_check;
mod own_buffers;
mod read_ahead;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_names::{NameFate, Sighting};
use millpond_proto::{FileId, FileVersion, compiled_once};
use millpond_ufs::held::HeldVersion;
use millpond_ufs::inodes::VersionHold;
use parking_lot::Mutex;
use tokio::time::Instant;

use self::hash_check::HandleCheck;
pub(crate) use self::hash_check::HashChecks;
use self::read_ahead::{HandleReadAhead, ReadState};
use crate::attr::Attr;
use crate::data::budget::{MOST_JOINED, MemoryPermit};
use crate::data::disk::{Backing, DiskReader};
use crate::data::fetch::{FetchMode, OpenFile};
use crate::data::memory::PieceData;
use crate::data::memory::TierReservation;
use crate::error::ClientError;
use crate::pieces::{PieceRange, TRANSFER};
use crate::read_times::Hop;
use crate::reading::ReadService;
use crate::sources::{Origin, OriginBytes};

/// The origins of bytes that a cache node has.
const FROM_NODES: [Origin; 2] = [Origin::NodeMemory, Origin::NodeDisk];

/// Pieces that one read fetches at a time.
const PARALLEL_PIECES: usize = 8;

/// Longest read that is answered without waiting, in bytes.
// Copying more would occupy a thread that also serves other readers.
const LONGEST_TRY: u32 = 2 * TRANSFER as u32;

/// One version of one file, open for reading. Reads may run concurrently. All of them return bytes of the version that
/// was opened, or fail.
pub struct FileHandle {
    service: Arc<ReadService>,
    file: Arc<OpenFile>,
    attr: Arc<Attr>,
    /// Removals and renames of its path after this time concern its file.
    pub(super) opened_at: Mutex<std::time::Instant>,
    ahead: Mutex<HandleReadAhead>,
    /// End of the last [`read_into`](Self::read_into) that had to fetch bytes; `u64::MAX` before the first.
    fetched_to: AtomicU64,
    /// The comparison with the hash that the version names, if it needs one.
    check: Option<HandleCheck>,
    /// Keeps this version in the local disk tier although a newer one is known.
    _reader: Option<DiskReader>,
    /// Keeps this version in its volume.
    _hold: Option<VersionHold>,
}

impl FileHandle {
    /// Opens a handle on `file`, and registers it with the disk tier.
    pub(crate) fn new(service: Arc<ReadService>, file: OpenFile, attr: Arc<Attr>) -> Self {
        let file = Arc::new(file);
        let reader = service
            .data
            .disk
            .as_ref()
            .map(|disk| disk.join(&service.data, &file));
        let hold = |(number, generation)| Some(file.ufs.inodes()?.hold(number, generation));
        let hold = file.version.inode().and_then(hold);
        Self {
            ahead: Mutex::new(HandleReadAhead::new(&service, &file)),
            check: service.hash_checks.open(&service.data, &file),
            service,
            file,
            attr,
            opened_at: Mutex::new(millpond_net::clock::now()),
            fetched_to: AtomicU64::new(u64::MAX),
            _reader: reader,
            _hold: hold,
        }
    }

    /// Reports whether a client of the cluster has removed, renamed or replaced the file since it was
    /// opened. The version `present`, which was just found at its `path`, is then of another file.
    pub async fn was_unlinked(&self, path: &str, present: FileId) -> bool {
        let metadata = &self.service.metadata;
        let is_same_version = present == self.file_id();
        let mut seen = Sighting::at(*self.opened_at.lock(), Some(self.file_id()));
        let own = match self.file.path == path {
            true => metadata.own_fate(path, seen),
            // This client has moved the file itself to where another one has lost its name.
            false => NameFate::Kept,
        };
        let others = match is_same_version {
            true => metadata.fate(path, &mut seen).await,
            false => metadata.settled_fate(path, &mut seen).await,
        };
        match own.max(others) {
            NameFate::Kept => {
                *self.opened_at.lock() = seen.asked;
                false
            }
            NameFate::Changing | NameFate::Unsure => !is_same_version,
            _ => true,
        }
    }

    /// Returns the attributes as of `open`.
    pub fn attr(&self) -> &Attr {
        &self.attr
    }

    /// Announces that the caller will read `range` in order. Read-ahead then begins with the first read, and ends with the
    /// range.
    pub fn will_read(&self, range: Range<u64>) {
        self.ahead.lock().announce(&self.service, range);
    }

    /// Says that the caller keeps the `len` bytes that it has read at `offset`, as the kernel's page
    /// cache does. Pieces that a node has then leave the memory tier once they are
    /// read, so that the next ones reuse their buffers: new memory costs more than the copy.
    pub fn note_kept(&self, offset: u64, len: u32) {
        for span in self.plan(offset, len) {
            (self.service.data.memory).evict_if_read(&span.piece, &FROM_NODES);
        }
    }

    /// Does the same for a program that has asked for no cache, but only at the first read of the file.
    pub fn note_read_uncached(&self, offset: u64, len: u32) {
        for span in self.plan(offset, len) {
            (self.service.data.memory).evict_if_first_read(&span.piece, &FROM_NODES);
        }
    }

    /// Does the same for bytes that the caller has passed on, and may be asked for again. Only pieces
    /// that have just come from the store leave, and only once, so the memory tier keeps them from their second read on.
    pub fn note_passed_on(&self, offset: u64, len: u32) {
        let data = &self.service.data;
        for span in self.plan(offset, len).filter(|_| !data.reads_directly()) {
            data.memory.evict_if_first_read(&span.piece, &[Origin::Ufs]);
        }
    }

    /// Returns the identity of the content that this handle reads.
    pub fn file_id(&self) -> FileId {
        self.file.id
    }

    /// Keeps this version readable although it is replaced or removed, until the returned value is dropped. Returns `None`
    /// if its store cannot do that: only those on disks of this host can.
    ///
    /// # Errors
    /// `Stale` or `NotFound` if the version is gone already.
    #[compiled_once]
    pub async fn hold(&self) -> Result<Option<HeldVersion>, ClientError> {
        Ok((self.file.ufs)
            .hold(&self.file.below, &self.file.version)
            .await?)
    }

    /// Asks the cluster whether only attributes have changed since the file had the version `earlier`.
    pub fn has_content_of<'a>(&'a self, earlier: &'a FileVersion) -> BoxFuture<'a, bool> {
        Box::pin(self.service.data.has_content_of(&self.file, earlier))
    }

    /// Asks the cluster for the path below its mount that exactly this version has got by renames.
    pub(crate) async fn renamed_to(&self) -> Option<String> {
        let (found, _) = Box::pin(self.service.data.ask_whereabouts(&self.file)).await;
        Some(found?.0)
    }

    /// Returns the version that this handle reads, with everything needed to fetch it.
    pub(crate) const fn source(&self) -> &Arc<OpenFile> {
        &self.file
    }

    /// Returns this version as a file on the local disk that the kernel can read directly, if the disk tier has all of
    /// it, verified. Never waits.
    pub fn backing(&self) -> Option<Backing> {
        self.service.data.disk.as_ref()?.backing(self.file.id)
    }

    /// Returns up to `len` bytes at `offset` if all of them are in memory, the client's or the kernel's. The answer is
    /// cut at the end of the file, and empty beyond it. Never waits; may be called on any thread.
    ///
    /// Bytes of one piece (an aligned MiB) are shared, not copied.
    pub fn try_read(&self, offset: u64, len: u32) -> Option<Bytes> {
        // A hit is answered by the thread that took the request from the kernel. Any other read becomes a task, so that
        // it never delays that thread.
        if len == 0 || offset >= self.file.size {
            return Some(Bytes::new());
        }
        if len > LONGEST_TRY || self.due_check(self.range(offset, len)).is_some() {
            return None;
        }
        let mut counted = OriginBytes::default();
        let data = match self.read_memory(offset, len, &mut counted) {
            Some(data) => data,
            None => {
                let disk = self.service.data.disk.as_ref()?;
                let data = disk.try_read(self.file.id, &self.range(offset, len))?;
                counted.add(Origin::Disk, data.len() as u64);
                data
            }
        };
        self.count_read(offset, counted);
        self.service.note_read(&self.file, offset);
        self.read_ahead(offset, len, ReadState::Answered);
        Some(data)
    }

    /// Returns `len` bytes at `offset` if all of them are in the memory tier.
    fn read_memory(&self, offset: u64, len: u32, counted: &mut OriginBytes) -> Option<Bytes> {
        let mut spans = self.plan(offset, len);
        let first = self.in_memory(&spans.next()?)?;
        Some(match spans.next() {
            None => first.hand_out(counted),
            Some(second) => {
                let mut parts = vec![first];
                for span in std::iter::once(second).chain(spans) {
                    parts.push(self.in_memory(&span)?);
                }
                let mut whole = BytesMut::with_capacity(len as usize);
                for part in parts {
                    part.copy_out(&mut whole, counted);
                }
                whole.freeze()
            }
        })
    }

    /// Returns up to `len` bytes at `offset`, contiguous. The answer is short only at the end of the file.
    ///
    /// # Errors
    /// `Stale` if the object changed and the bytes are no longer to be had in the version that was opened; an error of
    /// the store if no source has them; `Timeout`; `Unavailable` after shutdown; [`ClientError::WrongHash`] from the read
    /// that completes a wrong file, and from all later ones until the store has the right bytes.
    ///
    /// # Cancel safety
    /// Safe; what is in flight still reaches the local memory tier.
    #[compiled_once]
    pub async fn read(&self, offset: u64, len: u32) -> Result<Bytes, ClientError> {
        if len == 0 || offset >= self.file.size {
            return Ok(Bytes::new());
        }
        self.refuse_if_wrong()?;
        self.service.note_read(&self.file, offset);
        let mode = self.read_ahead(offset, len, ReadState::Urgent);
        let data = self.read_in_mode(offset, len, mode).await?;
        self.check_bytes(offset, &data).await?;
        Ok(data)
    }

    /// Does the same as [`read`](Self::read), but may return only the first bytes while a node still gets the others from
    /// the store. They are fetched all the same.
    ///
    /// # Errors
    /// The errors of [`read`](Self::read).
    #[compiled_once]
    pub async fn read_some(&self, offset: u64, len: u32) -> Result<Bytes, ClientError> {
        let Some(first) = self.plan(offset, len).next() else {
            return Ok(Bytes::new());
        };
        self.refuse_if_wrong()?;
        self.service.note_read(&self.file, offset);
        let mode = self.read_ahead(offset, len, ReadState::Urgent);
        let beginning = self.service.data.beginning(&self.file, first, mode);
        let data = tokio::select! {
            biased;
            all = self.read_in_mode(offset, len, mode) => all?,
            Some(beginning) = beginning => beginning,
        };
        self.check_bytes(offset, &data).await?;
        Ok(data)
    }

    /// Returns the bytes of a read that is not empty, and was recorded in its stream.
    async fn read_in_mode(
        &self,
        offset: u64,
        len: u32,
        mode: FetchMode,
    ) -> Result<Bytes, ClientError> {
        let started = Instant::now();
        let mut counted = OriginBytes::default();
        let read = self
            .read_until(offset, len, mode, started, &mut counted)
            .await;
        if read.is_ok() {
            self.count_read(offset, counted);
        }
        self.file.account.count_wait(started.elapsed(), counted);
        read.inspect_err(|error| self.service.cluster.accounts.count_failed_read(error))
    }

    /// Returns the bytes of a read that `started` then, or fails at the client's deadline.
    async fn read_until(
        &self,
        offset: u64,
        len: u32,
        mode: FetchMode,
        started: Instant,
        counted: &mut OriginBytes,
    ) -> Result<Bytes, ClientError> {
        let deadline = started + self.service.cluster.config.deadline;
        let mut spans = self.plan(offset, len);
        let first = spans.next();
        if let Some(span) = &first
            && !self.service.data.memory.holds_any(&span.piece.id)
            && let Some(data) = self.read_disk(offset, len).await
        {
            self.service
                .cluster
                .hops
                .add(Hop::ClientDisk, started.elapsed());
            counted.add(Origin::Disk, data.len() as u64);
            return Ok(data);
        }
        let second = spans.next();
        let data = match (first, second) {
            (None, _) => Bytes::new(),
            (Some(part), None) => {
                let parts = self
                    .service
                    .data
                    .read_part(&self.file, part, mode, deadline)
                    .await?;
                parts.hand_out(counted)
            }
            (Some(first), Some(second)) => {
                let total = u64::from(len).min(self.file.size - offset) as usize;
                let spans = [first, second].into_iter().chain(spans);
                let _memory = self.memory_for_joining(total as u64).await;
                let mut whole = BytesMut::zeroed(total);
                Box::pin(self.gather(spans, &mut whole, mode, deadline, counted)).await?;
                whole.freeze()
            }
        };
        Ok(data)
    }

    /// Waits for memory for a result of `len` bytes that is copied together. Any number of readers may
    /// be waiting for their last piece.
    async fn memory_for_joining(&self, len: u64) -> Option<(MemoryPermit, TierReservation)> {
        if len > MOST_JOINED {
            return None;
        }
        let data = &self.service.data;
        let permit = data.budget.joining.wait(len as u32).await;
        Some((permit, data.memory.lend(len)))
    }

    /// Copies the bytes of `spans` into `out`. They are fetched a few spans at a time, so that a read may be larger than
    /// the client's memory limit.
    async fn gather(
        &self,
        spans: impl Iterator<Item = PieceRange> + Send,
        mut out: &mut [u8],
        mode: FetchMode,
        deadline: Instant,
        counted: &mut OriginBytes,
    ) -> Result<(), ClientError> {
        let fetch = |span: PieceRange| {
            let (service, file) = (Arc::clone(&self.service), Arc::clone(&self.file));
            let place;
            (place, out) = std::mem::take(&mut out).split_at_mut(span.len() as usize);
            async move {
                let read = service.data.read_part(&file, span, mode, deadline);
                read.await.map(|part| (part, place))
            }
        };
        let fetched: Vec<_> = spans.map(fetch).collect();
        // A part that waited for those before it would keep its whole piece from being freed.
        let mut parts = stream::iter(fetched).buffer_unordered(PARALLEL_PIECES);
        while let Some((part, mut place)) = parts.try_next().await? {
            part.copy_out(&mut place, counted);
        }
        Ok(())
    }

    /// Returns `len` bytes at `offset` if the local disk tier has all of them.
    async fn read_disk(&self, offset: u64, len: u32) -> Option<Bytes> {
        // They do not enter the memory tier, since they are in the kernel's page cache now.
        let disk = self.service.data.disk.as_ref()?;
        disk.read(self.file.id, self.range(offset, len)).await
    }

    /// Returns the byte range of a read, cut at the end of the file.
    fn range(&self, offset: u64, len: u32) -> Range<u64> {
        offset..(offset + u64::from(len)).min(self.file.size)
    }

    /// Returns the span if all of it is in the memory tier.
    fn in_memory(&self, span: &PieceRange) -> Option<PieceData> {
        (self.service.data.memory).read(&span.piece.id, span.range.clone())
    }

    /// Returns the spans of pieces that a read needs.
    fn plan(&self, offset: u64, len: u32) -> impl Iterator<Item = PieceRange> + Send + use<> {
        let OpenFile { id, size, .. } = *self.file;
        self.service
            .data
            .layout
            .plan(id, size, offset, u64::from(len))
    }

    /// Counts the bytes of a read at `offset`, and gives the pool back what it has paid for them.
    fn count_read(&self, offset: u64, counted: OriginBytes) {
        let block = self.service.data.layout.block_size().bytes();
        let blocks_begun = (offset + counted.total()).div_ceil(block) - offset.div_ceil(block);
        (self.service.cluster).count_read(&self.file.account, counted, blocks_begun);
        if counted.guessed > 0 {
            self.file.record.pool.earn(counted.guessed);
        }
    }
}

impl Drop for FileHandle {
    fn drop(&mut self) {
        self.ahead.get_mut().close(&self.service, &self.file);
    }
}

millpond_proto::debug_fields!(FileHandle as it {
    path: it.file.path,
    file: it.file.id,
    size: it.file.size,
});
