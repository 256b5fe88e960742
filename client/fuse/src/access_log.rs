//! The access log: a record of each request of the kernel, kept only while somebody reads it.
//!
//! Readers poll (see `control/access.rs`), and each poll renews a lease. A read-only mount is not told when a file is
//! closed, so the end of the lease is the only sign that a reader has died.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// Time without a poll after which a reader counts as dead.
const LEASE: Duration = Duration::from_secs(5);

/// The most bytes of records that wait for readers. Beyond that the oldest are dropped.
const MAX_BYTES: usize = 4 << 20;

/// The most readers at a time.
const MAX_READERS: usize = 4;

/// One answered request.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AccessRecord {
    /// Arrival of the request, in Unix microseconds.
    pub time_us: u64,
    /// The calling process. 0 if the kernel itself asks, or the mount cannot see the process.
    pub pid: u32,
    /// The FUSE call, such as `read`.
    pub op: String,
    /// The path below the mount point, with a leading `/`. Empty if the mount no longer knows it.
    pub path: String,
    /// The new path of a rename or link.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// The first byte of a read, write or allocation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    /// The number of bytes that it asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
    /// The number of bytes that were read or written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// `ok`, the name of an errno, or `interrupted` if the caller was killed first.
    pub outcome: String,
    /// Time until the reply, in microseconds.
    pub duration_us: u64,
}

/// The records since a reader's last poll.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AccessBatch {
    /// True if this poll began the log for the reader: it is the first, or the lease had ended.
    pub is_first: bool,
    /// Records before these that were dropped, because the reader came too late.
    pub dropped: u64,
    /// The records, in the order of their replies.
    pub records: Vec<Arc<AccessRecord>>,
}

/// The access log of one mount.
#[derive(Debug, Default)]
pub(crate) struct AccessLog {
    /// True while there are readers. The only part that requests touch otherwise.
    is_on: AtomicBool,
    backlog: Mutex<Backlog>,
}

/// The records that some reader has not seen yet.
#[derive(Debug, Default)]
struct Backlog {
    records: VecDeque<Arc<AccessRecord>>,
    /// Number of the first of `records`.
    first: u64,
    /// Memory of `records`.
    bytes: usize,
    readers: BTreeMap<u64, LogReader>,
}

/// The position of one reader.
#[derive(Debug)]
struct LogReader {
    /// Number of the first record that it has not received.
    next: u64,
    lease_end: Instant,
    /// The turn of its last poll, and the answer to it.
    last: (bool, Arc<AccessBatch>),
}

impl AccessLog {
    /// Reports whether requests are to be recorded.
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Returns the number of live readers.
    pub(crate) fn readers(&self, now: Instant) -> usize {
        self.change(now, |backlog| backlog.readers.len())
    }

    /// Returns the records that are new to `reader`, and switches the log on. A poll with the same `turn` as the last
    /// gets the same answer. `None` if there are too many readers.
    pub(crate) fn poll(&self, reader: u64, turn: bool, now: Instant) -> Option<Arc<AccessBatch>> {
        self.change(now, |backlog| backlog.poll(reader, turn, now))
    }

    /// Forgets `reader`.
    pub(crate) fn leave(&self, reader: u64, now: Instant) {
        self.change(now, |backlog| backlog.readers.remove(&reader));
    }

    /// Adds a record.
    fn push(&self, record: AccessRecord, now: Instant) {
        let record = Arc::new(record);
        self.change(now, |backlog| {
            backlog.bytes += record.memory();
            backlog.records.push_back(record);
        });
    }

    /// Drops dead readers, applies `change`, and drops the records that nobody waits for or that have no room.
    fn change<T>(&self, now: Instant, change: impl FnOnce(&mut Backlog) -> T) -> T {
        let mut backlog = self.backlog.lock();
        backlog.readers.retain(|_, reader| reader.lease_end > now);
        let result = change(&mut backlog);
        backlog.trim();
        self.is_on
            .store(!backlog.readers.is_empty(), Ordering::Relaxed);
        result
    }
}

