//! The lengths to which the files of each directory were read, and the pool that pays for their guesses.
//!
//! Each length is also entered in the records of the directories above. So a new directory begins
//! with what its parent has learned.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};

use super::MAX_UNREAD;
use super::lengths::{Forecast, LengthKind, RecentLengths};
use super::model_names::has_weights;
use super::pool::Pool;
use crate::data::memory::StreamId;
use crate::pieces::TRANSFER;

/// The first balance of the pool for files of up to a MiB.
pub(crate) const SMALL_FILES_POOL: u64 = 16 << 20;

/// Number of records from which on those without an open file are forgotten.
const MAX_RECORDS: usize = 2048;

/// The records of one client. Each kind of file has its own, with a pool of its own. So a dataset
/// that wastes does not slow the load of a model, and a wide window leaves enough for small files.
#[derive(Debug)]
pub(crate) struct FileRecords {
    small: RwLock<RecordTable>,
    weights: RwLock<RecordTable>,
    others: RwLock<RecordTable>,
}

/// The records of one kind of file, by directory.
#[derive(Debug)]
struct RecordTable {
    pool: Arc<Pool>,
    records: HashMap<Box<str>, Arc<DirectoryRecord>>,
    /// Number of records that were left when some were last forgotten.
    in_use: usize,
}

/// The record of one kind of file in and below one directory.
#[derive(Debug)]
pub(crate) struct DirectoryRecord {
    pub(crate) pool: Arc<Pool>,
    parent: Option<Arc<Self>>,
    /// By [`LengthKind`].
    lengths: Mutex<[RecentLengths; 4]>,
}

impl FileRecords {
    /// Returns empty records for a client whose memory tier has `memory` bytes.
    pub(crate) fn new(memory: u64) -> Self {
        let with_pool = |first_balance| {
            RwLock::new(RecordTable {
                pool: Arc::new(Pool::new(first_balance)),
                records: HashMap::new(),
                in_use: 0,
            })
        };
        Self {
            small: with_pool(SMALL_FILES_POOL),
            weights: with_pool(MAX_UNREAD),
            others: with_pool(memory),
        }
    }

    /// Returns the record for the file `path` of `size` bytes.
    pub(crate) fn of_file(&self, path: &str, size: u64) -> Arc<DirectoryRecord> {
        let kind = match size {
            ..=TRANSFER => &self.small,
            _ if has_weights(path) => &self.weights,
            _ => &self.others,
        };
        let dir = path.rsplit_once('/').unwrap_or_default().0;
        let known = kind.read().records.get(dir).cloned();
        known.unwrap_or_else(|| kind.write().record_of(dir))
    }
}

impl RecordTable {
    /// Returns the record of `dir`. Adds it, and those above it, if they are missing.
    fn record_of(&mut self, dir: &str) -> Arc<DirectoryRecord> {
        self.make_room();
        // From the root down, so that each parent is there.
        let ends = dir.match_indices('/').map(|(at, _)| at).chain([dir.len()]);
        let record = ends.fold(None, |parent, end| {
            let record = self.records.entry(dir[..end].into());
            Some(Arc::clone(record.or_insert_with(|| {
                DirectoryRecord::new(Arc::clone(&self.pool), parent)
            })))
        });
        record.expect("there is at least one end")
    }

    /// Forgets the records that nothing refers to, if there are many. Their parents have their entries.
    fn make_room(&mut self) {
        if self.records.len() >= MAX_RECORDS + 2 * self.in_use {
            self.records.retain(|_, it| Arc::strong_count(it) > 1);
            self.in_use = self.records.len();
        }
    }
}

impl DirectoryRecord {
    pub(super) fn new(pool: Arc<Pool>, parent: Option<Arc<Self>>) -> Arc<Self> {
        Arc::new(Self {
            pool,
            parent,
            lengths: Mutex::default(),
        })
    }

    /// Returns the forecast for reads of this `kind` that have `len` bytes so far, by the nearest
    /// directory in which such reads have ended.
    pub(crate) fn forecast(&self, kind: LengthKind, len: u64) -> Forecast {
        self.and_above()
            .find_map(|record| record.lengths.lock()[kind as usize].forecast(len))
            .unwrap_or(Forecast::Exceeds(0))
    }

    /// Records that the reads of `id` seem to have ended after `len` bytes.
    pub(crate) fn note_end(&self, kind: LengthKind, id: StreamId, len: u64) {
        for record in self.and_above() {
            let lengths = &mut record.lengths.lock()[kind as usize];
            // Those above have heard this often enough. Readers of small files would queue for them.
            if lengths.has_only(len) {
                break;
            }
            lengths.add(id, len);
        }
    }

    /// Undoes [`note_end`](Self::note_end), because the reads go on.
    pub(super) fn forget_end(&self, kind: LengthKind, id: StreamId) {
        for record in self.and_above() {
            record.lengths.lock()[kind as usize].remove(id);
        }
    }

    fn and_above(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |record| record.parent.as_deref())
    }
}
