//! The node's agent at the coordinators: joins the cluster, sends heartbeats, and leaves.
//!
//! While no coordinator answers, the node goes on serving from its last cluster view. The agent keeps trying without
//! end, and logs only changes of state.

mod address;
mod capacity;
mod join;

use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, info, warn};

use millpond_net::NetError;
use millpond_net::control::{ControlAccess, ControlClient, ControlConfig, StoreTrial};
use millpond_net::tls::{KeyRequest, TlsIdentity};
use millpond_process::Readiness;
use millpond_proto::backoff::{Backoff, jittered};
use millpond_proto::error::error_chain;
use millpond_proto::{ErrorKind, Finding, NodeId, NodeStats};

use crate::data_dir::NodeDataDir;
use crate::error::NodeError;

pub(crate) use self::capacity::AnnouncedCapacity;
pub(crate) use self::join::{JoinGrant, NodeDescription};

/// Longest time that one coordinator may take to answer a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Interval between heartbeats until the cluster names another one in its answer to a join.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(1);

/// Pause after the first failed call to the coordinators. It doubles with each further one, up to [`LONGEST_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// The node as its agent sees it: answers the agent's questions and acts on what coordinators say.
pub(crate) trait AgentHost: Send + Sync {
    /// Returns the counters that heartbeats carry.
    fn stats(&self) -> NodeStats;

    /// Returns the bytes that the node can hold now. `None` while that is not known.
    fn capacity(&self) -> Option<u64> {
        None
    }

    /// Uses `identity` for all connections from now on.
    ///
    /// # Errors
    /// Fails when the certificate or key is unusable.
    fn use_identity(&self, identity: &TlsIdentity) -> Result<(), NodeError>;

    /// Called after the first acknowledged heartbeat that follows a join. From then on the cluster gives blocks to the
    /// node.
    fn on_acknowledged(&self, node: NodeId);

    /// Called after each heartbeat. `answered` is `false` if no coordinator acknowledged it.
    fn on_heartbeat(&self, answered: bool);

    /// Called with each acknowledged heartbeat. `requested` says whether an operator wants the node to drain.
    fn set_draining(&self, requested: bool);

    /// Tries to reach a store that is to be mounted, and sends the findings through `report`.
    fn try_store(&self, trial: StoreTrial, report: TrialReporter);
}

/// Announces to the cluster that a node is about to leave. Other nodes own its blocks from then on.
#[derive(Debug, Clone)]
pub struct LeaveNotice {
    control: ControlClient,
    node: NodeId,
    incarnation: u64,
}

impl LeaveNotice {
    /// Sends the announcement.
    ///
    /// # Errors
    /// `Unavailable` when no coordinator answers. `Stale` when the cluster does not know the node.
    pub async fn send(&self) -> Result<(), NetError> {
        let control = &self.control;
        control.leave(self.node, self.incarnation, true).await
    }

    /// Takes the announcement back. The node leaves, so its agent joins again at the next heartbeat.
    pub(crate) async fn withdraw(&self) -> Result<(), NetError> {
        self.control.leave(self.node, self.incarnation, false).await
    }
}

/// Sends the result of a store trial to the coordinator that asked for it.
#[derive(Debug)]
pub(crate) struct TrialReporter {
    control: ControlClient,
    node: NodeId,
    incarnation: u64,
    trial: u64,
}

impl TrialReporter {
    /// Sends the findings. If no coordinator answers, only logs that.
    pub(crate) async fn send(self, findings: Vec<Finding>) {
        let control = &self.control;
        let report = control.report_trial(self.node, self.incarnation, self.trial, findings);
        if let Err(error) = report.await {
            warn!(%error, "cannot report the result of a store trial; the coordinator asks another node");
        }
    }
}

/// The agent of one node.
#[derive(Debug)]
pub(crate) struct Agent {
    control: ControlClient,
    about: NodeDescription,
    key: KeyRequest,
    data_dir: NodeDataDir,
    readiness: Readiness,
    /// `None` if the node's capacity is fixed.
    capacity: Option<AnnouncedCapacity>,
}

impl Agent {
    /// Creates the agent for the node of `data_dir`. Needs a tokio runtime.
    ///
    /// # Errors
    /// [`NodeError::Net`] for a malformed coordinator address.
    pub(crate) fn new(
        about: NodeDescription,
        data_dir: NodeDataDir,
        readiness: Readiness,
    ) -> Result<Self, NodeError> {
        let config = ControlConfig {
            connect_timeout: CALL_TIMEOUT,
            call_timeout: CALL_TIMEOUT,
            // The agent's own loops retry, with a backoff.
            patience: Duration::ZERO,
        };
        // With the certificate of an earlier join the node needs no token.
        let access =
            ControlAccess::from_saved(about.config.token_file.as_deref(), data_dir.identity()?)?;
        let coordinators = about.config.coordinators.clone();
        let control = ControlClient::with_access(coordinators, config, access)?;
        // The coordinators that the operator named may be gone for good. The last view names the others.
        control.add_saved_coordinators(&data_dir.view_file());
        Ok(Self {
            control,
            key: KeyRequest::generate()?,
            about,
            data_dir,
            readiness,
            capacity: None,
        })
    }

