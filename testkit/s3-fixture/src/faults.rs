//! Faults that tests switch on: delays, failures, broken connections and wrong answers.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::respond::SharedLink;
use tokio::sync::watch;

/// Value in place of an HTTP status: the connection breaks without an answer.
pub const CUT: u16 = 998;

/// Value in place of an HTTP status: no answer ever comes, and the connection stays open.
pub const SILENCE: u16 = 999;

/// Kinds of requests. A fault can be limited to one of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum S3Op {
    /// GetObject.
    Get,
    /// HeadObject, HeadBucket and GetObjectTagging.
    Head,
    /// Listings.
    List,
    /// All requests that change something.
    Write,
}

/// The moment at which a request fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailurePoint {
    /// The request fails before it has any effect.
    Before,
    /// The request takes effect and then fails, so the client cannot know the result. A request
    /// that only reads fails before.
    After,
}

/// The faults of a fixture. All of them are off at first. A change applies to requests that arrive
/// later, and the bandwidth to bodies that start later.
#[derive(Debug, Default)]
pub struct Faults {
    state: Mutex<FaultState>,
}

/// The faults that are switched on.
#[derive(Debug, Default)]
struct FaultState {
    latency: Duration,
    bandwidth: Option<u64>,
    link: Option<Arc<SharedLink>>,
    failures: Vec<QueuedFailure>,
    cut: Option<BodyCut>,
    wrong_etags: u64,
    damaged_uploads: u64,
    ignore_preconditions: bool,
    empty_pages: bool,
    backslash_is_slash: bool,
    refuse_connections: bool,
    holds: Vec<(Option<S3Op>, Arc<HoldState>)>,
    plan: Option<PlannedFailures>,
    code: Option<&'static str>,
    session_token: Option<String>,
    write_interval: Duration,
    /// The time of the last write of each path, while there is an interval.
    last_writes: HashMap<String, Instant>,
}

/// Failures of certain requests, selected by their number of arrival.
#[derive(Debug)]
struct PlannedFailures {
    /// Number of requests that arrived since the plan was made.
    arrived: u64,
    /// Number of the first request that fails, from 0, and the number of failures.
    first: u64,
    count: u64,
    when: FailurePoint,
    status: u16,
}

/// Failures of the next requests of one kind, or of any kind without `op`.
// `left` is `u64::MAX` if they go on until faults are cleared.
#[derive(Debug)]
struct QueuedFailure {
    op: Option<S3Op>,
    left: u64,
    status: u16,
}

/// Breaks the next `left` bodies off, each after `after` bytes.
#[derive(Debug)]
struct BodyCut {
    left: u64,
    after: u64,
}

impl Faults {
    /// Delays each request by `latency` before anything else happens.
    pub fn set_latency(&self, latency: Duration) {
        self.state.lock().latency = latency;
    }

    /// Limits each body to `bytes_per_second`. `None` removes the limit.
    pub fn set_bandwidth(&self, bytes_per_second: Option<u64>) {
        self.state.lock().bandwidth = bytes_per_second;
    }

    /// Limits all downloads and uploads together to `bytes_per_second`. `None` removes the limit.
    pub fn set_total_bandwidth(&self, bytes_per_second: Option<u64>) {
        self.state.lock().link = bytes_per_second.map(SharedLink::new).map(Arc::new);
    }

    /// Returns the link that all bodies share, if their total bandwidth is limited.
    pub(crate) fn link(&self) -> Option<Arc<SharedLink>> {
        self.state.lock().link.clone()
    }

    /// Answers the next `n` requests of any kind with an HTTP status.
    pub fn fail_next(&self, n: u64, status: u16) {
        self.add_failure(None, n, status);
    }

    /// Answers the next `n` requests of the kind `op` with an HTTP status. Others are served.
    pub fn fail_next_of(&self, op: S3Op, n: u64, status: u16) {
        self.add_failure(Some(op), n, status);
    }

    /// Answers every request with an HTTP status until [`clear`](Self::clear).
    pub fn fail_all(&self, status: u16) {
        self.add_failure(None, u64::MAX, status);
    }

