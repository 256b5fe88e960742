//! The first bytes of a range that a node is still reading from the store.
//!
//! A range can be verified only when all of it has arrived, which from a store takes as long again as its latency. A second,
//! short request to the node joins the same fill, so it costs the store nothing.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millpond_proto::checksum::PAGE_SIZE;
use tokio::time::{Instant, sleep};

use super::{FetchMode, OpenFile, race};
use crate::data::DataService;
use crate::pieces::PieceRange;

/// Time within which a node sends a range that it has cached. Only a later one is worth a second request.
const CACHED_WITHIN: Duration = Duration::from_millis(8);

/// Shortest range whose beginning is requested, in bytes.
const SHORTEST: u32 = 4 * PAGE_SIZE;

impl DataService {
    /// Returns the first bytes of `part`, which is being fetched in `mode`; `None` unless a node fills its block for that.
    /// They are not cached, and count as read when the range is.
    pub(crate) async fn beginning(
        self: &Arc<Self>,
        file: &Arc<OpenFile>,
        mut part: PieceRange,
        mode: FetchMode,
    ) -> Option<Bytes> {
        if mode.isolated || part.len() < SHORTEST || self.reads_directly() {
            return None;
        }
        sleep(CACHED_WITHIN).await;
        part.range.end = (part.range.start + 1).next_multiple_of(PAGE_SIZE);
        let _memory = self.budget.hedge.try_now(part.len())?;
        let deadline = Instant::now() + self.cluster.inner_deadline();
        let (data, _) = race::run(self, file, &part, None, mode, deadline)
            .await
            .ok()?;
        Some(data)
    }
}
