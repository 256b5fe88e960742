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

use crate::changing::write::staging::staged::StagedFile;
use crate::changing::write::staging::{StagedBytes, Staging};
use crate::error::ClientError;
use crate::reading::file::FileHandle;

use super::content::io::ContentIo;
use super::content::{COPIED_UP, Content, steps, usize_of};

/// Bytes at each end of a mapped write that another host's range may share: a page.
const EDGE: u64 = 4 << 10;

/// Bytes of a base version, as they were before the draft wrote over them.
#[derive(Debug, Default)]
pub(super) struct Original {
    version: Option<FileId>,
    kept: RangeMap<u64, Kept>,
}

/// Ranges of a base version that were read for an [`Original`].
pub(super) struct OldRanges(Vec<(Range<u64>, Kept)>);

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
    /// Returns the base version of `content`.
    pub(super) fn of_base(content: &Content, original: &Original) -> Self {
        Self {
            version: content.base_file().cloned(),
            len: content.base(),
            kept: original.of(content).cloned().unwrap_or_default(),
        }
    }

    /// Returns the base version of a `content` that is about to get another one.
    pub(super) fn of_left_base(content: &Content, original: &Original) -> Self {
        let mut old = Self::of_base(content, original);
        // The next write copies a short version over the staged bytes.
        if let Some(file) = content.file().filter(|_| old.len > COPIED_UP) {
            for clean in content.clean_staged(&(0..old.len)) {
                for gap in Vec::from_iter(old.kept.gaps(&clean)) {
                    old.kept.insert(gap, Kept::Staged(Arc::downgrade(file)));
                }
            }
        }
        old
    }

    /// Returns a state of which only `bytes` at `offset` are known, if there is memory for them.
    pub(super) fn of_bytes(staging: &Arc<Staging>, offset: u64, bytes: &[u8]) -> Self {
        let range = offset..offset + bytes.len() as u64;
        let kept = copy_to_keep(staging, offset, bytes).map(|kept| (range, kept));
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
        io: ContentIo<'_>,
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
                let read = io.blocking("read", move || file.read(step));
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

impl Original {
    /// Returns the kept bytes, if they are those of the base version of `content`.
    fn of(&self, content: &Content) -> Option<&RangeMap<u64, Kept>> {
        (self.version.is_some() && self.version == content.base_id()).then_some(&self.kept)
    }

    /// Reports whether a write to `range` is the first one over the base version of `content`.
    pub(super) fn lacks(&self, content: &Content, range: &Range<u64>) -> bool {
        range.start < range.end.min(content.base())
            && !content.has_written()
            && self.of(content).is_none()
    }

    /// Returns the parts of `range` that an earlier upload has stored, and that are not kept.
    pub(super) fn unkept_uploads(&self, content: &Content, range: &Range<u64>) -> Vec<Range<u64>> {
        let clean = content.clean_staged(range);
        match self.of(content) {
            Some(kept) => (clean.flat_map(|part| Vec::from_iter(kept.gaps(&part)))).collect(),
            None => clean.collect(),
        }
    }

    /// Adds `ranges` to what is known of the base version `version`.
    pub(super) fn add(&mut self, version: Option<FileId>, ranges: OldRanges) {
        if version.is_none() || ranges.0.is_empty() {
            return;
        }
        if self.version != version {
            self.version = version;
            self.kept.clear();
        }
        self.kept.extend(ranges.0);
    }
}

impl OldRanges {
    /// Reads what the first write, to `range`, needs of the base version, if there is memory for it.
    pub(super) async fn before_first_write(
        io: ContentIo<'_>,
        range: &Range<u64>,
    ) -> Result<Self, ClientError> {
        let range = match io.content().base() {
            size @ ..=COPIED_UP => 0..size,
            size => range.start..range.end.min(range.start + COPIED_UP).min(size),
        };
        let bytes = io.read_range(range.clone()).await?;
        let kept = copy_to_keep(&io.service.staging, range.start, &bytes);
        Ok(Self(Vec::from_iter(kept.map(|kept| (range, kept)))))
    }

    /// Reads the `parts` that an earlier upload has stored, before a mapping writes there again. No
    /// cache has them. Checksums stand for the bytes between the edges.
    pub(super) async fn of_uploads(
        io: ContentIo<'_>,
        parts: Vec<Range<u64>>,
    ) -> Result<Self, ClientError> {
        let mut ranges = Vec::new();
        for part in parts {
            let inner_start = part.end.min(part.start + EDGE);
            let inner = inner_start..inner_start.max(part.end.saturating_sub(EDGE));
            let edges = [part.start..inner.start, inner.end..part.end].into_iter();
            let edges = edges
                .filter(|edge| !edge.is_empty())
                .map(|edge| (edge, true));
            for (step, is_edge) in Vec::from_iter(edges.chain(steps(inner).map(|it| (it, false)))) {
                let bytes = io.read_range(step.clone()).await?;
                let whole = is_edge
                    .then(|| copy_to_keep(&io.service.staging, step.start, &bytes))
                    .flatten();
                let kept = whole.unwrap_or_else(|| Kept::Checksum(step.clone(), crc32c(&bytes)));
                ranges.push((step, kept));
            }
        }
        Ok(Self(ranges))
    }
}

/// Returns a copy of the `bytes` at `offset`, if there is memory for it.
// A slice would hold on to a whole cached block.
fn copy_to_keep(staging: &Arc<Staging>, offset: u64, bytes: &[u8]) -> Option<Kept> {
    let memory = StagedBytes::in_memory(staging);
    memory.set(bytes.len() as u64).then(|| {
        let counted = CountedBytes {
            bytes: bytes.to_vec(),
            _memory: memory,
        };
        Kept::Bytes(offset, Bytes::from_owner(counted))
    })
}
