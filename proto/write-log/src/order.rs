//! The place of new records in the order, and the records that they make needless.
//!
//! A commit *follows* the records that were there when its writer began it, and later ones that
//! touch its paths. A record that is followed is shipped, since the follower may vouch for it.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use crate::commit::source_path;
use crate::{
    Append, Change, Commit, Expected, NewRecord, Record, RecordState, WriteLog, ancestors,
};

impl WriteLog {
    /// Adds the records of `commit`. Without `append`, each follows all that its writer has seen.
    pub(crate) fn add(&mut self, commit: &Commit, append: Option<&Append>, now_ms: u64) {
        let began = append.map_or(commit.seen, |it| it.began);
        let steps = append.map_or(&[][..], |it| &it.steps);
        let (followed, first) = (self.last_followed(commit, began), self.header.head + 1);
        let contested = Vec::from_iter(commit.records.iter().map(|new| self.is_contested(new)));
        let needless = match append {
            Some(append) if append.keeps_old_names => Vec::new(),
            _ => self.needless_records(commit),
        };
        let since_ms = self.skip(commit, &needless, now_ms);
        let (mut steps, mut left, mut after) = (steps.iter(), 0_usize, followed);
        for (new, is_contested) in commit.records.iter().zip(contested) {
            let mut record = Record {
                after,
                since_ms,
                is_contested,
                ..self.next_record(new, commit.id, now_ms)
            };
            if after >= first && followed + 1 < first {
                record.concurrent = followed + 1..first;
            }
            self.append(record, now_ms);
            if left == 0 {
                left = steps.next().map_or(1, |len| (*len).max(1));
            }
            left -= 1;
            if left == 0 {
                after = self.header.head;
            }
        }
        let skipped = needless.iter().filter_map(|number| self.record(*number));
        let skipped = skipped.filter(|it| !it.is_upload_part());
        if let Some(number) = skipped.map(|it| it.number).min() {
            self.edit(self.header.head, |last| last.stands_for = Some(number));
        }
        if self.is_crowded() {
            self.header.crowded = self.header.head;
        }
    }

    /// Reports whether a conflict may have left a file at the path of `new` that its writer could
    /// not see: pending records hide the store, also those of a directory above.
    fn is_contested(&self, new: &NewRecord) -> bool {
        let waits_contested = |path: &str| {
            let last = self.history(path).next();
            last.is_some_and(|it| it.is_contested && it.is_pending())
        };
        waits_contested(&new.path)
            || new.replaces == Expected::Absent
                && (self.latest(&new.path).is_some_and(|it| it.is_unknown())
                    || ancestors(&new.path).any(waits_contested))
    }

    /// Returns the number up to which `commit` follows the log.
    fn last_followed(&self, commit: &Commit, began: u64) -> u64 {
        let targets = commit.records.iter().map(|new| &*new.path);
        let sources = commit.records.iter().filter_map(source_path);
        let paths: BTreeSet<&str> = targets.chain(sources).collect();
        let touches = |path: &str| {
            let dir = format!("{path}/");
            let from_dir = (Bound::Included(&*dir), Bound::Unbounded);
            let next = paths.range::<str, _>(from_dir).next();
            next.is_some_and(|next| next.starts_with(&dir))
                || ancestors(path).chain([path]).any(|it| paths.contains(it))
        };
        let header = &self.header;
        let mut last = (began.min(commit.seen)).max(header.barrier.max(header.low_water));
        for record in self.records_after(last) {
            if record.stands_for.is_some_and(|skipped| skipped <= last)
                || touches(&record.path)
                || record.change.source().is_some_and(|it| touches(&it.path))
            {
                last = record.number;
            }
        }
        last
    }

    /// Returns the records that `commit` replaces, renames or removes, and that nothing else has
    /// followed. The latest comes first.
    fn needless_records(&self, commit: &Commit) -> Vec<u64> {
        let (mut replaced, mut needless) = (BTreeSet::new(), Vec::new());
        let changes = commit.records.iter();
        for new in changes.filter(|new| new.change != Change::SetAttributes) {
            let can_go = |record: &&Arc<Record>| {
                record.state == RecordState::Waiting
                    && match &record.change {
                        // A copy within the store has to be made while its source is there.
                        Change::Put(content) => content.source.is_none(),
                        Change::MakeDir => true,
                        // The store copies a file with the attributes that it has there.
                        Change::SetAttributes => new.change == Change::RemoveDir,
                        _ => false,
                    }
            };
            let history = self.history(&new.path);
            let history = history.filter(|it| it.state != RecordState::Skipped);
            for record in history.take_while(can_go) {
                match record.is_upload_part() {
                    true => needless.push(record.number),
                    false => _ = replaced.insert(record.number),
                }
            }
        }
        let (Some(&first), Some(&last)) = (replaced.first(), replaced.last()) else {
            return needless;
        };
        // A file that was renamed by writing it anew is followed by its own new name.
        let mut may_be_new_name = commit.is_rename && commit.records.len() == 1;
        let mut followed = 0;
        for record in self.ordinary().rev() {
            if record.number < first || record.number <= followed {
                break;
            }
            if replaced.contains(&record.number) {
                needless.push(record.number);
            } else if may_be_new_name && record.after >= last && record.content().is_some() {
                may_be_new_name = false;
            } else {
                followed = followed.max(record.after);
            }
        }
        needless
    }
}
