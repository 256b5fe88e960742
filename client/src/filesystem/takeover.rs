//! Open files that outlive this process: the next one continues them from shared records.

use std::sync::Arc;

use futures::future::BoxFuture;

use super::FileSystem;
use crate::changing::write::{Draft, ResumedDraft};
use crate::error::ClientError;
use crate::reading::file::FileHandle;
use crate::reading::saved_version::SavedVersion;
use crate::records::SharedRecords;

impl FileSystem {
    /// Saves every change of a draft in `records` from now on. Only the first call has an effect.
    pub fn save_drafts_in(&self, records: &Arc<SharedRecords>) {
        self.services.changing.staging.set_records(records);
        if let Some(identity) = records.identity() {
            self.services.metadata.announcements.take_turns_as(identity);
        }
    }

    /// Continues the drafts that an earlier process has saved in the records. Drafts whose bytes are gone count as
    /// [not stored](Self::not_stored). Must be called before [`finish_writes`](Self::finish_writes), which would put their files aside.
    ///
    /// # Errors
    /// If the records cannot be read, or a store cannot be opened. Nothing has changed then.
    pub fn resume_drafts(&self) -> BoxFuture<'_, Result<Vec<ResumedDraft>, ClientError>> {
        Box::pin(self.services.changing.resume_drafts())
    }

    /// Returns the paths of drafts that the next process could not continue: because parts of them exist only in an
    /// upload, or because there is no staging directory.
    pub fn drafts_bound_to_process(&self) -> Vec<String> {
        let drafts = self.services.changing.drafts.all().into_iter();
        let bound = drafts.filter(|draft| draft.io().content().is_bound_to_process());
        bound.filter_map(|draft| draft.path()).collect()
    }

    /// Opens the version `saved` without asking its store. Returns `None` if no mount holds its path any more.
    ///
    /// # Errors
    /// The error by which the store could not be opened.
    pub fn reopen<'a>(
        &'a self,
        saved: &'a SavedVersion<'a>,
    ) -> BoxFuture<'a, Result<Option<FileHandle>, ClientError>> {
        Box::pin(self.services.reading.reopen(saved))
    }

    /// Does the rest of a [`rename`](Self::rename) that an earlier process has made in the store before it died: moves
    /// the drafts, and tells other clients. `moved` is the draft of the renamed file, if it has one.
    ///
    /// # Errors
    /// If a path is in no writable store.
    pub fn complete_rename<'a>(
        &'a self,
        from: &'a str,
        to: &'a str,
        moved: Option<&'a Arc<Draft>>,
    ) -> BoxFuture<'a, Result<(), ClientError>> {
        Box::pin(self.services.changing.complete_rename(from, to, moved))
    }
}
