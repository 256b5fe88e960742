//! The operations on a log, and the rules for shipping, repair and release.

use std::sync::Arc;

use millpond_proto::NodeId;
use serde::{Deserialize, Serialize};

use crate::commit::MAX_WEIGHT;
use crate::{
    Append, Change, Claim, Commit, Expected, MAX_BACKLOG, Record, RecordState, WriteId, WriteLog,
};

/// Length of a shipper's lease on a record.
pub const LEASE_MS: u64 = 10_000;

/// Shortest length of a [term](crate::LogHeader::term).
pub const TERM_MS: u64 = 60_000;

/// Time for which shipped records are kept, so that their shards serve reads.
const KEEP_MS: u64 = 600_000;

/// The same while room is short. A commit in flight can then still be checked.
const KEEP_BRIEFLY_MS: u64 = 1_000;

/// Time for which a node that could not ship is passed over, as long as another one can.
const FAILING_MS: u64 = 300_000;

/// A change of a log. Each can be repeated after a lost answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogOp {
    /// Adds records.
    Commit(Commit),
    /// Replaces the attributes of a record that no node has begun to ship.
    Amend {
        /// The record.
        number: u64,
        /// Its revision as the writer has seen it.
        revision: u64,
        /// The new [details](crate::Record::details).
        details: String,
    },
    /// Has the records up to this number shipped without delay.
    Hurry(u64),
    /// Takes or renews the lease on shipping a record.
    Claim {
        /// The record.
        number: u64,
        /// Its revision as the shipper has seen it.
        revision: u64,
        /// The shipper.
        node: NodeId,
        /// The store's id of the shipper's upload.
        upload: Option<String>,
    },
    /// Ends the shipping of a record whose turn it is.
    Shipped {
        /// The record.
        number: u64,
        /// The holder of the claim.
        node: NodeId,
        /// The new state of the path; `None` if the change of another program has stayed there.
        left: Option<Expected>,
    },
    /// Notes why a record could not be shipped.
    Failed {
        /// The record.
        number: u64,
        /// The error, for operators.
        cause: String,
    },
    /// Names the node on which a shard was rebuilt.
    Moved {
        /// The content.
        id: WriteId,
        /// The shard's index.
        place: usize,
        /// The node that has it now.
        node: NodeId,
        /// The term in which it was sealed there.
        term: u64,
    },
    /// Moves the low-water mark, and begins the next term if its time has come.
    Tidy {
        /// True if a node needs the room of shipped shards.
        is_short: bool,
    },
    /// Gives up these pending records for good, and the [removals that were made for
    /// them](WriteLog::removals_made_for).
    Discard(Vec<u64>),
    /// Adds records, like `Commit`. This and all further operations are new in format 6.
    Append(Append),
    /// Adds records that are born shipped, for changes that were made in the store itself. The
    /// field `replaces` of each has the state that the change has left.
    Note(Commit),
    /// Ends a node's attempt to ship a record, so that another can begin at once.
    GiveUp {
        /// The record.
        number: u64,
        /// Its revision as the shipper has seen it. A later claim stays.
        revision: u64,
        /// The shipper.
        node: NodeId,
        /// The error, for operators; `None` if the node has not failed.
        cause: Option<String>,
    },
    /// Names the node that has a shard now, because it has got the disk of another.
    Adopt {
        /// The content.
        id: WriteId,
        /// The shard's index.
        place: usize,
        /// The node.
        node: NodeId,
    },
    /// Names the mark by which nodes recognise the store, unless it has one.
    MarkStore(u64),
    /// Lets shipping go on without a file or directory that the store refuses for good. It waits at
    /// the end of the log. If it was removed since, it is given up like a discarded one, and counts
    /// as a conflict. New in format 7.
    Refused {
        /// The record.
        number: u64,
        /// The holder of the claim.
        node: NodeId,
        /// The error, for operators.
        cause: String,
    },
}

impl LogOp {
    /// Reports whether coordinators need format 6 of the Raft log to read the operation.
    pub const fn needs_format_6(&self) -> bool {
        matches!(
            self,
            Self::Append(_)
                | Self::Note(_)
                | Self::GiveUp { .. }
                | Self::Adopt { .. }
                | Self::MarkStore(_)
                | Self::Refused { .. }
        )
    }

    /// Reports whether coordinators from before format 8 would give the operation another effect.
    pub const fn needs_format_8(&self) -> bool {
        match self {
            Self::Append(append) => append.keeps_old_names,
            Self::Refused { .. } | Self::Discard(_) => true,
            _ => false,
        }
    }
}

