//! Fetches the next files of a directory before a reader asks.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::time::sleep;

use crate::data::fetch::{FetchMode, OpenFile};
use crate::data::memory::FetchReason;
use crate::data::readahead::lengths::{Forecast, LengthKind};
use crate::data::readahead::record::DirectoryRecord;
use crate::data::readahead::{PAGE, needs_whole_block};
use crate::reading::ReadService;
use crate::reading::next_opens::RENEWAL_DELAY;

/// Most bytes of a file that are fetched because the files before it were opened.
// A reader of more has the read-ahead of its own stream by then.
const MOST_OF_A_SIBLING: u64 = 4 << 20;

/// Most bytes of the next files that one open adds.
pub(super) const MAX_AT_ONCE: u64 = 16 << 20;

/// Longest wait for a lookup to expire. A window is read sooner.
const MAX_RENEWAL_WAIT: Duration = Duration::from_secs(10);

/// Most files that one open adds for a slow reader. Their lookups are too few to earn a listing.
const FEW_FILES: usize = 4;

/// Time before its expiry at which such a lookup is renewed, and most renewals of one.
const RENEWAL_LEAD: Duration = Duration::from_millis(150);
const MAX_EARLY_RENEWALS: u32 = 4;

/// Returns the bytes to fetch of a file of `size` bytes with this `record`: as many as were read of the last ones.
pub(super) fn expected_len(record: &DirectoryRecord, size: u64) -> u64 {
    // As with the footers of Parquet files.
    if record.forecast(LengthKind::SkippedStart, 0) == Forecast::Reaches(1) {
        return 0;
    }
    let usual = match record.forecast(LengthKind::FileStart, 0) {
        Forecast::Reaches(bytes) => bytes.min(MOST_OF_A_SIBLING),
        Forecast::Exceeds(_) => MOST_OF_A_SIBLING,
    };
    usual.next_multiple_of(PAGE).min(size)
}

/// Looks up the files at `paths`, which follow others that were opened, and fetches the start of each. Returns the
/// number of files that were fetched.
pub(super) async fn fetch_siblings(service: &Arc<ReadService>, paths: &[String]) -> u64 {
    let count = paths.len().max(1);
    let found: FuturesUnordered<_> = paths.iter().map(|it| service.open_file(it)).collect();
    // They may be larger than the file before them.
    let mut allowed = 2 * MAX_AT_ONCE;
    // Those that a listing has answered for come together, and none waits for the look-up of another.
    let groups = found.ready_chunks(count).map(|group| {
        let files = group.into_iter().flatten().filter_map(|(file, _)| {
            let len = expected_len(&file.record, file.size);
            allowed = allowed.checked_sub(len)?;
            (len > 0).then(|| (Arc::new(file), len))
        });
        fetch_starts(service, files.collect())
    });
    let fetched: Vec<u64> = groups.buffer_unordered(count).collect().await;
    fetched.into_iter().sum()
}

/// Fetches so many bytes of each of `files`, as far as memory and funds allow. Returns the number of those that have arrived.
async fn fetch_starts(service: &ReadService, files: Vec<(Arc<OpenFile>, u64)>) -> u64 {
    let data = &service.data;
    let whole = files.iter().filter(|(file, len)| *len == file.size);
    data.fetch_in_batches(whole.map(|(file, _)| file));
    let each = files.iter().map(|(file, len)| async move {
        let first_block = file.size.min(data.layout.block_size().bytes());
        let mode = FetchMode {
            isolated: !needs_whole_block(*len, first_block),
            holder: None,
            reason: FetchReason::Guess,
        };
        data.fetch_ahead(file, 0..*len, mode) >= *len
            && data.wait_for_fetches(file, 0..*len).await.is_ok()
    });
    join_all(each).await.into_iter().map(u64::from).sum()
}

/// Renews the lookups of those of the files at `paths` that are not opened in time. Answers from a listing all expire
/// together, however near their opens are. After that, a file is left to the next stream that nears it.
/// Only a reader that `is_confirmed` is worth several renewals of one lookup.
pub(super) async fn renew_lookups(service: &ReadService, paths: &[String], is_confirmed: bool) {
    let renew = async |path: &String| {
        match is_confirmed && paths.len() <= FEW_FILES {
            true => renew_before_expiry(service, path).await?,
            false => renew_after_expiry(service, path).await?,
        }
        wait_for_expiry(service, path).await?;
        Some(is_awaited(service, path, true))
    };
    join_all(paths.iter().map(renew)).await;
}

/// Keeps the answer about `path` valid for some lifetimes. Returns `None` once that is needless.
async fn renew_before_expiry(service: &ReadService, path: &str) -> Option<()> {
    for _ in 0..MAX_EARLY_RENEWALS {
        sleep(remaining_life(service, path)?.saturating_sub(RENEWAL_LEAD)).await;
        is_awaited(service, path, false).then_some(())?;
        Box::pin(service.metadata.renew(path)).await.ok()?;
        // A node repeats its answer until that has expired.
        if remaining_life(service, path)? <= RENEWAL_LEAD {
            renew_after_expiry(service, path).await?;
        }
    }
    Some(())
}

/// Looks up `path` once more when its answer has expired, so that many such lookups can earn a listing.
async fn renew_after_expiry(service: &ReadService, path: &str) -> Option<()> {
    wait_for_expiry(service, path).await?;
    let _slot = service.prefetch.renewal_slots.acquire().await;
    is_awaited(service, path, false).then_some(())?;
    Box::pin(service.metadata.find(path)).await.ok().map(drop)
}

/// Reports whether `path` was requested and not opened. If its request `has_expired`, it can be made again.
fn is_awaited(service: &ReadService, path: &str, has_expired: bool) -> bool {
    let (dir, name) = path.rsplit_once('/').unwrap_or_default();
    (service.prefetch.siblings.lock()).is_awaited(dir, name, has_expired)
}

/// Waits until the cached answer about `path` has expired. Returns `None` at once if that takes long.
async fn wait_for_expiry(service: &ReadService, path: &str) -> Option<()> {
    sleep(remaining_life(service, path)? + RENEWAL_DELAY).await;
    Some(())
}

/// Returns the time for which the cached answer about `path` stays valid; `None` if that is long.
fn remaining_life(service: &ReadService, path: &str) -> Option<Duration> {
    let answer = service.metadata.cached(path);
    Some(answer.map_or(Duration::ZERO, |it| it.valid)).filter(|it| *it <= MAX_RENEWAL_WAIT)
}
