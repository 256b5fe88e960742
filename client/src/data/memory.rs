//! The local memory tier: extents of pieces. The least recently used ones are evicted first.
//!
//! | module | holds |
//! |---|---|
//! | `extent` | a contiguous part of a piece; several that cover a range |
//! | `passed_on` | the pieces that were evicted once after their first read |
//! | `room_queue` | read-ahead that waits for memory |
//! | `tier` | the cached pieces, and the order in which they are evicted: pure |

mod extent;
mod passed_on;
mod room_queue;
mod tier;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use millpond_net::clock;
use parking_lot::Mutex;

use crate::pieces::{Piece, PieceId};
use crate::sources::Origin;

pub(crate) use extent::{Extent, FetchReason, PieceData};
use passed_on::PassedOn;
use room_queue::RoomQueue;
use tier::PieceCache;
pub(crate) use tier::StreamId;

/// The local memory tier.
///
/// - Cached and reserved memory together never exceed the capacity, except for a moment after it was lowered.
/// - Evicted data that readers still use take their room from the cached ones.
/// - Data held for a stream is evicted last. Together with reserved memory, it never exceeds
///   [`LocalMemory::most_held`].
pub(crate) struct LocalMemory {
    tier: Mutex<PieceCache>,
    /// The tier's capacity, readable without the lock.
    capacity: AtomicU64,
    live: Arc<AtomicU64>,
    /// Bytes of the evicted buffers that reservations keep.
    evicted: AtomicU64,
    waiting: RoomQueue,
    passed_on: PassedOn,
}

/// The extents of a piece in memory, and the gaps in a range.
#[derive(Debug)]
pub(crate) struct MemoryLookup {
    /// The extents in memory.
    pub(crate) here: Vec<Arc<Extent>>,
    /// The ranges that have to be fetched.
    pub(crate) gaps: Vec<Range<u32>>,
}

/// Memory of the tier that is reserved for data to come. It is given back when this is dropped.
pub struct TierReservation {
    tier: Arc<LocalMemory>,
    left: u64,
    /// The buffers that were evicted for it, at most `left` bytes.
    // The allocator keeps few freed buffers. If those for a whole window were freed at once, the data would arrive in
    // new memory, which costs more than copying it.
    evicted: Vec<Bytes>,
}

impl LocalMemory {
    /// Returns an empty tier of `capacity` bytes.
    pub(crate) fn new(capacity: u64) -> Arc<Self> {
        Arc::new(Self {
            tier: Mutex::new(PieceCache::new(capacity)),
            capacity: AtomicU64::new(capacity),
            live: Arc::new(AtomicU64::new(0)),
            evicted: AtomicU64::new(0),
            waiting: RoomQueue::default(),
            passed_on: PassedOn::default(),
        })
    }

    /// Returns the range of the piece if all of it is in memory. Does not wait.
    pub(crate) fn read(&self, id: &PieceId, range: Range<u32>) -> Option<PieceData> {
        let data = self.tier.lock().read(id, range);
        self.waiting.wake();
        data
    }

    /// Does the same as [`read`](Self::read), without marking the piece as used.
    pub(crate) fn peek(&self, id: &PieceId, range: Range<u32>) -> Option<PieceData> {
        PieceData::pick(range, self.tier.lock().extents(id))
    }

    /// Returns all extents of the piece that are in memory, and the gaps in `range`, which have to be
    /// fetched. Does not mark the piece as used.
    pub(crate) fn find_gaps(&self, id: &PieceId, range: Range<u32>) -> MemoryLookup {
        let tier = self.tier.lock();
        MemoryLookup {
            here: tier.extents(id).to_vec(),
            gaps: tier.gaps(id, range),
        }
    }

    /// Does the same for read-ahead. The gaps become one, since their requests would cost more than
    /// the bytes between them.
    pub(crate) fn find_gaps_to_complete(&self, id: &PieceId, range: Range<u32>) -> MemoryLookup {
        let mut found = self.find_gaps(id, range);
        let gaps = &mut found.gaps;
        if gaps.len() > 1 {
            gaps[0].end = gaps[gaps.len() - 1].end;
            gaps.truncate(1);
        }
        found
    }

    /// Reports whether any byte of the piece is in memory, without marking it as used.
    pub(crate) fn holds_any(&self, id: &PieceId) -> bool {
        !self.tier.lock().extents(id).is_empty()
    }

