//! Finds out whether a store is down.
//!
//! A call that takes long starts probes of its store. The store is down once it has been silent for
//! as long as a call waits, and until its first answer. Throttling and a refusal are answers, and a
//! probe without credentials shows nothing about the store.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{StreamExt as _, stream};
use millpond_names::calls::paths::Stat;
use millpond_net::clock::{self, Age as _};
use millpond_proto::MountId;
use millpond_proto::wire::query::MaxAge;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{sleep, sleep_until, timeout};

use crate::error::ClientError;
use crate::metadata::MetadataService;

/// Pause between the starts of two probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Most probes of one store at a time.
const MAX_PROBES: usize = 4;

/// The name that probes look up. It need not exist.
// Not the path of the slow call: one broken object is no outage.
const PROBE_NAME: &str = "millpond-outage-probe";

/// The stores that are being probed.
#[derive(Debug, Default)]
pub(super) struct Outages(Mutex<BTreeMap<MountId, watch::Receiver<DownSince>>>);

/// The start of an outage; `None` while it is only suspected.
type DownSince = Option<Instant>;

/// A store that a client cannot reach.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreOutage {
    /// The path of its mount in the namespace.
    pub path: String,
    /// The length of the outage so far.
    pub seconds: u64,
    /// The mount's option `stale_if_error`.
    pub stale_if_error_seconds: u64,
}

impl MetadataService {
    /// Returns the stores that are down.
    pub(crate) fn store_outages(&self) -> Vec<StoreOutage> {
        let snapshot = self.cluster.snapshot();
        let outages = snapshot.view().mounts.iter().filter_map(|mount| {
            Some(StoreOutage {
                seconds: self.down_since(mount.id)?.age().as_secs(),
                path: mount.path.to_string(),
                stale_if_error_seconds: snapshot.stale_if_error(mount.id).as_secs(),
            })
        });
        outages.collect()
    }

    /// Returns the start of the outage, if the store of `mount` is down.
    pub(super) fn down_since(&self, mount: MountId) -> DownSince {
        *self.outages.0.lock().get(&mount)?.borrow()
    }

    /// Returns when the store of `mount` is down. Meant to run beside a call to that store.
    pub(super) async fn wait_for_outage(self: &Arc<Self>, mount: MountId) {
        loop {
            let since = clock::now();
            let slow_call = self.cluster.timeouts().look_up();
            sleep(slow_call.min(self.cluster.config.deadline / 4)).await;
            // Overload makes all calls slow. Probes would add to it, and the verdict is not due yet.
            if (self.cluster.peers.as_ref()).is_some_and(|peers| peers.client.is_any_starved()) {
                sleep_until((since + self.cluster.inner_deadline() / 2).into()).await;
            }
            if self
                .suspect(mount, since)
                .wait_for(Option::is_some)
                .await
                .is_ok()
            {
                return;
            }
        }
    }

    /// Waits for the outcome of the running probes of `mount`, and reports whether its store is down.
    pub(super) async fn turns_out_down(&self, mount: MountId) -> bool {
        let probed = self.outages.0.lock().get(&mount).cloned();
        match probed {
            Some(mut verdict) => verdict.wait_for(Option::is_some).await.is_ok(),
            None => false,
        }
    }

    /// Has the store probed, once for all callers. It has not answered a call from the time `since`.
    /// The channel closes when the store answers.
    fn suspect(self: &Arc<Self>, mount: MountId, since: Instant) -> watch::Receiver<DownSince> {
        let mut probed = self.outages.0.lock();
        let start = || {
            let (service, (verdict, receiver)) = (Arc::clone(self), watch::channel(None));
            self.cluster
                .tasks
                .start(async move { service.follow_outage(mount, since, verdict).await });
            receiver
        };
        probed.entry(mount).or_insert_with(start).clone()
    }

    /// Probes the store until it answers, and reports an outage if that takes as long as a call waits.
    async fn follow_outage(
        &self,
        mount: MountId,
        since: Instant,
        verdict: watch::Sender<DownSince>,
    ) {
        let mut answer = pin!(self.wait_for_answer(mount));
        let long_silence = async {
            sleep_until((since + self.cluster.inner_deadline()).into()).await;
            // A probe that queues behind the mount's own rate limit says nothing about the store.
            while self.cluster.accounts.stores.limited_percent(mount) > 50 {
                sleep(PROBE_INTERVAL).await;
            }
        };
        let is_down = tokio::select! {
            biased;
            () = &mut answer => false,
            () = long_silence => true,
        };
        if is_down {
            let snapshot = self.cluster.snapshot();
            let store = snapshot
                .view()
                .mounts
                .by_id(mount)
                .map(|mount| mount.ufs.as_str());
            tracing::warn!(
                store,
                stale_if_error = ?snapshot.stale_if_error(mount),
                "the store cannot be reached: calls that need it fail, unless stale_if_error allows an expired answer"
            );
            self.cluster.metrics.unreachable_stores.inc();
            verdict.send_replace(Some(since));
            answer.await;
            self.cluster.metrics.unreachable_stores.dec();
            tracing::info!(
                store,
                seconds = since.age().as_secs(),
                "the store answers again"
            );
        }
        self.outages.0.lock().remove(&mount);
    }

    /// Returns when the store answers. Probes overlap, because each backs off within its driver.
    async fn wait_for_answer(&self, mount: MountId) {
        let later = stream::repeat(()).then(|()| sleep(PROBE_INTERVAL));
        let starts = stream::iter([()]).chain(later);
        let probe = |()| timeout(self.cluster.config.deadline, self.probe(mount));
        let mut answers = starts.map(probe).buffer_unordered(MAX_PROBES).boxed();
        while answers.next().await != Some(Ok(true)) {}
    }

    /// Reports whether the store answers this client or a node. A removed mount counts as an answer.
    async fn probe(&self, mount: MountId) -> bool {
        let snapshot = self.cluster.snapshot();
        if snapshot.store(mount).is_none() {
            return true;
        }
        let direct = async {
            let failure = match self.cluster.open_store(&snapshot, mount).await {
                Ok(ufs) => ufs.stat(PROBE_NAME).await.err(),
                Err(ClientError::Ufs(error)) => Some(error),
                Err(_) => None,
            };
            !failure.is_some_and(|error| error.is_unanswered())
        };
        let by_owner = async {
            let question = self.owner_query(&snapshot, mount, PROBE_NAME)?;
            let oldest = MaxAge {
                presence_ms: 0,
                absence_ms: 0,
            };
            let call = Stat {
                at: question.at,
                oldest,
            };
            let deadline = clock::now() + self.cluster.config.deadline;
            let asking = self.ask_node(question.peers.first()?, call, deadline);
            asking.await.ok().map(drop)
        };
        tokio::select! {
            true = direct => true,
            Some(()) = by_owner => true,
            else => false,
        }
    }
}
