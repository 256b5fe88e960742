//! Files that several clients write, each while it holds a lock.

use std::sync::Arc;

use futures::future::BoxFuture;
use millpond_proto::{ErrorKind, FileId, Refusal};

use crate::changing::ChangeService;
use crate::changing::write::content::ContentMap;
use crate::changing::write::staging::staged::Staged;
use crate::changing::write::upload::early_upload::UploadState;
use crate::cluster::namespace;
use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::reading::file::FileHandle;
use crate::{ClusterLocks, LockLease};

use super::life::Purpose;
use super::{Draft, DraftState, OnConflict};

/// The lease under which a file was locked.
#[derive(Debug)]
pub(super) enum HeldLock {
    Cluster(Box<ClusterLocks>, u64),
    Volume(Arc<LockLease>),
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
        let attr = self.metadata.look_up(path).await?;
        let writer = self.open_existing(&target, attr, Purpose::Shared).await?;
        Ok(Arc::clone(writer.draft()))
    }
}

impl Draft {
    /// Notes that the file is written under a lock with this `lease`. After its end, a volume takes the
    /// changes only if nobody else has written the file.
    pub fn note_lock(&self, locks: &ClusterLocks, lease: u64) {
        self.state().lock_lease = Some(HeldLock::Cluster(Box::new(locks.clone()), lease));
    }

    /// Does the same as [`note_lock`](Self::note_lock) for a lock that the volume keeps.
    pub fn note_lease(&self, lease: &Arc<LockLease>) {
        self.state().lock_lease = Some(HeldLock::Volume(Arc::clone(lease)));
    }

    /// Reports whether the file is written under a lock, and others cannot hold that by now.
    pub(super) fn holds_lock(&self) -> bool {
        let state = self.state();
        let is_lost = match &state.lock_lease {
            Some(HeldLock::Cluster(locks, lease)) => locks.is_over(*lease),
            Some(HeldLock::Volume(lease)) => lease.is_over(),
            None => false,
        };
        state.is_shared() && !is_lost
    }

    /// [Flushes](Self::flush) the file, and merges the changes of other clients from now on: bytes that were not
    /// written here are as they have them. Returns whether any of their changes were merged since the last call.
    ///
    /// # Errors
    /// The errors of [`flush`](Self::flush).
    pub fn share(&self) -> BoxFuture<'_, Result<bool, ClientError>> {
        Box::pin(async move {
            let _lock = self.lock().await;
            let merge = OnConflict::Merge { has_merged: false };
            if !self.state().is_shared() {
                self.state().on_conflict = merge;
            }
            self.flush_locked().await?;
            Ok(std::mem::replace(&mut self.state().on_conflict, merge) != merge)
        })
    }

    /// Makes the store's present version the base, if the draft has no changes of its own. If the file was removed, the
    /// draft stays as it is.
    ///
    /// # Errors
    /// An error of the store; `Stale` if the draft shows a former file, which cannot be renewed.
    pub fn renew(&self) -> BoxFuture<'_, Result<(), ClientError>> {
        Box::pin(async move {
            if let Some(file) = self.file() {
                return self.advance(file.stat_fresh().await?).await;
            }
            let _lock = self.lock().await;
            if self.shows_former_file() {
                return Err(self.stale());
            }
            let Some(path) = self.path().filter(|_| !self.is_changed()) else {
                return Ok(());
            };
            let (file, attr) = match self.service.reading.open_file(&path).await {
                Ok(found) => found,
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
                Err(error) => return Err(error),
            };
            if self.below() != Some(file.id) {
                let base = self.service.reading.handle(file, attr);
                self.state().replace_base(Arc::new(base));
            }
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

    /// Reports whether `error` means that another client changed the file, and its changes can be merged.
    pub(crate) fn can_be_merged(&self, error: &ClientError) -> bool {
        let state = self.state();
        let is_from_other = match error.refusal() {
            Some(refusal) => refusal == Refusal::Exists,
            None => error.kind() == ErrorKind::Stale,
        };
        let has_appends = state.only_appends() && state.content.is_changed();
        is_from_other
            && (state.is_shared() || has_appends)
            && !state.exclusive
            && !state.content.has_released()
    }

    /// Merges the changes of other clients, for a caller that has locked the draft and found bytes of the base version
    /// gone.
    pub(super) async fn merge_locked(&self) -> Result<(), ClientError> {
        let path = self.path().ok_or_else(|| self.stale())?;
        let target = self
            .service
            .cluster
            .find_target(&path)
            .await?
            .ok_or_else(|| self.stale())?;
        let before = self.below();
        // If the version is the same, the missing bytes will not come back.
        match self.merge(&target).await? && self.below() != before {
            true => Ok(()),
            false => Err(self.stale()),
        }
    }

    /// Fetches the store's present version, makes it the base, and keeps the bytes written here. Returns `false` if the
    /// file was removed, and they are no appends.
    pub(crate) async fn merge(&self, target: &Target) -> Result<bool, ClientError> {
        if self.state().only_appends() && self.is_changed() {
            return Box::pin(self.catch_up(target)).await.map(|_| true);
        }
        // Clients that hold locks on different ranges write at the same time, while stores only take whole objects. So
        // each lays its own ranges over the version of the others.
        let Some(metadata) = target.stat(self.inode()).await? else {
            return Ok(false);
        };
        self.rebase_onto(self.open_stored(target, metadata)?.1);
        if let Some(begun) = self.first_line().await? {
            self.note(begun).await;
        }
        Ok(true)
    }

    /// Makes `base` the base version, and keeps the bytes written here.
    fn rebase_onto(&self, base: FileHandle) {
        let mut state = self.state();
        let before = state.base.as_ref().map_or(0, |base| base.attr().size);
        state.content.rebase(before, base.attr().size);
        if let Staged::File(file) = &state.staged {
            file.held.set(state.content.staged_len());
        }
        if !state.content.is_changed() {
            state.attributes = Default::default();
        }
        state.shown = base.attr().clone();
        state.base = Some(Arc::new(base));
        state.on_conflict = OnConflict::Merge { has_merged: true };
        state.has_foreign_changes = state.patches();
        state.upload.abort();
    }
}

impl DraftState {
    /// Makes `base` the base version of an unchanged draft.
    pub(super) fn replace_base(&mut self, base: Arc<FileHandle>) {
        self.shown = base.attr().clone();
        self.content = ContentMap::of_base(self.shown.size);
        self.staged = Staged::new();
        self.base = Some(base);
        self.upload = UploadState::None;
    }
}
