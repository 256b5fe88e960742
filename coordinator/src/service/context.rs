//! The parts of a coordinator that its calls and background tasks share, and the proposal of commands.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use millpond_proto::{ErrorKind, MemberState, NodeId, NodeStats};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::LatestViewChange;
use super::write_back::LogQueue;
use crate::config::CoordinatorConfig;
use crate::engine::command::COMMON_FORMAT;
use crate::engine::{
    AppliedCommand, ClusterCommand, ClusterOp, CommandAnswer, CommandOrigin, Effect, SecretText,
};
use crate::failure::Failure;
use crate::group::CoordinatorPeers;
use crate::job_board::JobBoard;
use crate::liveness::NodeLiveness;
use crate::lock_leases::LockLeases;
use crate::measurements::Measurements;
use crate::metrics::CoordinatorMetrics;
use crate::raft::{Consensus, GroupMember};
use crate::store_trials::StoreTrials;
use crate::usage_history::UsageFiles;
use crate::usage_ledger::UsageLedger;

/// The parts of a running coordinator that its calls and background tasks share.
#[derive(Debug)]
pub(crate) struct CoordinatorContext {
    /// The settings. Their times lack the factor of `--patience`.
    pub config: CoordinatorConfig,
    /// The replicated state.
    pub consensus: Consensus,
    /// Connections to the other coordinators.
    pub peers: Arc<CoordinatorPeers>,
    /// The last heartbeat of each node.
    pub liveness: Mutex<NodeLiveness>,
    /// The leases of clients with file locks.
    pub leases: Mutex<LockLeases>,
    /// Requests to cache nodes to try a store.
    pub trials: StoreTrials,
    /// The progress of running jobs.
    pub job_board: Mutex<JobBoard>,
    /// Requests to cache nodes to measure the cached part of a path.
    pub measurements: Measurements,
    /// The sums of the usage reports.
    pub usage: Arc<Mutex<UsageLedger>>,
    /// The history of those sums.
    pub usage_files: UsageFiles,
    /// The latest change of the view, encoded for watchers.
    pub last_view_change: LatestViewChange,
    /// The capacity of the first node that joined while there was no other. Nodes that join at the same time get their
    /// weight by comparison with it.
    pub first_capacity: OnceLock<u64>,
    /// Activations of nodes that are proposed together.
    pub pending_activations: Mutex<Vec<ClusterOp>>,
    /// Changes of write-back logs that are proposed together.
    pub log_queue: LogQueue,
    /// Prometheus metrics.
    pub metrics: CoordinatorMetrics,
    /// The address at which this coordinator listens.
    pub addr: SocketAddr,
    /// The address at which the other coordinators reach it.
    pub advertised: String,
    /// The addresses in `--peers`, sorted. Empty without that flag.
    pub named_peers: Vec<String>,
    /// Stops the server, the watch streams and the background tasks.
    pub stop: CancellationToken,
}

impl CoordinatorContext {
    /// Multiplies the `time` for which a node or client may be silent by this coordinator's
    /// patience, and at least by the cluster's, which their own leases and calls go by.
    pub(crate) fn scale_timeout(&self, time: Duration) -> Duration {
        let own = self.consensus.timeouts.scale(time);
        let view = self.consensus.view();
        view.map_or(own, |view| own.max(view.cluster.timeouts().scale(time)))
    }

    /// Returns the counters in the last heartbeat of `node`; all 0 without one.
    pub(crate) fn node_stats(&self, node: NodeId) -> NodeStats {
        let liveness = self.liveness.lock();
        let stats = liveness.last_heartbeat(node).and_then(|it| it.stats);
        stats.unwrap_or_default()
    }

    /// Returns the certificate and the key of the authority; `None` until the replicated state has them.
    pub(crate) fn recorded_authority(&self) -> Option<(Arc<str>, Arc<SecretText>)> {
        let state = self.consensus.state();
        state.ca_pem.clone().zip(state.ca_key.clone())
    }

    /// Commits a command, logs and counts its effects, and returns the answer.
    ///
    /// # Errors
    /// The engine refused the command, or it was not committed.
    pub(crate) async fn propose(
        &self,
        command: impl Into<ClusterCommand>,
    ) -> Result<CommandAnswer, Failure> {
        self.commit(command.into()).await?.result
    }

    /// Commits a command, logs and counts its effects, and returns them with the engine's result.
    ///
    /// # Errors
    /// It was not committed.
    pub(super) async fn commit(&self, command: ClusterCommand) -> Result<AppliedCommand, Failure> {
        self.check_understood(command.format())?;
        let origin = command.origin.clone();
        let AppliedCommand { result, effects } = self.consensus.propose(command).await?;
        if let Some(CommandOrigin { by, what, .. }) = origin
            && !effects.is_empty()
        {
            tracing::info!(target: "audit", by, "{what}");
        }
        for effect in &effects {
            self.log_effect(effect);
        }
        Ok(AppliedCommand { result, effects })
    }

    /// Checks that all coordinators of the group can read a command of `format`. One that cannot read an entry of the
    /// log can apply no later one either.
    pub(super) fn check_understood(&self, format: u32) -> Result<(), Failure> {
        // A format that the log has already is no new hurdle. A coordinator that does not lead gets
        // a clearer error from the consensus.
        let in_log = self.consensus.state().format.max(COMMON_FORMAT);
        if format <= in_log || !self.consensus.is_leader() {
            return Ok(());
        }
        let own = self.consensus.id();
        let mut others = self.consensus.group_members().into_iter();
        let outdated = others.find(|m| m.id != own && !self.peers.understands(m.id, format));
        match outdated {
            None => Ok(()),
            Some(GroupMember { id, addr, .. }) => Err(Failure::new(
                ErrorKind::Unsupported,
                format!(
                    "coordinator {id} at {addr} runs an earlier release, which does not know this \
                     change, or has not said which release it runs: upgrade all coordinators first"
                ),
            )),
        }
    }

    /// Logs an effect, and counts it if it is a death.
    fn log_effect(&self, effect: &Effect) {
        match effect {
            Effect::Member {
                node,
                from,
                to,
                incarnation,
            } => {
                if *to == MemberState::Dead {
                    self.metrics.deaths.inc();
                }
                let from = from.map_or("none", MemberState::name);
                let to = to.name();
                tracing::info!(%node, from, to, incarnation, "member changed");
            }
            Effect::Fenced { node, incarnation } => {
                tracing::info!(%node, incarnation, "earlier process fenced by a later one");
            }
            Effect::Forgotten { node } => {
                tracing::info!(%node, "member removed from the list");
            }
            Effect::EpochAdvanced(epoch) => tracing::info!(%epoch, "epoch advanced"),
            // The audit line of the command describes these.
            Effect::Settings
            | Effect::Tokens
            | Effect::OutsideView
            | Effect::Locks
            | Effect::WriteBack => {}
        }
    }
}
