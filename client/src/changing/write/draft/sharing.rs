//! Files that several clients write in place: under locks, or each in ranges of its own.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::BoxFuture;
use millpond_proto::{ErrorKind, FileId, Refusal};

use crate::attr::Attr;
use crate::changing::ChangeService;
use crate::changing::write::content::ContentMap;
use crate::changing::write::staging::staged::Staged;
use crate::changing::write::upload::early_upload::UploadState;
use crate::cluster::namespace;
use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::reading::file::FileHandle;
use crate::{ClusterLocks, LockLease};

use super::appending::CaughtUp;
use super::life::Purpose;
use super::{Draft, DraftState};

/// The lease under which a file was locked.
#[derive(Debug)]
pub(super) enum HeldLock {
    Cluster(Box<ClusterLocks>, u64),
    Until(Arc<LockLease>),
}

impl ChangeService {
    /// Opens the file `path` as a draft for reading, also on read-only mounts.
    pub(crate) async fn follow(self: &Arc<Self>, path: &str) -> Result<Arc<Draft>, ClientError> {
        let path = namespace::normalize(path)?;
        let not_a_file = || ClientError::not_a_file(path);
        let target = self
            .cluster
            .find_target(path)
            .await?
            .ok_or_else(not_a_file)?;
        let start = self.open_start();
        let attr = self.metadata.look_up(path).await?;
        let writer = self
            .open_existing(&target, attr, Purpose::Shared, start)
            .await?;
        Ok(Arc::clone(writer.draft()))
    }
}

impl Draft {
    /// Notes that the file is written under a lock with this `lease`. After its end, the store takes
    /// the changes only if nobody else has written the file.
    pub fn note_lock(&self, locks: &ClusterLocks, lease: u64) {
        self.state().lock_lease = Some(HeldLock::Cluster(Box::new(locks.clone()), lease));
    }

    /// Does the same as [`note_lock`](Self::note_lock) for a lock that the volume keeps.
    pub fn note_lease(&self, lease: &Arc<LockLease>) {
        self.state().lock_lease = Some(HeldLock::Until(Arc::clone(lease)));
    }

    /// Reports whether the file was ever locked between hosts through this draft.
    #[doc(hidden)]
    pub fn is_locked(&self) -> bool {
        self.state().others.is_locked()
    }

    /// Reports whether a handle may write the draft.
    #[doc(hidden)]
    pub fn has_writers(&self) -> bool {
        self.life().handles() > 0
    }

    /// Reports whether other clients have given the draft its length since the last call.
    #[doc(hidden)]
    pub fn take_foreign_growth(&self) -> bool {
        let mut state = self.state();
        state.others.take_foreign_end() >= state.content.size()
    }

    /// Records that one more inode shows the draft.
    #[doc(hidden)]
    pub fn note_view(&self) {
        self.views.fetch_add(1, Ordering::Relaxed);
        self.set_aside(false);
    }

    /// Records whether the inode that shows the draft has lost its name. Later opens have another
    /// inode then, and get a draft of their own even if the file has this version again.
    #[doc(hidden)]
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
    #[doc(hidden)]
    pub fn stamp(&self) -> Option<u64> {
        (self.views.load(Ordering::Relaxed) <= 1).then(|| self.state().stamp)
    }

    /// Reports whether the file is written under a lock, and others cannot hold that by now.
    pub(super) fn holds_lock(&self) -> bool {
        let state = self.state();
        let is_lost = match &state.lock_lease {
            Some(HeldLock::Cluster(locks, lease)) => locks.is_over(*lease),
            Some(HeldLock::Until(lease)) => lease.is_over(),
            None => false,
        };
        state.others.is_locked() && !is_lost
    }

