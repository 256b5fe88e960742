//! The files in which two versions of a data set differ.

use std::sync::Arc;

use crate::data_set::{DataSet, Progress, Stage};
use crate::error::SnapshotError;
use crate::merge::{Pair, Side, Wanted, next_pairs};
use crate::sources::RowSource;

/// The way in which a file differs, with its sizes in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Difference {
    /// Only the new version has it.
    Added(u64),
    /// Only the old version has it.
    Removed(u64),
    /// It has another ETag or size.
    Changed {
        /// Its size in the old version.
        from: u64,
        /// Its size in the new version.
        to: u64,
    },
}

impl DataSet {
    /// Passes each file to `report` in which the snapshot `new`, or else the bucket, differs from
    /// the snapshot `old`. Files come by directory, and then by name.
    ///
    /// # Errors
    /// A snapshot is missing or damaged; an error of the store or of `report`.
    pub async fn diff<E: From<SnapshotError>>(
        &self,
        old: &str,
        new: Option<&str>,
        progress: &Progress,
        mut report: impl FnMut(&str, Difference) -> Result<(), E>,
    ) -> Result<(), E> {
        let open = async |name| {
            let snapshot = self.snapshot(&self.parse_name(name)?).await?;
            Ok::<_, SnapshotError>(Side::of_snapshot(Arc::new(snapshot)))
        };
        let mut old = Box::pin(open(old)).await?;
        let mut new = match new {
            Some(name) => Box::pin(open(name)).await?,
            None => {
                let listed = Box::pin(RowSource::Listing.collect(self, progress)).await?;
                Side::of_listing(listed.sorted)
            }
        };
        progress.set_stage(Stage::Merging);
        let mut visit = |pair: Pair<'_>| match pair {
            Pair::Old(file) => report(&file.path, Difference::Removed(file.size)),
            Pair::New(file) => report(&file.path, Difference::Added(file.size)),
            Pair::Both(old, new) if (old.etag, old.size) == (new.etag, new.size) => Ok(()),
            Pair::Both(old, new) => {
                let (from, to) = (old.size, new.size);
                report(&new.path, Difference::Changed { from, to })
            }
        };
        while next_pairs(&mut old, &mut new, Wanted::Differing, &mut visit).await? {}
        Ok(())
    }
}
