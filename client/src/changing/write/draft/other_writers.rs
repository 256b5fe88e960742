//! Decides what a draft does about other clients that write its file. The draft says what has
//! happened and what the store has, and does what is returned.
//!
//! | the draft | if the store has another version than its base |
//! |---|---|
//! | has only appends | they move behind that version, or begin a new file |
//! | is the finished first save of an emptied file | it replaces that version, unless it is locked or `if_match` is set |
//! | is written under a cluster lock | its written ranges are laid over that version, if that is the [same file](super::identity) |
//! | is changed in place, in a cluster | the same, unless the two [overlap](super::overlap) |
//! | otherwise | it fails |
//!
//! Whatever would store a byte twice, or mix two files, fails with `Stale` and keeps the data.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{ClusterLocks, LockLease};

/// Most uploads without an answer that are remembered.
const MAX_UNANSWERED: usize = 64;

/// The state from which a draft resolves conflicts with other writers of its file.
#[derive(Debug, Default)]
pub(super) struct OtherWriters {
    /// True if a version of another client must not be replaced.
    is_strict: bool,
    /// True if a cluster tells what becomes of the file's name.
    has_cluster: bool,
    /// The number of the last change in the cluster when the file was opened or sent.
    known_change: u64,
    /// True once the file was locked between hosts.
    is_locked: bool,
    /// The lease under which the file was last locked.
    lease: Option<HeldLock>,
    /// `Some` if the file was only created or appended to since the base version.
    appends: Option<Appends>,
    /// True if a program has emptied the file since the base version.
    is_emptied: bool,
    /// True if the store may have taken an upload since the base version.
    is_in_doubt: bool,
    /// True if programs read the draft.
    has_readers: bool,
    /// True once the store has taken an upload of the draft.
    has_stored: bool,
    /// True if the appends have no place in the version that the store has.
    is_stuck: bool,
    /// True if the base version has got changes of others, and nobody has asked since.
    has_foreign_changes: bool,
    /// The length to which others have extended the draft since that was last asked, or 0.
    foreign_end: u64,
}

/// The lease under which a file was locked.
#[derive(Debug)]
pub(super) enum HeldLock {
    Cluster(Box<ClusterLocks>, u64),
    Until(Arc<LockLease>),
}

/// The state of a draft whose unsent changes are all appends.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Appends {
    /// The sizes of the uploads that the store may have taken, in ascending order. It has taken at
    /// most one, since all had the same condition.
    unanswered: Vec<u64>,
}

/// The way in which a write has got its offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Placement {
    /// The program has chosen it.
    Fixed,
    /// It is the end of the file, wherever that is.
    End,
}

/// A draft with appends, beside the other version that the store has.
#[derive(Debug, Clone, Copy)]
pub(super) struct Conflict {
    /// The length of the base version, where the appends begin.
    pub(super) base_len: u64,
    /// The length of the store's version; `None` if there is no file.
    pub(super) stored_len: Option<u64>,
    /// The offset up to which that has the appended bytes, as far as they were
    /// [compared](OtherWriters::compared_end).
    pub(super) equal_end: u64,
    /// True if the file of the base version is known to have lost its name.
    pub(super) was_unlinked: bool,
    /// True if exactly the base version is known to have got another file name.
    pub(super) was_rotated: bool,
}

/// The resolution of a [`Conflict`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AppendAction {
    /// The bytes from this offset on move behind the store's version, which has the earlier ones.
    MoveFrom(u64),
    Fail,
}

impl OtherWriters {
    /// Returns the state of a new draft. With `is_strict`, it replaces no version of another client.
    pub(super) fn new(is_strict: bool, has_cluster: bool, known_change: u64) -> Self {
        Self {
            is_strict,
            has_cluster,
            known_change,
            ..Self::default()
        }
    }

    /// Continues from what an earlier process has saved, which may have seen readers.
    pub(super) fn resume(&mut self, appends: Option<Appends>, is_locked: bool) {
        self.appends = appends;
        self.is_locked = is_locked;
        self.has_readers = true;
    }

