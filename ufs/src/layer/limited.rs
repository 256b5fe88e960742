//! Limits on concurrent calls and on bytes and requests per second.
//!
//! | module | holds |
//! |---|---|
//! | [`slot_pool`] | slots for requests, with a queue and a share for each class of request |
//! | [`controller`] | the rule that adapts the number of slots to the store's throughput and refusals |
//! | [`limiter`] | both for one mount, within the limit of the process |
//! | [`token_bucket`], [`budget`] | limits on bytes and requests per second |

mod budget;
mod controller;
mod limiter;
mod slot_pool;
pub(super) mod token_bucket;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use millpond_proto::{ErrorKind, FileVersion};
use tokio::time::{Instant, timeout};

use super::{CallCost, CallInfo, UfsLayer};
use crate::error::{UfsError, UfsOp};
use crate::metrics::UfsMetrics;
use crate::options::longest_change;
use crate::ufs::{ByteStream, RangeChooser, Ufs};

use budget::{BudgetCharge, BudgetTurn, RateBudget};
use limiter::RequestPermit;
use slot_pool::RequestClass;

pub(crate) use budget::Rates;
pub(crate) use limiter::RequestLimiter;
pub(crate) use slot_pool::SlotPool;

/// Passes calls on as long as the [`RequestLimiter`] has slots, at the [`Rates`] of the mount.
/// Other calls wait, and fail as `Busy` after the mount's timeout. A read holds its slot until its
/// stream ends or is dropped, a listing only while a page is fetched.
#[derive(Debug, Clone)]
pub(crate) struct Limited {
    inner: Arc<dyn Ufs>,
    admission: Arc<CallAdmission>,
}

/// The limits that every call of a mount has to pass before it is sent.
#[derive(Debug)]
struct CallAdmission {
    limiter: Arc<RequestLimiter>,
    /// The budgets of the mount, if it has such limits.
    bytes: Option<Arc<RateBudget>>,
    requests: Option<Arc<RateBudget>>,
    /// Longest wait for a slot, and for a budget.
    patience: Duration,
    metrics: Arc<UfsMetrics>,
}

/// Bytes that a read takes from the budget at a time.
// A long read would otherwise block all others until it is paid.
const SLICE: u64 = 16 << 20;

impl Limited {
    /// Wraps `inner`. Calls wait for at most `patience`.
    pub(crate) fn new(
        inner: Arc<dyn Ufs>,
        limiter: Arc<RequestLimiter>,
        rates: Rates,
        patience: Duration,
        metrics: Arc<UfsMetrics>,
    ) -> Self {
        let budget = |rate| RateBudget::new(rate, Instant::now());
        let admission = CallAdmission {
            limiter,
            bytes: rates.bytes.map(|rate| budget(rate as f64)),
            requests: rates.requests.map(|rate| budget(rate.into())),
            patience,
            metrics,
        };
        Self {
            inner,
            admission: Arc::new(admission),
        }
    }

    /// Waits until a call may be sent.
    async fn admit(&self, op: UfsOp, path: &str) -> Result<RequestPermit, UfsError> {
        self.admission
            .admit(op, || self.inner.object_uri(path))
            .await
    }
}

impl UfsLayer for Limited {
    fn inner(&self) -> &Arc<dyn Ufs> {
        &self.inner
    }

    async fn wrap_call<T: Send>(
        &self,
        info: CallInfo<'_>,
        call: impl Future<Output = Result<T, UfsError>> + Send,
    ) -> Result<T, UfsError> {
        let mut permit = self.admit(info.op, info.path).await?;
        let sent = match info.cost {
            CallCost::Sends(bytes) => {
                let uri = || self.inner.object_uri(info.path);
                if let Some(turn) = self.admission.wait_for_bytes(info.op, uri).await? {
                    turn.charge(bytes).spend(bytes);
                }
                permit.mark_sent();
                bytes
            }
            CallCost::Light | CallCost::MovesData => 0,
        };
        let result = call.await;
        if result.is_ok() {
            permit.add_work(sent);
        }
        match info.cost {
            // The duration of a copy tells nothing of the store's load.
            CallCost::MovesData if result.is_ok() => {}
            _ => permit.finish(&result),
        }
        result
    }

