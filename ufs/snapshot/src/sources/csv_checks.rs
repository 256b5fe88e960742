//! Completes and checks the rows of a user's list by asking the store.

use std::fs::File;
use std::io::BufReader;
use std::path::Path;

use futures::stream::FuturesUnordered;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_list::{ListError, ListReader, unpack};
use millpond_proto::ErrorKind;
use millpond_ufs::Ufs;

use super::Collector;
use super::csv_file::{ListedFile, header_hint};
use super::listing::no_etag;
use crate::data_set::DataSet;
use crate::error::SnapshotError;
use crate::old_versions::{self, OldVersion};
use crate::reader::describe;
use crate::row::Row;
use crate::sort::NumberedRow;

/// Complete rows that are checked, chosen at random. The others are checked when they are read.
const SAMPLE_LEN: usize = 100;

/// HEADs that are sent at a time.
pub(super) const PARALLEL_CHECKS: usize = 64;

/// The ETag that S3 gives to an empty object, unless it encrypts that with KMS.
pub(super) const EMPTY_ETAG: &str = "d41d8cd98f00b204e9800998ecf8427e";

/// Up to [`SAMPLE_LEN`] of the rows that are taken on trust.
#[derive(Default)]
pub(super) struct Sample {
    chosen: Vec<ListedFile>,
    offered: usize,
}

impl Sample {
    /// Gives the row that `listed` returns the same chance as all before.
    pub(super) fn offer(&mut self, listed: impl FnOnce() -> ListedFile) {
        self.offered += 1;
        if self.chosen.len() < SAMPLE_LEN {
            self.chosen.push(listed());
        } else if let Some(slot) = self.chosen.get_mut(rand::random_range(0..self.offered)) {
            *slot = listed();
        }
    }

    /// Fails unless `store` has all chosen files. Returns `true` if these are all that were offered.
    pub(super) async fn check(mut self, store: &dyn Ufs) -> Result<bool, SnapshotError> {
        self.chosen.sort_by_key(|listed| listed.line);
        let checks = stream::iter(self.chosen).map(|listed| confirm(store, listed));
        let checks = checks.buffered(PARALLEL_CHECKS);
        checks.map_ok(drop).try_collect::<()>().await?;
        Ok(self.offered <= SAMPLE_LEN)
    }
}

/// Adds the files of the list at `path` to `rows`. Returns `true` if the store has confirmed all.
pub(super) async fn read_checked(
    data_set: &DataSet,
    path: &Path,
    rows: &mut Collector<'_>,
) -> Result<bool, SnapshotError> {
    let wrong = |cause: String| SnapshotError::Input(format!("{}: {cause}", path.display()));
    let unreadable = |error: ListError| wrong(error.to_string());
    let name_list = |error| match error {
        SnapshotError::Input(cause) => wrong(cause),
        error => error,
    };
    let store = &*data_set.store;
    let check = async |listed: ListedFile| confirm(store, listed).await.map_err(name_list);
    let text = File::open(path).and_then(|file| unpack(BufReader::new(file)));
    let text = text.map_err(|error| wrong(error.to_string()))?;
    let mut list = ListReader::new(text).map_err(unreadable)?;
    let roots = data_set.roots();
    let mut checks = FuturesUnordered::new();
    let mut sample = Sample::default();
    while let Some(row) = list.next_row().map_err(unreadable)? {
        let listed = ListedFile::parse(&row, &roots).map_err(wrong)?;
        if listed.path.ends_with('/') {
            rows.push((Row::directory(listed.path), listed.line))
                .await?;
        } else if let Some(row) = trusted_row(&listed) {
            rows.push((row, listed.line)).await?;
            sample.offer(|| listed);
        } else {
            checks.push(Box::pin(check(listed)));
        }
        // Requests that wait behind many complete rows would run into their timeouts.
        let is_due = |checks: usize| checks >= PARALLEL_CHECKS || sample.offered % 10_000 == 9_999;
        while is_due(checks.len())
            && let Some(row) = checks.try_next().await?
        {
            rows.push(row).await?;
        }
    }
    while let Some(row) = checks.try_next().await? {
        rows.push(row).await?;
    }
    if rows.rows == 0 {
        return Err(wrong("it names no file".to_owned()));
    }
    sample.check(store).await.map_err(name_list)
}

/// Returns the row of `listed` if it is complete, and a read would notice if it were wrong.
fn trusted_row(listed: &ListedFile) -> Option<Row> {
    let (size, etag) = (listed.size?, listed.etag.as_ref()?);
    // An empty file is never read.
    let is_doubtful = (size == 0) != (etag == EMPTY_ETAG) || listed.tidy_path().is_some();
    (!is_doubtful).then(|| Row {
        path: listed.path.clone(),
        size,
        etag: etag.clone(),
        mtime: listed.mtime,
    })
}

/// Returns the row of the object that `listed` describes, or an error if the store has none such.
async fn confirm(store: &dyn Ufs, listed: ListedFile) -> Result<NumberedRow, SnapshotError> {
    let exact = confirm_at(store, &listed.path, &listed).await;
    let is_absent = match &exact {
        Ok(_) => false,
        // Azure refuses a name with a backslash.
        Err(SnapshotError::Store(error)) => error.kind() == ErrorKind::Invalid,
        Err(_) => true,
    };
    match listed.tidy_path().filter(|_| is_absent) {
        Some(tidy) => confirm_at(store, &tidy, &listed).await.or(exact),
        None => exact,
    }
}

/// Does the same for the object at exactly this `path`.
async fn confirm_at(
    store: &dyn Ufs,
    path: &str,
    listed: &ListedFile,
) -> Result<NumberedRow, SnapshotError> {
    let line = listed.line;
    let wrong = |cause: String| match line {
        0 => SnapshotError::Input(format!("{path:?} {cause}")),
        _ => SnapshotError::Input(format!("line {line}: {path:?} {cause}")),
    };
    let to_row = |it| Row::of_file(path.to_owned(), &it).ok_or_else(|| no_etag(store, path));
    let latest = describe(store, path).await?.map(to_row);
    let missing = || {
        wrong(format!(
            "does not exist in {}{}",
            store.uri(),
            header_hint(path)
        ))
    };
    let mut row = match (latest.transpose()?, listed.etag.clone()) {
        (Some(latest), None) => latest,
        (Some(latest), Some(etag)) if latest.etag == etag => latest,
        (None, None) => return Err(missing()),
        (latest, Some(etag)) => {
            let wanted = Row {
                etag,
                ..Row::directory(path.to_owned())
            };
            match (
                old_versions::find(store, path, &wanted.version()).await?,
                latest,
            ) {
                (OldVersion::Kept(_, size), _) => Row { size, ..wanted },
                (_, None) => return Err(missing()),
                (_, Some(Row { etag, .. })) => {
                    return Err(wrong(format!(
                        "has the ETag {etag}, and not {}",
                        wanted.etag
                    )));
                }
            }
        }
    };
    if let Some(size) = listed.size.filter(|size| *size != row.size) {
        return Err(wrong(format!(
            "has {} bytes, and not the size {size}",
            row.size
        )));
    }
    row.mtime = listed.mtime.or(row.mtime);
    Ok((row, line))
}
