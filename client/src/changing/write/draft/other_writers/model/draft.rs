//! The model's draft, which does what [`OtherWriters`] decides.

use std::time::Instant;

use super::super::{AppendAction, Conflict, OtherWriters, Placement};
use super::cluster::{Byte, Host, Object, Rule};

/// The error of a flush. The draft keeps its changes.
pub(super) struct NotSent;

pub(super) struct ModelDraft {
    others: OtherWriters,
    host: Host,
    path: &'static str,
    base: Option<Object>,
    /// The time at which it got that base version.
    opened: Instant,
    bytes: Vec<Byte>,
    is_changed: bool,
}

impl ModelDraft {
    pub(super) fn open(host: &Host, path: &'static str) -> Self {
        let mut draft = Self {
            others: OtherWriters::default(),
            host: host.clone(),
            path,
            base: None,
            opened: host.now(),
            bytes: Vec::new(),
            is_changed: false,
        };
        draft.set_base(host.stat(path));
        draft
    }

    pub(super) fn append(&mut self, byte: Byte) {
        self.others.on_write(Placement::End, !self.is_changed);
        self.is_changed = true;
        self.bytes.push(byte);
    }

    /// Sends the changes. The store may take them or not, and say nothing.
    pub(super) async fn flush(&mut self) -> Result<(), NotSent> {
        let host = self.host.clone();
        let _turn = host.take_turn(&[self.path]).await;
        let stored = host.stat(self.path);
        if self.is_changed && (stored != self.base || stored.is_none()) {
            self.catch_up(stored)?;
        }
        if !self.is_changed {
            return Ok(());
        }
        if host.follows(Rule::UnansweredUploads) {
            self.others.on_upload(self.bytes.len() as u64);
        }
        host.step().await;
        let is_lost = host.chance(0.2);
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

    /// Puts the changes behind `stored`.
    fn catch_up(&mut self, stored: Option<Object>) -> Result<(), NotSent> {
        let base_len = self.base.as_ref().map_or(0, |base| base.bytes.len());
        let own = self.bytes.clone();
        let theirs = stored.as_ref().map_or(&[][..], |stored| &stored.bytes);
        let compared = base_len..self.others.compared_end() as usize;
        let equal = compared.take_while(|at| theirs.get(*at) == Some(&own[*at]));
        let conflict = Conflict {
            base_len: base_len as u64,
            stored_len: stored.as_ref().map(|_| theirs.len() as u64),
            equal_end: (base_len + equal.count()) as u64,
            was_unlinked: (self.host).was_unlinked(self.path, self.base.as_ref(), self.opened),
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
            AppendAction::Fail => return Err(NotSent),
        }
        Ok(())
    }

    fn set_base(&mut self, base: Option<Object>) {
        self.bytes = base.as_ref().map(|it| it.bytes.clone()).unwrap_or_default();
        self.base = base;
        self.opened = self.host.now();
        self.is_changed = false;
    }
}