    /// [Flushes](Self::flush) the file, and merges the changes of other clients from now on: bytes that were not
    /// written here are as they have them. Returns whether any of their changes were merged since the last call.
    ///
    /// # Errors
    /// The errors of [`flush`](Self::flush).
    pub fn share(&self) -> BoxFuture<'_, Result<bool, ClientError>> {
        Box::pin(async move {
            let _lock = self.lock().await;
            self.state().others.on_lock();
            self.flush_locked().await?;
            let mut state = self.state();
            let stamp = state.stamp;
            Ok(std::mem::replace(&mut state.shared_stamp, stamp) != stamp)
        })
    }

    /// Makes the store's present version the base. Changes of the draft are merged with it if the file is
    /// [shared](Self::share). The draft stays as it is if it has other changes, or if the file was removed, renamed or
    /// replaced.
    ///
    /// # Errors
    /// An error of the store.
    pub fn renew(&self) -> BoxFuture<'_, Result<(), ClientError>> {
        Box::pin(async move {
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
                return Box::pin(self.merge_present()).await;
            }
            let base = self.service.reading.handle(file, attr);
            self.state().replace_base(Arc::new(base));
            Ok(())
        })
    }

    /// Makes exactly the version `to` the base, if that is still `from` and the draft has no changes of its own.
    pub fn move_base(&self, from: Option<FileId>, to: Arc<FileHandle>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let _lock = self.lock().await;
            let is_other = from != Some(to.file_id());
            if is_other && self.below() == from && !self.is_changed() && self.path().is_some() {
                self.state().replace_base(to);
            }
        })
    }

    /// Shows `stored`, the latest attributes of the path, if the draft is that version unchanged.
    // Another host's `chmod` makes no new version in some stores.
    #[doc(hidden)]
    pub fn show_attributes(&self, stored: &Attr) {
        let mut state = self.state();
        let is_base = (state.base.as_ref()).is_some_and(|it| Some(it.file_id()) == stored.file_id);
        if is_base && !state.content.is_changed() {
            state.shown = stored.clone();
        }
    }

    /// Reports whether `error` means that another client changed the file, and its changes can be merged.
    pub(crate) fn can_be_merged(&self, error: &ClientError) -> bool {
        let state = self.state();
        let is_from_other = match error.refusal() {
            Some(refusal) => refusal == Refusal::Exists,
            None => error.kind() == ErrorKind::Stale,
        };
        let is_changed = state.content.is_changed();
        // It may have to read pages for its next ranges. A program that has neither written nor
        // mapped the file for writing keeps its version.
        let is_writer = state.others.has_stored() || state.pages.is_mapped();
        let writes_on = is_writer && state.life.handles() > 0 && !state.life.is_log();
        let has_own_place = (is_changed && state.only_appends())
            || ((is_changed || writes_on) && self.is_edited_in_place(&state));
        is_from_other
            && (state.others.is_locked() || has_own_place)
            && !state.exclusive
            && !state.content.has_released()
    }

    /// Reports whether changes without a lock may be laid over another version of the file.
    pub(super) fn is_edited_in_place(&self, state: &DraftState) -> bool {
        let has_cluster = self.service.cluster.peers.is_some();
        state.others.may_lay_over(has_cluster)
            && !state.only_appends()
            && !state.is_cut()
            && !state.patches()
    }

    /// Merges the changes of other clients, for a caller that has locked the draft and found bytes of the base version
    /// gone.
    pub(super) async fn merge_locked(&self) -> Result<(), ClientError> {
        let before = self.below();
        self.merge_present().await?;
        // If the version is the same, the missing bytes will not come back.
        match self.below() != before {
            true => Ok(()),
            false => Err(self.stale()),
        }
    }

    /// Does the same as [`merge`](Self::merge) outside an upload, as far as the changes allow it.
    async fn merge_present(&self) -> Result<(), ClientError> {
        if self.state().content.has_released() {
            return Ok(());
        }
        let path = self.path().ok_or_else(|| self.stale())?;
        let target = self.service.cluster.find_target(&path).await?;
        self.merge(&target.ok_or_else(|| self.stale())?).await?;
        Ok(())
    }

    /// Fetches the store's present version, and puts the bytes written here behind it or over it.
    /// Returns `None` if they have no place, because the file was removed or is another one, their
    /// lock is lost, or they overlap the changes of others.
    pub(super) async fn merge(&self, target: &Target) -> Result<Option<CaughtUp>, ClientError> {
        if self.state().only_appends() && self.is_changed() {
            return Box::pin(self.catch_up(target)).await.map(Some);
        }
        let stored = match target.stat(self.inode()).await? {
            Some(metadata) => Some(self.open_stored(target, metadata)?.1),
            None => None,
        };
        let present = stored.as_ref().map(FileHandle::file_id);
        if !self.is_same_file(present).await {
            return Ok(None);
        }
        let has_place = match &stored {
            _ if self.below() == present => true,
            // Asked after the store, so that its version cannot be that of the lock's next holder.
            _ if self.is_locked() => !self.is_changed() || self.holds_lock(),
            Some(stored) => Box::pin(self.fit_over(stored)).await?,
            None => false,
        };
        if !has_place {
            self.strand();
            return Ok(None);
        }
        let is_blank = self.is_changed() && self.state().content.base() == 0;
        match stored {
            // Clients write different ranges at the same time, while stores only
            // take whole objects. So each lays its own ranges over the version of the others.
            Some(stored) => self.rebase_onto(stored),
            // It owes nothing to the old file, as with a lock file that was opened during its removal.
            None if is_blank && self.inode().is_none() => self.state().base = None,
            None => return Ok(None),
        }
        if let Some(begun) = self.first_line().await? {
            self.note(begun).await;
        }
        Ok(Some(match self.is_changed() {
            true => CaughtUp::ToSend,
            false => CaughtUp::Stored,
        }))
    }

    /// Makes `base` the base version, and keeps the bytes written here.
    fn rebase_onto(&self, base: FileHandle) {
        let mut state = self.state();
        if self.is_edited_in_place(&state) {
            state.outdate_pages();
        }
        let before = state.base.as_ref().map_or(0, |base| base.attr().size);
        let old_size = state.content.size();
        state.content.rebase(before, base.attr().size);
        let new_size = state.content.size();
        if let Staged::File(file) = &state.staged {
            file.held.set(state.content.staged_len());
        }
        if !state.content.is_changed() {
            state.attributes = Default::default();
        }
        state.shown = base.attr().clone();
        state.base = Some(Arc::new(base));
        state.original = None;
        state.confirm_name();
        state.stamp = rand::random();
        state.others.on_rebased(old_size, new_size);
        state.upload.abort();
    }
}

impl DraftState {
    /// Reports whether bytes of the base version were cut off.
    pub(super) fn is_cut(&self) -> bool {
        (self.base.as_ref()).is_some_and(|base| self.content.base() < base.attr().size)
    }

    /// Makes `base` the base version of an unchanged draft.
    pub(super) fn replace_base(&mut self, base: Arc<FileHandle>) {
        self.shown = base.attr().clone();
        self.others.on_resized(self.content.size(), self.shown.size);
        self.content = ContentMap::of_base(self.shown.size);
        self.staged = Staged::new();
        self.base = Some(base);
        self.stamp = rand::random();
        self.upload = UploadState::None;
    }
}
