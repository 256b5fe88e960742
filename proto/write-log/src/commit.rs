//! The rules for new records: conditions, room, and notes of changes in the store itself.

use std::ops::Not;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Change, Content, Expected, LogRefusal, Record, RecordState, WriteLog, ancestors};

/// Number of records above the high-water mark at which writers have to wait.
pub const MAX_BACKLOG: u64 = 10_000;

/// Bytes of records at which writers have to wait. The whole log must fit into one message.
pub(crate) const MAX_WEIGHT: usize = 24 << 20;

/// Changes that enter the log together, and reach the store in their order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    /// Random, and the same in every attempt, so that the commit takes place once.
    pub id: u64,
    /// The identity of the log for which it was made.
    pub log: u64,
    /// The head at which the writer checked its conditions.
    pub seen: u64,
    /// A head up to which the writer knows that no attempt has succeeded.
    pub absent_until: u64,
    /// The term in which its shards were sealed; `None` if it brings no new ones.
    pub term: Option<u64>,
    /// True if what it removes lives on under other names.
    pub is_rename: bool,
    /// The changes.
    pub records: Vec<NewRecord>,
}

/// A commit with the knowledge that lets its records be shipped beside others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Append {
    /// The commit.
    pub commit: Commit,
    /// The head when the writer began the change. It cannot have relied on later records.
    pub began: u64,
    /// The lengths of runs of its records that may be shipped together. Further records go singly.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<usize>,
    /// True if all that it renames is shipped under its old name first, so that the store can
    /// rename a directory in one call. New in format 8.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub keeps_old_names: bool,
}

/// The fields of a [`Record`] that its writer gives.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewRecord {
    /// Path below the mount.
    pub path: String,
    /// The change.
    pub change: Change,
    /// Attributes and headers.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub details: String,
    /// The state of the path that the change replaces.
    pub replaces: Expected,
}

impl WriteLog {
    /// Reports whether writers have to wait for shipping.
    pub fn is_full(&self) -> bool {
        self.header.head - self.high_water() >= MAX_BACKLOG || self.weight() >= MAX_WEIGHT
    }

    /// Reports whether a commit of `records` is let in. A full log takes one for every two that are
    /// shipped, so a writer need not wait until the surplus of a large rename is gone.
    pub fn has_room_for(&self, records: usize) -> bool {
        !self.is_full() || self.header.credit >= 2 * records as u64
    }

    /// Adds the records of `commit`, which came in `append` unless it is of format 5.
    pub(crate) fn commit(
        &mut self,
        commit: &Commit,
        append: Option<&Append>,
        now_ms: u64,
    ) -> Result<(), LogRefusal> {
        if self.is_done(commit) {
            return Ok(());
        }
        self.check(commit)?;
        self.header.credit = match self.is_full() {
            true => (self.header.credit).saturating_sub(2 * commit.records.len() as u64),
            false => 0,
        };
        match self.header.is_format_6 {
            true => self.add(commit, append, now_ms),
            false => self.add_in_format_5(commit, now_ms),
        }
        Ok(())
    }

    /// Notes changes that were made in the store itself, and the state in which each left its path.
    pub(crate) fn note(&mut self, commit: &Commit, now_ms: u64) -> Result<(), LogRefusal> {
        if self.is_done(commit) {
            return Ok(());
        }
        // A later record may have been shipped since the writer has looked at the store.
        let is_outdated = |new: &NewRecord| {
            let last = self.history(&new.path).next();
            last.is_some_and(|it| it.number > commit.seen)
        };
        if commit.log != self.header.position.log
            || commit.seen < self.header.low_water
            || commit.records.iter().any(is_outdated)
        {
            return Err(LogRefusal::Outdated);
        }
        for new in &commit.records {
            match self.history(&new.path).filter(|it| it.is_pending()).last() {
                None => self.add_direct(new, commit.id, now_ms),
                // It was committed during the change, and so replaces its result.
                Some(next) if next.claim().is_none() && *new != NewRecord::unknown(&new.path) => {
                    self.edit(next.number, |next| next.replaces = new.replaces.clone());
                }
                Some(_) => {}
            }
        }
        Ok(())
    }

