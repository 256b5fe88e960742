//! A contiguous part of a piece in memory.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use bytes::{BufMut, Bytes, BytesMut};

use crate::sources::{Origin, OriginBytes};

/// The reason for which bytes are fetched.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FetchReason {
    /// A reader has asked for them.
    #[default]
    Read,
    /// A program has said that it will read them, or a plan has paid for them.
    Plan,
    /// They are a guess without a plan, which the pool pays for.
    Guess,
}

/// A contiguous part of a piece in memory, with its origin. Never empty.
///
/// Invariant: over its life, at most its length is counted under its origin. Further reads count as reads from memory.
pub(crate) struct Extent {
    start: u32,
    data: Bytes,
    origin: Origin,
    reason: FetchReason,
    /// Bytes that were not yet counted under `origin`.
    fresh: AtomicU32,
    live: Arc<AtomicU64>,
}

impl Extent {
    /// Returns the extent of `data`, which starts `start` bytes into its piece. `live` counts the bytes of all extents.
    pub(super) fn new(
        start: u32,
        data: Bytes,
        (origin, reason): (Origin, FetchReason),
        live: &Arc<AtomicU64>,
    ) -> Self {
        live.fetch_add(data.len() as u64, Ordering::Relaxed);
        Self {
            start,
            fresh: AtomicU32::new(u32::try_from(data.len()).unwrap_or(u32::MAX)),
            data,
            origin,
            reason,
            live: Arc::clone(live),
        }
    }

    /// Returns the range of the piece that it covers.
    pub(crate) fn range(&self) -> Range<u32> {
        self.start..self.start + self.len()
    }

    /// Returns the length in bytes.
    pub(super) fn len(&self) -> u32 {
        self.data.len() as u32
    }

    /// Returns all its bytes, without counting them as read.
    pub(super) fn buffer(&self) -> Bytes {
        self.data.clone()
    }

    /// Reports whether all its bytes were handed out, and have come from one of `origins`.
    pub(super) fn is_read_copy_of(&self, origins: &[Origin]) -> bool {
        origins.contains(&self.origin) && self.fresh.load(Ordering::Relaxed) == 0
    }

    /// Reports whether it covers all of `range`.
    pub(super) fn holds(&self, range: &Range<u32>) -> bool {
        self.start <= range.start && range.end <= self.start + self.len()
    }

    /// Returns the bytes `range` of the piece, and adds them to `counted` by origin. The extent must cover them all,
    /// and they share its memory.
    pub(crate) fn hand_out(&self, range: Range<u32>, counted: &mut OriginBytes) -> Bytes {
        self.count(range.end - range.start, counted);
        self.data.slice(self.within(range))
    }

    /// Copies the bytes `range` into `out`, and counts them like [`hand_out`](Self::hand_out).
    pub(crate) fn copy_out(
        &self,
        range: Range<u32>,
        out: &mut impl BufMut,
        counted: &mut OriginBytes,
    ) {
        self.count(range.end - range.start, counted);
        out.put_slice(&self.data[self.within(range)]);
    }

    /// Returns where `range` of the piece lies in the data.
    const fn within(&self, range: Range<u32>) -> Range<usize> {
        (range.start - self.start) as usize..(range.end - self.start) as usize
    }

    /// Adds `len` bytes that are handed out to `counted`: under their origin the first time, as read from memory later.
    fn count(&self, len: u32, counted: &mut OriginBytes) {
        let mut first = 0;
        // Most extents are read many times. After the first reads this costs no write to shared memory.
        if self.fresh.load(Ordering::Relaxed) > 0 {
            let take = |fresh: u32| Some(fresh.saturating_sub(len));
            let fresh = self
                .fresh
                .try_update(Ordering::Relaxed, Ordering::Relaxed, take)
                .unwrap_or_default();
            first = fresh.min(len);
        }
        counted.add(self.origin, u64::from(first));
        counted.add(Origin::Memory, u64::from(len - first));
        if self.reason != FetchReason::Read {
            counted.ahead += u64::from(first);
        }
        if self.reason == FetchReason::Guess {
            counted.guessed += u64::from(first);
        }
    }
}