    /// Makes the node join with `capacity`, and again when that changes.
    pub(crate) fn follow_capacity(&mut self, capacity: AnnouncedCapacity) {
        self.about.capacity = capacity.bytes();
        self.capacity = Some(capacity);
    }

    /// Returns the client for calls to the coordinators.
    pub(crate) fn control(&self) -> &ControlClient {
        &self.control
    }

    /// Returns the address at which the node answers block requests.
    pub(crate) fn listen(&self) -> SocketAddr {
        self.about.listen
    }

    /// Prepares the announcement that this agent's node is about to leave. `node` is its number.
    pub(crate) fn leave_notice(&self, node: NodeId) -> LeaveNotice {
        LeaveNotice {
            control: self.control.clone(),
            node,
            incarnation: self.about.incarnation,
        }
    }

    /// Returns the node's data directory.
    pub(crate) fn data_dir(&self) -> &NodeDataDir {
        &self.data_dir
    }

    /// Tries to join the cluster until that succeeds. Returns `None` if `stop` is cancelled first.
    ///
    /// # Errors
    /// Fails when the cluster refuses the node, or the data directory cannot be written.
    pub(crate) async fn join(
        &mut self,
        stop: &CancellationToken,
    ) -> Result<Option<JoinGrant>, NodeError> {
        let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
        let mut logged = false;
        loop {
            let attempt = stop.run_until_cancelled(self.attempt_join()).await;
            let error = match attempt {
                None => return Ok(None),
                Some(Ok(grant)) => return Ok(Some(grant)),
                Some(Err(error)) if join::is_permanent(&error) => return Err(error),
                Some(Err(error)) => error,
            };
            let why = error_chain(&error);
            self.readiness
                .set_not_ready(format!("not in a cluster yet: {why}"));
            if logged {
                debug!(why, "still no coordinator");
            } else {
                warn!(why, "cannot join yet, will keep trying");
                logged = true;
            }
            let pause = sleep(jittered(backoff.fail(), rand::random()));
            if stop.run_until_cancelled(pause).await.is_none() {
                return Ok(None);
            }
        }
    }

    /// Tries once to join the cluster. Returns `None` if no coordinator answers or `stop` is cancelled first.
    ///
    /// # Errors
    /// As [`Agent::join`].
    pub(crate) async fn try_join(
        &mut self,
        stop: &CancellationToken,
    ) -> Result<Option<JoinGrant>, NodeError> {
        match stop.run_until_cancelled(self.attempt_join()).await {
            None => Ok(None),
            Some(Ok(grant)) => Ok(Some(grant)),
            Some(Err(error)) if join::is_permanent(&error) => Err(error),
            Some(Err(error)) => {
                debug!(why = error_chain(&error), "no coordinator answers yet");
                Ok(None)
            }
        }
    }

    /// Makes one attempt to join, and stores the granted identity in the data directory.
    async fn attempt_join(&mut self) -> Result<JoinGrant, NodeError> {
        let data_dir = &mut self.data_dir;
        let grant = join::join_cluster(&self.control, &self.about, &self.key, data_dir).await?;
        info!(node = %grant.member.node, cluster = %grant.member.cluster, "joined");
        Ok(grant)
    }

    /// Keeps the node in the cluster until `stop` is cancelled. Sends heartbeats, and joins again when the cluster has
    /// forgotten the node or its certificate is due for renewal. `grant` is the result of this process's first join, or
    /// `None` if it has not joined yet.
    ///
    /// # Errors
    /// Fails when the cluster refuses a node that has not joined since the process started. Later refusals are only
    /// logged, and the node goes on serving.
    pub(crate) async fn stay_joined(
        &mut self,
        grant: Option<&JoinGrant>,
        host: &dyn AgentHost,
        stop: &CancellationToken,
    ) -> Result<(), NodeError> {
        let mut state = AgentState::after_join(grant);
        let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
        loop {
            let started = Instant::now();
            let step = self.heartbeat_or_join(&mut state, host);
            let Some(outcome) = stop.run_until_cancelled(step).await else {
                return Ok(());
            };
            let pause = match outcome {
                Ok(ContactOutcome::Acknowledged) => {
                    backoff.succeed();
                    // The call is a part of the interval. The coordinators expect heartbeats at this rate, however slow
                    // the network is.
                    state.interval.saturating_sub(started.elapsed())
                }
                Ok(ContactOutcome::Rejoin) => jittered(backoff.fail(), rand::random()),
                Err(error) if join::is_permanent(&error) && !state.ever_joined => {
                    return Err(error);
                }
                Err(error) => {
                    self.record_failure(&mut state, &error);
                    // With jitter, because all nodes lose a coordinator at the same moment and would return together.
                    jittered(backoff.fail(), rand::random()).max(state.interval / 2)
                }
            };
            if stop.run_until_cancelled(sleep(pause)).await.is_none() {
                return Ok(());
            }
        }
    }