    fn wrap_pages<T: Send + 'static>(
        &self,
        op: UfsOp,
        dir: &str,
        pages: BoxStream<'static, Result<T, UfsError>>,
    ) -> BoxStream<'static, Result<T, UfsError>> {
        let state = (
            pages,
            Arc::clone(&self.admission),
            self.inner.object_uri(dir),
        );
        futures::stream::try_unfold(state, move |(mut pages, admission, uri)| async move {
            let permit = admission.admit(op, || uri.clone()).await?;
            let page = pages.next().await.transpose();
            permit.finish(&page);
            Ok(page?.map(|page| (page, (pages, admission, uri))))
        })
        .boxed()
    }

    async fn wrap_read(
        &self,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<ByteStream, UfsError> {
        let all = range.clone();
        let chosen = self.wrap_chosen_read(path, version, Box::new(|| Some(all)));
        match chosen.await? {
            Some((_, stream)) => Ok(stream),
            None => Ok(futures::stream::empty().boxed()),
        }
    }

    async fn wrap_chosen_read(
        &self,
        path: &str,
        version: &FileVersion,
        choose: RangeChooser<'_>,
    ) -> Result<Option<(Range<u64>, ByteStream)>, UfsError> {
        let mut permit = self.admit(UfsOp::Read, path).await?;
        let turn = self
            .admission
            .wait_for_bytes(UfsOp::Read, || self.inner.object_uri(path))
            .await?;
        let Some(range) = choose() else {
            return Ok(None);
        };
        let len = range.end.saturating_sub(range.start);
        let charge = turn.map(|turn| turn.charge(len.min(SLICE)));
        permit.mark_sent();
        let began = Instant::now();
        let stream = loop {
            let error = match self.inner.read(path, version, range.clone()).await {
                Ok(stream) => break stream,
                Err(error) => error,
            };
            permit.failed(error.kind());
            // A read that has spent its retries in our own burst waits for a slot again.
            let has_time = began.elapsed() < self.admission.patience;
            if !(error.kind() == ErrorKind::Busy && permit.was_excess() && has_time) {
                return Err(error);
            }
            drop(permit);
            permit = self.admit(UfsOp::Read, path).await?;
        };
        let under_way = AdmittedRead {
            stream,
            permit,
            uncharged: len - len.min(SLICE),
            charge,
        };
        Ok(Some((range, under_way.stream())))
    }
}

impl CallAdmission {
    /// Waits for a slot and for the budget of requests.
    async fn admit(&self, op: UfsOp, uri: impl Fn() -> String) -> Result<RequestPermit, UfsError> {
        let _waits = WaitingCall::begin(&self.metrics);
        // Transfers of file content, in either direction, hold their slots for as long as the bytes
        // take.
        let class = match op {
            UfsOp::Read | UfsOp::Put | UfsOp::Upload | UfsOp::Copy => RequestClass::Read,
            UfsOp::Open
            | UfsOp::Stat
            | UfsOp::List
            | UfsOp::ReadLink
            | UfsOp::Rename
            | UfsOp::Remove
            | UfsOp::CreateDir
            | UfsOp::RemoveDir
            | UfsOp::Link
            | UfsOp::MakeSpecial
            | UfsOp::GetAttributes
            | UfsOp::SetAttributes
            | UfsOp::Sync => RequestClass::Metadata,
        };
        // A wide upload has many parts waiting here when a store begins to throttle.
        let patience = match op {
            UfsOp::Upload => longest_change(self.patience),
            _ => self.patience,
        };
        let Some(mut permit) = self.limiter.admit(class, patience).await else {
            let cause = "too many calls to this store are in flight";
            // Slots may also be held by calls that wait for a budget.
            let option = match (&self.bytes, &self.requests) {
                (None, None) => "concurrency",
                (Some(_), None) => "concurrency or ufs_bandwidth",
                (None, Some(_)) => "concurrency or ufs_requests",
                (Some(_), Some(_)) => "concurrency, ufs_bandwidth or ufs_requests",
            };
            return Err(self.busy(op, uri(), cause, option).with_tried(patience));
        };
        if let Some(requests) = &self.requests {
            let cause = "the mount's budget of requests is used up";
            let turn = timeout(self.patience, requests.wait_turn()).await;
            let turn = turn.map_err(|_| self.busy(op, uri(), cause, "ufs_requests"))?;
            turn.charge(1).spend(1);
        }
        permit.mark_sent();
        Ok(permit)
    }

