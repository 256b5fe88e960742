//! The rules for new records: conditions, order, and the records that they make needless.

use std::cmp::Reverse;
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

    pub(crate) fn commit(&mut self, commit: &Commit, now_ms: u64) -> Result<(), LogRefusal> {
        let Some(first) = commit.records.first() else {
            return Ok(());
        };
        let is_repeated = self
            .history(&first.path)
            .take_while(|it| it.number > commit.absent_until)
            .any(|it| it.commit == commit.id);
        if is_repeated {
            return Ok(());
        }
        self.check(commit)?;
        let needless = self.needless_records(commit);
        // A file that is written again and again must not wait for ever.
        let replaced = needless.last().and_then(|number| self.record(*number));
        let replaced = replaced.filter(|it| !commit.is_rename && !it.is_upload_part());
        let since_ms = replaced.map_or(now_ms, |record| record.since_ms);
        for &number in &needless {
            self.finish(number, RecordState::Skipped, now_ms);
        }
        let mut after = commit.seen.max(self.header.barrier);
        for new in &commit.records {
            self.append(new, commit.id, after, since_ms);
            after = self.header.head;
            if self
                .record(after)
                .is_some_and(|it| self.removes_nothing(it))
            {
                self.finish(after, RecordState::Skipped, now_ms);
            }
        }
        // A writer that has seen a skipped record must follow its replacement, and nobody may
        // change the source of a copy before it is made.
        if !needless.is_empty() || commit.records.iter().any(|new| source_path(new).is_some()) {
            self.header.barrier = self.header.head;
        }
        Ok(())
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
        if self.is_full() && !frees {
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

    /// Returns the records that need not be shipped after `commit`, the latest first.
    ///
    /// These are the old names of a rename. A removed or replaced file is needless only if no
    /// record has followed it: that one may say that the file is complete.
    fn needless_records(&self, commit: &Commit) -> Vec<u64> {
        let mut replaced: Vec<&Arc<Record>> = Vec::new();
        for new in &commit.records {
            let is_old_name = commit.is_rename && new.change.is_removal();
            let is_needless = |record: &&Arc<Record>| {
                let is_last = !commit.is_rename && record.number == self.header.head;
                record.is_pending()
                    && !record.change.is_removal()
                    && (is_old_name || is_last || record.is_upload_part())
            };
            let history = self
                .history(&new.path)
                .filter(|it| it.state != RecordState::Skipped);
            replaced.extend(history.take_while(is_needless));
        }
        replaced.sort_by_key(|record| Reverse(record.number));
        // Once a member of a directory may appear under its old name, all earlier ones must. A
        // copy within the store has to be made while its source is there.
        let must_stay = replaced
            .iter()
            .position(|it| it.state != RecordState::Waiting || it.change.source().is_some());
        replaced.truncate(must_stay.unwrap_or(replaced.len()));
        replaced.truncate(self.count_skippable(&replaced));
        replaced.iter().map(|record| record.number).collect()
    }

    /// Returns how many of `needless`, the latest first, can be skipped without leaving an older
    /// version of a file in the store beside a later record, which would vouch for it.
    fn count_skippable(&self, needless: &[&Arc<Record>]) -> usize {
        let stays = |record: &Record| {
            needless
                .binary_search_by_key(&Reverse(record.number), |it| Reverse(it.number))
                .is_err()
        };
        let replaces_file = |record: &Record| match self.expected(record) {
            Expected::Version(_) => true,
            Expected::Earlier => self
                .predecessor(record)
                .is_some_and(|it| stays(it) && it.content().is_some()),
            _ => false,
        };
        let Some(follower) = self.pending().rfind(|it| !it.is_upload_part() && stays(it)) else {
            return needless.len();
        };
        let unfollowed = needless.partition_point(|it| it.number > follower.number);
        if needless[unfollowed..].iter().any(|it| replaces_file(it)) {
            unfollowed
        } else {
            needless.len()
        }
    }

    fn append(&mut self, new: &NewRecord, commit: u64, after: u64, since_ms: u64) {
        self.header.head += 1;
        let mut record = Record {
            number: self.header.head,
            revision: self.header.position.revision + 1,
            commit,
            after,
            since_ms,
            path: new.path.clone(),
            change: new.change.clone(),
            details: new.details.clone(),
            replaces: new.replaces.clone(),
            state: RecordState::Waiting,
        };
        self.complete_copy(&mut record);
        self.insert(Arc::new(record));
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
    fn predecessor(&self, record: &Record) -> Option<&Arc<Record>> {
        self.history(&record.path)
            .find(|it| it.number < record.number && it.state != RecordState::Skipped)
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
        copy.details.clone_from(&original.details);
        match &original.state {
            RecordState::Shipped(version) => source.version = version.clone(),
            RecordState::Skipped if original.change.source().is_none() => content.source = None,
            _ => {}
        }
    }
}

fn source_path(new: &NewRecord) -> Option<&str> {
    Some(&new.change.source()?.path)
}