    /// Makes `count` requests fail with an HTTP status, [`CUT`] or [`SILENCE`]. The first of them
    /// is number `first`, counted from 0 since this call.
    pub fn fail_at(&self, first: u64, count: u64, when: FailurePoint, status: u16) {
        self.state.lock().plan = Some(PlannedFailures {
            arrived: 0,
            first,
            count,
            when,
            status,
        });
    }

    /// Sets the error code of failures. Without it they have one that fits their status.
    // The answer to HeadObject has no body, and so no code.
    pub fn set_code(&self, code: &'static str) {
        self.state.lock().code = Some(code);
    }

    /// Refuses requests without this session token as S3 refuses expired ones, until
    /// [`clear`](Self::clear).
    pub fn expect_session_token(&self, token: &str) {
        self.state.lock().session_token = Some(token.to_owned());
    }

    /// Reports whether a request with this session token is refused.
    pub(crate) fn is_expired(&self, token: Option<&[u8]>) -> bool {
        let state = self.state.lock();
        let expected = state.session_token.as_ref().map(String::as_bytes);
        expected.is_some() && token != expected
    }

    /// Returns the number of requests that arrived since [`fail_at`](Self::fail_at).
    pub fn request_count(&self) -> u64 {
        self.state
            .lock()
            .plan
            .as_ref()
            .map_or(0, |plan| plan.arrived)
    }

    /// Breaks the connection in the next `n` GetObject bodies, each after `bytes` bytes. Bodies
    /// that are not longer arrive whole and do not count.
    pub fn cut_next(&self, n: u64, bytes: u64) {
        self.state.lock().cut = Some(BodyCut {
            left: n,
            after: bytes,
        });
    }

    /// Sends the next `n` GetObject answers with an ETag that the object never had.
    pub fn wrong_etag_next(&self, n: u64) {
        self.state.lock().wrong_etags = n;
    }

    /// Changes a byte in the next `n` uploaded bodies, as if it happened on their way. The server has
    /// verified a signature of the body before.
    pub fn damage_next(&self, n: u64) {
        self.state.lock().damaged_uploads = n;
    }

    /// Chooses whether reads and PUTs ignore `If-Match` and `If-None-Match`, as some stores do.
    pub fn set_ignore_preconditions(&self, ignore: bool) {
        self.state.lock().ignore_preconditions = ignore;
    }

    /// Chooses whether each listing begins with an empty page.
    // S3 allows this: only the end of the last page means that there is no more.
    pub fn set_empty_pages(&self, empty: bool) {
        self.state.lock().empty_pages = empty;
    }

    /// Chooses whether a backslash in the key of a request is treated as a slash, as SeaweedFS
    /// does.
    // The key is changed before its signature is checked, so signed requests of such keys fail.
    pub fn set_backslash_is_slash(&self, is_slash: bool) {
        self.state.lock().backslash_is_slash = is_slash;
    }

    /// Answers with 429 to a write of an object that was written less than `interval` ago, as Google
    /// and Cloudflare R2 do within a second. Parts of uploads are not limited.
    pub fn set_write_interval(&self, interval: Duration) {
        self.state.lock().write_interval = interval;
    }

    /// Counts a write of the object at `path`. Returns `false` if it comes too early.
    pub(crate) fn admits_write(&self, path: &str) -> bool {
        let mut state = self.state.lock();
        if state.write_interval.is_zero() {
            return true;
        }
        let last = state.last_writes.get(path);
        let is_due = last.is_none_or(|last| last.elapsed() >= state.write_interval);
        if is_due {
            state.last_writes.insert(path.to_owned(), Instant::now());
        }
        is_due
    }

    /// Chooses whether new connections are closed at once. Existing ones are broken too.
    pub fn set_refuse_connections(&self, refuse: bool) {
        self.state.lock().refuse_connections = refuse;
    }

    /// Makes every request of the kind `op` wait, or of any kind with `None`, until the result is
    /// released or dropped.
    #[must_use = "the requests go on when it is dropped"]
    pub fn hold(&self, op: Option<S3Op>) -> RequestHold {
        let state = Arc::new(HoldState {
            open: watch::Sender::new(false),
            waiting: AtomicUsize::new(0),
        });
        let mut faults = self.state.lock();
        // A released hold cannot reach this list, so it is removed here.
        faults.holds.retain(|(_, hold)| !*hold.open.borrow());
        faults.holds.push((op, Arc::clone(&state)));
        RequestHold { state }
    }

