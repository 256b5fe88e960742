//! Compares a snapshot with what its bucket has now.

use std::cmp::Ordering;
use std::sync::Arc;

use futures::TryStreamExt as _;
use futures::future::try_join_all;
use millpond_ufs::object_call::Versioning;
use millpond_ufs::{Ufs, UfsError};

use crate::data_set::{DataSet, Progress, SnapshotInfo, Stage};
use crate::error::SnapshotError;
use crate::old_versions::{self, OldVersion};
use crate::row::Row;
use crate::sort::SortedRows;
use crate::sources::RowSource;

/// Searches for old versions that run at a time.
const PARALLEL_SEARCHES: usize = 64;

/// The way in which a file differs from its row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileChange {
    /// The object has another ETag.
    Replaced,
    /// There is no object.
    Deleted,
    /// The object is the same, but the list from which the snapshot was made had another size.
    WrongSize,
}

/// A file of a snapshot that is not the present object at its path.
#[derive(Debug, Clone)]
pub struct ChangedFile {
    /// Its path in the data set.
    pub path: String,
    /// The difference.
    pub change: FileChange,
    /// True if the bucket still has its version.
    pub is_readable: bool,
}

/// The totals of a comparison.
#[derive(Debug, Clone)]
pub struct Comparison {
    /// The snapshot.
    pub info: SnapshotInfo,
    /// Files that differ from the present objects.
    pub changed: u64,
    /// The number of changed files that cannot be read from the bucket.
    pub lost: u64,
    /// Objects that the snapshot does not have.
    pub added: u64,
}

/// The present files of a bucket, in the order of a snapshot's rows.
struct PresentFiles {
    rows: SortedRows,
    next: Option<Row>,
    /// The number of those that no row has asked for.
    skipped: u64,
}

impl DataSet {
    /// Reads the whole snapshot `name`, lists the bucket, and passes each changed file to `report`.
    ///
    /// # Errors
    /// The snapshot is missing or damaged; an error of the store or of `report`.
    pub async fn verify<E: From<SnapshotError>>(
        &self,
        name: &str,
        progress: &Progress,
        mut report: impl FnMut(ChangedFile) -> Result<(), E>,
    ) -> Result<Comparison, E> {
        let failed = |error: UfsError| SnapshotError::from(error);
        let name = self.parse_name(name).map_err(failed)?;
        let snapshot = Arc::new(self.snapshot(&name).await.map_err(failed)?);
        let listed = Box::pin(RowSource::Listing.collect(self, progress)).await?;
        let mut present = PresentFiles::new(listed.sorted)?;
        // Without versions, a search for each changed file would only cost requests.
        let may_be_kept = snapshot.root.keeps_versions
            || self.versioning().await.map_err(failed)? != Some(Versioning::Off);
        let mut result = Comparison {
            info: SnapshotInfo::of(&name, &snapshot),
            changed: 0,
            lost: 0,
            added: 0,
        };
        progress.set_stage(Stage::Merging);
        let mut frames = snapshot.all_rows();
        let mut compared = 0;
        while let Some(rows) = frames.try_next().await.map_err(failed)? {
            let mut changed = Vec::new();
            for row in rows.iter().filter(|row| !row.is_directory()) {
                changed.extend(present.compare(row)?.map(|change| (row, change)));
            }
            for some in changed.chunks(PARALLEL_SEARCHES) {
                let store = may_be_kept.then_some(&*self.store);
                let files = some
                    .iter()
                    .map(|(row, change)| examine(store, row, *change));
                for file in try_join_all(files).await.map_err(failed)? {
                    result.changed += 1;
                    result.lost += u64::from(!file.is_readable);
                    report(file)?;
                }
            }
            compared += rows.len() as u64;
            progress.set_rows(compared);
            tokio::task::yield_now().await;
        }
        result.added = present.count_unasked()?;
        Ok(result)
    }
}

/// Finds out whether `store`, if it may keep versions, still has that of `row`.
async fn examine(
    store: Option<&dyn Ufs>,
    row: &Row,
    change: FileChange,
) -> Result<ChangedFile, UfsError> {
    let old = match store.filter(|_| change != FileChange::WrongSize) {
        Some(store) => old_versions::find(store, &row.path, &row.version()).await?,
        None => OldVersion::Lost,
    };
    Ok(ChangedFile {
        path: row.path.clone(),
        change,
        is_readable: matches!(old, OldVersion::Kept(_, size) if size == row.size),
    })
}

impl PresentFiles {
    fn new(rows: SortedRows) -> Result<Self, SnapshotError> {
        let mut files = Self {
            rows,
            next: None,
            skipped: 0,
        };
        files.advance()?;
        Ok(files)
    }

    /// Goes on to the next file, and returns the one before.
    fn advance(&mut self) -> Result<Option<Row>, SnapshotError> {
        let before = self.next.take();
        while let Some(sorted) = self.rows.next_row()? {
            if !sorted.row.is_directory() {
                self.next = Some(sorted.row);
                break;
            }
        }
        Ok(before)
    }

    /// Compares `row`, whose key is greater than those before, with its object.
    fn compare(&mut self, row: &Row) -> Result<Option<FileChange>, SnapshotError> {
        let object = loop {
            match self.next.as_ref().map(|next| next.key().cmp(&row.key())) {
                Some(Ordering::Less) => self.skipped += u64::from(self.advance()?.is_some()),
                Some(Ordering::Equal) => break self.advance()?,
                Some(Ordering::Greater) | None => break None,
            }
        };
        Ok(match object {
            None => Some(FileChange::Deleted),
            Some(object) if object.etag != row.etag => Some(FileChange::Replaced),
            Some(object) => (object.size != row.size).then_some(FileChange::WrongSize),
        })
    }

    /// Returns the number of all files that no row has asked for.
    fn count_unasked(mut self) -> Result<u64, SnapshotError> {
        while self.advance()?.is_some() {
            self.skipped += 1;
        }
        Ok(self.skipped)
    }
}
