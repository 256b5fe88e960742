//! Drafts of files in a volume. They belong to an inode, and each flush is a patch of it.
//!
//! A flush has three steps, and only the second waits: [`Draft::plan_patch`], sending the plan, and
//! [`Draft::finish_patch`].

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;
use std::time::SystemTime;

use futures::future::BoxFuture;
use millpond_ufs::AttributeChange;
use millpond_ufs::inodes::Patch;
use rangemap::RangeSet;

use crate::attr::{Attr, InodeId};
use crate::changing::file_ref::FileRef;
use crate::changing::write::staging::staged::StagedFile;
use crate::changing::write::upload::early_upload::PartState;
use crate::error::ClientError;
use crate::reading::file::FileHandle;

use super::content::ContentMap;
use super::{Draft, OnConflict};

/// A change that depends on nothing that the draft knows of the file, and is committed at once.
#[derive(Debug, Clone)]
pub(crate) enum Edit {
    /// Sets the size.
    Resize(u64),
    /// Extends a shorter file to this size.
    Extend(u64),
    /// Makes a hole within the file. The draft must have no changes.
    Punch(Range<u64>),
}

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
        self.state().has_foreign_changes
    }

    /// Reports whether the base version has got changes of other clients of a volume since the last
    /// call. Bytes that were read before are then outdated.
    pub fn take_foreign_changes(&self) -> bool {
        let mut state = self.state();
        state.has_foreign_changes && std::mem::take(&mut state.has_foreign_changes)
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

    /// Returns the patch with the changes and `edit`, and its ranges that are still to be sent.
    pub(crate) fn plan_patch(&self, edit: Option<&Edit>) -> Option<(Patch, RangeSet<u64>)> {
        let state = self.state();
        let (base, content) = (state.base.as_ref()?.attr(), &state.content);
        let (cut, min_size, written) = plan_bytes(content, base.size, edit);
        let patch = Patch {
            inode: base.inode()?,
            cut,
            written,
            min_size,
            modified: edit.map_or(state.modified, |_| SystemTime::now()),
            attributes: state.change.clone(),
        };
        let mut unsent = content.written();
        if let Some(early) = state.upload.running() {
            let sent = early
                .parts
                .iter()
                .filter(|(_, part)| **part == PartState::Sent);
            sent.for_each(|(number, _)| unsent.remove(early.cut.part(*number)));
        }
        Some((patch, unsent))
    }

    /// Makes `base` the base version. It has all changes of the draft, and more than is staged;
    /// with `is_foreign` also changes of other clients. Returns the staging file, which is not
    /// needed any more.
    pub(crate) fn finish_patch(
        &self,
        base: FileHandle,
        is_foreign: bool,
    ) -> Option<Arc<StagedFile>> {
        let mut state = self.state();
        let staged = state.staged.file().map(Arc::clone);
        state.replace_base(Arc::new(base));
        state.change = AttributeChange::default();
        state.has_foreign_changes |= is_foreign;
        if is_foreign && state.is_shared() {
            state.on_conflict = OnConflict::Merge { has_merged: true };
        }
        staged
    }
}

/// Returns the `cut`, the `min_size` and the `written` ranges of the [`Patch`] that makes `content`,
/// whose base version has `base_size` bytes, and then `edit`.
fn plan_bytes(
    content: &ContentMap,
    base_size: u64,
    edit: Option<&Edit>,
) -> (Option<u64>, u64, Vec<Range<u64>>) {
    let cut = Some(content.base()).filter(|kept| *kept < base_size);
    // A length that was not changed here must not undo the cut of another client.
    let min_size = Some(content.size()).filter(|size| *size > content.base());
    let (min_size, written) = (
        min_size.unwrap_or(0),
        content.written().into_iter().collect(),
    );
    match edit {
        None => (cut, min_size, written),
        Some(&Edit::Resize(size)) => (Some(cut.unwrap_or(size).min(size)), size, written),
        Some(&Edit::Extend(size)) => (cut, min_size.max(size), written),
        Some(Edit::Punch(hole)) => (
            None,
            0,
            Vec::from_iter((!hole.is_empty()).then(|| hole.clone())),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_says_only_what_was_done_here() {
        let mut content = ContentMap::of_base(100);
        let plan = |content: &ContentMap, edit: Option<Edit>| {
            let (cut, min_size, written) = plan_bytes(content, 100, edit.as_ref());
            (
                cut,
                min_size,
                written
                    .iter()
                    .map(|it| (it.start, it.end))
                    .collect::<Vec<_>>(),
            )
        };
        // Another host may have changed the size, so the known one is no reason to do nothing.
        assert_eq!(
            plan(&content, Some(Edit::Resize(100))),
            (Some(100), 100, vec![])
        );
        assert_eq!(plan(&content, Some(Edit::Extend(50))), (None, 50, vec![]));
        assert_eq!(
            plan(&content, Some(Edit::Punch(5..9))),
            (None, 0, vec![(5, 9)])
        );
        content.write(10..20);
        assert_eq!(plan(&content, None), (None, 0, vec![(10, 20)]));
        content.truncate(15);
        assert_eq!(
            plan(&content, Some(Edit::Resize(300))),
            (Some(15), 300, vec![(10, 15)])
        );
    }
}
