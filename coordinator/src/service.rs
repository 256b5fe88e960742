//! The gRPC services of a coordinator: `Control`, `Cache` and `Monitor` for nodes, clients and the CLI, `Group` for other coordinators.
//!
//! | module | holds |
//! |---|---|
//! | `audit` | the author of each change, and the list of the latest changes |
//! | `backup` | backups of the state, and their file format |
//! | `calls` | the methods of `Control`: permission, forwarding to the leader, action |
//! | `cache_calls` | the methods of `Cache`: jobs, usage and backups |
//! | `caller_limits` | the mounts and credentials that a client may see |
//! | `context` | the parts of the coordinator that all calls use, and the proposal of commands |
//! | `forwarding` | forwards calls to the leader |
//! | `group_admin` | lists and changes the members of the group of coordinators |
//! | `group_service` | the `Group` service |
//! | `job_orders` | checks the order for a job |
//! | `locks` | file locks |
//! | `monitor_calls` | the methods of `Monitor`: the health of stores, history, clients, browsing |
//! | `mounts` | mounts: added, changed, removed |
//! | `nodes` | joins and heartbeats of cache nodes |
//! | `report` | the report of what the cache has saved |
//! | `rights` | permissions of callers |
//! | `snapshot_mounts` | mounts of snapshots that follow a live mount; those that a team may add and remove |
//! | `tokens` | tokens: created, listed, revoked |
//! | `history` | views and mount numbers after changes were lost |
//! | `validation` | checks and converts requests |
//! | `watch` | the stream of cluster views |
//! | `work` | the exchange with the nodes that run jobs |
//! | `write_back` | the logs of write-back mounts |
//!
//! The engine decides about changes: calls become commands for it, or read the state that it published. A coordinator
//! that does not lead forwards calls that only the leader can answer.

pub(crate) mod audit;
mod backup;
mod cache_calls;
mod caller_limits;
mod calls;
mod context;
mod forwarding;
mod group_admin;
mod group_service;
mod history;
mod job_orders;
mod keys;
mod locks;
mod monitor_calls;
mod mounts;
mod nodes;
mod report;
mod rights;
mod snapshot_mounts;
mod teams;
mod tokens;
mod validation;
pub(crate) mod watch;
mod work;
pub(crate) mod write_back;

use std::future::Future;
use std::sync::Arc;
use std::time::Instant;

use millpond_net::ca::ClusterCa;
use millpond_net::tls::PeerIdentity;
use millpond_proto::credentials::is_credential_option;
use millpond_proto::wire::pb;
use millpond_proto::wire::pb::cache_server::CacheServer;
use millpond_proto::wire::pb::control_server::ControlServer;
use millpond_proto::wire::pb::monitor_server::MonitorServer;
use millpond_proto::{ClusterView, ErrorKind, Mount};
use tokio::sync::Semaphore;
use tonic::{Response, Status};
use tracing::Instrument;

use crate::authority;
use crate::failure::Failure;
use crate::metrics::ControlRpc;

pub(crate) use context::CoordinatorContext;
pub(crate) use group_service::GroupService;
pub(crate) use watch::LatestViewChange;

/// Largest number of watch streams. Further ones are refused as busy.
const MAX_WATCHERS: usize = 20_000;

/// Largest request, in bytes.
const MAX_REQUEST_BYTES: usize = 1 << 20;

/// The result of a gRPC method.
type RpcResult<T> = Result<Response<T>, Status>;

/// The `Control` service. Clones share everything.
#[derive(Debug, Clone)]
pub(crate) struct ControlService {
    context: Arc<CoordinatorContext>,
    watchers: Arc<Semaphore>,
}

impl ControlService {
    /// Creates the service.
    pub(crate) fn new(context: Arc<CoordinatorContext>) -> Self {
        Self {
            context,
            watchers: Arc::new(Semaphore::new(MAX_WATCHERS)),
        }
    }

    /// Returns the service for the gRPC server.
    pub(crate) fn into_server(self) -> ControlServer<Self> {
        ControlServer::new(self).max_decoding_message_size(MAX_REQUEST_BYTES)
    }

    /// Returns the `Cache` service for the gRPC server.
    pub(crate) fn into_cache_server(self) -> CacheServer<Self> {
        // A node's report has the first failures of each of its jobs, and a backup all mounts.
        CacheServer::new(self).max_decoding_message_size(16 * MAX_REQUEST_BYTES)
    }

