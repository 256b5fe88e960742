//! The calls for files that several clients write, or that several inodes of a mount show.

use std::cmp;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use millpond_proto::{ErrorKind, FileId, compiled_once};

use crate::attr::Attr;
use crate::error::ClientError;
use crate::reading::file::FileHandle;
use crate::{ClusterLocks, LockLease};

use super::other_writers::{HeldLock, Placement};
use super::{Draft, merge};

impl Draft {
    /// Notes that the file is written under a lock with this `lease`. After its end, the store takes
    /// the changes only if nobody else has written the file.
    pub fn note_lock(&self, locks: &ClusterLocks, lease: u64) {
        self.state()
            .others
            .on_lease(HeldLock::Cluster(Box::new(locks.clone()), lease));
    }

    /// Notes the `lease` of a lock that the volume keeps: see [`note_lock`](Self::note_lock).
    pub fn note_lease(&self, lease: &Arc<LockLease>) {
        self.state()
            .others
            .on_lease(HeldLock::Until(Arc::clone(lease)));
    }

    /// Reports whether the file was ever locked between hosts through this draft.
    pub fn is_locked(&self) -> bool {
        self.state().others.is_locked()
    }

    /// Reports whether the draft has changes, and they belong at the end of whatever its path has.
    pub(crate) fn has_moving_appends(&self) -> bool {
        let state = self.state();
        state.only_appends() && state.content.is_changed()
    }

    /// Reports whether the draft has bytes that the store lacks, and all were appended.
    pub fn has_unsent_appends(&self) -> bool {
        let state = self.state();
        state.others.appends().is_some() && state.content.has_written()
    }

    /// Ties the unsent appends to their offsets, because the lock under which they were made has
    /// ended without them. Its next holder may write the same bytes.
    pub fn fix_appends(&self) {
        self.state().others.on_write(Placement::Fixed, false);
    }

    /// Reports whether other clients have given the draft its length since the last call.
    pub fn take_foreign_growth(&self) -> bool {
        let mut state = self.state();
        state.others.take_foreign_end() >= state.content.size()
    }

    /// Reports whether the base version has got changes of other clients since the last call of
    /// [`take_foreign_changes`](Self::take_foreign_changes).
    pub fn has_foreign_changes(&self) -> bool {
        self.state().others.has_foreign_changes()
    }

    /// Reports whether the base version has got changes of other clients since the last
    /// call. Bytes that were read before are then outdated.
    pub fn take_foreign_changes(&self) -> bool {
        let mut state = self.state();
        state.others.has_foreign_changes() && state.others.take_foreign_changes()
    }

    /// Records that one more inode shows the draft.
    pub fn note_view(&self) {
        self.views.fetch_add(1, Ordering::Relaxed);
        self.set_aside(false);
    }

    /// Records whether the inode that shows the draft has lost its name. Later opens have another
    /// inode then, and get a draft of their own even if the file has this version again.
    pub fn set_aside(&self, is_set_aside: bool) {
        self.is_set_aside.store(is_set_aside, Ordering::Relaxed);
    }

    /// Reports whether a handle that has found `version` at the draft's path may share the draft.
    pub(crate) fn stands_for(&self, version: FileId) -> bool {
        self.is_changed()
            || self.version() == Some(version) && !self.is_set_aside.load(Ordering::Relaxed)
    }

    /// Returns a number that stays the same while all changes of the bytes pass through the one inode
    /// that shows the draft; `None` if several do.
    pub fn stamp(&self) -> Option<u64> {
        (self.views.load(Ordering::Relaxed) <= 1).then(|| self.state().content.stamp())
    }

    /// [Flushes](Self::flush) the file, and merges the changes of other clients from now on: bytes that were not
    /// written here are as they have them. Returns whether any of their changes were merged since the last call.
    ///
    /// # Errors
    /// The errors of [`flush`](Self::flush).
    #[compiled_once]
    pub async fn share(&self) -> Result<bool, ClientError> {
        let _lock = self.lock().await;
        self.state().others.on_lock();
        self.flush_locked().await?;
        Ok(self.state().content.take_new_stamp())
    }

    /// Makes the store's present version the base. Changes of the draft are merged with it if the file is
    /// [shared](Self::share). The draft stays as it is if it has other changes, or if the file was removed, renamed or
    /// replaced.
    ///
    /// # Errors
    /// An error of the store.
    #[compiled_once]
    pub async fn renew(&self) -> Result<(), ClientError> {
        if let Some(file) = self.file() {
            return self.advance(file.stat_fresh().await?).await;
        }
        let _lock = self.lock().await;
        let is_own = (self.is_changed() && !self.is_locked()) || self.shows_former_file();
        let Some(path) = self.path().filter(|_| !is_own) else {
            return Ok(());
        };
        let (file, attr) = match self.service.reading.open_file(&path).await {
            Ok(found) => found,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(error),
        };
        if self.below() == Some(file.id) || !self.is_same_file(Some(file.id)).await {
            return Ok(());
        }
        if self.is_changed() {
            // Another program on this host has written under a lock of its own.
            return Box::pin(merge::with_present(self)).await;
        }
        let base = self.service.reading.handle(file, attr);
        self.state().replace_base(Arc::new(base));
        Ok(())
    }

    /// Makes exactly the version `to` the base, if that is still `from` and the draft has no changes of its own.
    #[compiled_once]
    pub async fn move_base(&self, from: Option<FileId>, to: Arc<FileHandle>) {
        let _lock = self.lock().await;
        let is_other = from != Some(to.file_id());
        if is_other && self.below() == from && !self.is_changed() && self.path().is_some() {
            self.state().replace_base(to);
        }
    }

    /// Shows `stored`, the latest attributes of the path, if the draft is that version unchanged.
    // Another host's `chmod` makes no new version in some stores.
    pub fn show_attributes(&self, stored: &Attr) {
        let mut state = self.state();
        let is_base = stored.file_id.is_some() && state.content.base_id() == stored.file_id;
        if is_base && !state.content.is_changed() {
            state.attributes.on_base(stored);
        }
    }

    /// Takes over `stored`, which a volume has returned for the file, if they belong to the base
    /// version. Returns `false` if they belong to a later one: see [`advance`](Self::advance).
    pub fn note_attributes(&self, stored: &Attr) -> bool {
        let mut state = self.state();
        let version = stored.version.as_ref().and_then(|version| version.inode());
        let age = version.cmp(&state.attributes.base_inode());
        if age == cmp::Ordering::Equal
            && stored.file_id.is_some()
            && state.attributes.stored() != stored
        {
            state.attributes.on_base(stored);
        }
        age != cmp::Ordering::Greater
    }

    /// Makes the version `stored` of a file in a volume the base, if it is a later one. A
    /// [log](crate::Writer::make_log) with changes is flushed instead, which has the same effect.
    /// Any other draft with changes stays as it is.
    ///
    /// # Errors
    /// The errors of [`flush`](Self::flush).
    #[compiled_once]
    pub async fn advance(&self, stored: Arc<Attr>) -> Result<(), ClientError> {
        if self.note_attributes(&stored) {
            return Ok(());
        }
        let _lock = self.lock().await;
        // It may be the version that a flush of this draft was making.
        let Some(file) = self.file().filter(|_| !self.note_attributes(&stored)) else {
            return Ok(());
        };
        if !self.is_changed() {
            let base = file.open_version(stored).await?;
            let unneeded = self.state().finish_patch(base, true);
            drop(unneeded);
        } else if self.is_log() {
            self.flush_locked().await?;
        }
        Ok(())
    }
}
