//! Joins and heartbeats of cache nodes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use millpond_net::tls::{PeerIdentity, PeerRole};
use millpond_proto::wire::pb;
use millpond_proto::{MemberState, NodeId};
use tokio::time::{sleep, timeout};

use super::audit::audited;
use super::rights::now_ms;
use super::{ControlService, validation};
use crate::engine::members::{check_incarnation, not_live_refusal, not_member};
use crate::engine::{ClusterOp, CommandAnswer, is_live};
use crate::failure::Failure;

/// Time for which the activation of a node waits for that of others, and time limit for the new view to arrive.
const ACTIVATION_DELAY: Duration = Duration::from_millis(200);

impl ControlService {
    /// Adds a node to the cluster, or takes it back, and signs its certificate.
    pub(super) async fn admit_node(
        &self,
        request: pb::JoinRequest,
        by: String,
    ) -> Result<pb::JoinResponse, Failure> {
        let (mut join, csr_pem) = validation::join(request)?;
        if join.weight == 0 {
            let requested_weights = Arc::clone(&self.context.consensus.state().requested_weights);
            let first = *self.context.first_capacity.get_or_init(|| join.capacity);
            let node = join.identity.as_ref().map(|identity| identity.node);
            join.weight = requested_weights.fair_weight(node, join.capacity, first);
        }
        let incarnation = join.incarnation;
        // Signed once before the join is proposed: a request that cannot be certified must not leave a member behind.
        self.sign_certificate(&csr_pem, PeerIdentity::new(PeerRole::Client))?;
        let what = match join.identity {
            Some(identity) => format!("{} is back, at {}", identity.node, join.addr),
            None => format!("a new node joins, at {}", join.addr),
        };
        let join = audited(ClusterOp::Join(join), by, what);
        let CommandAnswer::Joined(node) = self.context.propose(join).await? else {
            return Err(Failure::internal("a join was answered with something else"));
        };
        let now = Instant::now();
        // A join counts as a sign of life, because the first heartbeat comes only once the node serves.
        self.context
            .liveness
            .lock()
            .record_heartbeat(node, incarnation, None, now);
        let cert_pem = self.sign_certificate(&csr_pem, PeerIdentity::new(PeerRole::Node(node)))?;
        self.context.metrics.certificates.inc();
        let view = self.view()?;
        tracing::info!(%node, incarnation, epoch = %view.epoch, "node joined");
        Ok(pb::JoinResponse {
            node_id: node.0,
            view: Some(view.as_ref().into()),
            cert_pem,
            ca_pem: self.authority()?.cert_pem().to_owned(),
            heartbeat_interval_ms: self.context.config.heartbeat_interval.as_millis() as u64,
        })
    }

    /// Records a heartbeat, and returns the version of the view with tasks for the node. Heartbeats are not in the
    /// replicated log, except the first one of a joined process, which activates the member.
    pub(super) async fn take_heartbeat(
        &self,
        request: pb::HeartbeatRequest,
    ) -> Result<pb::HeartbeatResponse, Failure> {
        let node = NodeId(request.node_id);
        let incarnation = request.incarnation;
        let view = self.view()?;
        let member = view.member(node).ok_or_else(|| not_member(node))?;
        check_incarnation(member, incarnation)?;
        if !is_live(member.state) {
            return Err(not_live_refusal(member));
        }
        let stats = request.stats.map(Into::into);
        let now = Instant::now();
        let must_wait = {
            let mut liveness = self.context.liveness.lock();
            liveness.record_heartbeat(node, incarnation, stats, now);
            liveness.record_release(node, &request.release);
            if request.clock_ms > 0 {
                liveness.record_clock(node, request.clock_ms.wrapping_sub(now_ms()) as i64);
            }
            member.state == MemberState::Joining && !liveness.rejoin_delay(node, now).is_zero()
        };
        let mut version = view.version;
        if member.state == MemberState::Joining && !must_wait {
            version = self.activate_together(node, incarnation).await?;
        }
        let drain = self.context.consensus.state().draining.contains(&node);
        let trials = match member.state.serves() {
            true => self.context.trials.due_for_node(node, now),
            false => Vec::new(),
        };
        Ok(pb::HeartbeatResponse {
            version,
            drain,
            trials,
        })
    }

    /// Makes a node the owner of blocks, together with others that are ready at about the same time, because each epoch
    /// moves blocks. Returns the version of the new view.
    async fn activate_together(&self, node: NodeId, incarnation: u64) -> Result<u64, Failure> {
        let activate = ClusterOp::Activate { node, incarnation };
        self.context.pending_activations.lock().push(activate);
        sleep(ACTIVATION_DELAY).await;
        // The first call that wakes up proposes the activations of all.
        let all = std::mem::take(&mut *self.context.pending_activations.lock());
        if !all.is_empty() {
            self.context.propose(ClusterOp::Batch(all)).await?;
        }
        // If the list is empty, the call of another node has proposed this activation too, and may still wait for the
        // answer.
        let mut published = self.context.consensus.published();
        let entered = published.wait_for(|state| {
            let member = state.view.as_ref().and_then(|view| view.member(node));
            member.is_none_or(|member| member.state != MemberState::Joining)
        });
        // If that does not happen in time, the node's next heartbeat tries again.
        drop(timeout(ACTIVATION_DELAY, entered).await);
        Ok(self.view()?.version)
    }
}
