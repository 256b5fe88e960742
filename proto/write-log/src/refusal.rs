//! The way past a file or directory that the store refuses for good.
//!
//! The refused record goes to the end of the log, and takes along all that may rely on it. Nothing
//! is lost, and each top-level directory still reaches the store in its own order.

use std::collections::BTreeSet;
use std::sync::Arc;

use millpond_proto::NodeId;

use crate::rules::require;
use crate::{Change, LogRefusal, Record, RecordState, WriteLog};

impl WriteLog {
    /// Reports whether no data is lost without `record`. A file must have been removed or renamed
    /// since; its new name is then shipped from the shards.
    pub fn is_dispensable(&self, record: &Record) -> bool {
        match &record.change {
            Change::Put(_) | Change::MakeDir => {
                let latest = self.latest(&record.path);
                !is_only_stored(record) && latest.is_some_and(|it| it.change.is_removal())
            }
            _ => true,
        }
    }

    /// Reports whether `record` is the first that waits, and holds up one that cannot rely on it.
    pub fn holds_up_others(&self, record: &Record) -> bool {
        if self.ordinary().next().map(|it| it.number) != Some(record.number) {
            return false;
        }
        let reliant = BTreeSet::from_iter(self.reliant(record).iter().map(|it| it.number));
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
        let record = Arc::clone(self.record(number).ok_or(LogRefusal::Outdated)?);
        require(record.claim().is_some_and(|claim| claim.node == node))?;
        if self.is_dispensable(&record) {
            let markers = self.outdated_markers(&record);
            self.ship(number, node, None, now_ms)?;
            for marker in markers {
                self.finish(marker, RecordState::Skipped, now_ms);
            }
            return Ok(());
        }
        require(self.holds_up_others(&record))?;
        let mut moved = self.reliant(&record);
        // Another node may be writing it at this moment. It does not follow the refused record.
        moved.retain(|it| {
            let is_claimed = it.claim().is_some_and(|claim| claim.holds(now_ms));
            it.number == number || !(is_claimed && self.is_turn_of(it))
        });
        self.header.blocked = Some((self.header.head + 1, cause.to_owned()));
        self.header.failures += 1;
        self.defer(&moved, now_ms);
        Ok(())
    }

    /// Returns the first pending record `refused`, and the commits that may rely on it:
    ///
    /// - those in its top-level directory, such as a `DONE` file;
    /// - files in the root, such as `latest`;
    /// - removals in top-level directories that have got no file since, such as the last checkpoint;
    /// - those in the top-level directories that any of these touch.
    fn reliant(&self, refused: &Record) -> Vec<Arc<Record>> {
        let saved = self.records_after(refused.first_number());
        let saved = saved.filter(|it| it.content().is_some() && it.state != RecordState::Skipped);
        let in_use: BTreeSet<_> = saved.map(|it| top(&it.path)).collect();
        let (mut held, mut reliant) = (BTreeSet::from([top(&refused.path)]), Vec::new());
        let pending: Vec<_> = self.ordinary().collect();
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
            if tops.clone().any(|top| held.contains(top))
                || commit.iter().any(is_root_file)
                || commit.iter().all(clears)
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

    /// Returns the files that may vouch for `refused`, and were removed or replaced like it: those
    /// in its directory or one above, from the time in which it was there. The latest comes first.
    fn outdated_markers(&self, refused: &Record) -> Vec<u64> {
        let end = self.latest(&refused.path).map_or(0, |it| it.number);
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
}

/// Reports whether `record` copies bytes that have no shards. The next record may remove the only
/// object that has them.
fn is_only_stored(record: &Record) -> bool {
    record.change.source().is_some() && record.shards().is_none()
}

/// Returns the first name of `path`.
fn top(path: &str) -> &str {
    path.split_once('/').map_or(path, |(top, _)| top)
}
