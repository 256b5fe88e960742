//! Fetches the next files of a directory before a reader asks.

use std::sync::Arc;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;

use crate::data::fetch::FetchMode;
use crate::data::memory::FetchReason;
use crate::data::readahead::{PAGE, needs_whole_block};
use crate::reading::ReadService;

/// Most bytes of a file that are fetched because the files before it were opened.
// A reader of more has the read-ahead of its own stream by then.
pub(super) const MOST_OF_A_SIBLING: u64 = 4 << 20;

/// Looks up the files at `paths`, which follow others that were opened, and fetches the first `len` bytes of each.
/// Calls `on_found` with the number of look-ups that have ended. Returns the number of files that were fetched.
pub(super) async fn fetch_siblings(
    service: &Arc<ReadService>,
    paths: Vec<String>,
    len: u64,
    on_found: impl Fn(usize) + Sync,
) -> u64 {
    let look_up = |path: String| async move { service.open_file(&path).await.ok() };
    let count = paths.len().max(1);
    let found: FuturesUnordered<_> = paths.into_iter().map(look_up).collect();
    // Those that a listing has answered for come together, and none waits for the look-up of another.
    let on_found = &on_found;
    let groups = found.ready_chunks(count).map(|group| async move {
        on_found(group.len());
        let files = group.into_iter().flatten().map(|(file, _)| Arc::new(file));
        let mut files: Vec<_> = files.collect();
        // They may be larger than the file before them.
        let mut credit = files.first().map_or(0, |it| it.record.credit());
        files.retain(|file| {
            let left = credit.checked_sub(file.size.min(len));
            credit = left.unwrap_or(credit);
            left.is_some()
        });
        service.data.fetch_in_batches(&files);
        let each = files.iter().map(|file| {
            let first_block = file.size.min(service.data.layout.block_size().bytes());
            let isolated = !needs_whole_block(len, first_block);
            let mode = FetchMode {
                isolated,
                holder: None,
                reason: FetchReason::Guess,
            };
            service.data.fetch_ahead_in_turn(
                file,
                0..file.size.min(len.next_multiple_of(PAGE)),
                mode,
            )
        });
        join_all(each).await.into_iter().flatten().count() as u64
    });
    let fetched: Vec<u64> = groups.buffer_unordered(count).collect().await;
    fetched.into_iter().sum()
}