    /// Records that a crashed client has left the draft. It may replace only its base version.
    pub(super) fn on_recovered(&mut self) {
        self.is_strict = true;
        self.appends = None;
    }

    pub(super) const fn known_change(&self) -> u64 {
        self.known_change
    }

    /// Records that the base version has the cluster's changes up to the number `change`.
    pub(super) const fn on_known_change(&mut self, change: u64) {
        self.known_change = change;
    }

    pub(super) const fn appends(&self) -> Option<&Appends> {
        self.appends.as_ref()
    }

    /// Reports whether the unsent changes belong at the end of whatever version the store has.
    pub(super) const fn only_appends(&self) -> bool {
        self.appends.is_some() && (self.is_locked || !self.is_strict)
    }

    pub(super) const fn is_locked(&self) -> bool {
        self.is_locked
    }

    pub(super) const fn has_stored(&self) -> bool {
        self.has_stored
    }

    pub(super) const fn is_stuck(&self) -> bool {
        self.is_stuck
    }

    pub(super) const fn is_emptied(&self) -> bool {
        self.is_emptied
    }

    pub(super) const fn has_readers(&self) -> bool {
        self.has_readers
    }

    pub(super) const fn has_foreign_changes(&self) -> bool {
        self.has_foreign_changes
    }

    /// Reports whether a write with this `placement` changes anything here. `is_first` says that
    /// the draft has no unsent content.
    pub(super) const fn is_changed_by(&self, placement: Placement, is_first: bool) -> bool {
        match placement {
            Placement::Fixed => self.appends.is_some(),
            Placement::End => is_first,
        }
    }

    /// Records a write, or with `End` also the creation of the file.
    pub(super) fn on_write(&mut self, placement: Placement, is_first: bool) {
        if self.is_changed_by(placement, is_first) {
            self.appends = (placement == Placement::End).then(Appends::default);
        }
    }

    /// Records that a write at an offset has not happened, so that the draft still has only `appends`.
    pub(super) fn on_failed_write(&mut self, appends: Appends) {
        self.appends = Some(appends);
    }

    /// Records that programs read the draft.
    pub(super) const fn on_reader(&mut self) {
        self.has_readers = true;
    }

    /// Records that a program has cut the file to no bytes.
    pub(super) const fn on_emptied(&mut self) {
        self.is_emptied = true;
    }

    /// Records that an upload has failed, although the store may have taken it.
    pub(super) const fn on_doubt(&mut self) {
        self.is_in_doubt = true;
    }

    /// Records that a lock between hosts is taken or released.
    pub(super) const fn on_lock(&mut self) {
        self.is_locked = true;
    }

    /// Records the `lease` under which the file is written.
    pub(super) fn on_lease(&mut self, lease: HeldLock) {
        self.lease = Some(lease);
    }

    /// Reports whether the file is written under a lock, and others cannot hold that by now.
    pub(super) fn holds_lock(&self) -> bool {
        let is_lost = match &self.lease {
            Some(HeldLock::Cluster(locks, lease)) => locks.is_over(*lease),
            Some(HeldLock::Until(lease)) => lease.is_over(),
            None => false,
        };
        self.is_locked && !is_lost
    }

    /// Reports whether even a whole save may replace only the base version.
    pub(super) const fn is_always_conditional(&self) -> bool {
        self.is_locked || self.is_strict
    }

    /// Reports whether ranges that were written without a lock may be laid over another version.
    /// Only a cluster tells whether that is the same file. Without one, it may be the draft's own.
    pub(super) const fn may_lay_over(&self) -> bool {
        (self.has_cluster || self.is_in_doubt) && !self.is_always_conditional() && !self.is_emptied
    }

    /// Records that `size` bytes are about to be uploaded. Returns `false` unless that puts more
    /// appends in doubt.
    pub(super) fn on_upload(&mut self, size: u64) -> bool {
        let Some(Appends { unanswered }) = &mut self.appends else {
            return false;
        };
        if unanswered.last() == Some(&size) {
            return false;
        }
        if unanswered.len() == MAX_UNANSWERED {
            // Requests arrive at the beginning of an outage, or at its end.
            unanswered.remove(MAX_UNANSWERED / 2);
        }
        unanswered.push(size);
        true
    }

