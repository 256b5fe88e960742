//! The outcome of read-ahead, for each directory.
//!
//! Each entry is also made in the records of all directories above. A directory may always spend what
//! it has earned itself. Anything more needs the consent of all those records. So a new directory
//! begins with the record of its parent, and a tree has one wrong start of each kind, and not one in each
//! directory.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::time::Instant;

use super::MAX_UNREAD;
use super::lengths::{Forecast, StreamLengths, StreamStart};
use crate::data::memory::StreamId;

/// The credit of a new record in bytes. As much again can be earned.
pub(crate) const FIRST_CREDIT: u64 = 16 << 20;

/// Most bytes of unpaid loans with which a directory gets a further one.
pub(super) const TOLERATED_DEBT: u64 = 4 << 20;

/// Time after the last wrong start at which a record has faded, and is as good as new.
pub(super) const FADES_AFTER: Duration = Duration::from_secs(600);

/// Number of records from which on those without an open file are forgotten.
const MAX_RECORDS: usize = 2048;

/// The purpose of a loan. A wrong start costs a directory only the loans of its kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LoanKind {
    /// The wide window of a stream from the start of a file.
    Stream,
    /// The load of files that are named like the weights of a model.
    Weights,
    /// The load of other files with tensors. Datasets have those, too.
    Tensors,
}

/// The records of one client, by directory.
#[derive(Debug, Default)]
pub(crate) struct DirectoryRecords(RwLock<RecordTable>);

#[derive(Debug, Default)]
struct RecordTable {
    records: HashMap<Box<str>, Arc<DirectoryRecord>>,
    /// Number of records that were left when some were last forgotten.
    in_use: usize,
}

/// The account of the files in and below one directory.
#[derive(Debug)]
pub(crate) struct DirectoryRecord {
    parent: Option<Arc<Self>>,
    /// Bytes that guesses may spend. It is negative when several have spent it at once.
    credit: AtomicI64,
    /// By [`LoanKind`].
    loans: [Loans; 3],
    created: Instant,
    /// Seconds after `created` at which the record fades.
    fades_at: AtomicU64,
    /// By [`StreamStart`].
    lengths: Mutex<[StreamLengths; 2]>,
}

/// The bytes that plans have borrowed for one purpose.
#[derive(Debug, Default)]
struct Loans {
    /// Bytes for files that are open, whose readers may still come.
    open: AtomicU64,
    /// Bytes for files that were closed: their start was wrong.
    unpaid: AtomicU64,
    /// Bytes that were paid back since the last wrong start.
    repaid: AtomicU64,
}

impl DirectoryRecords {
    /// Returns the record of the directory that has the file `path`.
    pub(crate) fn of_file(&self, path: &str) -> Arc<DirectoryRecord> {
        let dir = parent(path).unwrap_or_default();
        let known = self.0.read().records.get(dir).cloned();
        let record = known.unwrap_or_else(|| {
            let table = &mut *self.0.write();
            table.make_room();
            table.record_of(dir)
        });
        let now = Instant::now();
        record.and_above().for_each(|record| record.fade(now));
        record
    }
}

impl RecordTable {
    /// Returns the record of `dir`. Adds it, and those above it, if they are missing.
    fn record_of(&mut self, dir: &str) -> Arc<DirectoryRecord> {
        let mut missing = Vec::new();
        let mut nearest = None;
        for dir in std::iter::successors(Some(dir), |dir| parent(dir)) {
            nearest = self.records.get(dir).cloned();
            match nearest {
                Some(_) => break,
                None => missing.push(dir),
            }
        }
        for dir in missing.into_iter().rev() {
            let record = Arc::new(DirectoryRecord::new(nearest));
            self.records.insert(dir.into(), Arc::clone(&record));
            nearest = Some(record);
        }
        nearest.expect("the record was found or added")
    }