    /// Notes that the store has kept at `path` what no record describes.
    pub(crate) fn note_conflict(&mut self, path: &str, now_ms: u64) {
        let pending = self.history(path).filter(|it| it.is_pending());
        let pending: Vec<_> = pending.map(|record| record.number).collect();
        if pending.is_empty() {
            self.add_direct(&NewRecord::unknown(path), 0, now_ms);
        }
        for number in pending {
            self.edit(number, |record| record.is_contested = true);
        }
    }

    fn add_direct(&mut self, new: &NewRecord, commit: u64, now_ms: u64) {
        let record = Record {
            state: RecordState::Shipped(new.replaces.clone()),
            is_direct: true,
            ..self.next_record(new, commit, now_ms)
        };
        self.header.head += 1;
        self.insert(Arc::new(record));
    }

    /// Reports whether `commit` is empty, or an earlier attempt has succeeded.
    fn is_done(&self, commit: &Commit) -> bool {
        commit.records.first().is_none_or(|first| {
            self.history(&first.path)
                .take_while(|it| it.number > commit.absent_until)
                .any(|it| it.commit == commit.id)
        })
    }

    fn check(&self, commit: &Commit) -> Result<(), LogRefusal> {
        let header = &self.header;
        // Below the low-water mark, an earlier attempt could no longer be recognised.
        if commit.log != header.position.log
            || commit.absent_until < header.low_water
            || !(commit.absent_until..=header.head).contains(&commit.seen)
            || commit.term.is_some_and(|term| self.has_expired(term))
        {
            return Err(LogRefusal::Expired);
        }
        let is_outdated = |new: &NewRecord| {
            let lacks_original = |content: &Content| {
                let logged = content
                    .source
                    .as_ref()
                    .filter(|it| it.version == Expected::Earlier);
                logged.is_some_and(|source| {
                    let original = self.latest(&source.path).and_then(|it| it.content());
                    original.is_none_or(|it| it.id != content.id)
                })
            };
            new.change.content().is_some_and(lacks_original)
                || new.replaces == Expected::Earlier && self.history(&new.path).next().is_none()
                || self.has_changed(&new.path, commit.seen)
                || source_path(new).is_some_and(|path| self.has_changed(path, commit.seen))
        };
        if commit.records.iter().any(is_outdated) {
            return Err(LogRefusal::Outdated);
        }
        // Removals are accepted for longer, so that a full mount can be cleaned up.
        let frees = commit.records.iter().all(|new| new.change.is_removal())
            && header.head - self.high_water() < 2 * MAX_BACKLOG
            && self.weight() < MAX_WEIGHT + MAX_WEIGHT / 2;
        if !self.has_room_for(commit.records.len()) && !frees {
            return Err(LogRefusal::Full);
        }
        Ok(())
    }

    /// Reports whether `path`, or a path above or below it, has a record after `seen`.
    fn has_changed(&self, path: &str, seen: u64) -> bool {
        let is_later = |path: &str| self.history(path).next().is_some_and(|it| it.number > seen);
        seen < self.header.head
            && (is_later(path)
                || ancestors(path).any(is_later)
                || self.paths_below(path).any(is_later))
    }

    /// Skips the `needless` records, the latest first. Returns the time since which `commit` waits.
    pub(crate) fn skip(&mut self, commit: &Commit, needless: &[u64], now_ms: u64) -> u64 {
        // A file that is written again and again must not wait for ever.
        let replaced = needless.last().and_then(|number| self.record(*number));
        let replaced = replaced.filter(|it| !commit.is_rename && !it.is_upload_part());
        let since_ms = replaced.map_or(now_ms, |record| record.since_ms);
        for &number in needless {
            self.finish(number, RecordState::Skipped, now_ms);
        }
        since_ms
    }

