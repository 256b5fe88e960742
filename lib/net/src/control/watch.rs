//! Follows the changes of the cluster view.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{OptionFuture, join};
use millpond_proto::backoff::{Backoff, jittered};
use millpond_proto::credentials::CredentialScope;
use millpond_proto::wire::{pb, view_delta};
use millpond_proto::{ClusterId, ClusterView, Epoch, compiled_once};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::Streaming;
use tracing::{debug, error, info, warn};

use super::client::ControlClient;
use super::routing::Routing;
use super::view_file::{self, SavedView};
use crate::NetError;

/// Pause after the first attempt to reach a coordinator; doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(100);

/// Longest pause between two attempts to reach a coordinator.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// Longest time that a stopped watch gets for saving its last view.
const LAST_SAVE: Duration = Duration::from_millis(500);

/// The settings of a [`ViewWatch`].
#[derive(Debug, Clone, Default)]
pub struct WatchConfig {
    /// The file that keeps the last view; `None` to keep none.
    pub file: Option<PathBuf>,
    /// The only cluster whose views are accepted. `None` accepts the cluster of the first view.
    pub cluster: Option<ClusterId>,
    /// The credentials of stores that this process needs. Others are neither requested nor kept.
    pub credentials: CredentialScope,
    /// A view that is known already, from joining the cluster.
    pub initial: Option<ClusterView>,
}