    /// Forgets the records that nothing refers to, if there are many. Their parents have their entries.
    fn make_room(&mut self) {
        if self.records.len() >= MAX_RECORDS + 2 * self.in_use {
            self.records.retain(|_, it| Arc::strong_count(it) > 1);
            self.in_use = self.records.len();
        }
    }
}

/// Returns the directory above `path`. The root is "".
fn parent(path: &str) -> Option<&str> {
    Some(path.rsplit_once('/')?.0)
}

impl DirectoryRecord {
    fn new(parent: Option<Arc<Self>>) -> Self {
        Self {
            parent,
            credit: AtomicI64::new(signed(FIRST_CREDIT)),
            loans: Default::default(),
            created: Instant::now(),
            fades_at: AtomicU64::new(FADES_AFTER.as_secs()),
            lengths: Mutex::default(),
        }
    }

    /// Returns the bytes that a guess may spend.
    pub(crate) fn credit(&self) -> u64 {
        let credit = self.lowest_credit().max(self.own_credit());
        credit.try_into().unwrap_or(0)
    }

    /// Reports whether reads in or above this directory have earned `bytes`, and a guess may spend
    /// them. A guess that asks this costs nothing while programs only look at attributes.
    pub(crate) fn has_earned(&self, bytes: u64) -> bool {
        self.credit() >= bytes && self.and_above().any(|it| it.own_credit() >= signed(bytes))
    }

    /// Reports whether the rest of a piece may be fetched with a read of it. That may overdraw the
    /// credit, because the guesses that look further ahead often have all of it on its way.
    pub(crate) fn pays_for_rest_of_piece(&self) -> bool {
        self.own_credit() > 0 || self.lowest_credit() > -signed(FIRST_CREDIT / 2)
    }

    /// Pays for `bytes` that are fetched on a guess.
    pub(crate) fn spend(&self, bytes: u64) {
        for record in self.and_above() {
            record.credit.fetch_sub(signed(bytes), Relaxed);
        }
    }

    /// Adds `bytes` to the credit. Beyond that of a new record, they first pay for wrong starts.
    pub(crate) fn earn(&self, bytes: u64) {
        for record in self.and_above() {
            let mut surplus = record.add_credit(bytes, FIRST_CREDIT);
            for loans in &record.loans {
                surplus -= take(&loans.unpaid, surplus);
            }
            record.add_credit(surplus, 2 * FIRST_CREDIT);
        }
    }

    /// Returns the bytes that may be borrowed for `kind`, by a client with so much `memory`.
    pub(super) fn lendable(&self, kind: LoanKind, memory: u64) -> u64 {
        let limit = match kind {
            LoanKind::Stream => memory,
            LoanKind::Weights | LoanKind::Tensors => MAX_UNREAD,
        };
        let mut by_consent = limit;
        let mut earned = 0;
        for loans in self.loans_of(kind) {
            if loans.unpaid.load(Relaxed) > TOLERATED_DEBT {
                return earned;
            }
            let open = loans.open.load(Relaxed);
            by_consent = by_consent.min(limit.saturating_sub(open));
            earned = earned.max(loans.repaid.load(Relaxed).min(limit).saturating_sub(open));
        }
        by_consent.max(earned)
    }

    pub(super) fn lend(&self, kind: LoanKind, bytes: u64) {
        for loans in self.loans_of(kind) {
            loans.open.fetch_add(bytes, Relaxed);
        }
    }

    /// Takes back `bytes` of an open loan, because they are now borrowed for another purpose.
    pub(super) fn take_back(&self, kind: LoanKind, bytes: u64) {
        for loans in self.loans_of(kind) {
            take(&loans.open, bytes);
        }
    }

    /// Records that reads have paid back `bytes` of an open loan.
    pub(super) fn repay(&self, kind: LoanKind, bytes: u64) {
        self.take_back(kind, bytes);
        for loans in self.loans_of(kind) {
            loans.repaid.fetch_add(bytes, Relaxed);
        }
    }

