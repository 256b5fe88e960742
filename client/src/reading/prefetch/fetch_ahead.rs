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

/// Returns the bytes to fetch of a file of `size` bytes with this `record`: as many as were read of the last ones.
pub(super) fn expected_len(record: &DirectoryRecord, size: u64) -> u64 {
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
            Some((Arc::new(file), len))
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

/// Looks up once more those of the files at `paths` whose answers expire before they are opened. Answers from a
/// listing all expire together, however near their opens are. After that, a file is left to the next stream that nears it.
pub(super) async fn renew_lookups(service: &ReadService, paths: &[String]) {
    let prefetch = &service.prefetch;
    let renew = async |path: &String| {
        let (dir, name) = path.rsplit_once('/')?;
        wait_for_expiry(service, path).await?;
        let slot = prefetch.renewal_slots.acquire().await;
        prefetch
            .siblings
            .lock()
            .is_awaited(dir, name, false)
            .then_some(())?;
        Box::pin(service.metadata.find(path)).await.ok()?;
        drop(slot);
        wait_for_expiry(service, path).await?;
        Some(prefetch.siblings.lock().is_awaited(dir, name, true))
    };
    join_all(paths.iter().map(renew)).await;
}

/// Waits until the cached answer about `path` has expired. Returns `None` at once if that takes long.
async fn wait_for_expiry(service: &ReadService, path: &str) -> Option<()> {
    let valid = service
        .metadata
        .cached(path)
        .map_or(Duration::ZERO, |it| it.valid);
    (valid <= MAX_RENEWAL_WAIT).then_some(())?;
    sleep(valid + RENEWAL_DELAY).await;
    Some(())
}