/// The present [`Routing`] of a process. A task keeps it up to date until this value is dropped.
///
/// - The version of the view never decreases.
/// - While no coordinator answers, the last view stays in use.
#[derive(Debug)]
pub struct ViewWatch {
    client: ControlClient,
    routing: watch::Receiver<Option<Arc<Routing>>>,
    live: watch::Receiver<bool>,
    wake: Arc<Notify>,
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl ViewWatch {
    /// Loads the last view from disk or from `config.initial`, and starts to follow the coordinators. Needs a tokio
    /// runtime.
    ///
    /// # Errors
    /// `Invalid` if the view on disk belongs to another cluster than `config.cluster`. A damaged file
    /// is logged and ignored, because the coordinators have the view too.
    #[compiled_once]
    pub async fn start(client: ControlClient, config: WatchConfig) -> Result<Self, NetError> {
        let stored = match config.file.clone() {
            Some(path) => {
                client.add_saved_coordinators(&path);
                load(path).await
            }
            None => None,
        };
        let stored = stored.map(|mut view| {
            // The file may come from a start at which the process was allowed more credentials.
            view.mounts.withhold(config.credentials);
            view
        });
        let initial = newest(config.initial, stored);
        if let (Some(expected), Some(view)) = (config.cluster, &initial)
            && view.cluster != expected
        {
            return Err(NetError::Invalid(format!(
                "cluster {} answered instead of cluster {expected}; check the address of the \
                     coordinator",
                view.cluster
            )));
        }
        let first = initial.map(|view| Arc::new(Routing::first(view)));
        let (routing_tx, routing) = watch::channel(first);
        let (live_tx, live) = watch::channel(false);
        let wake = Arc::new(Notify::new());
        let stop = CancellationToken::new();
        let (to_save, unsaved) = watch::channel(None);
        let saving = config.file.map(|path| view_file::save_each(path, unsaved));
        let follower = ViewFollower {
            client: client.clone(),
            cluster: config.cluster,
            credentials: config.credentials,
            routing: routing_tx,
            live: live_tx,
            wake: Arc::clone(&wake),
            unreachable_logged: false,
            coordinators: Vec::new(),
            to_save,
        };
        let tasks = TaskTracker::new();
        // Side by side, so that a slow disk does not hold up the next view.
        let following = stop.clone().run_until_cancelled_owned(follower.run());
        let work = join(following, OptionFuture::from(saving));
        let too_late = stop.clone().cancelled_owned().then(|()| sleep(LAST_SAVE));
        tasks.spawn(async {
            tokio::select! {
                _ = work => {}
                () = too_late => warn!("the disk is too slow to save the last cluster view"),
            }
        });
        tasks.close();
        Ok(Self {
            client,
            routing,
            live,
            wake,
            stop,
            tasks,
        })
    }

    /// Returns a watch for tests. It calls no coordinator, and takes from these channels its views
    /// and whether one is connected.
    pub fn from_channels(
        client: ControlClient,
        routing: watch::Receiver<Option<Arc<Routing>>>,
        live: watch::Receiver<bool>,
    ) -> Self {
        let tasks = TaskTracker::new();
        tasks.close();
        Self {
            client,
            routing,
            live,
            wake: Arc::default(),
            stop: CancellationToken::new(),
            tasks,
        }
    }

    /// Returns the client for calls to the same coordinators.
    pub const fn control(&self) -> &ControlClient {
        &self.client
    }

    /// Returns the present routing; `None` before the first view.
    pub fn current(&self) -> Option<Arc<Routing>> {
        self.routing.borrow().as_ref().map(Arc::clone)
    }

    /// Returns a receiver for the present routing and all later ones.
    pub fn subscribe(&self) -> watch::Receiver<Option<Arc<Routing>>> {
        self.routing.clone()
    }

    /// Reports whether a coordinator is connected and has sent its view.
    pub fn is_live(&self) -> bool {
        *self.live.borrow()
    }

    /// Waits up to `patience` for a view from a coordinator. Returns the view from disk if none arrives.
    ///
    /// # Errors
    /// `Unavailable` if there is no view on disk either.
    #[compiled_once]
    pub async fn wait_for_view(&self, patience: Duration) -> Result<Arc<Routing>, NetError> {
        let mut live = self.live.clone();
        let start = Instant::now();
        // Whether the wait succeeded does not matter, only whether there is a view.
        let _ = timeout_at(start + patience, live.wait_for(|live| *live)).await;
        self.current().ok_or_else(|| NetError::NoCoordinator {
            doing: "watch the cluster",
            tried: "all known addresses".into(),
            after: start.elapsed(),
            last: "no view received, and none saved on disk".into(),
        })
    }

    /// Reports an epoch that another process mentioned. If it is newer than the present one and no coordinator is
    /// connected, the next attempt to connect starts at once.
    pub fn hint(&self, epoch: Epoch) {
        let news = self.current().is_none_or(|r| epoch > r.view.epoch);
        if news && !self.is_live() {
            self.wake.notify_one();
        }
    }

    /// Stops following the coordinators.
    #[compiled_once]
    pub async fn shutdown(self) {
        self.stop().await;
    }

    /// Stops following the coordinators, for owners that share this value. The last view stays available.
    // Mounts call this first when they shut down. Otherwise the watch would warn about coordinators that are being
    // stopped at the same time.
    #[compiled_once]
    pub async fn stop(&self) {
        self.stop.cancel();
        self.tasks.wait().await;
    }
}

impl Drop for ViewWatch {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// Reads the view on disk. An error is logged and counts as no view.
async fn load(path: PathBuf) -> Option<ClusterView> {
    let loaded = tokio::task::spawn_blocking(move || view_file::load(&path)).await;
    match loaded {
        Ok(Ok(view)) => view,
        Ok(Err(error)) => {
            warn!(
                error = &error as &dyn std::error::Error,
                "cannot read the saved cluster view"
            );
            None
        }
        Err(_) => None,
    }
}

/// Returns the view to start from: the received one, unless the stored one is newer and of the same cluster.
fn newest(received: Option<ClusterView>, stored: Option<ClusterView>) -> Option<ClusterView> {
    match (received, stored) {
        (Some(r), Some(s)) if s.cluster == r.cluster && s.version > r.version => Some(s),
        (Some(r), _) => Some(r),
        (None, stored) => stored,
    }
}

/// The task behind a [`ViewWatch`].
struct ViewFollower {
    client: ControlClient,
    cluster: Option<ClusterId>,
    credentials: CredentialScope,
    routing: watch::Sender<Option<Arc<Routing>>>,
    live: watch::Sender<bool>,
    wake: Arc<Notify>,
    unreachable_logged: bool,
    /// The coordinators' addresses, as they were last reported.
    coordinators: Vec<String>,
    to_save: watch::Sender<Option<SavedView>>,
}

impl ViewFollower {
    /// Connects to a coordinator again and again, and follows its views.
    async fn run(mut self) {
        let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
        loop {
            let known = (self.routing.borrow().as_ref())
                .map(|known| (known.view.cluster, known.view.version));
            let why = match self.client.watch(self.credentials, known).await {
                Ok((addr, views)) => {
                    let (why, got_views) = self.follow(&addr, views).await;
                    // The pauses must also grow for a coordinator that accepts each call and then ends it at once.
                    if got_views {
                        backoff.succeed();
                    }
                    why
                }
                Err(error) => error.to_string(),
            };
            self.disconnected(&why);
            tokio::select! {
                () = sleep(jittered(backoff.fail(), rand::random())) => {}
                () = self.wake.notified() => {}
            }
        }
    }

