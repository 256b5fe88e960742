//! The cached pieces, and the order in which they are evicted. Pure.
//!
//! There are two queues. **Held** entries were fetched for a stream that has not read them yet, and are evicted only
//! when nothing else is left. All others are **kept**. In both queues the least recently used entry is evicted first.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use hashlink::LinkedHashMap;

use super::extent::{Extent, PieceData, gaps};
use crate::pieces::{PieceId, TRANSFER};

/// Identifies a stream of reads, for which data is held.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct StreamId(pub(crate) u64);

impl StreamId {
    /// Returns an id that no other stream has.
    pub(crate) fn next() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

impl Default for StreamId {
    /// Returns a new id.
    fn default() -> Self {
        Self::next()
    }
}

/// The cached extents, by piece.
#[derive(Debug, Default)]
pub(super) struct PieceCache {
    capacity: u64,
    kept: UseOrder,
    held: UseOrder,
    /// Bytes reserved for data to come.
    pub(super) reserved: u64,
    /// The streams for which entries may be held, and when each was last read.
    holders: HashMap<StreamId, Instant>,
    /// The holders that load a model.
    loads: HashSet<StreamId>,
    /// False if a holder may have come to hold more than its share.
    is_trimmed: bool,
    /// Time of the last search for idle streams.
    swept: Option<Instant>,
}

/// A piece in the cache.
#[derive(Debug, Default)]
struct CachedPiece {
    /// Its extents. None of them contains another.
    extents: Vec<Arc<Extent>>,
    weight: u64,
    /// Set if and only if the entry is in the queue of held ones.
    holder: Option<StreamId>,
    /// True until the read for which the latest extent was fetched.
    is_awaited: bool,
}

/// A queue of entries, the least recently used first.
#[derive(Debug, Default)]
struct UseOrder {
    entries: LinkedHashMap<PieceId, CachedPiece>,
    bytes: u64,
}

impl UseOrder {
    fn push(&mut self, id: PieceId, entry: CachedPiece) {
        self.bytes += entry.weight;
        self.entries.insert(id, entry);
    }

    fn remove(&mut self, id: &PieceId) -> Option<CachedPiece> {
        let entry = self.entries.remove(id)?;
        self.bytes -= entry.weight;
        Some(entry)
    }
}

/// Bytes that an entry takes besides its data: a table slot, links, and the reference counts of one extent.
const ENTRY_OVERHEAD: u64 = 256;

/// Bytes that each further extent takes besides its data.
const EXTENT_OVERHEAD: u64 = 128;

/// Most extents of one piece. If there are more, the oldest is evicted.
const MOST_EXTENTS: usize = 64;

/// Bytes that a stream holds besides its window: the pieces that are being read.
const BEING_READ: u64 = 2 * TRANSFER;

/// Time without a read after which a stream's data is no longer held.
// A program may keep a file open without reading on. Its data must not take the memory of active streams.
const IDLE: Duration = Duration::from_secs(5);

/// Shortest time between two searches for idle streams.
const SWEEP: Duration = Duration::from_millis(500);

impl PieceCache {
    /// Returns an empty cache.
    pub(super) fn new(capacity: u64) -> Self {
        Self {
            capacity,
            is_trimmed: true,
            ..Self::default()
        }
    }

    /// Returns the bytes of all entries.
    pub(super) const fn bytes(&self) -> u64 {
        self.kept.bytes + self.held.bytes
    }

    /// Returns the bytes of the entries that are held.
    pub(super) const fn held_bytes(&self) -> u64 {
        self.held.bytes
    }

    /// Returns the extents that cover `range`, and marks the piece as used.
    pub(super) fn read(&mut self, id: &PieceId, range: Range<u32>) -> Option<PieceData> {
        let entry = (self.kept.entries.get_mut(id)).or_else(|| self.held.entries.get_mut(id))?;
        let parts = PieceData::pick(range.clone(), &entry.extents)?;
        entry.is_awaited = false;
        let last = entry.extents.iter().map(|e| e.range().end).max();
        let through = last.is_some_and(|end| range.end >= end);
        let holder = entry.holder.filter(|_| !through);
        self.touch(id, holder);
        Some(parts)
    }

    /// Returns all extents of the piece, without marking it as used.
    pub(super) fn extents(&self, id: &PieceId) -> &[Arc<Extent>] {
        self.entry(id).map_or(&[], |entry| &entry.extents)
    }

