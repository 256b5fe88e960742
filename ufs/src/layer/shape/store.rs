//! The state of a simulated store, which all its mounts in the process share.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Weak};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::chance::{self, RequestFate};
use super::figures::StoreShape;
use super::pace::Pacer;
use crate::layer::limited::token_bucket::TokenBucket;

/// A simulated store: its figures, and the use of its bandwidth and request rate.
#[derive(Debug)]
pub(super) struct ShapedStore {
    shape: StoreShape,
    requests: AtomicU64,
    line: Option<Mutex<Pacer>>,
    meter: Option<Mutex<TokenBucket>>,
}

/// The simulated course of a request.
#[derive(Debug, Clone, Copy)]
pub(super) struct ShapedRequest {
    /// Number of the request, from 0.
    pub(super) number: u64,
    /// Result of the request.
    pub(super) fate: RequestFate,
    /// Time of the first byte, or of the error.
    pub(super) answer_at: Instant,
}

/// URI and shape, by which mounts find their shared store.
type StoreKey = (String, StoreShape);

/// Stores that a mount has open. Closed ones are removed when another store is opened.
static STORES: LazyLock<Mutex<HashMap<StoreKey, Weak<ShapedStore>>>> =
    LazyLock::new(Mutex::default);

impl ShapedStore {
    /// Returns the store at `uri` with `shape`, and creates it for the first mount.
    pub(super) fn shared(uri: &str, shape: StoreShape) -> Arc<Self> {
        let mut stores = STORES.lock();
        let key = (uri.to_owned(), shape);
        if let Some(store) = stores.get(&key).and_then(Weak::upgrade) {
            return store;
        }
        stores.retain(|_, store| store.strong_count() > 0);
        let store = Arc::new(Self::new(shape));
        stores.insert(key, Arc::downgrade(&store));
        store
    }

    fn new(shape: StoreShape) -> Self {
        let line = shape.total_bandwidth.map(Pacer::new);
        let meter =
            (shape.request_rate).map(|rate| TokenBucket::new(rate.into(), 1.0, Instant::now()));
        Self {
            shape,
            requests: AtomicU64::new(0),
            line: line.map(Mutex::new),
            meter: meter.map(Mutex::new),
        }
    }

    pub(super) const fn shape(&self) -> &StoreShape {
        &self.shape
    }

    /// Counts a request that arrives at `now`, and returns its simulated course.
    pub(super) fn next_request(&self, now: Instant) -> ShapedRequest {
        // The seed and this number alone decide on latency and fate, so measurements can be
        // repeated.
        let number = self.requests.fetch_add(1, Ordering::Relaxed);
        let within = self.meter.as_ref().is_none_or(|meter| {
            let mut meter = meter.lock();
            let is_ready = meter.ready_at(now, 1.0).is_none();
            meter.take(now, f64::from(is_ready));
            is_ready
        });
        let fate = match within {
            false => RequestFate::TooMany,
            true if chance::fails(&self.shape, number) => RequestFate::Failed,
            true => RequestFate::Served,
        };
        ShapedRequest {
            number,
            fate,
            answer_at: now + chance::latency(&self.shape, number),
        }
    }

    /// Returns the time at which the last of `bytes`, sent at `now`, has arrived. `stream` is the
    /// line of a single transfer, if that has a limit of its own.
    pub(super) fn transmit(&self, now: Instant, bytes: u64, stream: Option<&mut Pacer>) -> Instant {
        let own = stream.map(|line| line.send(now, bytes));
        let all = self.line.as_ref().map(|line| line.lock().send(now, bytes));
        own.max(all).unwrap_or(now)
    }

    /// Returns the most bytes that a transfer sends at once.
    // Small pieces share the bandwidth evenly, and keep a narrow line from being silent for long.
    pub(super) fn piece_size(&self) -> usize {
        let narrowest = self
            .shape
            .stream_bandwidth
            .into_iter()
            .chain(self.shape.total_bandwidth)
            .min();
        let share = narrowest.map_or(MAX_PIECE, |bytes| bytes / 64);
        share.clamp(MIN_PIECE, MAX_PIECE) as usize
    }
}

/// Smallest piece of a transfer in bytes.
const MIN_PIECE: u64 = 1 << 10;
/// Largest piece of a transfer in bytes.
const MAX_PIECE: u64 = 128 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    fn shape(total: u64) -> StoreShape {
        StoreShape {
            total_bandwidth: Some(total),
            ..StoreShape::NONE
        }
    }

    #[test]
    fn mounts_share_a_store_until_the_last_one_closes_it() {
        let first = ShapedStore::shared("u:shared", shape(1000));
        let second = ShapedStore::shared("u:shared", shape(1000));
        assert!(Arc::ptr_eq(&first, &second));
        assert!(!Arc::ptr_eq(
            &first,
            &ShapedStore::shared("u:shared", shape(2000))
        ));
        assert!(!Arc::ptr_eq(
            &first,
            &ShapedStore::shared("u:other", shape(1000))
        ));
        first.next_request(Instant::now());
        assert_eq!(second.next_request(Instant::now()).number, 1);
        drop((first, second));
        let anew = ShapedStore::shared("u:shared", shape(1000));
        assert_eq!(anew.next_request(Instant::now()).number, 0);
    }

    #[test]
    fn closed_stores_are_forgotten() {
        for n in 0..100 {
            drop(ShapedStore::shared(&format!("u:closed/{n}"), shape(1000)));
        }
        let _open = ShapedStore::shared("u:closed/last", shape(1000));
        let stores = STORES.lock();
        let left = stores
            .keys()
            .filter(|(uri, _)| uri.starts_with("u:closed/"));
        assert_eq!(left.count(), 1);
    }

    #[test]
    fn the_slower_line_decides() {
        let now = Instant::now();
        let store = ShapedStore::new(shape(1_000));
        let mut stream = Pacer::new(2_000);
        let at = |seconds| now + std::time::Duration::from_secs(seconds);
        assert_eq!(store.transmit(now, 4_000, Some(&mut stream)), at(4));
        let mut stream = Pacer::new(100);
        assert_eq!(store.transmit(now, 1_000, Some(&mut stream)), at(10));
        assert_eq!(store.transmit(now, 1_000, None), at(6));
    }

    #[test]
    fn narrow_lines_have_small_pieces() {
        assert_eq!(ShapedStore::new(StoreShape::NONE).piece_size(), 128 << 10);
        assert_eq!(ShapedStore::new(shape(640_000)).piece_size(), 10_000);
        assert_eq!(ShapedStore::new(shape(1)).piece_size(), 1 << 10);
    }
}