/// The reason for which an operation has changed nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum LogRefusal {
    /// The caller has to look at the log again.
    #[error("another process has changed the same path meanwhile")]
    Outdated,
    /// The caller has to wait for shipping.
    #[error("the write-back log is full")]
    Full,
    /// The commit comes too late. An earlier attempt may have succeeded.
    #[error("the change took too long to reach the write-back log")]
    Expired,
    /// The mount is gone, or has lost the option.
    #[error("the mount no longer uses write-back")]
    Closed,
}

impl WriteLog {
    /// Carries out `op` at the leader's time `now_ms`.
    ///
    /// # Errors
    /// The reason for which the log stays as it is.
    pub fn apply(&mut self, op: &LogOp, now_ms: u64) -> Result<(), LogRefusal> {
        self.revise(op, |log| log.carry_out(op, now_ms))
    }

    /// Makes the next revision by `change`, which carries out `op`.
    pub(crate) fn revise(
        &mut self,
        op: &LogOp,
        change: impl FnOnce(&mut Self) -> Result<(), LogRefusal>,
    ) -> Result<(), LogRefusal> {
        let was_format_6 = self.header.is_format_6;
        self.header.is_format_6 |= op.needs_format_6();
        change(self).inspect_err(|_| self.header.is_format_6 = was_format_6)?;
        self.header.position.revision += 1;
        Ok(())
    }

    pub(crate) fn carry_out(&mut self, op: &LogOp, now_ms: u64) -> Result<(), LogRefusal> {
        match op {
            LogOp::Commit(commit) => self.commit(commit, None, now_ms)?,
            LogOp::Append(it) => self.commit(&it.commit, Some(it), now_ms)?,
            LogOp::Note(commit) => self.note(commit, now_ms)?,
            LogOp::Amend {
                number,
                revision,
                details,
            } => self.amend(*number, *revision, details)?,
            LogOp::Hurry(number) => {
                self.header.hurried = self.header.hurried.max(self.header.head.min(*number))
            }
            LogOp::Claim {
                number,
                revision,
                node,
                upload,
            } => {
                let record = self.record(*number).ok_or(LogRefusal::Outdated)?;
                // Releases with format 5 do not see the change, and would expect another version.
                let amendment = self.amendments(&record.path, *number).next();
                let is_amended = amendment.is_some_and(|it| it.is_pending());
                require(!is_amended && can_claim(record, *revision, *node, now_ms))?;
                let claim = Claim {
                    node: *node,
                    until_ms: now_ms + LEASE_MS,
                    upload: upload.clone(),
                };
                self.edit(*number, |record| record.state = RecordState::Claimed(claim));
            }
            LogOp::Shipped { number, node, left } => {
                self.ship(*number, *node, left.as_ref(), now_ms)?
            }
            LogOp::Failed { number, cause } => {
                require(
                    self.record(*number)
                        .is_some_and(|record| record.is_pending()),
                )?;
                self.header.blocked = Some((*number, cause.clone()));
                self.header.failures += 1;
            }
            LogOp::GiveUp {
                number,
                revision,
                node,
                cause,
            } => self.give_up(*number, *revision, *node, cause.as_deref(), now_ms)?,
            LogOp::Refused {
                number,
                node,
                cause,
            } => self.refuse(*number, *node, cause, now_ms)?,
            LogOp::Adopt { id, place, node } => {
                require(self.with_content(*id).any(|it| it.shards().is_some()))?;
                self.set_holder(*id, *place, *node);
            }
            LogOp::MarkStore(mark) => _ = self.header.store_mark.get_or_insert(*mark),
            LogOp::Moved {
                id,
                place,
                node,
                term,
            } => self.move_shard(*id, *place, *node, *term)?,
            LogOp::Tidy { is_short } => {
                while self.can_release(*is_short, now_ms) {
                    self.release_first();
                }
                // A later time is from a leader whose clock was wrong.
                self.header.released_ms = self.header.released_ms.min(now_ms);
                if now_ms.abs_diff(self.header.term_since_ms) >= TERM_MS {
                    self.header.term += 1;
                    self.header.term_since_ms = now_ms;
                }
            }
            LogOp::Discard(numbers) => self.discard(numbers, now_ms),
        }
        Ok(())
    }

    /// Reports whether shards that were sealed in `term` can no longer enter the log. Terms only
    /// grow, so a node may delete such shards however long their writer has stalled.
    pub const fn has_expired(&self, term: u64) -> bool {
        term.saturating_add(1) < self.header.term
    }

    /// Returns the time at which `node` failed to ship, if that is the last that is known of it.
    pub fn failed_at(&self, node: NodeId, now_ms: u64) -> Option<u64> {
        let at = self.header.failing.get(&node).copied();
        at.filter(|at| now_ms.abs_diff(*at) < FAILING_MS)
    }