    /// Waits for the budget of bytes. Returns `None` if there is no limit.
    async fn wait_for_bytes(
        &self,
        op: UfsOp,
        uri: impl Fn() -> String,
    ) -> Result<Option<BudgetTurn>, UfsError> {
        let Some(bytes) = &self.bytes else {
            return Ok(None);
        };
        let _waits = WaitingCall::begin(&self.metrics);
        let cause = "the mount's budget of bytes is used up";
        let turn = timeout(self.patience, bytes.wait_turn()).await;
        let turn = turn.map_err(|_| self.busy(op, uri(), cause, "ufs_bandwidth"))?;
        Ok(Some(turn))
    }

    /// Creates the error of a call that waited too long. `option` names the option to raise.
    fn busy(&self, op: UfsOp, uri: String, cause: &str, option: &str) -> UfsError {
        UfsError::new(ErrorKind::Busy, op, uri, cause)
            .unsent()
            .with_tried(self.patience)
            .with_hint(format!("try again later, or raise the option {option}"))
    }
}

/// A running read with its slot and its share of the budget.
struct AdmittedRead {
    stream: ByteStream,
    permit: RequestPermit,
    /// Bytes that were not taken from the budget yet.
    uncharged: u64,
    charge: Option<BudgetCharge>,
}

impl AdmittedRead {
    /// Returns the data of the read. The slot is free when the stream ends or is dropped.
    fn stream(self) -> ByteStream {
        futures::stream::unfold(self, |mut this| async move {
            let piece = this.stream.next().await;
            match &piece {
                Some(Ok(bytes)) => this.received(bytes.len() as u64).await,
                Some(Err(error)) => this.permit.failed(error.kind()),
                None => this.permit.served(),
            }
            piece.map(|piece| (piece, this))
        })
        .boxed()
    }

    /// Counts received bytes, and waits for the budget of the next slice when one is used up.
    async fn received(&mut self, bytes: u64) {
        self.permit.add_work(bytes);
        let Some(charge) = &mut self.charge else {
            return;
        };
        let uncovered = charge.spend(bytes);
        if uncovered > 0 {
            let budget: Arc<RateBudget> = charge.budget();
            let slice = self.uncharged.min(SLICE);
            self.uncharged -= slice;
            let mut next = budget.wait_turn().await.charge(slice.max(uncovered));
            next.spend(uncovered);
            self.charge = Some(next);
        }
    }
}

/// Counts one waiting call in the metrics, as long as it lives.
struct WaitingCall<'a>(&'a UfsMetrics, Instant);

impl<'a> WaitingCall<'a> {
    /// Counts a call that begins to wait.
    fn begin(metrics: &'a UfsMetrics) -> Self {
        metrics.calls.waiting.inc_by(1);
        Self(metrics, Instant::now())
    }
}

impl Drop for WaitingCall<'_> {
    fn drop(&mut self) {
        self.0.calls.waiting.inc_by(-1);
        self.0.store.count_wait(self.1.elapsed());
    }
}

#[cfg(test)]
pub(crate) mod tests;
