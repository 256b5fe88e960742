//! The bytes that a file had before a draft, or another client, changed them.
//!
//! A merge needs them when the store has lost their version. The caches have what was read through
//! them. Beyond that, a draft keeps a short base version whole. Of a long one it keeps what its
//! first write has replaced, and enough of its own earlier uploads to recognise them.

use std::ops::Range;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use millpond_proto::checksum::crc32c;
use millpond_proto::{ErrorKind, FileId};
use rangemap::RangeMap;

use crate::changing::write::staging::StagedBytes;
use crate::changing::write::staging::staged::StagedFile;
use crate::error::ClientError;
use crate::reading::file::FileHandle;

use super::appending::steps;
use super::{Draft, DraftState, usize_of};

/// Bytes at each end of a mapped write that another host's range may share: a page.
const EDGE: u64 = 4 << 10;

/// Bytes of a base version, as they were before the draft wrote over them.
#[derive(Debug)]
pub(super) struct Original {
    version: FileId,
    kept: RangeMap<u64, Kept>,
}

/// The form in which a range of old bytes is kept.
#[derive(Debug, Clone)]
enum Kept {
    /// The bytes from this offset on.
    Bytes(u64, Bytes),
    /// The checksum of exactly this range.
    Checksum(Range<u64>, u32),
    /// They are still in this staging file, whose draft no longer reads them.
    Staged(Weak<StagedFile>),
}

// A map joins neighbours that are equal.
impl PartialEq for Kept {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Bytes(at, a), Self::Bytes(other_at, b)) => at == other_at && a == b,
            (Self::Checksum(of, a), Self::Checksum(other_of, b)) => of == other_of && a == b,
            (Self::Staged(a), Self::Staged(b)) => a.ptr_eq(b),
            _ => false,
        }
    }
}

impl Eq for Kept {}

/// Bytes that count against the memory for short drafts.
struct CountedBytes {
    bytes: Vec<u8>,
    _memory: StagedBytes,
}

impl AsRef<[u8]> for CountedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// An earlier state of a file, as far as it is still kept or cached.
#[derive(Debug)]
pub(super) struct OldBytes {
    version: Option<Arc<FileHandle>>,
    /// The offset from which all bytes are zero.
    len: u64,
    kept: RangeMap<u64, Kept>,
}

impl OldBytes {
    /// Returns the base version of a draft.
    pub(super) fn of_base(state: &DraftState) -> Self {
        Self {
            version: state.base.clone(),
            len: state.content.base(),
            kept: state
                .original()
                .map(|it| it.kept.clone())
                .unwrap_or_default(),
        }
    }

    /// Returns the same for a draft that is about to get another base version.
    pub(super) fn of_left_base(state: &DraftState) -> Self {
        let mut old = Self::of_base(state);
        // The next write copies a short version over the staged bytes.
        if let Some(file) = state.staged.file().filter(|_| old.len > Draft::COPIED_UP) {
            for clean in state.content.clean_staged(&(0..old.len)) {
                for gap in Vec::from_iter(old.kept.gaps(&clean)) {
                    old.kept.insert(gap, Kept::Staged(Arc::downgrade(file)));
                }
            }
        }
        old
    }

    /// Returns a state of which only `bytes` at `offset` are known, if `draft` has memory for them.
    pub(super) fn of_bytes(draft: &Draft, offset: u64, bytes: &[u8]) -> Self {
        let range = offset..offset + bytes.len() as u64;
        let kept = draft.copy_to_keep(offset, bytes).map(|kept| (range, kept));
        Self {
            version: None,
            len: u64::MAX,
            kept: kept.into_iter().collect(),
        }
    }

    /// Divides `range` into short parts, each of which has one source.
    pub(super) fn steps(&self, range: Range<u64>) -> Vec<Range<u64>> {
        if range.is_empty() {
            return Vec::new();
        }
        let kept = self.kept.overlapping(&range);
        let mut borders = Vec::from_iter(kept.flat_map(|(kept, _)| [kept.start, kept.end]));
        borders.extend([0, self.len, u64::MAX]);
        borders.sort_unstable();
        (borders.windows(2))
            .flat_map(|part| steps(part[0].max(range.start)..part[1].min(range.end)))
            .collect()
    }

    /// Reports whether only the caches or the store can have the bytes of `step`.
    pub(super) fn needs_version(&self, step: &Range<u64>) -> bool {
        step.start < self.len && !self.kept.contains_key(&step.start)
    }

