//! The cached pieces, and the order in which they are evicted. Pure.
//!
//! There are two queues. **Held** entries were fetched for a stream that has not read them yet, and are evicted only
//! when nothing else is left. All others are **kept**. In both queues the least recently used entry is evicted first.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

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
#[derive(Debug)]
pub(super) struct PieceCache {
    capacity: u64,
    places: HashMap<PieceId, u32>,
    entries: Vec<CachedPiece>,
    free: Vec<u32>,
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

/// A piece in the cache, and its place in a queue.
#[derive(Debug)]
struct CachedPiece {
    id: PieceId,
    /// Its extents. None of them contains another.
    extents: Vec<Arc<Extent>>,
    weight: u64,
    holder: Option<StreamId>,
    /// True if the entry is in the queue of held ones. Its holder may have changed since it was put there.
    in_held: bool,
    /// True until the read for which the latest extent was fetched.
    is_awaited: bool,
    before: u32,
    after: u32,
}

/// A queue of entries, in the order of their last use.
#[derive(Debug, Clone, Copy)]
struct UseOrder {
    oldest: u32,
    newest: u32,
    bytes: u64,
}

/// Stands for no entry.
const NONE: u32 = u32::MAX;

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
        let empty = UseOrder {
            oldest: NONE,
            newest: NONE,
            bytes: 0,
        };
        Self {
            capacity,
            places: HashMap::new(),
            entries: Vec::new(),
            free: Vec::new(),
            kept: empty,
            held: empty,
            reserved: 0,
            holders: HashMap::new(),
            loads: HashSet::new(),
            is_trimmed: true,
            swept: None,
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
        let place = *self.places.get(id)?;
        let parts = PieceData::pick(range.clone(), &self.entries[place as usize].extents)?;
        let entry = &mut self.entries[place as usize];
        entry.is_awaited = false;
        let last = entry.extents.iter().map(|e| e.range().end).max();
        let through = last.is_some_and(|end| range.end >= end);
        if through {
            entry.holder = None;
        }
        self.touch(place);
        Some(parts)
    }

    /// Returns all extents of the piece, without marking it as used.
    pub(super) fn extents(&self, id: &PieceId) -> &[Arc<Extent>] {
        let place = self.places.get(id);
        place.map_or(&[], |place| &self.entries[*place as usize].extents)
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
        let place = match self.places.get(&id) {
            Some(place) => *place,
            None => self.add(id),
        };
        self.unlink(place);
        let entry = &mut self.entries[place as usize];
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
        self.link(place);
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
            let oldest = match (self.kept.oldest, self.held.oldest) {
                (NONE, NONE) => return,
                (NONE, held) => held,
                (kept, _) => kept,
            };
            gone.append(&mut self.remove(oldest));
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
        let Some(&place) = self.places.get(id) else {
            return;
        };
        let entry = &mut self.entries[place as usize];
        if entry.holder.is_none() && entry.weight <= room && self.holders.contains_key(&holder) {
            entry.holder = Some(holder);
            self.unlink(place);
            self.link(place);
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
        for entry in self.held_entries().filter(|it| !it.is_awaited) {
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

    /// Returns the held entries, the least recently used first.
    fn held_entries(&self) -> impl Iterator<Item = &CachedPiece> {
        let at = |place: u32| self.entries.get(place as usize);
        std::iter::successors(at(self.held.oldest), move |entry| at(entry.after))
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
        if let Some(&place) = self.places.get(id) {
            self.entries[place as usize].holder = None;
            self.touch(place);
        }
    }

    /// Removes a piece if its extents pass `test`, and returns them.
    pub(super) fn remove_if(
        &mut self,
        id: &PieceId,
        test: impl FnOnce(&[Arc<Extent>]) -> bool,
    ) -> Vec<Arc<Extent>> {
        match self.places.get(id) {
            Some(&place) if test(&self.entries[place as usize].extents) => self.remove(place),
            _ => Vec::new(),
        }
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
        let mut place = self.held.oldest;
        while place != NONE {
            let entry = &self.entries[place as usize];
            // This is read first, since the entry gets another successor when it moves to the other queue.
            let next = entry.after;
            if entry.holder.is_some_and(|it| test(self, it, entry)) {
                self.entries[place as usize].holder = None;
                self.unlink(place);
                self.link(place);
            }
            place = next;
        }
    }

    /// Evicts everything.
    pub(super) fn clear(&mut self) -> Vec<Arc<Extent>> {
        let mut gone = Vec::new();
        let places: Vec<u32> = self.places.values().copied().collect();
        for place in places {
            gone.append(&mut self.remove(place));
        }
        gone
    }

    /// Adds an entry without extents, and returns its place.
    fn add(&mut self, id: PieceId) -> u32 {
        let entry = CachedPiece {
            id,
            extents: Vec::with_capacity(1),
            weight: ENTRY_OVERHEAD,
            holder: None,
            in_held: false,
            is_awaited: false,
            before: NONE,
            after: NONE,
        };
        let place = match self.free.pop() {
            Some(place) => {
                self.entries[place as usize] = entry;
                place
            }
            None => {
                self.entries.push(entry);
                (self.entries.len() - 1) as u32
            }
        };
        self.places.insert(id, place);
        self.link(place);
        place
    }

    /// Removes an entry, and returns its extents.
    fn remove(&mut self, place: u32) -> Vec<Arc<Extent>> {
        self.unlink(place);
        let entry = &mut self.entries[place as usize];
        let extents = std::mem::take(&mut entry.extents);
        self.places.remove(&entry.id);
        self.free.push(place);
        extents
    }

    /// Moves an entry to the newest end of its queue.
    fn touch(&mut self, place: u32) {
        if self.kept.newest != place {
            self.unlink(place);
            self.link(place);
        }
    }

    /// Puts the entry at the newest end of its queue.
    fn link(&mut self, place: u32) {
        let entry = &mut self.entries[place as usize];
        entry.in_held = entry.holder.is_some();
        let queue = if entry.in_held {
            &mut self.held
        } else {
            &mut self.kept
        };
        (entry.before, entry.after) = (queue.newest, NONE);
        queue.bytes += entry.weight;
        let before = entry.before;
        queue.newest = place;
        if before == NONE {
            queue.oldest = place;
        } else {
            self.entries[before as usize].after = place;
        }
    }

    /// Takes the entry out of its queue.
    fn unlink(&mut self, place: u32) {
        let entry = &self.entries[place as usize];
        let (before, after, weight) = (entry.before, entry.after, entry.weight);
        let held = entry.in_held;
        if before != NONE {
            self.entries[before as usize].after = after;
        }
        if after != NONE {
            self.entries[after as usize].before = before;
        }
        let queue = if held { &mut self.held } else { &mut self.kept };
        queue.bytes -= weight;
        if queue.oldest == place {
            queue.oldest = after;
        }
        if queue.newest == place {
            queue.newest = before;
        }
    }
}
