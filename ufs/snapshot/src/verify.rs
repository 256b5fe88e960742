//! Compares a snapshot with what its bucket has now, and tries to read its files.

use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_proto::FileVersion;
use millpond_ufs::object_call::Versioning;
use millpond_ufs::{Ufs, UfsError, read_to_bytes};

use crate::data_set::{DataSet, Progress, SnapshotInfo, Stage};
use crate::error::SnapshotError;
use crate::merge::{FileLine, Pair, Side, Wanted, next_pairs};
use crate::old_versions::{self, OldVersion};
use crate::reader::describe;
use crate::row::Row;
use crate::sources::RowSource;
use crate::store::is_changed;

/// Files that are tried at a time.
const PARALLEL_TRIALS: usize = 64;

/// Files that are tried before they are reported. No request is under way while `report` waits.
const BATCH_LEN: usize = 4096;

/// The way in which the object at a path differs from the snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileChange {
    /// It is the snapshot's file.
    Unchanged,
    /// The snapshot has no such file.
    Added,
    /// The object has another ETag.
    Replaced,
    /// There is no object.
    Deleted,
    /// The object is the same, but the list from which the snapshot was made had another size.
    WrongSize,
}

/// A file that was added or changed, or that cannot be read.
#[derive(Debug, Clone)]
pub struct ChangedFile {
    /// Its path in the data set.
    pub path: String,
    /// The difference.
    pub change: FileChange,
    /// The reason why the snapshot's version cannot be read from the bucket, if that is so.
    pub loss: Option<String>,
}

/// The files of which a byte is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tried {
    /// All files of the snapshot.
    All,
    /// Only those that were replaced or deleted.
    Changed,
}

/// The totals of a comparison.
#[derive(Debug, Clone)]
pub struct Comparison {
    /// The snapshot.
    pub info: SnapshotInfo,
    /// Files that differ from the present objects.
    pub changed: u64,
    /// Files that cannot be read from the bucket.
    pub lost: u64,
    /// Objects that the snapshot does not have.
    pub added: u64,
}

/// Tries to read files from a bucket.
struct Trial<'a> {
    store: &'a dyn Ufs,
    /// False if a search for an old version would only cost a request.
    may_be_kept: bool,
}

impl DataSet {
    /// Reads the whole snapshot `name`, lists the bucket, and reads a byte of the `tried` files.
    /// Passes each file to `report` that was added or changed, or cannot be read.
    ///
    /// # Errors
    /// The snapshot is missing or damaged; the store does not answer; an error of `report`.
    pub async fn verify<E: From<SnapshotError>>(
        &self,
        name: &str,
        tried: Tried,
        progress: &Progress,
        mut report: impl FnMut(ChangedFile) -> Result<(), E>,
    ) -> Result<Comparison, E> {
        let failed = |error: UfsError| SnapshotError::from(error);
        let name = self.parse_name(name).map_err(failed)?;
        let snapshot = Arc::new(self.snapshot(&name).await.map_err(failed)?);
        let listed = Box::pin(RowSource::Listing.collect(self, progress)).await?;
        let trial = Trial {
            store: &*self.store,
            may_be_kept: snapshot.root.keeps_versions
                || self.versioning().await.map_err(failed)? != Some(Versioning::Off),
        };
        let mut result = Comparison {
            info: SnapshotInfo::of(&name, &snapshot),
            changed: 0,
            lost: 0,
            added: 0,
        };
        progress.set_stage(Stage::Reading);
        let mut old = Side::of_snapshot(snapshot);
        let mut new = Side::of_listing(listed.sorted);
        let mut examined = 0;
        let mut has_more = true;
        while has_more {
            progress.set_rows(examined);
            let mut batch = Vec::new();
            while has_more && batch.len() < BATCH_LEN {
                let visit = |pair: Pair<'_>| {
                    let (row, change) = classify(pair);
                    if change != FileChange::Unchanged || tried == Tried::All {
                        batch.push((row, change));
                    }
                    Ok::<_, SnapshotError>(())
                };
                has_more = next_pairs(&mut old, &mut new, Wanted::All, visit).await?;
            }
            examined += batch.len() as u64;
            let trials = stream::iter(batch).map(|(row, change)| trial.examine(row, change));
            let files = trials.buffered(PARALLEL_TRIALS).try_collect::<Vec<_>>();
            for file in files.await.map_err(failed)? {
                result.lost += u64::from(file.loss.is_some());
                match file.change {
                    FileChange::Unchanged if file.loss.is_none() => continue,
                    FileChange::Unchanged => {}
                    FileChange::Added => result.added += 1,
                    _ => result.changed += 1,
                }
                report(file)?;
            }
        }
        Ok(result)
    }
}