    /// Caches `data`, which starts `start` bytes into the piece, and returns it. Other data is evicted if the tier is
    /// full. Data larger than the tier is evicted at once, and still returned. It is held for `holder` until it is read,
    /// so with a holder it needs a reservation, or the consent of [`may_hold`](Self::may_hold).
    pub(crate) fn insert(
        &self,
        id: PieceId,
        start: u32,
        data: Bytes,
        source: (Origin, FetchReason),
        holder: Option<StreamId>,
    ) -> Arc<Extent> {
        let extent = Arc::new(Extent::new(start, data, source, &self.live));
        let gone = {
            let mut tier = self.tier.lock();
            let in_use = self
                .evicted_in_use(&tier)
                .saturating_sub(extent.len().into());
            let mut gone = tier.insert(id, Arc::clone(&extent), holder);
            tier.make_room(in_use, &mut gone);
            gone
        };
        // Large buffers are freed without the lock, since they are given back to the system page by page.
        drop(gone);
        extent
    }

    /// Returns the bytes of the extents that are not in `tier`, but that readers still use.
    // Hundreds of readers may each keep a piece while they wait for the next one, or for a CPU.
    fn evicted_in_use(&self, tier: &PieceCache) -> u64 {
        self.live_bytes().saturating_sub(tier.bytes())
    }

    /// Reports whether `bytes` without a reservation can be held, and leave the reserved memory to those who wait for it.
    pub(crate) fn may_hold(&self, bytes: u64) -> bool {
        let tier = self.tier.lock();
        tier.reserved + tier.held_bytes() + bytes <= self.most_held()
    }

    /// Holds what is cached of the piece `id` for `holder`, if there is room among the held ones.
    pub(crate) fn hold(&self, id: &PieceId, holder: StreamId) {
        let mut tier = self.tier.lock();
        let room = self
            .most_held()
            .saturating_sub(tier.reserved + tier.held_bytes());
        tier.hold(id, holder, room);
    }

    /// Reserves `bytes` for read-ahead until the result is dropped, and evicts other data to make room. Returns `None`
    /// if reserved memory and data held for streams would exceed [`most_held`](Self::most_held), even after each
    /// stream has given up what it has passed, and what lies far beyond its share.
    pub(crate) fn reserve(self: &Arc<Self>, bytes: u64) -> Option<TierReservation> {
        let mut gone = Vec::new();
        {
            let mut tier = self.tier.lock();
            let fits =
                |tier: &PieceCache| tier.reserved + tier.held_bytes() + bytes <= self.most_held();
            if !fits(&tier) {
                tier.trim_to_shares();
            }
            if !fits(&tier) {
                return None;
            }
            let in_use = self.evicted_in_use(&tier);
            tier.make_room(bytes + in_use, &mut gone);
            tier.reserved += bytes;
        }
        let mut room = TierReservation {
            tier: Arc::clone(self),
            left: bytes,
            evicted: gone.iter().map(|extent| extent.buffer()).collect(),
        };
        self.evicted
            .fetch_add(room.evicted_bytes(), Ordering::Relaxed);
        room.prepare(0);
        Some(room)
    }

    /// Repeats `attempt`, which reserves memory, whenever some may have become free.
    pub(crate) async fn when_room<T>(&self, attempt: impl FnMut() -> Option<T>) -> T {
        self.waiting.until(attempt).await
    }

    /// Lends `bytes` of the tier to written data, until the returned value is dropped. Cached data is evicted for it.
    pub(crate) fn lend(self: &Arc<Self>, bytes: u64) -> TierReservation {
        let mut room = TierReservation {
            tier: Arc::clone(self),
            left: 0,
            evicted: Vec::new(),
        };
        room.take(bytes);
        room
    }

    /// Changes the capacity to `bytes`, and evicts what does not fit.
    pub(crate) fn set_capacity(&self, bytes: u64) {
        let mut gone = Vec::new();
        self.capacity.store(bytes, Ordering::Relaxed);
        self.tier.lock().set_capacity(bytes, &mut gone);
        self.waiting.wake();
        drop(gone);
    }

    /// Registers a read of the stream `holder`, whose data is held from now on. Returns how many bytes may be held for
    /// it.
    pub(crate) fn join(&self, holder: StreamId) -> u64 {
        self.tier.lock().join(holder, clock::now())
    }

    /// Returns the bytes that a stream may fetch ahead without having joined.
    pub(crate) fn share_of_newcomer(&self) -> u64 {
        self.tier.lock().share_of_newcomer()
    }

    /// Does the same as [`join`](Self::join) for the load of a model. It shares the memory only with
    /// other loads, because it fetches for many readers.
    pub(crate) fn join_as_load(&self, holder: StreamId) -> u64 {
        self.tier.lock().join_as_load(holder, clock::now())
    }

    /// Ends the claim of any stream to the piece `id`.
    pub(crate) fn release_piece(&self, id: &PieceId) {
        self.tier.lock().release_piece(id);
        self.waiting.wake();
    }

