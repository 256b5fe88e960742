//! The records of one mount with their marks, and questions about them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Not};
use std::sync::Arc;

use millpond_proto::NodeId;
use serde::{Deserialize, Serialize};

use crate::{Change, Expected, Record, RecordState, RefusedFile, WriteId};

/// Time for which a record waits, so that a temporary file is shipped under its last name.
const SHIP_DELAY_MS: u64 = 2_000;

/// The same for the parts of gateways' unfinished uploads.
const UPLOAD_PART_DELAY_MS: u64 = 600_000;

/// Number of pending records from which they are shipped without delay.
const CROWD: usize = 128;

/// The log of one mount, or a copy of it.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "LogDelta", into = "LogDelta")]
pub struct WriteLog {
    pub(crate) header: LogHeader,
    records: BTreeMap<u64, Arc<Record>>,
    // The other fields follow from the records. Only `insert` and `remove` change them.
    by_path: BTreeMap<String, BTreeSet<u64>>,
    by_content: BTreeSet<(WriteId, u64)>,
    by_revision: BTreeSet<(u64, u64)>,
    /// The pending records: ordinary ones, and parts of uploads.
    queues: [BTreeSet<u64>; 2],
    weight: usize,
}

/// The state of a log beside its records.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogHeader {
    /// The log's identity and revision.
    pub position: LogPosition,
    /// Number of the last record.
    pub head: u64,
    /// Records up to this number are dropped, and their shards may be.
    pub low_water: u64,
    /// Every new record follows those up to this number. Only format 5 moves it.
    pub barrier: u64,
    /// Somebody waits for the records up to this number, so they are shipped without delay.
    pub hurried: u64,
    /// Shards must be committed in the term in which they were sealed, or in the next.
    pub term: u64,
    /// The time at which the term began.
    pub term_since_ms: u64,
    /// A pending record that could not be shipped, and the cause.
    pub blocked: Option<(u64, String)>,
    /// Failed attempts to ship the first record, since the log began.
    pub failures: u64,
    /// Records that met the change of another program.
    pub conflicts: u64,
    /// Records that an operator has discarded.
    pub discarded: u64,
    /// True from the first operation of format 6. Until then the rules are those of format 5.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_format_6: bool,
    /// Records up to this number came in a crowd, so they are shipped without delay.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub crowded: u64,
    /// Records that were shipped while the log was full, and for which no writer has been let in.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub credit: u64,
    /// The latest time at which a file was shipped whose record is released.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub released_ms: u64,
    /// The time of the last failure of each node that could not ship.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub failing: BTreeMap<NodeId, u64>,
    /// The mark that a writer has left on the store, if that is a shared directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store_mark: Option<u64>,
}

/// One state of one log.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPosition {
    /// Changes if the coordinators may have lost records. 0 stands for no log.
    pub log: u64,
    /// Counts the changes.
    pub revision: u64,
}

/// The changes of a log since an earlier state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogDelta {
    /// The position from which the changes lead on; `None` if this is the whole log.
    since: Option<LogPosition>,
    header: LogHeader,
    records: Vec<Arc<Record>>,
    /// The changes of attributes. They are apart, because releases with format 5 cannot read them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    amendments: Vec<Arc<Record>>,
    /// The files that nodes report as refused. They are no part of the log.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused: Vec<RefusedFile>,
}

impl WriteLog {
    /// Gives the log an identity that no earlier one had: when it begins, and after the
    /// coordinators have lost changes. Nodes keep shards that were written for another identity.
    pub fn renew_identity(&mut self, now_ms: u64) {
        self.header.position.log = now_ms.max(self.header.position.log + 1);
    }

    /// Reports whether the log needs a new identity: it has none, or a copy at `known` proves that
    /// it has lost changes, as after a return to an older data directory.
    pub const fn needs_identity(&self, known: LogPosition) -> bool {
        let own = self.header.position;
        own.log == 0 || own.log == known.log && own.revision < known.revision
    }

    /// Returns the marks and counters.
    pub const fn header(&self) -> &LogHeader {
        &self.header
    }

    /// Returns the number up to which the store has everything.
    pub fn high_water(&self) -> u64 {
        let first = self.queues.iter().filter_map(BTreeSet::first).min();
        first.map_or(self.header.head, |first| first - 1)
    }

    /// Returns the number of pending records.
    pub fn backlog(&self) -> usize {
        self.queues.iter().map(BTreeSet::len).sum()
    }

    /// Reports whether so many records wait that the order between them decides the pace.
    pub fn is_crowded(&self) -> bool {
        self.queues[0].len() >= CROWD
    }

