//! Open files that outlive this process: the next one continues them from shared records.

use std::sync::Arc;

use super::FileSystem;
use crate::records::SharedRecords;

impl FileSystem {
    /// Saves every change of a draft in `records` from now on. Only the first call has an effect.
    pub fn save_drafts_in(&self, records: &Arc<SharedRecords>) {
        self.services.changing.staging.set_records(records);
        if let Some(identity) = records.identity() {
            self.services.metadata.announcements.take_turns_as(identity);
        }
    }

    /// Returns the paths of drafts that the next process could not continue: because parts of them exist only in an
    /// upload, or because there is no staging directory.
    pub fn drafts_bound_to_process(&self) -> Vec<String> {
        let drafts = self.services.changing.drafts.all().into_iter();
        let bound = drafts.filter(|draft| draft.io().content().is_bound_to_process());
        bound.filter_map(|draft| draft.path()).collect()
    }
}
