//! Tells a change that the store refuses for good from a store or node that can change nothing.

use std::time::Duration;

use bytes::Bytes;
use millpond_proto::{ErrorKind, Refusal};
use millpond_ufs::{Attributes, Ufs};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::failure::Failure;

/// Time for which refusals must last. The other nodes try meanwhile.
const REFUSAL_TIME: Duration = Duration::from_secs(5);

/// Time for which a refusal, and a successful test of writing, say something about the store.
const MEMORY: Duration = Duration::from_secs(15);

/// One node's recent refusals from one store.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    /// The times of the first and the last.
    series: Mutex<Option<(Instant, Instant)>>,
    has_written: Mutex<Option<Instant>>,
}

impl Refusals {
    /// Reports whether `error` is a refusal that has lasted, although `store` takes new files.
    pub(super) async fn is_final(&self, store: &dyn Ufs, error: &Failure) -> bool {
        let is_refusal = matches!(
            error.kind(),
            ErrorKind::Denied | ErrorKind::Invalid | ErrorKind::Unsupported
        ) || error.refusal() == Some(Refusal::InUse);
        if !is_refusal || !matches!(error, Failure::Store(_)) {
            return false;
        }
        let now = Instant::now();
        let series = self.series.lock().filter(|(_, last)| now - *last < MEMORY);
        let first = series.map_or(now, |(first, _)| first);
        *self.series.lock() = Some((first, now));
        if now - first < REFUSAL_TIME {
            return false;
        }
        if self.has_written.lock().is_some_and(|at| now - at < MEMORY) {
            return true;
        }
        let is_writable = takes_files(store).await;
        match is_writable {
            true => *self.has_written.lock() = Some(now),
            // When the store works again, its first refusal is not final.
            false => *self.series.lock() = None,
        }
        is_writable
    }
}

/// Reports whether `store` accepts the beginning of an upload, which nobody sees.
async fn takes_files(store: &dyn Ufs) -> bool {
    let name = format!(".millpond-trial-{:016x}", rand::random::<u64>());
    let Ok(upload) = store.upload(&name, &Attributes::default()).await else {
        return false;
    };
    let sent = upload.part(0, 0, Bytes::from_static(b"x")).await;
    if let Err(error) = upload.abort().await {
        tracing::debug!(%error, "an upload is left to `millpond gc`");
    }
    sent.is_ok()
}