    /// Sends one heartbeat, after a join if one is due, and passes what the coordinator says on to `host`.
    async fn heartbeat_or_join(
        &mut self,
        state: &mut AgentState,
        host: &dyn AgentHost,
    ) -> Result<ContactOutcome, NodeError> {
        if let Some(announced) = &mut self.capacity
            && let Some(present) = host.capacity()
            && announced.follow(present, Instant::now())
        {
            info!(
                bytes = present,
                "the free space has changed: asking for a share that fits it"
            );
            drop(tokio::task::spawn_blocking(announced.saver()));
            self.about.capacity = present;
            state.member = None;
        }
        let node = match state.member {
            Some(node) if SystemTime::now() < state.renew_at => node,
            _ => {
                let grant = self.attempt_join().await?;
                host.use_identity(&grant.identity)?;
                *state = AgentState {
                    // Only an acknowledged heartbeat ends a failure, not the join alone.
                    failing: state.failing,
                    ..AgentState::after_join(Some(&grant))
                };
                grant.member.node
            }
        };
        let stats = host.stats();
        let answer = self.control.heartbeat(node, self.about.incarnation, stats);
        match answer.await {
            Ok(answer) => {
                host.on_heartbeat(true);
                host.set_draining(answer.drain);
                for trial in answer.trials {
                    let report = TrialReporter {
                        control: self.control.clone(),
                        node,
                        incarnation: self.about.incarnation,
                        trial: trial.id,
                    };
                    host.try_store(trial, report);
                }
                if state.failing {
                    info!(%node, "coordinator answers again");
                    state.failing = false;
                }
                if !state.acknowledged {
                    state.acknowledged = true;
                    host.on_acknowledged(node);
                }
                self.readiness.set_ready();
                Ok(ContactOutcome::Acknowledged)
            }
            // The coordinators forget a node that was silent for too long, or that an operator removed.
            Err(error) if must_rejoin(error.kind()) => {
                host.on_heartbeat(false);
                info!(%node, %error, "the cluster does not know this node, joining again");
                state.member = None;
                Ok(ContactOutcome::Rejoin)
            }
            Err(error) => {
                host.on_heartbeat(false);
                Err(error.into())
            }
        }
    }

    /// Reports the node as not ready after a failed call. Logs the failure, unless the previous call failed too.
    fn record_failure(&self, state: &mut AgentState, error: &NodeError) {
        let why = error_chain(error);
        self.readiness
            .set_not_ready(format!("no coordinator acknowledges this node: {why}"));
        if state.failing {
            debug!(why, "heartbeats still fail");
            return;
        }
        state.failing = true;
        match error.kind() {
            // The watch of the cluster view logs a warning about unreachable coordinators itself.
            ErrorKind::Unavailable | ErrorKind::Timeout => {
                debug!(why, "no coordinator answers, serving from the last view");
            }
            _ => error!(why, "heartbeats fail, serving from the last view"),
        }
    }

    /// Tells the cluster that the node leaves, if it has ever joined. Gives up after a few seconds.
    pub(crate) async fn leave(&self) {
        let Some(member) = self.data_dir.member() else {
            return;
        };
        let leave = self
            .control
            .leave(member.node, self.about.incarnation, false);
        match timeout(member.cluster.timeouts().leave(), leave).await {
            Ok(Ok(())) => info!(node = %member.node, "left the cluster"),
            Ok(Err(error)) => {
                warn!(%error, "cannot tell the cluster that this node leaves; it will be declared dead")
            }
            Err(_) => warn!("no coordinator answers; this node will be declared dead"),
        }
    }
}

/// The outcome of a call to a coordinator that answered.
enum ContactOutcome {
    /// The coordinator acknowledged a heartbeat.
    Acknowledged,
    /// The cluster does not know the node, which has to join again.
    Rejoin,
}

/// The node's membership as far as the agent knows it.
#[derive(Debug)]
struct AgentState {
    /// The node's number. `None` if it has to join.
    member: Option<NodeId>,
    /// Interval between heartbeats.
    interval: Duration,
    /// Time at which the node joins again to renew its certificate.
    renew_at: SystemTime,
    /// `true` if a heartbeat was acknowledged since the last join.
    acknowledged: bool,
    /// `true` if this process has ever joined.
    ever_joined: bool,
    /// `true` if the last call failed. The failure has been logged.
    failing: bool,
}

impl AgentState {
    /// Returns the state after the join that `grant` answers, or before the first join if that is `None`.
    fn after_join(grant: Option<&JoinGrant>) -> Self {
        Self {
            member: grant.map(|grant| grant.member.node),
            interval: grant.map_or(DEFAULT_INTERVAL, |grant| grant.heartbeat_interval),
            renew_at: grant.map_or(SystemTime::UNIX_EPOCH, |grant| grant.renew_at),
            acknowledged: false,
            ever_joined: grant.is_some(),
            failing: false,
        }
    }
}

/// Reports whether the node must join again after a heartbeat failed with `kind`.
const fn must_rejoin(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::Stale | ErrorKind::NotFound)
}