    /// Receives views until the stream ends. Returns the reason for its end, and whether any view arrived.
    async fn follow(&mut self, addr: &str, mut views: Streaming<pb::View>) -> (String, bool) {
        let mut any = false;
        // The coordinator sends only the difference to the view that it sent before.
        let mut last: Option<ClusterView> = None;
        loop {
            let view = match views.message().await {
                Ok(Some(view)) => view,
                Ok(None) => return ("the coordinator ended the stream".into(), any),
                Err(status) => return (status.message().to_owned(), any),
            };
            let coordinators = view.coordinators.clone();
            match view_delta::apply(last.as_ref(), view) {
                Ok(view) => {
                    last = Some(view.clone());
                    if !self.accept(addr, view, coordinators) {
                        return ("the coordinator belongs to another cluster".into(), any);
                    }
                    any = true;
                }
                // Later messages of this stream would be differences to a view that this process lacks.
                Err(error) => return (format!("the coordinator sent no valid view: {error}"), any),
            }
        }
    }

    /// Publishes a view if it is newer than the present one, and has it saved. Returns false if it
    /// belongs to another cluster.
    fn accept(&mut self, addr: &str, view: ClusterView, coordinators: Vec<String>) -> bool {
        if let Some(expected) = self.cluster
            && view.cluster != expected
        {
            error!(
                addr,
                found = %view.cluster,
                %expected,
                "coordinator of another cluster: check the address"
            );
            return false;
        }
        self.cluster = Some(view.cluster);
        // An empty list would leave only the configured addresses.
        if !coordinators.is_empty() {
            self.client.update_coordinators(&coordinators);
            self.coordinators = coordinators;
        }
        self.log_connected(addr, &view);
        let present = self.routing.borrow().as_ref().map(Arc::clone);
        let next = match &present {
            // This coordinator may lag behind the one that was connected before.
            Some(p) if p.view.cluster == view.cluster && p.view.version > view.version => None,
            Some(p) if *p.view == view => None,
            Some(p) => Some(p.advance(view)),
            None => Some(Routing::first(view)),
        };
        if let Some(next) = next {
            let next = Arc::new(next);
            let epoch_before = present.as_ref().map(|p| p.view.epoch);
            if epoch_before != Some(next.view.epoch) {
                let nodes = next.ring.len();
                info!(epoch = %next.view.epoch, nodes, "cluster epoch changed");
            }
            debug!(version = next.view.version, epoch = %next.view.epoch, "view received");
            self.routing.send_replace(Some(next));
        }
        // After the routing, which `wait_for_view` returns as soon as this is true.
        self.live.send_replace(true);
        let newest = self.routing.borrow().as_ref().map(|routing| SavedView {
            view: Arc::clone(&routing.view),
            coordinators: self.coordinators.clone(),
        });
        self.to_save.send_replace(newest);
        true
    }

    /// Logs the first view of a new connection.
    fn log_connected(&mut self, addr: &str, view: &ClusterView) {
        self.unreachable_logged = false;
        if !*self.live.borrow() {
            info!(addr, version = view.version, epoch = %view.epoch, "coordinator connected");
        }
    }

    /// Marks the connection as lost, and logs this once until the next success.
    fn disconnected(&mut self, why: &str) {
        self.live.send_replace(false);
        if !self.unreachable_logged {
            self.unreachable_logged = true;
            let kept = self.routing.borrow().is_some();
            warn!(
                why,
                kept_view = kept,
                "no coordinator reachable, will keep trying"
            );
        }
    }
}