/// Returns the row of a pair of the snapshot and the bucket, and what the listing says about it.
fn classify(pair: Pair<'_>) -> (Row, FileChange) {
    let (file, change): (FileLine<'_>, _) = match pair {
        Pair::New(object) => (object, FileChange::Added),
        Pair::Old(file) => (file, FileChange::Deleted),
        Pair::Both(file, object) if file.etag != object.etag => (file, FileChange::Replaced),
        Pair::Both(file, object) if file.size != object.size => (file, FileChange::WrongSize),
        Pair::Both(file, _) => (file, FileChange::Unchanged),
    };
    let row = Row {
        size: file.size,
        etag: file.etag.to_owned(),
        ..Row::directory(file.path.into_owned())
    };
    (row, change)
}

impl Trial<'_> {
    async fn examine(&self, row: Row, mut change: FileChange) -> Result<ChangedFile, UfsError> {
        let mut loss = None;
        // A new directory with the name of a file hides that from the listing.
        let is_hidden = async || {
            let latest = describe(self.store, &row.path).await.ok().flatten();
            latest.is_some_and(|it| it.version == Some(row.version()))
        };
        if change == FileChange::Deleted && is_hidden().await {
            change = FileChange::Unchanged;
        }
        if change == FileChange::Unchanged
            && let Err(error) = self.read_byte(&row, &row.version()).await
        {
            match is_changed(&error) {
                // That has happened since the listing.
                true => change = FileChange::Replaced,
                false => loss = Some(reason_of(error)?),
            }
        }
        match change {
            FileChange::Unchanged | FileChange::Added => {}
            FileChange::WrongSize => loss = Some("the list gave it a wrong size".to_owned()),
            FileChange::Replaced | FileChange::Deleted => loss = self.try_old(&row).await?,
        }
        Ok(ChangedFile {
            path: row.path,
            change,
            loss,
        })
    }

    /// Returns the reason why the old version of `row` cannot be read, if it cannot.
    async fn try_old(&self, row: &Row) -> Result<Option<String>, UfsError> {
        let old = match self.may_be_kept {
            true => old_versions::find(self.store, &row.path, &row.version()).await?,
            false => OldVersion::Lost,
        };
        match old {
            // A listing also has archived versions, and those that the credentials may not read.
            OldVersion::Kept(id, size) if size == row.size => self
                .read_byte(row, &id)
                .await
                .err()
                .map(reason_of)
                .transpose(),
            OldVersion::Kept(_, size) => Ok(Some(format!("its old version has {size} bytes"))),
            lost => Ok(Some(lost.reason_of_loss().to_owned())),
        }
    }

    async fn read_byte(&self, row: &Row, version: &FileVersion) -> Result<(), UfsError> {
        let read = read_to_bytes(self.store, &row.path, version, 0..row.size.min(1));
        read.await.map(drop)
    }
}

/// Returns `error` as the reason for the loss of a file, unless the store may yet send that.
fn reason_of(error: UfsError) -> Result<String, UfsError> {
    match error.kind().is_transient() {
        true => Err(error),
        false => Ok(error.to_string()),
    }
}
