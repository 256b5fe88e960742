//! Has the names and headers of a model's next shards ready while a program opens them in order.
//!
//! Loaders open each shard several times, and their reads take long enough for its attributes to
//! expire. Each open would then wait for the store twice: for the directory, and for the file. The
//! look-ups are the usual ones, so nodes answer all hosts with one request.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use millpond_proto::MetadataMode;
use millpond_proto::change::parent;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::ReadService;
use crate::LookupAnswer;
use crate::data::fetch::FetchMode;
use crate::data::memory::FetchReason;
use crate::data::readahead::model_names::ShardNames;
use crate::metadata::MetadataService;

/// Number of shards behind the opened one, and the time within which their opens are expected.
const NEXT_SHARDS: u64 = 3;
const EXPECTED_WITHIN: Duration = Duration::from_secs(4);

/// Longest read at the start of a shard that counts as that of its header.
const MAX_HEADER_LEN: u64 = 256 << 10;

/// Shortest lifetime of attributes that is worth a look-up ahead.
const MIN_TTL: Duration = Duration::from_millis(500);

/// Pause after an answer has expired, by which a node's copy of it has expired too.
pub(super) const RENEWAL_DELAY: Duration = Duration::from_millis(25);

/// The paths that have a task, with the times until which it renews them.
#[derive(Debug, Default)]
pub(super) struct NextOpens(Mutex<HashMap<String, Instant>>);

impl NextOpens {
    /// Expects further opens of `shard`, and of those behind it.
    pub(super) fn expect(self: &Arc<Self>, service: &ReadService, names: &ShardNames, shard: u64) {
        let metadata = &service.metadata;
        let opened = names.path(shard);
        let trust = metadata.present_trust(&opened);
        if trust.mode != MetadataMode::Ttl || trust.ttl < MIN_TTL {
            return;
        }
        let until = Instant::now() + EXPECTED_WITHIN;
        let shards = (shard..=names.last.min(shard + NEXT_SHARDS)).map(|it| names.path(it));
        for path in shards.chain(parent(&opened).map(str::to_owned)) {
            if self.0.lock().insert(path.clone(), until).is_none() {
                let renewing = Arc::clone(self).renew(Arc::clone(metadata), path);
                service.cluster.tasks.start(renewing);
            }
        }
    }

    /// Looks `path` up whenever its answer has expired, for as long as it is expected and exists.
    async fn renew(self: Arc<Self>, metadata: Arc<MetadataService>, path: String) {
        loop {
            let found = metadata.find(&path).await.ok().map(LookupAnswer::from);
            let valid = found.map_or(EXPECTED_WITHIN, |it| match it.attr {
                None => EXPECTED_WITHIN,
                Some(_) if it.valid.is_zero() => MIN_TTL,
                Some(_) => it.valid.min(EXPECTED_WITHIN),
            });
            sleep(valid + RENEWAL_DELAY).await;
            let mut expected = self.0.lock();
            if expected[&path] <= Instant::now() {
                expected.remove(&path);
                return;
            }
        }
    }
}

/// Fetches the first `len` bytes of the shards behind `shard`, of which a program reads as many.
pub(super) fn fetch_headers(service: &Arc<ReadService>, names: &ShardNames, shard: u64, len: u64) {
    // From the second file on, the opens are a stream.
    if shard > 1 || len > MAX_HEADER_LEN {
        return;
    }
    let mode = FetchMode {
        isolated: true,
        holder: None,
        reason: FetchReason::Guess,
    };
    for next in shard + 1..=names.last.min(shard + NEXT_SHARDS) {
        let path = names.path(next);
        let reading = Arc::clone(service);
        service.cluster.tasks.start(async move {
            if let Ok((file, _)) = reading.open_file(&path).await {
                let header = 0..len.min(file.size);
                reading.data.fetch_ahead(&Arc::new(file), header, mode);
            }
        });
    }
}
