//! Renews the expired attributes of a small file by reading it. Its reader then waits for the store
//! once, and no HEAD is sent.
//!
//! The bytes are cached under their version, so nobody gets them before a look-up has named that.
//! If the read brings no description, it runs beside the usual look-up.

use std::sync::Arc;

use super::ReadService;
use crate::data::memory::FetchReason;
use crate::metadata::cache::CachedAnswer;

/// Largest file that is read in place of its look-up.
// With more bytes, one further round trip hardly counts.
const MAX_FILE_LEN: u64 = 4 << 20;

/// The one who asks for a file.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Asker {
    /// It may want only the attributes, so a read is a guess.
    Program,
    /// It needs the headers, and may be certain to read all bytes.
    Gateway { reads_all: bool },
}

impl ReadService {
    /// Reports whether a file of `size` bytes is short enough to be read in place of its look-up.
    pub(super) fn may_read_as_look_up(&self, size: u64) -> bool {
        (1..=MAX_FILE_LEN.min(self.data.layout.block_size().bytes())).contains(&size)
    }

    /// Looks up the normalized `path`, which has no valid answer in the cache, by a read. Returns
    /// `None` if the usual look-up is needed.
    pub(crate) async fn look_up_by_read(
        self: &Arc<Self>,
        path: &str,
        asker: Asker,
    ) -> Option<CachedAnswer> {
        if !self.data.expects_store_reads() {
            return None;
        }
        let expired = self.metadata.expired_file(path)?;
        let size = expired.size;
        if !self.may_read_as_look_up(size) {
            return None;
        }
        let may_guess = || {
            self.cluster.config.readahead > 0
                && self.records.of_file(path, size).pool.has_earned(size)
        };
        let reason = match asker {
            Asker::Gateway { reads_all: true } => FetchReason::Read,
            _ if may_guess() => FetchReason::Guess,
            _ => return None,
        };
        let file = Arc::new(self.file_in_version(path, &expired).await.ok()?);
        if !self.data.lacks(&file, 0) {
            return None;
        }
        let describe = self.data.fetch_and_describe(&file, reason);
        let keeps_headers = matches!(asker, Asker::Gateway { .. });
        Box::pin((self.metadata).renew_file(path, expired, keeps_headers, describe)).await
    }
}
