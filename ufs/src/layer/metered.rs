//! Metrics for every call.

use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use futures::StreamExt;
use futures::stream::BoxStream;
use millpond_proto::FileVersion;

use super::{CallCost, CallInfo, UfsLayer};
use crate::error::{UfsError, UfsOp};
use crate::metrics::{UfsMetrics, UfsOutcome};
use crate::ufs::{ByteStream, RangeChooser, Ufs};

/// Counts calls by result, measures their duration, and counts the bytes that reads return and
/// writes send.
#[derive(Debug, Clone)]
pub(crate) struct Metered {
    inner: Arc<dyn Ufs>,
    metrics: Arc<UfsMetrics>,
    /// True if the driver describes the root without a request, which then tells nothing of the store.
    has_implied_root: bool,
}

impl Metered {
    pub(crate) fn new(
        inner: Arc<dyn Ufs>,
        metrics: Arc<UfsMetrics>,
        has_implied_root: bool,
    ) -> Self {
        Self {
            inner,
            metrics,
            has_implied_root,
        }
    }

    /// Begins to measure a call.
    fn start(&self, op: UfsOp, started: Instant) -> MeteredCall {
        MeteredCall {
            metrics: Arc::clone(&self.metrics),
            op,
            started,
            open: true,
        }
    }
}

impl UfsLayer for Metered {
    fn inner(&self) -> &Arc<dyn Ufs> {
        &self.inner
    }

    async fn wrap_call<T: Send>(
        &self,
        info: CallInfo<'_>,
        call: impl Future<Output = Result<T, UfsError>> + Send,
    ) -> Result<T, UfsError> {
        let mut counted = self.start(info.op, Instant::now());
        if self.has_implied_root && info.op == UfsOp::Stat && info.path.is_empty() {
            counted.forget();
        }
        let result = counted.end(call.await);
        if let (CallCost::Sends(bytes), Ok(_)) = (info.cost, &result) {
            self.metrics.add_written_bytes(bytes);
        }
        result
    }

    fn wrap_pages<T: Send + 'static>(
        &self,
        op: UfsOp,
        _: &str,
        pages: BoxStream<'static, Result<T, UfsError>>,
    ) -> BoxStream<'static, Result<T, UfsError>> {
        let state = (pages, self.clone());
        futures::stream::unfold(state, move |(mut pages, layer)| async move {
            let mut call = layer.start(op, Instant::now());
            let Some(page) = pages.next().await else {
                call.forget();
                return None;
            };
            Some((call.end(page), (pages, layer)))
        })
        .boxed()
    }

    async fn wrap_read(
        &self,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<ByteStream, UfsError> {
        let call = self.start(UfsOp::Read, Instant::now());
        let left = range.end.saturating_sub(range.start);
        match self.inner.read(path, version, range).await {
            Ok(stream) => Ok(count_stream(stream, call, left)),
            Err(error) => call.end(Err(error)),
        }
    }

    async fn wrap_chosen_read(
        &self,
        path: &str,
        version: &FileVersion,
        choose: RangeChooser<'_>,
    ) -> Result<Option<(Range<u64>, ByteStream)>, UfsError> {
        let started = Instant::now();
        // There is no call until `choose` has returned a range.
        let mut call = None;
        let deciding = || {
            let range = choose()?;
            call = Some(self.start(UfsOp::Read, started));
            Some(range)
        };
        let chosen = self.inner.read_chosen(path, version, Box::new(deciding));
        let chosen = chosen.await;
        match (chosen, call) {
            (Ok(Some((range, stream))), Some(call)) => {
                let left = range.end.saturating_sub(range.start);
                Ok(Some((range, count_stream(stream, call, left))))
            }
            (Err(error), None) => self.start(UfsOp::Read, started).end(Err(error)),
            (chosen, Some(call)) => call.end(chosen),
            (chosen, None) => chosen,
        }
    }
}

