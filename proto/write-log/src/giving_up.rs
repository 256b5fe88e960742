//! Files that never reach the store, and the changes that go with them.
//!
//! A job removes an old checkpoint because it has saved a new one. So when the new one is given
//! up, the removals that wait behind it are given up too, and their files return.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::{Change, Record, RecordState, WriteLog, ancestors};

impl WriteLog {
    /// Reports whether no data is lost without `record`. A file must have been removed or renamed
    /// since; its new name is then shipped from the shards.
    pub fn is_dispensable(&self, record: &Record) -> bool {
        match &record.change {
            Change::Put(_) | Change::MakeDir => {
                !is_only_stored(record)
                    && self.next_removal(record).is_some()
                    && !self.replaces_directory(record)
            }
            _ => true,
        }
    }

    /// Reports whether the renamed file of `record` may go into a directory that was removed for it,
    /// and made again. If that removal were given up, two checkpoints would mix there.
    fn replaces_directory(&self, record: &Record) -> bool {
        let is_made_again =
            |it: &Arc<Record>| it.change == Change::RemoveDir && self.successor(it).is_some();
        self.lives_on(record)
            && self
                .removals_made_for(&[record.number])
                .iter()
                .any(is_made_again)
    }

    /// Reports whether any name still has the bytes that `record` saves.
    pub(crate) fn lives_on(&self, record: &Record) -> bool {
        let is_latest = |it: &Arc<Record>| {
            self.latest(&it.path)
                .is_some_and(|last| last.number == it.number)
        };
        record
            .content()
            .is_some_and(|content| self.with_content(content.id).any(is_latest))
    }

    /// Returns the waiting removals that may have been made because the files among the records
    /// `numbers` were saved. They are dropped if those records are given up.
    pub fn removals_made_for(&self, numbers: &[u64]) -> Vec<Arc<Record>> {
        let given_up = BTreeSet::from_iter(numbers);
        let is_file = |it: &&Arc<Record>| given_up.contains(&it.number) && it.content().is_some();
        let files: Vec<&Record> = self.ordinary().filter(is_file).map(|it| &**it).collect();
        let Some(last_save) = files.iter().map(|it| it.first_number()).max() else {
            return Vec::new();
        };
        // Nobody relies on a file after removing it.
        let ends = files.iter().map(|it| self.next_removal(it));
        let end = ends.map(|end| end.unwrap_or(u64::MAX)).max().unwrap_or(0);
        let own_dirs = self.removed_directories_of(&files);
        let relying = self.relying_on(&files);
        // The removals of a rename have other records in their commit.
        let commits = relying.chunk_by(|one, other| one.commit == other.commit);
        let alone = commits.filter(|commit| commit.len() == 1).flatten();
        let (mut removals, mut kept_dirs) = (Vec::new(), BTreeSet::new());
        for record in alone.filter(|it| !given_up.contains(&it.number)) {
            let is_dropped = match record.change {
                Change::Remove | Change::RemoveMember => {
                    record.number < end
                        && !self.is_turn_of(record)
                        && !ancestors(&record.path).any(|dir| own_dirs.contains(dir))
                        && !self.removes_file_saved_after(record, last_save)
                        && !self.makes_way_for_directory(record)
                }
                Change::RemoveDir => kept_dirs.contains(&*record.path),
                _ => false,
            };
            if is_dropped {
                kept_dirs.extend(ancestors(&record.path));
                removals.push(Arc::clone(record));
            }
        }
        removals
    }

    /// Returns the number of the first record that removes the entry which `record` makes.
    pub(crate) fn next_removal(&self, record: &Record) -> Option<u64> {
        let later = self.history(&record.path);
        let later = later.take_while(|it| it.number > record.number);
        let removals = later.filter(|it| it.change.is_removal() && it.is_pending());
        removals.last().map(|it| it.number)
    }

    /// Returns the directories above `files` that were removed together with them, as by `rm -r`.
    fn removed_directories_of<'a>(&self, files: &[&'a Record]) -> BTreeSet<&'a str> {
        let mut dirs = BTreeSet::new();
        for file in files {
            // The record of a renamed directory has the new name in its details.
            let is_removal = |it: &Arc<Record>| {
                it.number > file.number && it.change == Change::RemoveDir && it.details.is_empty()
            };
            dirs.extend(ancestors(&file.path).filter(|dir| self.history(dir).any(is_removal)));
        }
        dirs
    }

    /// Reports whether the bytes that `removal` removes were written after the record `number`.
    /// A new name does not make them younger.
    fn removes_file_saved_after(&self, removal: &Record, number: u64) -> bool {
        let content = self.predecessor(removal).and_then(|it| it.content());
        let first = content.and_then(|it| self.with_content(it.id).last());
        first.is_some_and(|it| it.change.source().is_none() && it.first_number() > number)
    }

    fn makes_way_for_directory(&self, removal: &Record) -> bool {
        let next = self.successor(removal).and_then(|it| self.record(it));
        next.is_some_and(|it| it.change == Change::MakeDir)
    }

    /// Returns the files that may vouch for `refused`, and were removed or replaced like it: those
    /// in its directory or one above, from before the record `end`. The latest comes first.
    pub(crate) fn outdated_markers(&self, refused: &Record, end: u64) -> Vec<u64> {
        let is_marker = |it: &&Arc<Record>| {
            let dir = it.path.rfind('/').map_or("", |slash| &it.path[..=slash]);
            (refused.number + 1..end).contains(&it.number)
                && it.follows(refused.number)
                && it.content().is_some()
                && !is_only_stored(it)
                && refused.path.starts_with(dir)
                && self
                    .latest(&it.path)
                    .is_some_and(|last| last.number > it.number)
        };
        self.ordinary()
            .rev()
            .filter(is_marker)
            .map(|it| it.number)
            .collect()
    }

    /// Skips the pending records among `numbers`, and the removals that were made for them.
    pub(crate) fn discard(&mut self, numbers: &[u64], now_ms: u64) {
        let removals = self.removals_made_for(numbers);
        let mut all: Vec<_> = removals.iter().map(|it| it.number).collect();
        all.extend(numbers);
        self.discard_only(all, now_ms);
    }

    /// Skips the pending records among `numbers`. The source of a discarded rename keeps its old
    /// name, since the store may have the only copy there.
    pub(crate) fn discard_only(&mut self, mut numbers: Vec<u64>, now_ms: u64) {
        while let Some(number) = numbers.pop() {
            let Some(record) = self.record(number).filter(|record| record.is_pending()) else {
                continue;
            };
            if let Some(source) = record.change.source() {
                let removals = self
                    .history(&source.path)
                    .filter(|it| it.commit == record.commit);
                numbers.extend(removals.map(|removal| removal.number));
            }
            self.header.discarded += 1;
            self.finish(number, RecordState::Skipped, now_ms);
        }
    }
}

/// Reports whether `record` copies bytes that have no shards. The next record may remove the only
/// object that has them.
pub(crate) fn is_only_stored(record: &Record) -> bool {
    record.change.source().is_some() && record.shards().is_none()
}