    /// Records that a file was closed without paying back `bytes` of its loan.
    pub(super) fn note_wrong_start(&self, kind: LoanKind, bytes: u64) {
        let now = Instant::now();
        for record in self.and_above() {
            let loans = &record.loans[kind as usize];
            take(&loans.open, bytes);
            if loans.unpaid.fetch_add(bytes, Relaxed) + bytes > TOLERATED_DEBT {
                loans.repaid.store(0, Relaxed);
            }
            record.postpone_fading(now);
        }
    }

    /// Undoes [`note_wrong_start`](Self::note_wrong_start), because the reader has come back.
    pub(super) fn reopen_loan(&self, kind: LoanKind, bytes: u64) {
        for loans in self.loans_of(kind) {
            take(&loans.unpaid, bytes);
            loans.open.fetch_add(bytes, Relaxed);
        }
    }

    /// Returns the forecast for a stream from `start` that has `len` bytes so far, by the nearest
    /// directory in which such streams have ended.
    pub(crate) fn forecast(&self, start: StreamStart, len: u64) -> Forecast {
        self.and_above()
            .find_map(|record| record.lengths.lock()[start as usize].forecast(len))
            .unwrap_or(Forecast::Exceeds(0))
    }

    /// Records that `stream` seems to have ended after `len` bytes.
    pub(super) fn note_end(&self, start: StreamStart, stream: StreamId, len: u64) {
        for record in self.and_above() {
            record.lengths.lock()[start as usize].add(stream, len);
        }
    }

    /// Undoes [`note_end`](Self::note_end), because the stream goes on.
    pub(super) fn forget_end(&self, start: StreamStart, stream: StreamId) {
        for record in self.and_above() {
            record.lengths.lock()[start as usize].remove(stream);
        }
    }

    fn and_above(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |record| record.parent.as_deref())
    }

    fn loans_of(&self, kind: LoanKind) -> impl Iterator<Item = &Loans> {
        self.and_above().map(move |it| &it.loans[kind as usize])
    }

    /// Adds as many of `bytes` to the credit as keep it within `most`. Returns the others.
    fn add_credit(&self, bytes: u64, most: u64) -> u64 {
        let most = signed(most);
        // A full record is not written to, which would take its cache line from other threads.
        let add =
            |it: i64| (it < most && bytes > 0).then(|| it.saturating_add(signed(bytes)).min(most));
        let before = self.credit.fetch_update(Relaxed, Relaxed, add);
        bytes.saturating_sub(before.map_or(0, |before| most.abs_diff(before)))
    }

    /// Returns the credit that this directory has earned itself.
    fn own_credit(&self) -> i64 {
        self.credit.load(Relaxed) - signed(FIRST_CREDIT)
    }

    fn lowest_credit(&self) -> i64 {
        let credits = self.and_above().map(|it| it.credit.load(Relaxed));
        credits.min().unwrap_or(0)
    }

    /// Makes the record as good as new if its time has come.
    fn fade(&self, now: Instant) {
        if (now - self.created).as_secs() < self.fades_at.load(Relaxed) {
            return;
        }
        self.postpone_fading(now);
        self.credit.fetch_max(signed(FIRST_CREDIT), Relaxed);
        for loans in &self.loans {
            loans.open.store(0, Relaxed);
            loans.unpaid.store(0, Relaxed);
        }
    }

    fn postpone_fading(&self, now: Instant) {
        let fades_at = now - self.created + FADES_AFTER;
        self.fades_at.store(fades_at.as_secs(), Relaxed);
    }
}

/// Takes up to `bytes` off `count`, and returns how many. Writes nothing if that is none.
fn take(count: &AtomicU64, bytes: u64) -> u64 {
    let less = |it: u64| (it.min(bytes) > 0).then(|| it.saturating_sub(bytes));
    let before = count.fetch_update(Relaxed, Relaxed, less);
    before.map_or(0, |before| before.min(bytes))
}

fn signed(bytes: u64) -> i64 {
    bytes.try_into().unwrap_or(i64::MAX)
}