    /// Returns the record with this number, unless it is released.
    pub fn record(&self, number: u64) -> Option<&Arc<Record>> {
        self.records.get(&number)
    }

    /// Returns all records in their order.
    pub fn records(&self) -> impl ExactSizeIterator<Item = &Arc<Record>> {
        self.records.values()
    }

    /// Returns the records after `number` in their order.
    pub fn records_after(&self, number: u64) -> impl Iterator<Item = &Arc<Record>> {
        self.records.range(number + 1..).map(|(_, record)| record)
    }

    /// Returns the pending records: the ordinary ones in their order, then the parts of uploads.
    pub fn pending(&self) -> impl DoubleEndedIterator<Item = &Arc<Record>> {
        self.queues
            .iter()
            .flatten()
            .map(|number| &self.records[number])
    }

    /// Returns the records that have changed after `revision`.
    pub fn changed_since(&self, revision: u64) -> impl Iterator<Item = &Arc<Record>> {
        self.by_revision
            .range((revision + 1, 0)..)
            .map(|(_, number)| &self.records[number])
    }

    /// Returns the records of `path`, the latest first.
    pub fn history(&self, path: &str) -> impl Iterator<Item = &Arc<Record>> + use<'_> {
        self.by_path
            .get(path)
            .into_iter()
            .flatten()
            .rev()
            .map(|number| &self.records[number])
    }

    /// Returns the record that says what is at `path`, apart from later changes of attributes.
    pub fn latest(&self, path: &str) -> Option<&Arc<Record>> {
        self.history(path)
            .find(|it| it.state != RecordState::Skipped && it.change != Change::SetAttributes)
    }

    /// Returns the changes of attributes of the entry that was at `path` before the record
    /// `number`, the latest first.
    pub fn amendments(
        &self,
        path: &str,
        number: u64,
    ) -> impl Iterator<Item = &Arc<Record>> + use<'_> {
        self.history(path)
            .filter(move |it| it.number < number && it.state != RecordState::Skipped)
            .take_while(|it| it.change == Change::SetAttributes)
    }

    /// Returns the time of the file of `record` in Unix microseconds, for stores that keep only the
    /// time of its upload. Released files show that time, so those in the log are never earlier.
    pub fn time_us(&self, record: &Record) -> Option<u64> {
        let rank = record.number.saturating_sub(self.header.low_water);
        Some((record.written_ms? * 1000).max(self.header.released_ms * 1000 + rank))
    }

    /// Returns the paths below the directory `dir` that have records, at any depth.
    pub fn paths_below(&self, dir: &str) -> impl Iterator<Item = &str> + use<'_> {
        let range = match dir {
            "" => (Bound::Unbounded, Bound::Unbounded),
            // The character after the slash is the zero.
            _ => (
                Bound::Included(format!("{dir}/")),
                Bound::Excluded(format!("{dir}0")),
            ),
        };
        self.by_path
            .range::<String, _>(range)
            .map(|(path, _)| path.as_str())
    }

    /// Returns the records that put the content `id`, the latest first.
    pub fn with_content(&self, id: WriteId) -> impl Iterator<Item = &Arc<Record>> {
        self.by_content
            .range((id, 0)..=(id, u64::MAX))
            .rev()
            .map(|(_, number)| &self.records[number])
    }

    /// Returns the state in which `record` should find its path.
    pub fn expected(&self, record: &Record) -> Expected {
        let mut expected = &record.replaces;
        for earlier in self
            .history(&record.path)
            .skip_while(|it| it.number >= record.number)
        {
            match &earlier.state {
                _ if *expected != Expected::Earlier => break,
                RecordState::Shipped(left) => expected = left,
                RecordState::Skipped => expected = &earlier.replaces,
                RecordState::Waiting | RecordState::Claimed(_) => break,
            }
        }
        expected.clone()
    }

    /// Reports whether the store has all records that `record` must follow.
    pub fn is_turn_of(&self, record: &Record) -> bool {
        let queues = &self.queues[..=usize::from(record.is_upload_part())];
        let is_clear = |queue: &BTreeSet<u64>| {
            let first = match queue.first() {
                Some(first) if record.concurrent.contains(first) => {
                    queue.range(record.concurrent.end..).next()
                }
                first => first,
            };
            first.is_none_or(|first| *first > record.after)
        };
        queues.iter().all(is_clear)
    }

    /// Reports whether `record` is shipped without delay, because somebody or something waits.
    pub fn is_urgent(&self, record: &Record) -> bool {
        record.number <= self.header.hurried
            || record.number <= self.header.crowded && !record.is_upload_part()
            || self.is_full()
    }

    /// Reports whether `record` has waited long enough to be shipped.
    pub fn is_due(&self, record: &Record, now_ms: u64) -> bool {
        let delay = if record.is_upload_part() {
            UPLOAD_PART_DELAY_MS
        } else {
            SHIP_DELAY_MS
        };
        // A time far ahead is from a leader whose clock was wrong.
        self.is_urgent(record) || now_ms.abs_diff(record.since_ms) >= delay
    }

    /// Returns the changes that bring a copy at `known` up to date.
    pub fn delta(&self, known: LogPosition) -> LogDelta {
        let own = self.header.position;
        let since = Some(known).filter(|it| it.log == own.log && it.revision <= own.revision);
        let records = self.changed_since(since.map_or(0, |since| since.revision));
        LogDelta::new(since, self.header.clone(), records.cloned())
    }

    /// Applies `delta` to a copy, unless that is further already. Reports whether it has changed.
    pub fn follow(&mut self, delta: LogDelta) -> bool {
        let (own, new) = (self.header.position, delta.header.position);
        match delta.since {
            None if new.log == own.log && new.revision <= own.revision => return false,
            None => *self = Self::default(),
            Some(since)
                if since.log == own.log
                    && (since.revision..new.revision).contains(&own.revision) => {}
            Some(_) => return false,
        }
        self.header = delta.header;
        for record in delta.records.into_iter().chain(delta.amendments) {
            self.insert(record);
        }
        while let Some((&first, _)) = self.records.first_key_value()
            && first <= self.header.low_water
        {
            self.remove(first);
        }
        true
    }

    /// Returns the pending records in their order, without the parts of uploads.
    pub(crate) fn ordinary(&self) -> impl DoubleEndedIterator<Item = &Arc<Record>> {
        self.queues[0].iter().map(|number| &self.records[number])
    }

    pub(crate) const fn weight(&self) -> usize {
        self.weight
    }

    /// Changes the record `number` as a part of the next revision.
    pub(crate) fn edit(&mut self, number: u64, change: impl FnOnce(&mut Record)) {
        let Some(mut record) = self.remove(number) else {
            return;
        };
        let changed = Arc::make_mut(&mut record);
        change(changed);
        changed.revision = self.header.position.revision + 1;
        self.insert(record);
    }

    pub(crate) fn insert(&mut self, record: Arc<Record>) {
        let number = record.number;
        self.remove(number);
        self.by_path
            .entry(record.path.clone())
            .or_default()
            .insert(number);
        self.by_content
            .extend(record.content().map(|content| (content.id, number)));
        self.by_revision.insert((record.revision, number));
        if record.is_pending() {
            self.queues[usize::from(record.is_upload_part())].insert(number);
        }
        self.weight += record.weight();
        self.records.insert(number, record);
    }

    pub(crate) fn remove(&mut self, number: u64) -> Option<Arc<Record>> {
        let record = self.records.remove(&number)?;
        let numbers = self.by_path.get_mut(&record.path)?;
        numbers.remove(&number);
        if numbers.is_empty() {
            self.by_path.remove(&record.path);
        }
        if let Some(content) = record.content() {
            self.by_content.remove(&(content.id, number));
        }
        self.by_revision.remove(&(record.revision, number));
        self.queues[usize::from(record.is_upload_part())].remove(&number);
        self.weight -= record.weight();
        Some(record)
    }

    /// Returns the number of the record that follows `record` at its path.
    pub(crate) fn successor(&self, record: &Record) -> Option<u64> {
        self.by_path
            .get(&record.path)?
            .range(record.number + 1..)
            .next()
            .copied()
    }
}

impl LogDelta {
    fn new(
        since: Option<LogPosition>,
        header: LogHeader,
        records: impl Iterator<Item = Arc<Record>>,
    ) -> Self {
        let (amendments, records) = records.partition(|it| it.change == Change::SetAttributes);
        Self {
            since,
            header,
            records,
            amendments,
            refused: Vec::new(),
        }
    }

    /// Reports whether this is the whole log, which replaces a copy.
    pub const fn is_whole(&self) -> bool {
        self.since.is_none()
    }
}

impl From<LogDelta> for WriteLog {
    fn from(whole: LogDelta) -> Self {
        let mut log = Self::default();
        log.follow(whole);
        log
    }
}

impl From<WriteLog> for LogDelta {
    fn from(log: WriteLog) -> Self {
        Self::new(None, log.header, log.records.into_values())
    }
}

/// Returns the directories above `path`, the outermost first, without the root.
pub fn ancestors(path: &str) -> impl DoubleEndedIterator<Item = &str> {
    path.match_indices('/').map(|(end, _)| &path[..end])
}

const fn is_zero(number: &u64) -> bool {
    *number == 0
}
