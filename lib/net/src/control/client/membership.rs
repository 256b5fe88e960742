//! Calls of cache nodes about their membership, and of operators about cache nodes.

use futures::TryFutureExt;
use futures::future::BoxFuture;
use millpond_proto::clock::unix_ms;
use millpond_proto::wire::pb;
use millpond_proto::{Finding, NodeId, NodeStats};
use std::time::SystemTime;

use super::{ControlClient, Stub};
use crate::NetError;
use crate::control::types::{ClusterStatus, HeartbeatReply, JoinReply, NodeUpdate};

impl ControlClient {
    /// Joins the cluster, or rejoins it after a restart.
    ///
    /// # Errors
    /// `Unavailable` if no coordinator answers. Another kind if the coordinator refuses: `Stale` or `Invalid` for a
    /// data directory of another cluster.
    pub fn join(&self, request: &pb::JoinRequest) -> BoxFuture<'_, Result<JoinReply, NetError>> {
        let call = self.call("join", Stub::join, request.clone());
        Box::pin(async move { Ok(call.await?.try_into()?) })
    }

    /// Reports that the node is alive, with its counters.
    ///
    /// # Errors
    /// `Stale` if the node must join again; `Unavailable` if no coordinator answers.
    pub fn heartbeat(
        &self,
        node: NodeId,
        incarnation: u64,
        stats: NodeStats,
    ) -> BoxFuture<'_, Result<HeartbeatReply, NetError>> {
        let request = pb::HeartbeatRequest {
            node_id: node.0,
            incarnation,
            stats: Some(stats.into()),
            release: env!("CARGO_PKG_VERSION").to_owned(),
            clock_ms: unix_ms(SystemTime::now()),
            knows_write_back: true,
        };
        let call = self.call("send a heartbeat", Stub::heartbeat, request);
        Box::pin(async move {
            let response = call.await?;
            Ok(HeartbeatReply {
                version: response.version,
                drain: response.drain,
                trials: response.trials.into_iter().map(Into::into).collect(),
            })
        })
    }

    /// Reports the results of testing a store.
    ///
    /// # Errors
    /// Like [`heartbeat`](Self::heartbeat).
    pub fn report_trial(
        &self,
        node: NodeId,
        incarnation: u64,
        trial: u64,
        findings: Vec<Finding>,
    ) -> BoxFuture<'_, Result<(), NetError>> {
        let request = pb::ReportTrialRequest {
            node_id: node.0,
            incarnation,
            trial,
            findings: findings.into_iter().map(Into::into).collect(),
        };
        let call = self.call("report a trial", Stub::report_trial, request);
        Box::pin(call.map_ok(drop))
    }

    /// Leaves the cluster. With `later` the node only starts to drain: it owns no blocks any more,
    /// and transfers those that it has cached to their new owners before it leaves.
    ///
    /// # Errors
    /// `Stale` if another process has joined as this node since; `Unavailable` if no coordinator answers.
    pub fn leave(
        &self,
        node: NodeId,
        incarnation: u64,
        later: bool,
    ) -> BoxFuture<'_, Result<(), NetError>> {
        let request = pb::LeaveRequest {
            node_id: node.0,
            incarnation,
            later,
        };
        Box::pin(self.call("leave", Stub::leave, request).map_ok(drop))
    }

    /// Changes an operator's setting of the node `id`, or removes the node. Returns false if the
    /// node had that setting already.
    ///
    /// # Errors
    /// `NotFound` if there is no such node; `Invalid` for an invalid weight, or if a live node is to be removed;
    /// `Denied`; `Unavailable`.
    pub fn change_node(
        &self,
        id: NodeId,
        change: NodeUpdate,
    ) -> BoxFuture<'_, Result<bool, NetError>> {
        let request = pb::ChangeNodeRequest {
            node_id: id.0,
            change: Some(change.into()),
        };
        let call = self.call("change the node", Stub::change_node, request);
        Box::pin(call.map_ok(|answer| !answer.unchanged))
    }

    /// Returns the cluster view with the latest report of each node.
    ///
    /// # Errors
    /// `Unavailable` if no coordinator answers.
    pub fn status(&self) -> BoxFuture<'_, Result<ClusterStatus, NetError>> {
        let request = pb::StatusRequest {};
        let call = self.call("get the status", Stub::status, request);
        Box::pin(async move { Ok(call.await?.try_into()?) })
    }

    /// Returns the latest `last` changes of the cluster, the oldest first; all that are remembered if `last` is 0.
    ///
    /// # Errors
    /// `Denied` for callers that may not change the cluster; `Unavailable`.
    pub fn audit(&self, last: u32) -> BoxFuture<'_, Result<Vec<pb::Change>, NetError>> {
        let request = pb::AuditRequest { last };
        let call = self.call("read the audit", Stub::audit, request);
        Box::pin(call.map_ok(|response| response.changes))
    }
}
