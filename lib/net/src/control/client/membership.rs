//! Calls of cache nodes about their membership, and of operators about cache nodes.

use futures::future::BoxFuture;
use millpond_proto::clock::unix_ms;
use millpond_proto::wire::pb;
use millpond_proto::{Finding, NodeId, NodeStats};
use std::time::SystemTime;

use super::ControlClient;
use crate::NetError;
use crate::control::types::{
    AuditRecord, ClusterStatus, HeartbeatReply, JoinReply, JoinRequest, NodeUpdate,
};

impl ControlClient {
    /// Joins the cluster, or rejoins it after a restart.
    ///
    /// # Errors
    /// `Unavailable` if no coordinator answers. Another kind if the coordinator refuses: `Stale` or `Invalid` for a
    /// data directory of another cluster.
    pub fn join<'a>(
        &'a self,
        request: &'a JoinRequest,
    ) -> BoxFuture<'a, Result<JoinReply, NetError>> {
        Box::pin(async move {
            let request = pb::JoinRequest::from(request);
            let response = self
                .call("join", request, |mut stub, request| async move {
                    stub.join(request).await
                })
                .await?;
            Ok(response.try_into()?)
        })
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
        Box::pin(async move {
            let request = pb::HeartbeatRequest {
                node_id: node.0,
                incarnation,
                stats: Some(stats.into()),
                release: env!("CARGO_PKG_VERSION").to_owned(),
                clock_ms: unix_ms(SystemTime::now()),
                knows_write_back: true,
            };
            let response = self
                .call(
                    "send a heartbeat",
                    request,
                    |mut stub, request| async move { stub.heartbeat(request).await },
                )
                .await?;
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
        Box::pin(async move {
            let request = pb::ReportTrialRequest {
                node_id: node.0,
                incarnation,
                trial,
                findings: findings.into_iter().map(Into::into).collect(),
            };
            self.call("report a trial", request, |mut stub, request| async move {
                stub.report_trial(request).await
            })
            .await?;
            Ok(())
        })
    }

    /// Leaves the cluster.
    ///
    /// # Errors
    /// `Stale` if another process has joined as this node since; `Unavailable` if no coordinator answers.
    pub fn leave(&self, node: NodeId, incarnation: u64) -> BoxFuture<'_, Result<(), NetError>> {
        Box::pin(async move { self.send_leave(node, incarnation, false).await })
    }

    /// Starts to drain the node: it owns no blocks any more, and transfers those that it has cached to their new owners
    /// before it leaves.
    ///
    /// # Errors
    /// Like [`leave`](Self::leave).
    pub fn announce_leave(
        &self,
        node: NodeId,
        incarnation: u64,
    ) -> BoxFuture<'_, Result<(), NetError>> {
        Box::pin(async move { self.send_leave(node, incarnation, true).await })
    }

    /// Sends the call behind [`leave`](Self::leave) and, with `later`, [`announce_leave`](Self::announce_leave).
    async fn send_leave(
        &self,
        node: NodeId,
        incarnation: u64,
        later: bool,
    ) -> Result<(), NetError> {
        let request = pb::LeaveRequest {
            node_id: node.0,
            incarnation,
            later,
        };
        self.call("leave", request, |mut stub, request| async move {
            stub.leave(request).await
        })
        .await?;
        Ok(())
    }

    /// Changes an operator's setting of the node `id`, or removes the node.
    ///
    /// # Errors
    /// `NotFound` if there is no such node; `Invalid` for an invalid weight, or if a live node is to be removed;
    /// `Denied`; `Unavailable`.
    pub fn change_node(
        &self,
        id: NodeId,
        change: NodeUpdate,
    ) -> BoxFuture<'_, Result<(), NetError>> {
        Box::pin(async move {
            let request = pb::ChangeNodeRequest {
                node_id: id.0,
                change: Some(change.into()),
            };
            self.call("change the node", request, |mut stub, request| async move {
                stub.change_node(request).await
            })
            .await?;
            Ok(())
        })
    }

    /// Returns the cluster view with the latest report of each node.
    ///
    /// # Errors
    /// `Unavailable` if no coordinator answers.
    pub fn status(&self) -> BoxFuture<'_, Result<ClusterStatus, NetError>> {
        Box::pin(async move {
            let response = self
                .call(
                    "get the status",
                    pb::StatusRequest {},
                    |mut stub, request| async move { stub.status(request).await },
                )
                .await?;
            Ok(response.try_into()?)
        })
    }

    /// Returns the latest `last` changes of the cluster, the oldest first; all that are remembered if `last` is 0.
    ///
    /// # Errors
    /// `Denied` for callers that may not change the cluster; `Unavailable`.
    pub fn audit(&self, last: u32) -> BoxFuture<'_, Result<Vec<AuditRecord>, NetError>> {
        Box::pin(async move {
            let response = self
                .call(
                    "read the audit",
                    pb::AuditRequest { last },
                    |mut stub, request| async move { stub.audit(request).await },
                )
                .await?;
            Ok(response.changes.into_iter().map(Into::into).collect())
        })
    }
}