    /// Returns the parts of `range` that are not cached.
    pub(super) fn gaps(&self, id: &PieceId, range: Range<u32>) -> Vec<Range<u32>> {
        gaps(range, self.extents(id))
    }

    /// Adds `extent`, held for `holder` if there is one. Returns what was evicted, so that the caller can drop it
    /// without the lock.
    pub(super) fn insert(
        &mut self,
        id: PieceId,
        extent: Arc<Extent>,
        holder: Option<StreamId>,
    ) -> Vec<Arc<Extent>> {
        let mut entry = self.remove(&id).unwrap_or_default();
        let mut gone = Vec::new();
        let range = extent.range();
        entry.is_awaited = true;
        if !entry.extents.iter().any(|e| e.holds(&range)) {
            let (inside, rest) = std::mem::take(&mut entry.extents)
                .into_iter()
                .partition(|e| extent.holds(&e.range()));
            (gone, entry.extents) = (inside, rest);
            entry.extents.push(extent);
            if entry.extents.len() > MOST_EXTENTS {
                gone.push(entry.extents.remove(0));
            }
        }
        let bytes: u64 = entry.extents.iter().map(|e| u64::from(e.len())).sum();
        entry.weight = ENTRY_OVERHEAD + EXTENT_OVERHEAD * entry.extents.len() as u64 + bytes;
        let known = holder.filter(|holder| self.holders.contains_key(holder));
        entry.holder = known.or(entry.holder);
        self.is_trimmed &= known.is_none();
        match entry.holder {
            Some(_) => self.held.push(id, entry),
            None => self.kept.push(id, entry),
        }
        self.make_room(0, &mut gone);
        gone
    }

    /// Changes the capacity to `bytes`, and moves what is evicted to `gone`.
    pub(super) fn set_capacity(&mut self, bytes: u64, gone: &mut Vec<Arc<Extent>>) {
        self.capacity = bytes;
        self.make_room(0, gone);
    }

    /// Evicts entries until `bytes` more fit, and moves them to `gone`.
    pub(super) fn make_room(&mut self, bytes: u64, gone: &mut Vec<Arc<Extent>>) {
        while self.bytes() + self.reserved + bytes > self.capacity {
            let oldest = (self.kept.entries.front()).or_else(|| self.held.entries.front());
            let Some((&id, _)) = oldest else { return };
            gone.extend(self.remove(&id).into_iter().flat_map(|entry| entry.extents));
        }
    }

    /// Registers a read of the stream `holder`. Returns its share of the memory in bytes.
    pub(super) fn join(&mut self, holder: StreamId, now: Instant) -> u64 {
        self.is_trimmed &= self.holders.insert(holder, now).is_some();
        let due = self.swept.is_none_or(|swept| now >= swept + SWEEP);
        if due {
            self.swept = Some(now);
            let idle =
                |(holder, used): (&StreamId, &Instant)| (now > *used + IDLE).then_some(*holder);
            let idle: Vec<StreamId> = self.holders.iter().filter_map(idle).collect();
            for holder in idle {
                self.release(holder);
            }
        }
        self.share_of(holder)
    }

    /// Does the same for the load of a model.
    pub(super) fn join_as_load(&mut self, holder: StreamId, now: Instant) -> u64 {
        self.loads.insert(holder);
        self.join(holder, now)
    }

    /// Returns the share that a further stream would have.
    pub(super) fn share_of_newcomer(&self) -> u64 {
        self.share_among(self.holders.len() + 1)
    }

    /// Holds a cached piece for `holder`, unless it takes more than `room` bytes or is held already.
    pub(super) fn hold(&mut self, id: &PieceId, holder: StreamId, room: u64) {
        let fits = (self.kept.entries.get(id)).is_some_and(|entry| entry.weight <= room);
        if fits && self.holders.contains_key(&holder) {
            self.touch(id, Some(holder));
        }
    }

    /// Ends the claim of each stream to what it has passed, and to what it holds beyond twice its
    /// share. Those entries have arrived last, and so lie furthest from its reader. A smaller excess
    /// is read soon, and would be fetched twice.
    pub(super) fn trim_to_shares(&mut self) {
        if std::mem::replace(&mut self.is_trimmed, true) {
            return;
        }
        self.release_passed_entries();
        let mut held: HashMap<StreamId, u64> = HashMap::new();
        self.release_entries(|tier, holder, entry| {
            let bytes = held.entry(holder).or_default();
            *bytes += entry.weight;
            *bytes > 2 * tier.share_of(holder) + BEING_READ
        });
    }