    /// Reports whether [`LogOp::Tidy`] would move the low-water mark.
    pub fn can_release(&self, is_short: bool, now_ms: u64) -> bool {
        let is_long = self.high_water() - self.header.low_water > MAX_BACKLOG
            || self.weight() > MAX_WEIGHT / 2;
        let keep = if is_short || is_long {
            KEEP_BRIEFLY_MS
        } else {
            KEEP_MS
        };
        self.records()
            .next()
            .is_some_and(|first| !first.is_pending() && now_ms.abs_diff(first.since_ms) >= keep)
    }

    /// Moves the low-water mark up to the high-water mark, for a mount that ends write-back.
    pub fn release_shipped(&mut self) {
        while self.header.low_water < self.high_water() {
            self.release_first();
        }
        self.header.store_mark = None;
        self.header.position.revision += 1;
    }

    fn release_first(&mut self) {
        self.header.low_water += 1;
        self.settle_successor(self.header.low_water);
        if let Some(first) = self.remove(self.header.low_water)
            && first.written_ms.is_some()
            && matches!(first.state, RecordState::Shipped(Expected::Version(_)))
        {
            self.header.released_ms = self.header.released_ms.max(first.since_ms);
        }
    }

    /// Writes the state that the finished record `number` leaves into the next one of its path.
    fn settle_successor(&mut self, number: u64) {
        let next = self
            .record(number)
            .and_then(|record| self.record(self.successor(record)?));
        if let Some(next) = next.filter(|next| next.replaces == Expected::Earlier) {
            let (number, expected) = (next.number, self.expected(next));
            self.edit(number, |next| next.replaces = expected);
        }
    }

    fn amend(&mut self, number: u64, revision: u64, details: &str) -> Result<(), LogRefusal> {
        let record = self.record(number).ok_or(LogRefusal::Outdated)?;
        // A rename has taken the old details along.
        let is_latest = self
            .latest(&record.path)
            .is_some_and(|it| it.number == number);
        require(is_latest && record.revision == revision && record.state == RecordState::Waiting)?;
        if self.weight() >= MAX_WEIGHT && details.len() > record.details.len() {
            return Err(LogRefusal::Full);
        }
        self.edit(number, |record| details.clone_into(&mut record.details));
        Ok(())
    }

    /// Returns the record `number` if `node` has the last claim on it.
    pub(crate) fn claimed_by(&self, number: u64, node: NodeId) -> Result<&Arc<Record>, LogRefusal> {
        let is_claimed = |it: &&Arc<Record>| it.claim().is_some_and(|claim| claim.node == node);
        let record = self.record(number).filter(is_claimed);
        record.ok_or(LogRefusal::Outdated)
    }

    pub(crate) fn ship(
        &mut self,
        number: u64,
        node: NodeId,
        left: Option<&Expected>,
        now_ms: u64,
    ) -> Result<(), LogRefusal> {
        let record = Arc::clone(self.claimed_by(number, node)?);
        require(self.is_turn_of(&record))?;
        if let (Change::SetAttributes, Some(left)) = (&record.change, left) {
            self.follow_new_version(&record, left);
        }
        self.header.conflicts += u64::from(left.is_none());
        self.header.credit += u64::from(self.header.is_format_6 && self.is_full());
        // A node that has failed is chosen only when all have, so the cause lay in the store.
        if self.header.failing.contains_key(&node) {
            self.header.failing.clear();
        }
        let state = left
            .cloned()
            .map_or(RecordState::Skipped, RecordState::Shipped);
        self.finish(number, state, now_ms);
        if left.is_none() && self.header.is_format_6 {
            self.note_conflict(&record.path, now_ms);
        }
        Ok(())
    }

    /// Tells the records that name an object the version `left` that `amendment` has given it.
    fn follow_new_version(&mut self, amendment: &Record, left: &Expected) {
        let old = self.expected(amendment);
        if old == *left {
            return;
        }
        let state = RecordState::Shipped(left.clone());
        let is_object = |it: &&Arc<Record>| {
            it.content().is_some() && matches!(&it.state, RecordState::Shipped(was) if *was == old)
        };
        let put = self.history(&amendment.path).find(is_object);
        if let Some(number) = put.map(|it| it.number) {
            self.edit(number, |put| put.state = state.clone());
        }
        let copies = self.pending().filter(|copy| {
            let source = copy.change.source();
            source.is_some_and(|it| it.path == amendment.path && it.version == old)
        });
        for copy in copies.map(|copy| copy.number).collect::<Vec<_>>() {
            self.edit(copy, |copy| follow_original(copy, &state));
        }
    }