    /// Returns the bytes of one of the [`steps`](Self::steps); `None` if they are unknown. `later`
    /// are those of a later state, which may be the same.
    pub(super) async fn read(
        &self,
        draft: &Draft,
        step: &Range<u64>,
        later: &Bytes,
    ) -> Result<Option<Bytes>, ClientError> {
        let len = usize_of(step.end - step.start);
        match (self.kept.get(&step.start), &self.version) {
            _ if step.start >= self.len => Ok(Some(vec![0; len].into())),
            (Some(Kept::Bytes(offset, bytes)), _) => {
                let start = usize_of(step.start - offset);
                Ok(Some(bytes.slice(start..start + len)))
            }
            (Some(Kept::Checksum(range, sum)), _) if range == step && *sum == crc32c(later) => {
                Ok(Some(later.clone()))
            }
            (Some(Kept::Staged(file)), _) if let Some(file) = file.upgrade() => {
                let step = step.clone();
                let read = draft.blocking("read", move || file.read(step));
                Ok(Some(read.await?.into()))
            }
            (_, Some(version)) => match version.read(step.start, len as u32).await {
                Err(error) if matches!(error.kind(), ErrorKind::Stale | ErrorKind::NotFound) => {
                    Ok(None)
                }
                read => Ok(Some(read?).filter(|read| read.len() == len)),
            },
            (_, None) => Ok(None),
        }
    }
}

impl DraftState {
    fn original(&self) -> Option<&Original> {
        let version = self.base.as_ref()?.file_id();
        self.original.as_deref().filter(|it| it.version == version)
    }

    /// Adds `kept` to what is known of `range` of the base version.
    fn add_original(&mut self, range: Range<u64>, kept: Kept) {
        let Some(version) = self.base.as_ref().map(|base| base.file_id()) else {
            return;
        };
        self.original.take_if(|it| it.version != version);
        let original = self.original.get_or_insert_with(|| {
            let kept = RangeMap::new();
            Box::new(Original { version, kept })
        });
        original.kept.insert(range, kept);
    }
}

impl Draft {
    /// Reports whether a write to `range` is the first one over the base version, and may have to
    /// be merged.
    pub(super) fn lacks_original(&self, range: &Range<u64>) -> bool {
        let state = self.state();
        range.start < range.end.min(state.content.base())
            && !state.content.has_written()
            && state.original().is_none()
            && self.is_edited_in_place(&state)
    }

    /// Keeps bytes of the base version before `range` is written, if there is memory for them.
    pub(super) async fn keep_original(&self, range: &Range<u64>) -> Result<(), ClientError> {
        if !self.lacks_original(range) {
            return Ok(());
        }
        let range = match self.state().content.base() {
            size @ ..=Self::COPIED_UP => 0..size,
            size => range.start..range.end.min(range.start + Self::COPIED_UP).min(size),
        };
        let bytes = self.read_range(range.clone()).await?;
        if let Some(kept) = self.copy_to_keep(range.start, &bytes) {
            self.state().add_original(range, kept);
        }
        Ok(())
    }

    /// Keeps what an earlier upload has stored in `range`, before a mapping writes there again. No
    /// cache has that. Checksums stand for the bytes between the edges.
    pub(super) async fn keep_uploaded(&self, range: &Range<u64>) -> Result<(), ClientError> {
        let unkept: Vec<_> = {
            let state = self.state();
            let clean = state.content.clean_staged(range);
            match state.original() {
                Some(it) => (clean.flat_map(|part| Vec::from_iter(it.kept.gaps(&part)))).collect(),
                None => clean.collect(),
            }
        };
        for part in unkept {
            let inner_start = part.end.min(part.start + EDGE);
            let inner = inner_start..inner_start.max(part.end.saturating_sub(EDGE));
            let edges = [part.start..inner.start, inner.end..part.end].into_iter();
            let edges = edges
                .filter(|edge| !edge.is_empty())
                .map(|edge| (edge, true));
            for (step, is_edge) in Vec::from_iter(edges.chain(steps(inner).map(|it| (it, false)))) {
                let bytes = self.read_range(step.clone()).await?;
                let whole = is_edge
                    .then(|| self.copy_to_keep(step.start, &bytes))
                    .flatten();
                let kept = whole.unwrap_or_else(|| Kept::Checksum(step.clone(), crc32c(&bytes)));
                self.state().add_original(step, kept);
            }
        }
        Ok(())
    }

    /// Returns a copy of the `bytes` at `offset`, if there is memory for it.
    // A slice would hold on to a whole cached block.
    fn copy_to_keep(&self, offset: u64, bytes: &[u8]) -> Option<Kept> {
        let memory = StagedBytes::in_memory(&self.service.staging);
        memory.set(bytes.len() as u64).then(|| {
            let counted = CountedBytes {
                bytes: bytes.to_vec(),
                _memory: memory,
            };
            Kept::Bytes(offset, Bytes::from_owner(counted))
        })
    }
}
