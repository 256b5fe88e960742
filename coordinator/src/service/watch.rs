//! The stream of cluster views for one watcher: the current one at once, then the latest after each change.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use millpond_proto::wire::{pb, view_delta};
use millpond_proto::{ClusterView, ErrorKind};
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Sleep, sleep};
use tokio_stream::Stream;
use tokio_stream::wrappers::WatchStream;
use tokio_util::sync::WaitForCancellationFutureOwned;
use tonic::{Request, Status};

use super::CoordinatorContext;
use super::caller_limits::CallerLimits;
use super::rights::is_revoked;
use crate::failure::Failure;
use crate::group::Caller;
use crate::raft::{PublishedState, Unfit};

/// Time for which the stream of an unfit coordinator stays open, so that a process that has just
/// got its first view sees itself as connected.
const LINGER: Duration = Duration::from_secs(1);

/// The latest change of the view, encoded once for all watchers, because most of them have the previous view.
#[derive(Debug, Default)]
pub(crate) struct LatestViewChange(Mutex<Option<EncodedViewChange>>);

/// A change of the view between two versions, as it is sent.
#[derive(Debug)]
struct EncodedViewChange {
    from: u64,
    to: u64,
    change: Arc<pb::View>,
}

impl LatestViewChange {
    /// Returns the change that leads from the view `before` to the view `after`. It is computed only once if all
    /// watchers ask for the same two views.
    fn between(&self, before: &ClusterView, after: &ClusterView) -> Arc<pb::View> {
        let (from, to) = (before.version, after.version);
        let mut last = self.0.lock();
        if let Some(known) = last.as_ref().filter(|s| (s.from, s.to) == (from, to)) {
            return Arc::clone(&known.change);
        }
        // Computed with the lock held: the other watchers, which wake up at the same time, wait for it instead of
        // computing it too.
        let change = Arc::new(view_delta::diff(before, after));
        // A watcher that lags behind must not replace the change that the others need.
        if last.as_ref().is_none_or(|known| known.to < to) {
            let change = Arc::clone(&change);
            *last = Some(EncodedViewChange { from, to, change });
        }
        change
    }
}

/// A stream of cluster views for one watcher.
///
/// - It has no queue: a slow watcher skips views, and always gets the latest.
/// - It ends when the coordinator stops or is unfit, or when the watcher's certificate is revoked.
/// - It leaves out the mounts that the watcher may not use, and the credentials that it does not get.
/// - The first view is complete. Watchers that support it then get only the changes.
pub(crate) struct ViewStream {
    states: WatchStream<PublishedState>,
    stopped: Pin<Box<WaitForCancellationFutureOwned>>,
    unfit: WatchStream<Option<Unfit>>,
    /// The end of the stream, while the coordinator is unfit.
    end: Option<Pin<Box<Sleep>>>,
    /// The view that the watcher has.
    last: Option<Arc<ClusterView>>,
    /// The addresses of coordinators that the watcher has.
    coordinators: Arc<[String]>,
    /// `true`: the watcher supports changes instead of complete views.
    takes_changes: bool,
    context: Arc<CoordinatorContext>,
    /// The watcher, whose certificate may be revoked.
    caller: Option<Caller>,
    limits: CallerLimits,
    _permit: OwnedSemaphorePermit,
}

/// Refuses a watcher of an unfit coordinator, so that it asks the next one. If no leader is known, one
/// that lacks this view still gets it, because all coordinators are unfit when their majority is lost.
pub(super) fn refuse_if_unfit(
    context: &CoordinatorContext,
    watch: &pb::WatchRequest,
) -> Result<(), Failure> {
    let has_view = context
        .consensus
        .view()
        .is_ok_and(|view| watch.cluster_id == view.cluster.0 && watch.version >= view.version);
    match *context.consensus.unfit().borrow() {
        Some(why) if has_view || context.consensus.hears_other_leader() => {
            Err(Failure::new(ErrorKind::Unavailable, why.to_string()))
        }
        _ => Ok(()),
    }
}

/// Opens a stream for the sender of `request`. `permit` limits the number of streams.
pub(super) fn watch_views(
    context: &Arc<CoordinatorContext>,
    request: &Request<pb::WatchRequest>,
    permit: OwnedSemaphorePermit,
) -> ViewStream {
    context.metrics.watchers.inc();
    ViewStream {
        states: WatchStream::new(context.consensus.published()),
        stopped: Box::pin(context.stop.clone().cancelled_owned()),
        unfit: WatchStream::new(context.consensus.unfit()),
        end: None,
        last: None,
        coordinators: Arc::default(),
        takes_changes: request.get_ref().changes,
        context: Arc::clone(context),
        caller: request.extensions().get().cloned(),
        limits: CallerLimits::for_request(request)
            .with_credentials(request.get_ref().credentials()),
        _permit: permit,
    }
}

impl ViewStream {
    /// Is ready when the coordinator has been unfit for [`LINGER`]. Its view may be outdated then.
    fn poll_unfit(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while let Poll::Ready(Some(unfit)) = Pin::new(&mut self.unfit).poll_next(cx) {
            self.end = unfit.map(|_| Box::pin(sleep(LINGER)));
        }
        let end = self.end.as_mut();
        end.map_or(Poll::Pending, |end| end.as_mut().poll(cx))
    }
}

impl Stream for ViewStream {
    type Item = Result<pb::View, Status>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if this.stopped.as_mut().poll(cx).is_ready() {
            return Poll::Ready(None);
        }
        loop {
            let state = match Pin::new(&mut this.states).poll_next(cx) {
                Poll::Ready(Some(state)) => state,
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Pending => return this.poll_unfit(cx).map(|()| None),
            };
            let caller = this.caller.as_ref();
            if caller.is_some_and(|caller| is_revoked(&state, caller)) {
                return Poll::Ready(None);
            }
            let Some(view) = state.view else { continue };
            let last = this.last.replace(Arc::clone(&view));
            let regrouped = this.coordinators != state.coordinators;
            let mut sent = match last {
                // The state also changes without a new view, for example when a token is used.
                Some(last) if last.version == view.version && !regrouped => continue,
                Some(last) if this.takes_changes => {
                    // Copied, because the watcher's limits are applied to it below.
                    this.context
                        .last_view_change
                        .between(&last, &view)
                        .as_ref()
                        .clone()
                }
                _ => view.as_ref().into(),
            };
            this.limits.filter_view(&mut sent);
            sent.coordinators = state.coordinators.to_vec();
            this.coordinators = state.coordinators;
            return Poll::Ready(Some(Ok(sent)));
        }
    }
}

impl Drop for ViewStream {
    fn drop(&mut self) {
        self.context.metrics.watchers.dec();
    }
}

millpond_proto::debug_fields!(ViewStream as it { last: it.last.as_ref().map(|view| view.version) });
