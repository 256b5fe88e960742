//! The way past a file or directory that the store refuses for good.
//!
//! The refused record goes to the end of the log, and takes along all that may rely on it. Nothing
//! is lost, and each top-level directory still reaches the store in its own order.

use std::collections::BTreeSet;
use std::sync::Arc;

use millpond_proto::NodeId;

use crate::rules::require;
use crate::{Change, Content, LogRefusal, Record, RecordState, WriteLog};

/// The kind of change as which a rename counts behind a refused file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Renames {
    /// Jobs rename an old checkpoint before they remove it.
    Remove,
    /// The rule up to format 7, in which a save also counts after its removal.
    Save,
}

impl WriteLog {
    /// Reports whether `record` is the first that waits, and holds up one that cannot rely on it.
    pub fn holds_up_others(&self, record: &Record) -> bool {
        self.holds_up_more_than(record, &self.relying_on(&[record]))
    }

    fn holds_up_more_than(&self, record: &Record, reliant: &[Arc<Record>]) -> bool {
        if self.ordinary().next().map(|it| it.number) != Some(record.number) {
            return false;
        }
        let reliant = BTreeSet::from_iter(reliant.iter().map(|it| it.number));
        self.ordinary()
            .any(|it| it.follows(record.number) && !reliant.contains(&it.number))
    }

    /// Reports whether the store has every change that was in the log at the head `number`.
    pub fn has_shipped(&self, number: u64) -> bool {
        self.pending().all(|it| it.first_number() > number)
    }

    /// Lets shipping go on without the record `number`, which `node` has claimed.
    pub(crate) fn refuse(
        &mut self,
        number: u64,
        node: NodeId,
        cause: &str,
        now_ms: u64,
    ) -> Result<(), LogRefusal> {
        let record = Arc::clone(self.claimed_by(number, node)?);
        if !self.is_dispensable(&record) {
            return self.let_others_pass(&record, Renames::Remove, cause, now_ms);
        }
        let mut companions =
            self.outdated_markers(&record, self.next_removal(&record).unwrap_or(0));
        companions.extend(self.removals_made_for(&[number]).iter().map(|it| it.number));
        self.drop_refused(number, node, companions, now_ms)
    }

    /// Ends the record `number` as a conflict, and skips its `companions`.
    pub(crate) fn drop_refused(
        &mut self,
        number: u64,
        node: NodeId,
        companions: Vec<u64>,
        now_ms: u64,
    ) -> Result<(), LogRefusal> {
        self.ship(number, node, None, now_ms)?;
        for companion in companions {
            self.finish(companion, RecordState::Skipped, now_ms);
        }
        Ok(())
    }

    /// Moves `refused` to the end of the log, with all that may rely on it.
    pub(crate) fn let_others_pass(
        &mut self,
        refused: &Record,
        renames: Renames,
        cause: &str,
        now_ms: u64,
    ) -> Result<(), LogRefusal> {
        let mut moved = self.relying_with(&[refused], renames);
        require(self.holds_up_more_than(refused, &moved))?;
        // Another node may be writing it at this moment. It does not follow the refused record.
        moved.retain(|it| {
            let is_claimed = it.claim().is_some_and(|claim| claim.holds(now_ms));
            it.number == refused.number || !(is_claimed && self.is_turn_of(it))
        });
        self.header.blocked = Some((self.header.head + 1, cause.to_owned()));
        self.header.failures += 1;
        self.defer(&moved, now_ms);
        Ok(())
    }

    /// Returns the pending records `files`, and the later commits that may rely on them:
    ///
    /// - those in their top-level directories, such as a `DONE` file;
    /// - files in the root, such as `latest`;
    /// - removals and renames in top-level directories that keep no file which was saved since,
    ///   such as those of the last checkpoint;
    /// - those in the top-level directories that any of these touch.
    pub fn relying_on(&self, files: &[&Record]) -> Vec<Arc<Record>> {
        self.relying_with(files, Renames::Remove)
    }

    fn relying_with(&self, files: &[&Record], renames: Renames) -> Vec<Arc<Record>> {
        let numbers = BTreeSet::from_iter(files.iter().map(|it| it.number));
        let Some(first) = files.iter().min_by_key(|it| it.number) else {
            return Vec::new();
        };
        let saved = self.records_after(first.first_number());
        let is_save = |it: &Content| it.source.is_none() || renames == Renames::Save;
        let saved = saved
            .filter(|it| it.content().is_some_and(is_save) && it.state != RecordState::Skipped);
        let saved = saved.filter(|it| renames == Renames::Save || self.lives_on(it));
        let in_use: BTreeSet<_> = saved.map(|it| top(&it.path)).collect();
        let (mut held, mut reliant) = (BTreeSet::new(), Vec::new());
        let pending = self.ordinary().skip_while(|it| it.number < first.number);
        let pending: Vec<_> = pending.collect();
        for commit in pending.chunk_by(|one, other| one.commit == other.commit) {
            let sources = commit.iter().filter_map(|it| it.change.source());
            let paths = commit.iter().map(|it| &it.path);
            let tops = paths.chain(sources.map(|it| &it.path)).map(|it| top(it));
            let is_root_file = |it: &&Arc<Record>| {
                let is_file = matches!(
                    it.change,
                    Change::Put(_) | Change::Remove | Change::RemoveMember
                );
                is_file && !it.path.contains('/')
            };
            let clears =
                |it: &&Arc<Record>| it.change.is_removal() && !in_use.contains(top(&it.path));
            let clears_file = |it: &&Arc<Record>| it.change == Change::Remove && clears(it);
            if commit.iter().any(|it| numbers.contains(&it.number))
                || tops.clone().any(|top| held.contains(top))
                || commit.iter().any(is_root_file)
                || commit.iter().all(clears)
                || renames == Renames::Remove && commit.iter().any(clears_file)
            {
                held.extend(tops);
                reliant.extend(commit.iter().copied().cloned());
            }
        }
        reliant
    }

    /// Gives the pending records `moved` new numbers after the head. They keep following all that
    /// they did, and the others no longer follow them.
    fn defer(&mut self, moved: &[Arc<Record>], now_ms: u64) {
        let first = self.header.head + 1;
        let renumber = |(number, old): (u64, &Arc<Record>)| {
            let mut new = Record {
                number,
                revision: self.header.position.revision + 1,
                replaces: self.expected(old),
                stands_for: old.stands_for.or(Some(old.number)),
                deferred_from: Some(old.first_number()),
                ..Record::clone(old)
            };
            let followed = moved.partition_point(|it| it.number <= old.after) as u64;
            if followed > 0 {
                (new.after, new.concurrent) = (first + followed - 1, old.after + 1..first);
            }
            if new.concurrent.is_empty() {
                new.concurrent = 0..0;
            }
            if let RecordState::Claimed(claim) = &mut new.state {
                claim.until_ms = 0;
            }
            Arc::new(new)
        };
        let renumbered: Vec<_> = (first..).zip(moved).map(renumber).collect();
        for (old, new) in moved.iter().zip(renumbered) {
            self.edit(old.number, |old| {
                (old.state, old.since_ms) = (RecordState::Skipped, now_ms);
            });
            self.header.head += 1;
            self.insert(new);
        }
    }
}

/// Returns the first name of `path`.
pub(crate) fn top(path: &str) -> &str {
    path.split_once('/').map_or(path, |(top, _)| top)
}