impl Backlog {
    /// Does the work of [`AccessLog::poll`].
    fn poll(&mut self, id: u64, turn: bool, now: Instant) -> Option<Arc<AccessBatch>> {
        let batch = match self.readers.get(&id) {
            Some(reader) if reader.last.0 == turn => return Some(Arc::clone(&reader.last.1)),
            Some(reader) => {
                let seen = reader.next.saturating_sub(self.first) as usize;
                AccessBatch {
                    is_first: false,
                    dropped: self.first.saturating_sub(reader.next),
                    records: self.records.iter().skip(seen).map(Arc::clone).collect(),
                }
            }
            None if self.readers.len() >= MAX_READERS => return None,
            None => AccessBatch {
                is_first: true,
                ..AccessBatch::default()
            },
        };
        let batch = Arc::new(batch);
        let reader = LogReader {
            next: self.first + self.records.len() as u64,
            lease_end: now + LEASE,
            last: (turn, Arc::clone(&batch)),
        };
        self.readers.insert(id, reader);
        Some(batch)
    }

    /// Drops the records that all readers have, and the oldest beyond [`MAX_BYTES`].
    fn trim(&mut self) {
        let Some(wanted) = self.readers.values().map(|reader| reader.next).min() else {
            *self = Self::default();
            return;
        };
        while (self.first < wanted || self.bytes > MAX_BYTES)
            && let Some(record) = self.records.pop_front()
        {
            self.first += 1;
            self.bytes -= record.memory();
        }
    }
}

impl AccessRecord {
    /// Returns the bytes of memory that the record takes, with an allowance for its short strings.
    fn memory(&self) -> usize {
        size_of::<Self>() + 64 + self.path.len() + self.to.as_ref().map_or(0, String::len)
    }
}

/// The record of a request that is not answered yet. It enters the log when it is dropped.
#[derive(Debug)]
pub(crate) struct PendingRecord {
    log: Arc<AccessLog>,
    started: Instant,
    record: AccessRecord,
}

impl PendingRecord {
    /// Starts to time the request that `record` describes.
    pub(crate) fn new(log: Arc<AccessLog>, record: AccessRecord) -> Self {
        let started = Instant::now();
        Self {
            log,
            started,
            record,
        }
    }

    /// Logs the request with its result: the bytes that it moved, if any, or an errno.
    pub(crate) fn finish(mut self, result: Result<Option<u64>, i32>) {
        self.record.bytes = result.unwrap_or(None);
        self.record.outcome = match result {
            Ok(_) => "ok".to_owned(),
            Err(code) => format!("{:?}", nix::errno::Errno::from_raw(code)),
        };
    }
}

impl Drop for PendingRecord {
    fn drop(&mut self) {
        let (mut record, now) = (std::mem::take(&mut self.record), Instant::now());
        record.duration_us = (now - self.started).as_micros() as u64;
        if record.outcome.is_empty() {
            "interrupted".clone_into(&mut record.outcome);
        }
        self.log.push(record, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(path: &str) -> AccessRecord {
        AccessRecord {
            path: path.to_owned(),
            ..AccessRecord::default()
        }
    }

    #[test]
    fn each_reader_gets_each_record_once_and_may_repeat_a_poll() {
        let (log, now) = (AccessLog::default(), Instant::now());
        assert!(log.poll(1, false, now).unwrap().is_first && log.is_on());
        log.push(record("/a"), now);
        log.poll(2, false, now);
        log.push(record("/b"), now);
        let count = |reader, turn| log.poll(reader, turn, now).unwrap().records.len();
        assert_eq!([count(1, true), count(1, true), count(1, false)], [2, 2, 0]);
        assert_eq!(count(2, true), 1);
        assert_eq!(log.backlog.lock().bytes, 0);
        assert!(log.poll(3, false, now).is_some() && log.poll(4, false, now).is_some());
        assert!(log.poll(5, false, now).is_none());
    }

    #[test]
    fn records_without_room_are_dropped_and_counted() {
        let (log, now) = (AccessLog::default(), Instant::now());
        log.poll(1, false, now);
        for _ in 0..2000 {
            log.push(record(&"x".repeat(4000)), now);
            assert!(log.backlog.lock().bytes <= MAX_BYTES);
        }
        let batch = log.poll(1, true, now).unwrap();
        assert!(batch.dropped > 0);
        assert_eq!(batch.dropped + batch.records.len() as u64, 2000);
    }

    #[test]
    fn the_first_request_after_the_lease_switches_the_log_off() {
        let (log, now) = (AccessLog::default(), Instant::now());
        log.poll(1, false, now);
        log.push(record("/a"), now + LEASE);
        assert!(!log.is_on() && log.backlog.lock().records.is_empty());
        assert!(log.poll(1, true, now + LEASE).unwrap().is_first);
    }
}