    /// Switches all faults off and lets waiting requests go on.
    pub fn clear(&self) {
        let old = std::mem::take(&mut *self.state.lock());
        for (_, hold) in old.holds {
            hold.open.send_replace(true);
        }
    }

    /// Adds failures of the next `n` requests that match `op`.
    fn add_failure(&self, op: Option<S3Op>, n: u64, status: u16) {
        self.state.lock().failures.push(QueuedFailure {
            op,
            left: n,
            status,
        });
    }

    /// Delays and holds a request, and then decides whether it fails. `Err` holds the status of a
    /// failure at once, and `Ok(Some(_))` that of a failure after the request took effect.
    // The lock is free while the request waits, so that tests can change faults meanwhile.
    pub(crate) async fn apply_before(&self, op: S3Op) -> Result<Option<u16>, u16> {
        let latency = self.state.lock().latency;
        if !latency.is_zero() {
            tokio::time::sleep(latency).await;
        }
        let holds: Vec<_> = {
            let state = self.state.lock();
            let matching = state
                .holds
                .iter()
                .filter(|(of, _)| of.is_none_or(|of| of == op));
            matching.map(|(_, hold)| Arc::clone(hold)).collect()
        };
        for hold in holds {
            hold.wait_until_open().await;
        }
        match self.take_failure(op) {
            Some(status) => Err(status),
            None => self.take_planned(op),
        }
    }

    /// Counts a request and returns its failure according to the plan, in the form of
    /// [`apply_before`](Self::apply_before).
    fn take_planned(&self, op: S3Op) -> Result<Option<u16>, u16> {
        let mut state = self.state.lock();
        let Some(plan) = &mut state.plan else {
            return Ok(None);
        };
        let number = plan.arrived;
        plan.arrived += 1;
        let is_due = number >= plan.first && number - plan.first < plan.count;
        match plan.when {
            _ if !is_due => Ok(None),
            // A read leaves nothing behind, so there is no difference to a failure before it.
            FailurePoint::After if op == S3Op::Write => Ok(Some(plan.status)),
            FailurePoint::Before | FailurePoint::After => Err(plan.status),
        }
    }

    /// Uses up one queued failure that matches `op`, and returns its status.
    fn take_failure(&self, op: S3Op) -> Option<u16> {
        let mut state = self.state.lock();
        let failure = state
            .failures
            .iter_mut()
            .find(|failure| failure.left > 0 && failure.op.is_none_or(|of| of == op))?;
        failure.left -= u64::from(failure.left != u64::MAX);
        let status = failure.status;
        state.failures.retain(|failure| failure.left > 0);
        Some(status)
    }

    /// Uses up one cut and returns the length after which a body of `len` bytes breaks, or `None`
    /// if it stays whole.
    pub(crate) fn take_cut(&self, len: u64) -> Option<u64> {
        let mut state = self.state.lock();
        let cut = state.cut.as_mut()?;
        if cut.left == 0 || cut.after >= len {
            return None;
        }
        cut.left -= u64::from(cut.left != u64::MAX);
        Some(cut.after)
    }

    /// Uses up one wrong ETag, and returns `false` if none is left.
    pub(crate) fn take_wrong_etag(&self) -> bool {
        let mut state = self.state.lock();
        let wrong = state.wrong_etags > 0;
        state.wrong_etags -= u64::from(wrong);
        wrong
    }

    /// Uses up one damaged upload, and returns `false` if none is left.
    pub(crate) fn take_damage(&self) -> bool {
        let mut state = self.state.lock();
        let is_damaged = state.damaged_uploads > 0;
        state.damaged_uploads -= u64::from(is_damaged);
        is_damaged
    }

