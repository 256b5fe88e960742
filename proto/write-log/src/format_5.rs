//! The order of new records in format 5 of the Raft log. Coordinators replay old entries by it.

use std::cmp::Reverse;
use std::sync::Arc;

use crate::{Commit, Expected, Record, RecordState, WriteLog};

impl WriteLog {
    /// Adds the records of `commit`, each after all that its writer has seen.
    pub(crate) fn add_in_format_5(&mut self, commit: &Commit, now_ms: u64) {
        let needless = self.old_names_and_last(commit);
        let since_ms = self.skip(commit, &needless, now_ms);
        let mut after = commit.seen.max(self.header.barrier);
        for new in &commit.records {
            let record = Record {
                after,
                since_ms,
                ..self.next_record(new, commit.id, now_ms)
            };
            self.append(record, now_ms);
            after = self.header.head;
        }
        // A writer that has seen a skipped record must follow its replacement, and nobody may
        // change the source of a copy before it is made.
        let has_copies = commit.records.iter().any(|it| it.change.source().is_some());
        if !needless.is_empty() || has_copies {
            self.header.barrier = self.header.head;
        }
    }

    /// Returns the records that need not be shipped after `commit`, the latest first.
    ///
    /// These are the old names of a rename. A removed or replaced file is needless only if no
    /// record has followed it: that one may say that the file is complete.
    fn old_names_and_last(&self, commit: &Commit) -> Vec<u64> {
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
}
