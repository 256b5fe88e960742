//! Lists all objects of a data set, with several requests at a time.

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use millpond_names::{KeyRange, KeyRequest, RangePlan};
use millpond_proto::ErrorKind;
use millpond_proto::path::join;
use millpond_ufs::error::if_found;
use millpond_ufs::ufs::EntryStream;
use millpond_ufs::{Metadata, Ufs};

use super::Collector;
use crate::error::SnapshotError;
use crate::row::{Row, is_own_name};

/// Directories that are listed at a time.
const PARALLEL_DIRECTORIES: usize = 32;

/// Adds all objects in `store` to `rows`.
pub(super) async fn list(store: &dyn Ufs, rows: &mut Collector<'_>) -> Result<(), SnapshotError> {
    if !list_flat(store, rows).await? {
        *rows = Collector::new(rows.progress)?;
        list_directories(store, rows).await?;
    }
    Ok(())
}

/// Lists the keys without regard to directories. Returns `false` if the store turns out not to
/// show all of them so.
async fn list_flat(store: &dyn Ufs, rows: &mut Collector<'_>) -> Result<bool, SnapshotError> {
    let all = vec![KeyRange::default()];
    let mut plan = match store.lists_from_any_key() {
        true => RangePlan::new(all),
        false => RangePlan::paged(all),
    };
    let send = async |request: KeyRequest| {
        let page = store.sorted_keys("", &request.range.after, request.token.clone());
        let page = page.await;
        (request, page)
    };
    let mut running = FuturesUnordered::new();
    loop {
        running.extend(std::iter::from_fn(|| plan.next_request()).map(send));
        let (request, page) = match running.next().await {
            None => return Ok(true),
            Some((request, Ok(page))) => (request, page),
            Some((_, Err(error))) => match error.kind() {
                ErrorKind::Unsupported | ErrorKind::Stale | ErrorKind::Invalid => return Ok(false),
                _ => return Err(error.into()),
            },
        };
        let Ok(listed) = plan.take_answer(request, page) else {
            return Ok(false);
        };
        for entry in listed.into_iter().flat_map(|(_, entries)| entries) {
            push_object(store, entry.name, entry.metadata, rows).await?;
        }
    }
}

async fn list_directories(store: &dyn Ufs, rows: &mut Collector<'_>) -> Result<(), SnapshotError> {
    let next_page = async |dir: String, mut pages: EntryStream| (pages.next().await, dir, pages);
    let mut waiting = vec![String::new()];
    let mut running = FuturesUnordered::new();
    loop {
        while let Some(dir) = waiting.pop_if(|_| running.len() < PARALLEL_DIRECTORIES) {
            let pages = store.list(&dir);
            running.push(next_page(dir, pages));
        }
        let Some((page, dir, pages)) = running.next().await else {
            return Ok(());
        };
        let page = match page {
            // A subdirectory may have been emptied since it was found.
            Some(page) if !dir.is_empty() => if_found(page)?,
            page => page.transpose()?,
        };
        let Some(entries) = page else { continue };
        for entry in entries.into_iter().filter(|it| !is_own_name(&it.name)) {
            let mut key = join(&dir, &entry.name);
            if entry.metadata.is_directory() {
                waiting.push(key.clone());
                key.push('/');
            }
            push_object(store, key, entry.metadata, rows).await?;
        }
        running.push(next_page(dir, pages));
    }
}

/// Adds the file, or the marker of a directory, that a listing shows at `key`.
async fn push_object(
    store: &dyn Ufs,
    key: String,
    metadata: Metadata,
    rows: &mut Collector<'_>,
) -> Result<(), SnapshotError> {
    if key.ends_with('/') {
        return rows.push_key(Row::directory(key)).await;
    }
    // Some stores tell the version only of a single file.
    let metadata = match metadata.version {
        Some(_) => Some(metadata),
        None => if_found(store.stat(&key).await)?,
    };
    let Some(metadata) = metadata.filter(|it| !it.is_directory()) else {
        return Ok(());
    };
    match Row::of_file(key.clone(), &metadata) {
        Some(row) => rows.push_key(row).await,
        None => Err(no_etag(store, &key)),
    }
}

/// Returns the error for the object at `path`, whose versions cannot be told apart.
pub(super) fn no_etag(store: &dyn Ufs, path: &str) -> SnapshotError {
    let uri = store.object_uri(path);
    SnapshotError::Input(format!(
        "the store gives {uri} no usable ETag, so a snapshot could not tell its versions apart"
    ))
}