    /// Evicts `piece` if all of it has come from one of `origins`, and was handed out.
    pub(crate) fn evict_if_read(&self, piece: &Piece, origins: &[Origin]) {
        self.evict_read_piece(piece, origins, || true);
    }

    /// Does the same until a piece of its file has come twice. That file is read again, or by
    /// several programs at a time.
    pub(crate) fn evict_if_first_read(&self, piece: &Piece, origins: &[Origin]) {
        let file = &piece.id.block.file;
        self.evict_read_piece(piece, origins, || {
            if !self.passed_on.insert(&piece.id) {
                self.passed_on.insert(file);
            }
            !self.passed_on.contains(file)
        });
    }

    fn evict_read_piece(&self, piece: &Piece, origins: &[Origin], may_go: impl Fn() -> bool) {
        let gone = self.tier.lock().remove_if(&piece.id, |extents| {
            matches!(extents, [whole] if whole.len() == piece.len && whole.is_read_copy_of(origins))
                && may_go()
        });
        drop(gone);
    }

    /// Returns the number of streams for which data is held.
    #[cfg(test)]
    pub(crate) fn holders(&self) -> usize {
        self.tier.lock().holders()
    }

    /// Ends the claim of a stream: its data may be evicted like any other.
    pub(crate) fn release(&self, holder: StreamId) {
        self.tier.lock().release(holder);
        self.waiting.wake();
    }

    /// Evicts everything.
    pub(crate) fn clear(&self) {
        let gone = self.tier.lock().clear();
        drop(gone);
    }

    /// Returns the capacity in bytes.
    pub(crate) fn capacity(&self) -> u64 {
        self.capacity.load(Ordering::Relaxed)
    }

    /// Returns the most bytes that may be held for streams or reserved.
    pub(crate) fn most_held(&self) -> u64 {
        // The rest is for data without a stream, so that a few long streams do not evict what is read repeatedly.
        self.capacity() / 4 * 3
    }

    /// Returns the bytes that are reserved or lent.
    pub(crate) fn reserved(&self) -> u64 {
        self.tier.lock().reserved
    }

    /// Returns the bytes of all extents, in the tier or in use by readers.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.live.load(Ordering::Relaxed)
    }

    /// Returns the bytes that hold data, and the reserved ones that hold none. Evicted data stay in
    /// reserved memory until new data need their room.
    pub(crate) fn occupied_and_promised(&self) -> (u64, u64) {
        let evicted = self.evicted.load(Ordering::Relaxed);
        let promised = self.reserved().saturating_sub(evicted);
        (self.live_bytes() + evicted, promised)
    }
}

impl TierReservation {
    /// Reserves `bytes` more, and evicts cached data for them.
    pub(crate) fn take(&mut self, bytes: u64) {
        let mut gone = Vec::new();
        {
            let mut tier = self.tier.tier.lock();
            tier.make_room(bytes, &mut gone);
            tier.reserved += bytes;
        }
        self.left += bytes;
        drop(gone);
    }

    /// Frees evicted buffers until `bytes` of the reservation are free. Call it just before allocating them.
    pub(crate) fn prepare(&mut self, bytes: u64) {
        let mut occupied = self.evicted_bytes();
        while occupied + bytes > self.left
            && let Some(buffer) = self.evicted.pop()
        {
            occupied -= buffer.len() as u64;
            (self.tier.evicted).fetch_sub(buffer.len() as u64, Ordering::Relaxed);
        }
    }

    fn evicted_bytes(&self) -> u64 {
        self.evicted.iter().map(|buffer| buffer.len() as u64).sum()
    }

    /// Changes the reservation to `bytes`, and evicts cached data if it grows.
    pub fn resize(&mut self, bytes: u64) {
        match bytes.checked_sub(self.left) {
            Some(more) => self.take(more),
            None => self.give_back(self.left - bytes),
        }
    }

    /// Returns the reserved bytes.
    pub(crate) const fn bytes(&self) -> u64 {
        self.left
    }

    /// Gives `bytes` back, because the data arrived or will not come.
    pub(crate) fn give_back(&mut self, bytes: u64) {
        let bytes = bytes.min(self.left);
        self.prepare(bytes);
        self.left -= bytes;
        self.tier.tier.lock().reserved -= bytes;
        self.tier.waiting.wake();
    }
}

impl Drop for TierReservation {
    fn drop(&mut self) {
        self.give_back(self.left);
    }
}

millpond_proto::debug_fields!(TierReservation { left });

millpond_proto::debug_fields!(LocalMemory as it { capacity: it.capacity(), live: it.live_bytes() });

#[cfg(test)]
mod tests;