    /// Returns the `Monitor` service for the gRPC server.
    pub(crate) fn into_monitor_server(self) -> MonitorServer<Self> {
        MonitorServer::new(self).max_decoding_message_size(MAX_REQUEST_BYTES)
    }

    /// Awaits `call`, counts and times it, and converts its error to a gRPC status.
    async fn answer_call<T>(
        &self,
        rpc: ControlRpc,
        call: impl Future<Output = Result<T, Failure>>,
    ) -> RpcResult<T> {
        let started = Instant::now();
        let answer = call.instrument(tracing::Span::current()).await;
        let kind = answer.as_ref().err().map(Failure::kind);
        self.context
            .metrics
            .record_call(rpc, kind, started.elapsed());
        match answer {
            Ok(answer) => Ok(Response::new(answer)),
            Err(failure) => {
                tracing::debug!(rpc = rpc.name(), %failure, "call failed");
                Err(failure.into())
            }
        }
    }

    /// Returns the certificate authority of the replicated state.
    // Not a kept copy: for a moment after a restore, that would sign certificates that nobody trusts.
    fn authority(&self) -> Result<ClusterCa, Failure> {
        let (cert, key) = self.context.recorded_authority().ok_or_else(|| {
            let message = "this coordinator is not in its group yet, /readyz says why; try again";
            Failure::new(ErrorKind::Unavailable, message)
        })?;
        authority::from_recorded(&cert, &key.0)
    }

    /// Returns the current cluster view.
    fn view(&self) -> Result<Arc<ClusterView>, Failure> {
        self.context.consensus.view()
    }

    /// Signs a certificate for the key in the request `csr_pem`. It names `holder`.
    fn sign_certificate(&self, csr_pem: &str, mut holder: PeerIdentity) -> Result<String, Failure> {
        let view = self.view()?;
        let revoked = view.revoked.iter().find(|r| r.name == holder.name);
        if let Some(revoked) = revoked {
            // The revocation may be of this very second, and the new certificate must be valid.
            holder.since = holder.since.max(revoked.before);
        }
        let ttl = self.context.config.certificate_ttl;
        Ok(self.authority()?.sign_csr(csr_pem, &holder, ttl)?)
    }

    /// Returns the cluster's status as this coordinator knows it. `redacted` hides all credentials of stores. `fresh`
    /// means that a majority has just confirmed that this coordinator leads: only then does the answer name it as the
    /// leader.
    fn local_status(&self, redacted: bool, fresh: bool) -> Result<pb::StatusResponse, Failure> {
        let view = self.view()?;
        let now = Instant::now();
        let usage = self.context.usage.lock();
        let liveness = self.context.liveness.lock();
        let nodes = view.members.iter().map(|member| {
            let heard = liveness.last_heartbeat(member.id);
            let age = heard.map(|h| now.saturating_duration_since(h.at).as_millis() as u64);
            pb::NodeStatus {
                node_id: member.id.0,
                heartbeat_age_ms: age,
                stats: heard.and_then(|h| h.stats).map(Into::into),
                release: liveness.release(member.id).to_owned(),
                clock_ahead_ms: liveness.clock_ahead_ms(member.id),
                unreachable: usage.reachability.describe(member.id),
            }
        });
        let nodes = nodes.collect();
        let mut shown = pb::View::from(view.as_ref());
        if redacted {
            hide_credentials(&mut shown.mounts);
        }
        let leader = match fresh {
            true => self.context.advertised.clone(),
            false => String::new(),
        };
        Ok(pb::StatusResponse {
            view: Some(shown),
            clock_ms: rights::now_ms(),
            nodes,
            leader,
        })
    }
}

/// Hides all options that belong to the credentials of stores, ids of keys included.
pub(crate) fn hide_credentials(mounts: &mut [pb::Mount]) {
    let options = mounts.iter_mut().flat_map(|mount| &mut mount.options);
    for (_, value) in options.filter(|(key, _)| is_credential_option(key)) {
        "***".clone_into(value);
    }
}

/// Returns a mount for display, with its secret options hidden.
fn redacted_mount(mount: &Mount) -> pb::Mount {
    pb::Mount {
        options: mount.redacted_options().into_iter().collect(),
        ..mount.into()
    }
}