/// Counts the bytes of `stream`. The call ends when `left` bytes have come, or with the stream.
fn count_stream(stream: ByteStream, call: MeteredCall, left: u64) -> ByteStream {
    let state = (stream, call, left);
    futures::stream::unfold(state, |(mut stream, mut call, left)| async move {
        let piece = stream.next().await;
        let mut left = left;
        match &piece {
            Some(Ok(bytes)) => {
                let len = bytes.len() as u64;
                call.metrics.add_read_bytes(len);
                left = left.saturating_sub(len);
                // A reader that has all its bytes may drop the stream without asking for its end.
                // That is no cancelled read.
                if left == 0 {
                    call.finish(Ok(()));
                }
            }
            Some(Err(error)) => call.finish(Err(error)),
            None => call.finish(Ok(())),
        }
        piece.map(|piece| (piece, (stream, call, left)))
    })
    .boxed()
}

/// A running call. Dropping it without a result counts it as cancelled.
#[derive(Debug)]
struct MeteredCall {
    metrics: Arc<UfsMetrics>,
    op: UfsOp,
    started: Instant,
    open: bool,
}

impl MeteredCall {
    /// Counts the call with `result`, and returns that.
    fn end<T>(mut self, result: Result<T, UfsError>) -> Result<T, UfsError> {
        self.finish(result.as_ref().map(drop));
        result
    }

    /// Counts the call with `result`, unless it was counted before.
    fn finish(&mut self, result: Result<(), &UfsError>) {
        if self.open {
            self.metrics.store.count_result(result);
        }
        self.record(match result {
            Ok(()) => UfsOutcome::Ok,
            Err(error) => UfsOutcome::Failed(error.kind()),
        });
    }

    /// Ends the measurement without counting a call.
    fn forget(&mut self) {
        self.open = false;
    }

    /// Counts the call, unless it was counted before.
    fn record(&mut self, outcome: UfsOutcome) {
        if std::mem::replace(&mut self.open, false) {
            let seconds = self.started.elapsed().as_secs_f64();
            self.metrics.observe(self.op, outcome, seconds);
        }
    }
}

impl Drop for MeteredCall {
    fn drop(&mut self) {
        self.record(UfsOutcome::Cancelled);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layer::limited::tests::Stuck;
    use crate::memory::MemoryStore;
    use crate::{UfsContext, open};
    use prometheus_client::registry::Registry;
    use std::collections::BTreeMap;

    fn metered(inner: Arc<dyn Ufs>) -> (Metered, Arc<UfsMetrics>) {
        let metrics = Arc::new(UfsMetrics::new(&mut Registry::default()));
        (Metered::new(inner, Arc::clone(&metrics), false), metrics)
    }

    #[tokio::test]
    async fn a_read_succeeds_with_its_last_byte() {
        let store = MemoryStore::named("a_read_is_done");
        let version = store.put("f", "bytes");
        let (uri, options) = ("memory:///a_read_is_done", BTreeMap::new());
        let tree = open(uri, &options, UfsContext::detached()).await;
        let (ufs, metrics) = metered(tree.expect("it opens"));
        let mut stream = ufs.read("f", &version, 0..5).await.expect("it exists");
        stream.next().await.expect("one piece").expect("right");
        drop(stream);
        assert_eq!(metrics.succeeded(UfsOp::Read), 1);
        assert_eq!(metrics.read_bytes(), 5);
    }

    #[tokio::test]
    async fn a_dropped_call_is_not_a_success() {
        let (ufs, metrics) = metered(Arc::new(Stuck));
        let call = ufs.stat("a");
        assert!(futures::poll!(call).is_pending());
        assert_eq!(metrics.succeeded(UfsOp::Stat), 0);
    }

    #[tokio::test]
    async fn the_root_counts_only_where_the_store_is_asked_for_it() {
        let dir = tempfile::tempdir().unwrap();
        let local = format!("file://{}", dir.path().display());
        for (uri, expected) in [("memory:///implied_root", 0), (local.as_str(), 1)] {
            let context = UfsContext::detached();
            let metrics = Arc::clone(&context.metrics);
            let ufs = open(uri, &BTreeMap::new(), context).await.unwrap();
            let before = metrics.succeeded(UfsOp::Stat);
            ufs.stat("").await.unwrap();
            assert_eq!(metrics.succeeded(UfsOp::Stat) - before, expected, "{uri}");
        }
    }
}