    /// Returns `new` as the record after the head, which follows all others.
    pub(crate) fn next_record(&self, new: &NewRecord, commit: u64, now_ms: u64) -> Record {
        Record {
            number: self.header.head + 1,
            revision: self.header.position.revision + 1,
            commit,
            after: self.header.head,
            since_ms: now_ms,
            path: new.path.clone(),
            change: new.change.clone(),
            details: new.details.clone(),
            replaces: new.replaces.clone(),
            state: RecordState::Waiting,
            concurrent: 0..0,
            stands_for: None,
            written_ms: self.header.is_format_6.then_some(now_ms),
            is_direct: false,
            is_contested: false,
            deferred_from: None,
        }
    }

    /// Adds the [next record](Self::next_record).
    pub(crate) fn append(&mut self, mut record: Record, now_ms: u64) {
        self.header.head += 1;
        self.complete_copy(&mut record);
        self.renew_source(&mut record);
        // Releases with format 5 do not see changes of attributes, which give a new version.
        match self.amendments(&record.path, record.number).next() {
            Some(last) if last.is_pending() => record.replaces = Expected::Earlier,
            Some(_) => record.replaces = self.expected(&record),
            None => {}
        }
        let removes_nothing = self.removes_nothing(&record);
        self.insert(Arc::new(record));
        if removes_nothing {
            self.finish(self.header.head, RecordState::Skipped, now_ms);
        }
    }

    /// Reports whether `record` removes a file that never reaches the store.
    fn removes_nothing(&self, record: &Record) -> bool {
        matches!(record.change, Change::Remove | Change::RemoveMember)
            && match self.expected(record) {
                Expected::Absent => true,
                // The names of parts are never used twice.
                Expected::OlderThan(_) => {
                    record.is_upload_part() && record.replaces == Expected::Earlier
                }
                _ => false,
            }
            && self.predecessor(record).is_none_or(|it| !it.is_pending())
    }

    /// Returns the last record before `record` that reaches its path.
    pub(crate) fn predecessor(&self, record: &Record) -> Option<&Arc<Record>> {
        self.history(&record.path)
            .find(|it| it.number < record.number && it.state != RecordState::Skipped)
    }

    /// Gives a copy the present version of its source, if new attributes have changed that since
    /// the writer has looked.
    fn renew_source(&self, copy: &mut Record) {
        let Change::Put(Content {
            source: Some(source),
            ..
        }) = &mut copy.change
        else {
            return;
        };
        let amendments: Vec<_> = self.amendments(&source.path, copy.number).collect();
        for amendment in amendments.into_iter().rev() {
            if let RecordState::Shipped(left) = &amendment.state
                && self.expected(amendment) == source.version
            {
                source.version = left.clone();
            }
        }
    }

    /// Gives the copy of a logged file the shards, details and stored version of the original.
    fn complete_copy(&self, copy: &mut Record) {
        let Change::Put(content) = &mut copy.change else {
            return;
        };
        let Some(source) = &mut content.source else {
            return;
        };
        let Some(original) = self
            .with_content(content.id)
            .find(|it| it.path == source.path)
        else {
            return;
        };
        content.shards = original.shards().cloned();
        // A writer that has seen changes of attributes brings the details itself.
        if copy.details.is_empty() || !self.header.is_format_6 {
            copy.details.clone_from(&original.details);
        }
        match &original.state {
            RecordState::Shipped(version) => source.version = version.clone(),
            RecordState::Skipped if original.change.source().is_none() => content.source = None,
            _ => {}
        }
    }
}

impl NewRecord {
    /// Returns the note that the store has changed at `path` in a way that is not known.
    pub fn unknown(path: &str) -> Self {
        // Releases with format 5 cannot read a directory without details, and so ask the store.
        Self {
            path: path.to_owned(),
            change: Change::MakeDir,
            details: String::new(),
            replaces: Expected::OlderThan(0),
        }
    }
}

pub(crate) fn source_path(new: &NewRecord) -> Option<&str> {
    Some(&new.change.source()?.path)
}
