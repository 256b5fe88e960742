//! Completes and checks the rows of a user's list by asking the store.

use std::path::Path;

use futures::stream::FuturesUnordered;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_ufs::Ufs;
use millpond_ufs::error::if_found;
use millpond_ufs::object_call::{ObjectCall, ObjectInfo};

use super::Collector;
use super::csv_file::{CsvFile, ListedFile};
use super::listing::no_etag;
use crate::data_set::DataSet;
use crate::error::SnapshotError;
use crate::old_versions::{self, OldVersion};
use crate::row::Row;
use crate::sort::NumberedRow;

/// Complete rows that are checked, chosen at random. The others are checked when they are read.
const SAMPLE_LEN: usize = 100;

/// HEADs that are sent at a time.
pub(super) const PARALLEL_CHECKS: usize = 64;

/// The ETag that S3 gives to an empty object, unless it encrypts that with KMS.
pub(super) const EMPTY_ETAG: &str = "d41d8cd98f00b204e9800998ecf8427e";

/// Adds the files of the list at `path` to `rows`. Returns `true` if the store has confirmed all.
pub(super) async fn read_checked(
    data_set: &DataSet,
    path: &Path,
    rows: &mut Collector<'_>,
) -> Result<bool, SnapshotError> {
    let wrong = |cause: String| SnapshotError::Input(format!("{}: {cause}", path.display()));
    let check = async |listed: ListedFile| match confirm(&*data_set.store, listed).await {
        Err(SnapshotError::Input(cause)) => Err(wrong(cause)),
        checked => checked,
    };
    let mut file = CsvFile::open(path, data_set.uri()).map_err(wrong)?;
    let mut checks = FuturesUnordered::new();
    let mut sample = Vec::new();
    let mut unchecked = 0;
    while let Some(listed) = file.next_file().map_err(wrong)? {
        if listed.path.ends_with('/') {
            rows.push((Row::directory(listed.path), listed.line))
                .await?;
        } else if let Some(row) = trusted_row(&listed) {
            rows.push((row, listed.line)).await?;
            unchecked += 1;
            match sample.len() < SAMPLE_LEN {
                true => sample.push(listed),
                false => {
                    if let Some(slot) = sample.get_mut(rand::random_range(0..unchecked)) {
                        *slot = listed;
                    }
                }
            }
        } else {
            checks.push(Box::pin(check(listed)));
        }
        // Requests that wait behind many complete rows would run into their timeouts.
        let is_due = |checks: usize| checks >= PARALLEL_CHECKS || unchecked % 10_000 == 9_999;
        while is_due(checks.len())
            && let Some(row) = checks.try_next().await?
        {
            rows.push(row).await?;
        }
    }
    while let Some(row) = checks.try_next().await? {
        rows.push(row).await?;
    }
    sample.sort_by_key(|listed| listed.line);
    let sampled = stream::iter(sample).map(check).buffered(PARALLEL_CHECKS);
    sampled.map_ok(drop).try_collect::<()>().await?;
    Ok(unchecked <= SAMPLE_LEN)
}

/// Returns the row of `listed` if it is complete, and a read would notice if it were wrong.
fn trusted_row(listed: &ListedFile) -> Option<Row> {
    let (size, etag) = (listed.size?, listed.etag.as_ref()?);
    // An empty file is never read. Spaces around a path are mostly those of the columns.
    let is_doubtful = (size == 0) != (etag == EMPTY_ETAG) || listed.path.trim() != listed.path;
    (!is_doubtful).then(|| Row {
        path: listed.path.clone(),
        size,
        etag: etag.clone(),
        mtime: listed.mtime,
    })
}

/// Returns the row of the object that `listed` describes, or an error if the store has none such.
async fn confirm(store: &dyn Ufs, listed: ListedFile) -> Result<NumberedRow, SnapshotError> {
    let (path, line) = (&listed.path, listed.line);
    let wrong = |cause: String| SnapshotError::Input(format!("line {line}: {path:?} {cause}"));
    let answer = if_found(store.object_call(path, &ObjectCall::Describe(None)).await)?;
    let info = answer.map(ObjectInfo::try_from).transpose()?;
    let to_row = |info: ObjectInfo| Row::of_file(path.clone(), &info.metadata);
    let latest = info.map(|info| to_row(info).ok_or_else(|| no_etag(store, path)));
    let missing = || wrong(format!("does not exist in {}", store.uri()));
    let mut row = match (latest.transpose()?, listed.etag) {
        (Some(latest), None) => latest,
        (Some(latest), Some(etag)) if latest.etag == etag => latest,
        (None, None) => return Err(missing()),
        (latest, Some(etag)) => {
            let wanted = Row {
                etag,
                ..Row::directory(path.clone())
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