    /// Ends the claim of each stream to the entries that it has read in part, except for the latest
    /// quarter of its share. A reader never asks for the end of a piece that the kernel has cached.
    fn release_passed_entries(&mut self) {
        let mut begun: HashMap<StreamId, u64> = HashMap::new();
        for entry in self.held.entries.values().filter(|it| !it.is_awaited) {
            if let Some(holder) = entry.holder {
                *begun.entry(holder).or_default() += entry.weight;
            }
        }
        self.release_entries(|tier, holder, entry| {
            let Some(bytes) = begun.get_mut(&holder).filter(|_| !entry.is_awaited) else {
                return false;
            };
            *bytes -= entry.weight;
            *bytes >= (tier.share_of(holder) / 4).max(BEING_READ)
        });
    }

    fn share_of(&self, holder: StreamId) -> u64 {
        self.share_among(match self.loads.contains(&holder) {
            true => self.loads.len(),
            false => self.holders.len(),
        })
    }

    /// Returns the window in bytes that each of `count` holders may have.
    fn share_among(&self, count: usize) -> u64 {
        self.capacity / 2 / count.max(1) as u64
    }

    /// Moves a piece to the queue of kept ones.
    pub(super) fn release_piece(&mut self, id: &PieceId) {
        self.touch(id, None);
    }

    /// Removes a piece if its extents pass `test`, and returns them.
    pub(super) fn remove_if(
        &mut self,
        id: &PieceId,
        test: impl FnOnce(&[Arc<Extent>]) -> bool,
    ) -> Vec<Arc<Extent>> {
        let passes = self.entry(id).is_some_and(|entry| test(&entry.extents));
        let removed = passes.then(|| self.remove(id)).flatten();
        removed.map(|entry| entry.extents).unwrap_or_default()
    }

    /// Returns the number of streams for which data is held.
    #[cfg(test)]
    pub(super) fn holders(&self) -> usize {
        self.holders.len()
    }

    /// Ends the claim of a stream: its entries move to the queue of kept ones.
    pub(super) fn release(&mut self, holder: StreamId) {
        if self.holders.remove(&holder).is_none() {
            return;
        }
        self.loads.remove(&holder);
        self.release_entries(|_, of_entry, _| of_entry == holder);
    }

    /// Moves the held entries that pass `test` to the queue of kept ones. It gets each with its
    /// holder, the oldest first.
    fn release_entries(&mut self, mut test: impl FnMut(&Self, StreamId, &CachedPiece) -> bool) {
        let passed = (self.held.entries.iter())
            .filter(|(_, entry)| entry.holder.is_some_and(|holder| test(self, holder, entry)));
        let passed: Vec<PieceId> = passed.map(|(id, _)| *id).collect();
        for id in passed {
            self.touch(&id, None);
        }
    }

    /// Evicts everything.
    pub(super) fn clear(&mut self) -> Vec<Arc<Extent>> {
        let queues = [&mut self.kept, &mut self.held].map(std::mem::take);
        let entries = queues.into_iter().flat_map(|queue| queue.entries);
        entries.flat_map(|(_, entry)| entry.extents).collect()
    }

    fn entry(&self, id: &PieceId) -> Option<&CachedPiece> {
        (self.kept.entries.get(id)).or_else(|| self.held.entries.get(id))
    }

    fn remove(&mut self, id: &PieceId) -> Option<CachedPiece> {
        self.kept.remove(id).or_else(|| self.held.remove(id))
    }

    /// Gives an entry to `holder`, and moves it to the newest end of the queue that goes with that.
    fn touch(&mut self, id: &PieceId, holder: Option<StreamId>) {
        let (to, from) = match holder {
            Some(_) => (&mut self.held, &mut self.kept),
            None => (&mut self.kept, &mut self.held),
        };
        if let Some(entry) = to.entries.to_back(id) {
            entry.holder = holder;
        } else if let Some(entry) = from.remove(id) {
            to.push(*id, CachedPiece { holder, ..entry });
        }
    }
}