    fn give_up(
        &mut self,
        number: u64,
        revision: u64,
        node: NodeId,
        cause: Option<&str>,
        now_ms: u64,
    ) -> Result<(), LogRefusal> {
        let record = self.record(number).ok_or(LogRefusal::Outdated)?;
        require(record.is_pending())?;
        // It stays claimed, because the store may have it.
        if record.revision == revision && record.claim().is_some_and(|it| it.node == node) {
            self.edit(number, |record| {
                if let RecordState::Claimed(claim) = &mut record.state {
                    claim.until_ms = 0;
                }
            });
        }
        let Some(cause) = cause else {
            return Ok(());
        };
        let failing = &mut self.header.failing;
        failing.retain(|_, at| now_ms.abs_diff(*at) < FAILING_MS);
        failing.insert(node, now_ms);
        if self.pending().next().is_some_and(|it| it.number == number) {
            self.header.blocked = Some((number, cause.to_owned()));
            self.header.failures += 1;
        }
        Ok(())
    }

    fn move_shard(
        &mut self,
        id: WriteId,
        place: usize,
        node: NodeId,
        term: u64,
    ) -> Result<(), LogRefusal> {
        if self.has_expired(term) {
            return Err(LogRefusal::Expired);
        }
        let shards = self.with_content(id).find_map(|record| record.shards());
        require(
            shards
                .is_some_and(|shards| place < shards.nodes.len() && !shards.nodes.contains(&node)),
        )?;
        self.set_holder(id, place, node);
        Ok(())
    }

    fn set_holder(&mut self, id: WriteId, place: usize, node: NodeId) {
        for number in self.numbers_of(id) {
            self.edit(number, |record| {
                if let Change::Put(content) = &mut record.change
                    && let Some(holder) = content
                        .shards
                        .as_mut()
                        .and_then(|it| it.nodes.get_mut(place))
                {
                    *holder = node;
                }
            });
        }
    }

    /// Ends the wait of a record, and tells its copies where their bytes are. A copy of a skipped
    /// record is shipped from its shards, or skipped as well if only the store had the bytes.
    pub(crate) fn finish(&mut self, number: u64, state: RecordState, now_ms: u64) {
        let mut finished = vec![number];
        while let Some(number) = finished.pop() {
            self.header
                .blocked
                .take_if(|(blocked, _)| *blocked == number);
            self.edit(number, |record| {
                (record.state, record.since_ms) = (state.clone(), now_ms)
            });
            let Some(record) = self.record(number) else {
                continue;
            };
            if record.change == Change::SetAttributes {
                // Releases with format 5 do not see this record.
                self.settle_successor(number);
                continue;
            }
            let copies = self.copies_of(record);
            let is_only_stored = record
                .content()
                .is_some_and(|it| it.source.is_some() && it.shards.is_none() && it.size > 0);
            if state == RecordState::Skipped && is_only_stored {
                finished.extend(copies);
                continue;
            }
            for copy in copies {
                self.edit(copy, |copy| follow_original(copy, &state));
            }
        }
    }

    /// Returns the pending records that copy the object which `original` puts.
    fn copies_of(&self, original: &Record) -> Vec<u64> {
        let mut copies = Vec::new();
        let alike = original
            .content()
            .into_iter()
            .flat_map(|it| self.with_content(it.id));
        for later in alike.take_while(|it| it.number > original.number) {
            // The content has returned to its path, and the copies so far are of that record.
            if later.path == original.path && later.state != RecordState::Skipped {
                copies.clear();
            }
            if later.is_pending()
                && later
                    .change
                    .source()
                    .is_some_and(|it| it.path == original.path)
            {
                copies.push(later.number);
            }
        }
        copies
    }

    fn numbers_of(&self, id: WriteId) -> Vec<u64> {
        self.with_content(id).map(|record| record.number).collect()
    }
}

impl Claim {
    /// Reports whether the lease still runs. One that ends far ahead is from a wrong clock.
    pub fn holds(&self, now_ms: u64) -> bool {
        (now_ms..now_ms + 6 * LEASE_MS).contains(&self.until_ms)
    }
}

/// Updates the source of `copy`, whose original has reached its last `state`.
fn follow_original(copy: &mut Record, state: &RecordState) {
    let Change::Put(content) = &mut copy.change else {
        return;
    };
    match (&mut content.source, state) {
        (Some(source), RecordState::Shipped(left)) => source.version = left.clone(),
        (source, _) => *source = None,
    }
}

/// Reports whether `node`, which has seen `record` at `revision`, may take or renew its lease.
fn can_claim(record: &Record, revision: u64, node: NodeId, now_ms: u64) -> bool {
    match record.claim() {
        Some(claim) if claim.node == node => true,
        Some(claim) if claim.holds(now_ms) => false,
        _ => record.is_pending() && record.revision == revision,
    }
}

pub(crate) const fn require(holds: bool) -> Result<(), LogRefusal> {
    if holds {
        Ok(())
    } else {
        Err(LogRefusal::Outdated)
    }
}
