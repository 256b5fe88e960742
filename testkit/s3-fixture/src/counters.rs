//! Counters of the requests that arrived and of the bytes that were sent.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::S3Op;

/// Totals since the start or the last reset.
// A request with a wrong signature reaches no handler, so it is not counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counters {
    /// Requests of every kind and result.
    pub requests: u64,
    /// GetObject requests.
    pub gets: u64,
    /// HeadObject and HeadBucket requests.
    pub heads: u64,
    /// Listing requests, one for each page.
    pub lists: u64,
    /// Requests that change something: put, delete, copy and multipart uploads.
    pub writes: u64,
    /// Bytes of GetObject bodies that were passed to the connection.
    pub get_bytes: u64,
    /// Bytes of the objects and parts that were uploaded.
    pub put_bytes: u64,
    /// Requests to copy an object or a part.
    pub copies: u64,
    /// Requests that a fault made fail, break off or return something wrong.
    pub errors_injected: u64,
}

/// One GetObject request that was answered with a body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fetch {
    /// Name of the bucket.
    pub bucket: String,
    /// Key of the object.
    pub key: String,
    /// Range of bytes that the client requested.
    pub range: Range<u64>,
}

/// Most fetches that are remembered. Further ones are only counted.
const MAX_FETCHES: usize = 1 << 16;

/// Counts requests and sent bytes while handlers run.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    requests: AtomicU64,
    gets: AtomicU64,
    heads: AtomicU64,
    lists: AtomicU64,
    writes: AtomicU64,
    /// Replaced by a reset, so that bodies that began before it no longer count.
    get_bytes: Mutex<Arc<AtomicU64>>,
    put_bytes: AtomicU64,
    copies: AtomicU64,
    errors_injected: AtomicU64,
    fetches: Mutex<Vec<Fetch>>,
}

impl Recorder {
    /// Counts a request of the kind `op`.
    pub(crate) fn count_request(&self, op: S3Op) {
        self.requests.fetch_add(1, Ordering::Relaxed);
        let counter = match op {
            S3Op::Get => &self.gets,
            S3Op::Head => &self.heads,
            S3Op::List => &self.lists,
            S3Op::Write => &self.writes,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the counter of sent bytes for a body that begins now.
    pub(crate) fn sent_bytes(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.get_bytes.lock())
    }

    /// Adds `bytes` to the bytes that were uploaded.
    pub(crate) fn add_received_bytes(&self, bytes: u64) {
        self.put_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts a request for a copy.
    pub(crate) fn count_copy(&self) {
        self.copies.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a request that a fault disturbs.
    pub(crate) fn count_injected_error(&self) {
        self.errors_injected.fetch_add(1, Ordering::Relaxed);
    }

    /// Remembers a fetch, unless there are [`MAX_FETCHES`] already.
    pub(crate) fn add_fetch(&self, fetch: Fetch) {
        let mut fetches = self.fetches.lock();
        if fetches.len() < MAX_FETCHES {
            fetches.push(fetch);
        }
    }

    /// Returns all totals.
    pub(crate) fn totals(&self) -> Counters {
        Counters {
            requests: self.requests.load(Ordering::Relaxed),
            gets: self.gets.load(Ordering::Relaxed),
            heads: self.heads.load(Ordering::Relaxed),
            lists: self.lists.load(Ordering::Relaxed),
            writes: self.writes.load(Ordering::Relaxed),
            get_bytes: self.get_bytes.lock().load(Ordering::Relaxed),
            put_bytes: self.put_bytes.load(Ordering::Relaxed),
            copies: self.copies.load(Ordering::Relaxed),
            errors_injected: self.errors_injected.load(Ordering::Relaxed),
        }
    }

    /// Returns the remembered fetches in the order in which they arrived.
    pub(crate) fn fetches(&self) -> Vec<Fetch> {
        self.fetches.lock().clone()
    }

    /// Sets all totals to 0 and forgets the fetches.
    pub(crate) fn reset(&self) {
        for counter in [
            &self.requests,
            &self.gets,
            &self.heads,
            &self.lists,
            &self.writes,
            &self.put_bytes,
            &self.copies,
            &self.errors_injected,
        ] {
            counter.store(0, Ordering::Relaxed);
        }
        *self.get_bytes.lock() = Arc::default();
        self.fetches.lock().clear();
    }
}
