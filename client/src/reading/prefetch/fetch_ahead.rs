//! Fetches files, or a part of one, before a reader asks.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::time::sleep;

use crate::data::fetch::{FetchMode, OpenFile};
use crate::data::readahead::PAGE;
use crate::error::ClientError;
use crate::pieces::TRANSFER;
use crate::reading::ReadService;

/// Most bytes of a file that are fetched because the files before it were opened.
// A reader of more has the read-ahead of its own stream by then.
pub(super) const MOST_OF_A_SIBLING: u64 = 4 << 20;

/// Pause before memory is asked for again.
const PAUSE: Duration = Duration::from_millis(5);

/// Number of attempts to reserve memory, before the rest is left to the reader.
const LOOKS: u32 = 2000;

/// Looks up the files at `paths`, which follow others that were opened, and fetches the first `len` bytes of each.
/// Returns the number of those that were fetched.
pub(super) async fn fetch_siblings(
    service: &Arc<ReadService>,
    paths: Vec<String>,
    len: u64,
) -> u64 {
    let look_up = |path: String| async move { service.open_file(&path).await.ok() };
    let count = paths.len().max(1);
    let found: FuturesUnordered<_> = paths.into_iter().map(look_up).collect();
    // Those that a listing has answered for come together, and none waits for the look-up of another.
    let groups = found.ready_chunks(count).map(|group| async move {
        let files = group.into_iter().flatten().map(|(file, _)| Arc::new(file));
        let files: Vec<_> = files.collect();
        service.data.fetch_in_batches(&files);
        let each = files.iter().map(|file| {
            // For less than a piece, no node is to fill a block.
            let isolated = len < file.size.min(TRANSFER);
            let mode = FetchMode {
                isolated,
                holder: None,
            };
            fetch(
                service,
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

/// Fetches `range` of `file` into memory, as fast as memory can be reserved. Returns when the range is there.
///
/// # Errors
/// The error of the first piece that no source had.
pub(super) async fn fetch(
    service: &Arc<ReadService>,
    file: &Arc<OpenFile>,
    range: Range<u64>,
    mode: FetchMode,
) -> Result<(), ClientError> {
    let mut from = range.start;
    let mut looks = 0;
    while from < range.end {
        let reached = service.data.fetch_ahead(file, from..range.end, mode);
        service.data.wait_for_fetches(file, from..reached).await?;
        if reached < range.end {
            looks += 1;
            if looks > LOOKS {
                return Ok(());
            }
            sleep(PAUSE).await;
        }
        from = reached;
    }
    Ok(())
}
