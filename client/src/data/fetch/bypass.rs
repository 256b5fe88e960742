//! Applies the [`BypassPolicy`](crate::cluster::bypass::BypassPolicy) to one race, and reports the outcome to it.

use std::time::Duration;

use millpond_proto::NodeId;
use tokio::time::Instant;

use super::OpenFile;
use crate::cluster::bypass::{BypassChange, FirstSource, RequestSize};
use crate::cluster::peers::Peers;
use crate::data::DataService;
use crate::metrics::Fallback;
use crate::pieces::PieceRange;

/// The decision whether one race bypasses the owner of its range.
#[derive(Debug)]
pub(super) struct BypassDecision<'a> {
    service: &'a DataService,
    peers: &'a Peers,
    file: &'a OpenFile,
    owner: NodeId,
    size: RequestSize,
    choice: FirstSource,
    started: Instant,
}

impl<'a> BypassDecision<'a> {
    /// Decides which source is asked first for `part`, which `owner` owns.
    pub(super) fn choose(
        service: &'a DataService,
        peers: &'a Peers,
        file: &'a OpenFile,
        part: &PieceRange,
        owner: NodeId,
    ) -> Self {
        let size = RequestSize::of(u64::from(part.len()));
        let started = Instant::now();
        let (choice, change) = {
            // `pace` is always locked before `bypasses`, so that two races cannot block each other.
            let pace = file.pace.lock();
            let mut bypasses = peers.bypasses.lock();
            let now = started.into_std();
            bypasses.first_source(owner, file.mount, size, &pace.response_times, now)
        };
        let choice = match choice {
            FirstSource::Bypass { .. } | FirstSource::Sample { .. }
                if !service.try_spend_hedge(file, part) =>
            {
                FirstSource::Node
            }
            paid => paid,
        };
        let decision = Self {
            service,
            peers,
            file,
            owner,
            size,
            choice,
            started,
        };
        decision.log_change(change);
        match choice {
            FirstSource::Bypass { .. } => service.cluster.metrics.count_fallback(Fallback::Slower),
            FirstSource::Sample { .. } => service.cluster.metrics.count_fallback(Fallback::Sampled),
            FirstSource::Node | FirstSource::Trial { .. } => {}
        }
        decision
    }

    /// Returns the source that is asked first.
    pub(super) const fn choice(&self) -> FirstSource {
        self.choice
    }

    /// Records that `node` answered after `took`, with `load` requests in flight to it. `held`: `Some(true)` if the
    /// node had the data cached, `Some(false)` if it read the store first, `None` if it sent no data.
    pub(super) fn node_answered(
        &self,
        node: NodeId,
        took: Duration,
        load: u32,
        held: Option<bool>,
    ) {
        let now = Instant::now().into_std();
        if held == Some(true) {
            let mut bypasses = self.peers.bypasses.lock();
            bypasses.record_answer(node, self.size, took, load, now);
        }
        let is_trial = matches!(self.choice, FirstSource::Trial { .. }) && node == self.owner;
        if is_trial && held != Some(false) {
            // As when the bypass began: a node whose queue is long is not slow for that.
            self.record_trial_time(Some(took / load.max(1)));
        }
    }

    /// Records that the store delivered before the node, which was asked first. `held` says whether the node had
    /// reported meanwhile that it holds the data.
    pub(super) fn node_overtaken(&self, held: bool) {
        if matches!(self.choice, FirstSource::Trial { .. }) {
            self.record_trial_time(None);
        } else if held {
            let (took, now) = (self.started.elapsed(), Instant::now().into_std());
            let load = self.peers.client.reads_in_flight(self.owner);
            let mut bypasses = self.peers.bypasses.lock();
            bypasses.record_answer(self.owner, self.size, took, load, now);
        }
    }

    /// Records that a node delivered before the store, which was asked first.
    pub(super) fn ufs_overtaken(&self) {
        let now = Instant::now().into_std();
        self.file
            .pace
            .lock()
            .response_times
            .record_overtaken(self.size, now);
    }

    /// Forgets the response times of the store, since it failed.
    pub(super) fn ufs_failed(&self) {
        self.file.pace.lock().response_times.forget();
    }

    /// Reports the node's response time in a trial to the policy; `None` if the store delivered before it.
    fn record_trial_time(&self, took: Option<Duration>) {
        let change = {
            let pace = self.file.pace.lock();
            let mut bypasses = self.peers.bypasses.lock();
            let (owner, mount, now) = (self.owner, self.file.mount, Instant::now().into_std());
            bypasses.record_trial(owner, mount, self.size, took, &pace.response_times, now)
        };
        self.log_change(change);
    }

    /// Logs a bypass that began or ended, and updates the metric.
    fn log_change(&self, change: Option<BypassChange>) {
        let Some(change) = change else { return };
        let (node, mount, bytes) = (change.node, change.mount, change.size.max_bytes());
        let bypassed = self.peers.bypassed_nodes().len() as i64;
        self.service.cluster.metrics.bypassed_nodes.set(bypassed);
        match change.ended {
            None => tracing::info!(%node, %mount, bytes, "bypassing a node: the store is faster"),
            Some(ended) => tracing::info!(
                %node,
                %mount,
                bytes,
                because = ended.description(),
                "a node is no longer bypassed"
            ),
        }
    }
}