    /// Records that the store has certainly not taken the last upload.
    pub(super) fn on_refusal(&mut self) {
        if let Some(appends) = &mut self.appends {
            appends.unanswered.pop();
        }
    }

    /// Records that the store has taken the draft as the new base version.
    pub(super) fn on_stored(&mut self) {
        self.appends = None;
        self.has_stored = true;
        self.is_emptied = false;
        self.is_in_doubt = false;
        self.is_stuck = false;
    }

    /// Returns the offset up to which the draft has to be compared with the store's version. Ranks
    /// often write equal lines, so equal bytes alone prove nothing.
    pub(super) fn compared_end(&self) -> u64 {
        self.unanswered().last().copied().unwrap_or(0)
    }

    /// Reports whether the store may have taken appends in an upload without an answer.
    pub(super) fn has_unanswered(&self) -> bool {
        !self.unanswered().is_empty()
    }

    /// Decides what becomes of the appends. They belong at the end, unless an upload without an
    /// answer has stored them.
    pub(super) fn place_appends(&mut self, conflict: Conflict) -> AppendAction {
        let base_len = conflict.base_len;
        let is_cut = conflict.stored_len.unwrap_or(0) < base_len;
        let in_doubt = self.unanswered().iter().filter(|size| **size > base_len);
        let action = match in_doubt.clone().rfind(|size| **size <= conflict.equal_end) {
            _ if conflict.was_rotated => AppendAction::MoveFrom(base_len),
            Some(size) => AppendAction::MoveFrom(*size),
            // The file that was moved away may have got the bytes.
            None if in_doubt.count() > 0 && (is_cut || conflict.was_unlinked) => AppendAction::Fail,
            None => AppendAction::MoveFrom(base_len),
        };
        self.is_stuck = action == AppendAction::Fail;
        action
    }

    /// Records that the appends have moved to another base version. `has_rest` says that some are unsent.
    pub(super) fn on_moved(&mut self, has_rest: bool) {
        self.appends = has_rest.then(Appends::default);
        self.on_rebased(0, u64::MAX);
    }

    /// Records that the base version has got changes of others, which have taken the draft's length
    /// `from` one value `to` another.
    pub(super) fn on_rebased(&mut self, from: u64, to: u64) {
        self.on_foreign_changes();
        self.on_resized(from, to);
    }

    /// Records changes of others whose [effect on the length](Self::on_resized) is recorded.
    pub(super) const fn on_foreign_changes(&mut self) {
        self.has_foreign_changes = true;
    }

    /// Records that a version of others has changed the draft's length `from` one value `to` another.
    pub(super) fn on_resized(&mut self, from: u64, to: u64) {
        if to > from {
            self.foreign_end = self.foreign_end.max(to);
        }
    }

    /// Returns the length to which others have extended the draft since the last call, or 0.
    pub(super) fn take_foreign_end(&mut self) -> u64 {
        std::mem::take(&mut self.foreign_end)
    }

    /// Reports whether the base version has got changes of others since the last call.
    pub(super) fn take_foreign_changes(&mut self) -> bool {
        std::mem::take(&mut self.has_foreign_changes)
    }

    fn unanswered(&self) -> &[u64] {
        self.appends.as_ref().map_or(&[], |it| &it.unanswered)
    }
}

#[cfg(test)]
mod model;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_version_that_makes_the_draft_longer_counts_as_growth() {
        let mut others = OtherWriters::default();
        others.on_rebased(40, 40);
        assert!(others.take_foreign_changes());
        assert_eq!(others.take_foreign_end(), 0);
        others.on_rebased(20, 30);
        others.on_rebased(40, 40);
        assert_eq!(others.take_foreign_end(), 30);
        assert_eq!(others.take_foreign_end(), 0);
    }
}
