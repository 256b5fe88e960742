//! Drafts of files in a volume. They belong to an inode, and each flush is a patch of it.

use std::cmp::Ordering;
use std::sync::Arc;

use futures::future::BoxFuture;
use millpond_ufs::AttributeChange;
use millpond_ufs::inodes::Patched;

use crate::attr::{Attr, InodeId};
use crate::changing::file_ref::FileRef;
use crate::changing::write::recovery::note::NoteLine;
use crate::changing::write::staging::staged::StagedFile;
use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::metadata::change_of;
use crate::reading::file::FileHandle;

use super::Draft;

impl Draft {
    /// Returns the number of the file's inode, if a formatted volume has the file.
    pub fn inode(&self) -> Option<u64> {
        self.state().shown.inode()
    }

    pub(crate) fn inode_id(&self) -> Option<InodeId> {
        self.state().shown.inode_id()
    }

    /// Returns the file, if a formatted volume has it and the draft was not discarded.
    pub fn file(&self) -> Option<FileRef> {
        let inode = self.inode_id()?;
        Some(FileRef::new(&self.service, self.path()?, Some(inode)))
    }

    /// Records that the file has `path` now.
    pub(crate) fn set_last_path(&self, path: String) {
        if let Some(last) = &mut self.state().path {
            *last = path.into();
        }
    }

    /// Returns the attributes of the base version.
    pub(crate) fn stored_attr(&self) -> Attr {
        self.state().shown.clone()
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

    /// Takes over `stored`, which a volume has returned for the file, if they belong to the base
    /// version. Returns `false` if they belong to a later one: see [`advance`](Self::advance).
    pub fn note_attributes(&self, stored: &Attr) -> bool {
        let mut state = self.state();
        let version = stored.version.as_ref().and_then(|version| version.inode());
        let age = version.cmp(&state.base_inode());
        if age == Ordering::Equal && stored.file_id.is_some() && state.shown != *stored {
            state.shown = stored.clone();
        }
        age != Ordering::Greater
    }

    /// Makes the version `stored` of a file in a volume the base, if it is a later one. A
    /// [log](crate::Writer::make_log) with changes is flushed instead, which has the same effect.
    /// Any other draft with changes stays as it is.
    ///
    /// # Errors
    /// The errors of [`flush`](Self::flush).
    pub fn advance(&self, stored: Arc<Attr>) -> BoxFuture<'_, Result<(), ClientError>> {
        Box::pin(async move {
            if self.note_attributes(&stored) {
                return Ok(());
            }
            let _lock = self.lock().await;
            // It may be the version that a flush of this draft was making.
            let Some(file) = self.file().filter(|_| !self.note_attributes(&stored)) else {
                return Ok(());
            };
            if !self.is_changed() {
                drop(self.finish_patch(file.open_version(stored).await?, true));
            } else if self.is_log() {
                self.flush_locked().await?;
            }
            Ok(())
        })
    }

    /// Commits `change` together with the written bytes. Returns `false`, and does nothing, if there
    /// are none.
    pub(crate) async fn flush_with(&self, change: &AttributeChange) -> Result<bool, ClientError> {
        let _lock = self.lock().await;
        if !self.attributes_changed(change) {
            return Ok(false);
        }
        Box::pin(self.flush_locked()).await.map(|()| true)
    }

    /// Makes the version that a patch has made the base. `has_edit` says that the patch had more than
    /// the draft's changes. Returns the new attributes if `target` is still a name of the file.
    pub(super) async fn adopt_patch(
        &self,
        target: &Target,
        Patched { metadata, path }: Patched,
        has_edit: bool,
    ) -> Result<Option<Arc<Attr>>, ClientError> {
        let version = metadata.version.as_ref().and_then(|it| it.inode());
        let base = self.state().base_inode();
        let is_foreign = version != base.map(|(inode, generation)| (inode, generation + 1));
        let (attr, version) = self.open_stored(target, metadata)?;
        if !is_foreign && !has_edit {
            self.adopt_version(version).await;
        } else if let Some(file) = self.finish_patch(version, is_foreign) {
            let noting = move || file.append_to_note(Some(NoteLine::Stored));
            self.blocking("write the note of", noting).await?;
        }
        let Some(below) = path else { return Ok(None) };
        if below == target.below {
            return Ok(Some(attr));
        }
        // The file was renamed, so other clients know it by another path.
        let path = target.path_of(&below);
        self.set_last_path(path.clone());
        let changes = [change_of(&path)];
        Box::pin(self.service.metadata.announce(&changes)).await;
        Ok(None)
    }

    /// Makes `base` the base version. It has all changes of the draft, and more than is staged;
    /// with `is_foreign` also changes of other clients. Returns the staging file, which is not
    /// needed any more.
    fn finish_patch(&self, base: FileHandle, is_foreign: bool) -> Option<Arc<StagedFile>> {
        let mut state = self.state();
        let staged = state.staged.file().map(Arc::clone);
        state.replace_base(Arc::new(base));
        state.change = AttributeChange::default();
        if is_foreign {
            state.others.on_foreign_changes();
        }
        staged
    }
}