    /// Returns the error code that a test set for failures.
    pub(crate) fn error_code(&self) -> Option<&'static str> {
        self.state.lock().code
    }

    /// Returns the limit of each body in bytes per second.
    pub(crate) fn bandwidth(&self) -> Option<u64> {
        self.state.lock().bandwidth
    }

    /// Reports whether reads, PUTs and copies ignore their conditions.
    pub(crate) fn ignores_preconditions(&self) -> bool {
        self.state.lock().ignore_preconditions
    }

    /// Reports whether listings begin with an empty page.
    pub(crate) fn sends_empty_pages(&self) -> bool {
        self.state.lock().empty_pages
    }

    /// Reports whether a backslash in keys is treated as a slash.
    pub(crate) fn takes_backslash_for_slash(&self) -> bool {
        self.state.lock().backslash_is_slash
    }

    /// Reports whether connections are closed.
    pub(crate) fn refuses_connections(&self) -> bool {
        self.state.lock().refuse_connections
    }
}

/// Makes requests wait until it is released or dropped.
#[derive(Debug)]
pub struct RequestHold {
    state: Arc<HoldState>,
}

impl RequestHold {
    /// Returns the number of requests that wait.
    pub fn waiting(&self) -> usize {
        self.state.waiting.load(Ordering::SeqCst)
    }

    /// Lets all requests go on.
    pub fn release(self) {}
}

impl Drop for RequestHold {
    fn drop(&mut self) {
        self.state.open.send_replace(true);
    }
}

/// State that a hold shares with the requests that wait for it.
#[derive(Debug)]
struct HoldState {
    open: watch::Sender<bool>,
    waiting: AtomicUsize,
}

impl HoldState {
    /// Waits until the hold is released or dropped.
    async fn wait_until_open(&self) {
        /// Counts itself out also when the request is cancelled.
        struct Waiting<'a>(&'a AtomicUsize);
        impl Drop for Waiting<'_> {
            fn drop(&mut self) {
                self.0.fetch_sub(1, Ordering::SeqCst);
            }
        }

        let mut open = self.open.subscribe();
        self.waiting.fetch_add(1, Ordering::SeqCst);
        let _waiting = Waiting(&self.waiting);
        // The sender lives in `self`, so waiting can only end by the hold opening.
        let _ = open.wait_for(|open| *open).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn failures_are_used_up_by_matching_requests_only() {
        let faults = Faults::default();
        faults.fail_next_of(S3Op::Get, 2, 503);
        assert_eq!(faults.apply_before(S3Op::Head).await, Ok(None));
        assert_eq!(faults.apply_before(S3Op::Get).await, Err(503));
        assert_eq!(faults.apply_before(S3Op::Get).await, Err(503));
        assert_eq!(faults.apply_before(S3Op::Get).await, Ok(None));
        faults.fail_all(500);
        for _ in 0..10 {
            assert_eq!(faults.apply_before(S3Op::List).await, Err(500));
        }
        faults.clear();
        assert_eq!(faults.apply_before(S3Op::List).await, Ok(None));
    }

    #[tokio::test]
    async fn planned_failures_come_when_their_number_does() {
        let faults = Faults::default();
        faults.fail_at(1, 2, FailurePoint::After, 500);
        assert_eq!(faults.apply_before(S3Op::Write).await, Ok(None));
        assert_eq!(faults.apply_before(S3Op::Write).await, Ok(Some(500)));
        assert_eq!(faults.apply_before(S3Op::List).await, Err(500));
        assert_eq!(faults.apply_before(S3Op::Write).await, Ok(None));
        assert_eq!(faults.request_count(), 4);
    }

    #[tokio::test]
    async fn a_hold_lasts_until_it_is_dropped() {
        let faults = Arc::new(Faults::default());
        let hold = faults.hold(Some(S3Op::Get));
        assert_eq!(faults.apply_before(S3Op::Head).await, Ok(None));
        let mut request = std::pin::pin!(faults.apply_before(S3Op::Get));
        assert!(futures::poll!(request.as_mut()).is_pending());
        assert_eq!(hold.waiting(), 1);
        hold.release();
        assert_eq!(request.await, Ok(None));
        assert_eq!(faults.apply_before(S3Op::Get).await, Ok(None));
    }

    #[test]
    fn a_cut_spares_bodies_that_are_short_enough() {
        let faults = Faults::default();
        faults.cut_next(1, 100);
        assert_eq!(faults.take_cut(100), None);
        assert_eq!(faults.take_cut(101), Some(100));
        assert_eq!(faults.take_cut(101), None);
    }
}
