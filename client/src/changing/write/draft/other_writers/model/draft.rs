//! The model's draft, which does what [`OtherWriters`] decides.

use std::collections::BTreeSet;
use std::time::Instant;

use millpond_proto::FileId;

use super::super::{AppendAction, Conflict, News, OtherWriters, Placement, WriteAction};
use super::cluster::{Byte, Host, Object, Rule};

/// The error of a flush. The draft keeps its changes.
pub(super) struct NotSent;

pub(super) struct ModelDraft {
    pub(super) others: OtherWriters,
    host: Host,
    path: &'static str,
    base: Option<Object>,
    /// The time at which it got that base version.
    opened: Instant,
    bytes: Vec<Byte>,
    /// The offsets that were written since.
    written: BTreeSet<usize>,
}

impl ModelDraft {
    pub(super) fn open(host: &Host, path: &'static str) -> Self {
        let mut draft = Self {
            others: OtherWriters::new(false),
            host: host.clone(),
            path,
            base: None,
            opened: host.now(),
            bytes: Vec::new(),
            written: BTreeSet::new(),
        };
        draft.set_base(host.stat(path));
        draft
    }

    pub(super) fn bytes(&self) -> &[Byte] {
        &self.bytes
    }

    pub(super) fn append(&mut self, byte: Byte) {
        self.others
            .on_write(Placement::End, self.written.is_empty());
        self.written.insert(self.bytes.len());
        self.bytes.push(byte);
    }

    pub(super) fn write(&mut self, offset: usize, byte: Byte) {
        self.others
            .on_write(Placement::Fixed, self.written.is_empty());
        self.written.insert(offset);
        self.bytes[offset] = byte;
    }

    /// Follows a cluster lock that was just granted.
    pub(super) async fn renew(&mut self) {
        self.others.on_lock();
        let stored = self.host.stat(self.path);
        self.host.step().await;
        if self.written.is_empty() && stored.is_some() && stored != self.base {
            self.check_name();
            if self.others.may_renew() {
                self.set_base(stored);
            }
        }
    }

    /// Sends the changes. With `loses_answers`, the store may take them or not, and say nothing.
    pub(super) async fn flush(&mut self, loses_answers: bool) -> Result<(), NotSent> {
        let host = self.host.clone();
        let _turn = host.take_turn(&[self.path]).await;
        let stored = host.stat(self.path);
        let moves = self.others.only_appends();
        let has_condition = self.others.needs_condition(moves, false, News::Incomplete);
        if !self.written.is_empty() && has_condition && (stored != self.base || stored.is_none()) {
            self.check_name();
            if !self.catch_up(stored)? {
                return Ok(());
            }
        }
        if self.written.is_empty() {
            return Ok(());
        }
        if host.follows(Rule::UnansweredUploads) {
            self.others.on_upload(self.bytes.len() as u64);
        }
        host.step().await;
        let is_lost = loses_answers && host.chance(0.2);
        if !is_lost || host.chance(0.5) {
            host.create(self.path, self.bytes.clone());
        }
        if is_lost {
            return Err(NotSent);
        }
        self.set_base(host.stat(self.path));
        self.others.on_stored();
        host.step().await;
        Ok(())
    }

    /// Puts the changes behind or over `stored`. Returns `false` if they are not to be sent.
    fn catch_up(&mut self, stored: Option<Object>) -> Result<bool, NotSent> {
        let base_len = self.base.as_ref().map_or(0, |base| base.bytes.len());
        let own = self.bytes.clone();
        if !self.others.only_appends() {
            match (self.others.place_writes(base_len as u64), stored) {
                (WriteAction::Merge, Some(stored)) => {
                    let written = self.written.clone();
                    self.set_base(Some(stored));
                    written.into_iter().for_each(|at| self.write(at, own[at]));
                }
                (WriteAction::Replace, _) => {}
                _ => return Err(NotSent),
            }
            return Ok(true);
        }
        let theirs = stored.as_ref().map_or(&[][..], |stored| &stored.bytes);
        let compared = base_len..self.others.compared_end(own.len() as u64) as usize;
        let equal = compared.take_while(|at| theirs.get(*at) == Some(&own[*at]));
        let conflict = Conflict {
            base_len: base_len as u64,
            len: own.len() as u64,
            stored_len: stored.as_ref().map(|_| theirs.len() as u64),
            equal_end: (base_len + equal.count()) as u64,
            may_share_lock: true,
            was_rotated: (self.base.as_ref()).is_some_and(|base| self.host.was_renamed(base.id)),
        };
        match self.others.place_appends(conflict) {
            AppendAction::MoveFrom(_) if stored.is_none() && self.base.is_none() => {}
            AppendAction::MoveFrom(from) => {
                self.set_base(stored);
                self.others.on_moved(false);
                own[from as usize..]
                    .iter()
                    .for_each(|byte| self.append(*byte));
            }
            AppendAction::Stay => return Ok(false),
            AppendAction::Fail => return Err(NotSent),
        }
        Ok(true)
    }

    fn check_name(&mut self) {
        let version = self.base.as_ref().map_or(FileId([0; 16]), |base| base.id);
        if self.host.was_unlinked(self.path, version, self.opened) {
            self.others.on_unlinked();
        }
    }

    fn set_base(&mut self, base: Option<Object>) {
        self.bytes = base.as_ref().map(|it| it.bytes.clone()).unwrap_or_default();
        self.base = base;
        self.opened = self.host.now();
        self.written.clear();
    }
}