impl Drop for Extent {
    fn drop(&mut self) {
        self.live
            .fetch_sub(self.data.len() as u64, Ordering::Relaxed);
    }
}

millpond_proto::debug_fields!(Extent as it { range: it.range(), origin });

/// Extents that together cover one range of a piece; nearly always a single one.
#[derive(Debug, Clone)]
pub(crate) struct PieceData {
    range: Range<u32>,
    first: Arc<Extent>,
    /// The following extents. Each continues where the one before ends.
    more: Vec<Arc<Extent>>,
}

impl PieceData {
    /// Picks those `extents`, in any order, that cover `range` of the piece; `None` if they leave a gap.
    pub(crate) fn pick(range: Range<u32>, extents: &[Arc<Extent>]) -> Option<Self> {
        // Extents may overlap. To take the one that reaches furthest leaves the fewest to join, and a single one is not
        // copied.
        let furthest = |at: u32| {
            let over = extents.iter().filter(|e| e.range().contains(&at));
            over.max_by_key(|e| e.range().end).map(Arc::clone)
        };
        let first = furthest(range.start)?;
        let mut at = first.range().end;
        let mut more = Vec::new();
        while at < range.end {
            let next = furthest(at)?;
            at = next.range().end;
            more.push(next);
        }
        Some(Self { range, first, more })
    }

    /// Returns the bytes, contiguous, and counts them as read. They are shared if they lie in one extent.
    pub(crate) fn hand_out(&self, counted: &mut OriginBytes) -> Bytes {
        if self.more.is_empty() {
            return self.first.hand_out(self.range.clone(), counted);
        }
        let mut whole = BytesMut::with_capacity((self.range.end - self.range.start) as usize);
        self.copy_out(&mut whole, counted);
        whole.freeze()
    }

    /// Copies the bytes into `out`, and counts them as read.
    pub(crate) fn copy_out(&self, out: &mut impl BufMut, counted: &mut OriginBytes) {
        for (extent, range) in self.spans() {
            extent.copy_out(range, out, counted);
        }
    }

    /// Returns the bytes, contiguous, without counting them as read.
    pub(crate) fn unread(&self) -> Bytes {
        if self.more.is_empty() {
            return self.first.data.slice(self.first.within(self.range.clone()));
        }
        let mut whole = BytesMut::with_capacity((self.range.end - self.range.start) as usize);
        for (extent, range) in self.spans() {
            whole.extend_from_slice(&extent.data[extent.within(range)]);
        }
        whole.freeze()
    }

    /// Returns each extent with the part of the range that is taken from it.
    fn spans(&self) -> impl Iterator<Item = (&Arc<Extent>, Range<u32>)> {
        let mut at = self.range.start;
        std::iter::once(&self.first)
            .chain(&self.more)
            .map(move |extent| {
                let end = extent.range().end.min(self.range.end);
                let range = at..end;
                at = end;
                (extent, range)
            })
    }
}

/// Returns the parts of `range` that none of `extents` covers, in order. The extents may come in any order.
pub(super) fn gaps(range: Range<u32>, extents: &[Arc<Extent>]) -> Vec<Range<u32>> {
    let mut gaps = Vec::new();
    let mut at = range.start;
    while at < range.end {
        let over = extents.iter().filter(|e| e.range().contains(&at));
        if let Some(end) = over.map(|e| e.range().end).max() {
            at = end;
            continue;
        }
        let later = extents.iter().map(|e| e.range().start).filter(|s| *s > at);
        let end = later.min().unwrap_or(range.end).min(range.end);
        gaps.push(at..end);
        at = end;
    }
    gaps
}
