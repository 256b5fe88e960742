//! The methods of the `Control` service. Each checks the caller's permission, forwards the call if another coordinator
//! must answer it, and carries it out.

use std::sync::Arc;

use millpond_proto::wire::pb;
use millpond_proto::wire::pb::control_server::Control;
use millpond_proto::{ErrorKind, NodeId};
use tonic::Request;
use tracing::instrument;

use super::audit::{audited, caller_name};
use super::caller_limits::CallerLimits;
use super::forwarding::leave_to_leader;
use super::rights::{self, Grant, Right};
use super::{ControlService, MAX_WATCHERS, RpcResult, group_admin, mounts, validation, watch};
use crate::engine::ClusterOp;
use crate::failure::Failure;
use crate::group::ENTER_TIMEOUT;
use crate::metrics::ControlRpc;

#[tonic::async_trait]
impl Control for ControlService {
    /// Adds a cache node to the cluster, or takes it back, and returns its certificate and the view.
    #[instrument(skip_all, fields(node = request.get_ref().node_id))]
    async fn join(&self, request: Request<pb::JoinRequest>) -> RpcResult<pb::JoinResponse> {
        let call = async {
            let node = NodeId(request.get_ref().node_id);
            let grant = self.authorize(&request, Right::JoinAsNode(node))?;
            leave_to_leader!(self, request, control_client.join);
            // The data directory identifies the node: a join that is repeated after a lost answer uses the token only
            // once.
            let process = hex::encode(&request.get_ref().data_dir_id);
            self.use_token(grant, &request, &process).await?;
            let author = caller_name(&request);
            self.admit_node(request.into_inner(), author).await
        };
        self.answer_call(ControlRpc::Join, call).await
    }

    /// Records a node's heartbeat, and returns the version of the view with tasks for the node.
    #[instrument(level = "debug", skip_all, fields(node = request.get_ref().node_id))]
    async fn heartbeat(
        &self,
        request: Request<pb::HeartbeatRequest>,
    ) -> RpcResult<pb::HeartbeatResponse> {
        let call = async {
            let node = NodeId(request.get_ref().node_id);
            self.authorize(&request, Right::ActAsNode(node))?;
            leave_to_leader!(self, request, control_client.heartbeat);
            self.take_heartbeat(request.into_inner()).await
        };
        self.answer_call(ControlRpc::Heartbeat, call).await
    }

    /// Takes a node's findings about a store that it was asked to try.
    #[instrument(skip_all, fields(node = request.get_ref().node_id))]
    async fn report_trial(
        &self,
        request: Request<pb::ReportTrialRequest>,
    ) -> RpcResult<pb::ReportTrialResponse> {
        let call = async {
            let node = NodeId(request.get_ref().node_id);
            self.authorize(&request, Right::ActAsNode(node))?;
            leave_to_leader!(self, request, control_client.report_trial);
            let pb::ReportTrialRequest {
                trial, findings, ..
            } = request.into_inner();
            let findings = findings.into_iter().map(Into::into).collect();
            self.context.trials.report(node, trial, findings);
            Ok(pb::ReportTrialResponse {})
        };
        self.answer_call(ControlRpc::ReportTrial, call).await
    }

    /// Marks a node as left. With `later` the node first hands over its blocks, and leaves in a second call.
    #[instrument(skip_all, fields(node = request.get_ref().node_id))]
    async fn leave(&self, request: Request<pb::LeaveRequest>) -> RpcResult<pb::LeaveResponse> {
        let call = async {
            let node = NodeId(request.get_ref().node_id);
            self.authorize(&request, Right::ActAsNode(node))?;
            leave_to_leader!(self, request, control_client.leave);
            let author = caller_name(&request);
            let request = request.into_inner();
            let incarnation = request.incarnation;
            let leave = match request.later {
                true => {
                    let retire = ClusterOp::Retire { node, incarnation };
                    audited(retire, author, format!("{node} will leave"))
                }
                false => {
                    let leave = ClusterOp::Leave { node, incarnation };
                    audited(leave, author, format!("{node} leaves"))
                }
            };
            self.context.propose(leave).await?;
            Ok(pb::LeaveResponse {})
        };
        self.answer_call(ControlRpc::Leave, call).await
    }

    /// Signs a client's certificate.
    #[instrument(skip_all)]
    async fn certify(
        &self,
        request: Request<pb::CertifyRequest>,
    ) -> RpcResult<pb::CertifyResponse> {
        let call = async {
            let grant = self.authorize(&request, Right::Certify)?;
            // Only the leader counts uses of tokens. A renewal needs no token, so any coordinator can sign it.
            if grant != Grant::Unconditional {
                leave_to_leader!(self, request, control_client.certify);
                // The certificate request identifies the client, which has no data directory.
                let process = rights::sha256(&request.get_ref().csr_pem);
                self.use_token(grant, &request, &process).await?;
            }
            let holder = self.client_holder(grant, &request)?;
            let request = request.into_inner();
            if request.role() != pb::Role::Client {
                let message = "only clients get a certificate by this call; a cache node gets its own by joining";
                return Err(Failure::new(ErrorKind::Invalid, message));
            }
            let cert_pem = self.sign_certificate(&request.csr_pem, holder)?;
            self.context.metrics.certificates.inc();
            Ok(pb::CertifyResponse {
                cluster_id: self.view()?.cluster.0.to_vec(),
                cert_pem,
                ca_pem: self.authority()?.cert_pem().to_owned(),
            })
        };
        self.answer_call(ControlRpc::Certify, call).await
    }

    type WatchStream = watch::ViewStream;

    /// Opens a stream of cluster views.
    #[instrument(skip_all)]
    async fn watch(&self, request: Request<pb::WatchRequest>) -> RpcResult<watch::ViewStream> {
        let call = async {
            self.authorize(&request, Right::WatchView)?;
            watch::refuse_if_unfit(&self.context, request.get_ref())?;
            self.overtake_watcher(request.get_ref()).await?;
            let permit = Arc::clone(&self.watchers).try_acquire_owned();
            let permit = permit.map_err(|_| {
                let message = format!("there are {MAX_WATCHERS} watchers, which is the limit");
                Failure::new(ErrorKind::Busy, message)
            })?;
            Ok(watch::watch_views(&self.context, &request, permit))
        };
        self.answer_call(ControlRpc::Watch, call).await
    }

    /// Adds a mount.
    #[instrument(skip_all)]
    async fn add_mount(
        &self,
        request: Request<pb::AddMountRequest>,
    ) -> RpcResult<pb::MountResponse> {
        let call = async {
            let scope = self.authorize_jobs(&request, Right::Change)?;
            // A node may have to try the store before the leader can answer.
            leave_to_leader!(self, request, control_client.add_mount, within mounts::TRIAL_TIMEOUT * 2);
            let author = caller_name(&request);
            self.create_mount(request.into_inner(), &scope, author)
                .await
        };
        self.answer_call(ControlRpc::AddMount, call).await
    }

    /// Changes the options of a mount.
    #[instrument(skip_all)]
    async fn update_mount(
        &self,
        request: Request<pb::UpdateMountRequest>,
    ) -> RpcResult<pb::MountResponse> {
        let call = async {
            self.authorize(&request, Right::Change)?;
            // A node may have to try the store before the leader can answer.
            leave_to_leader!(self, request, control_client.update_mount, within mounts::TRIAL_TIMEOUT * 2);
            let author = caller_name(&request);
            self.change_mount_options(request.into_inner(), author)
                .await
        };
        self.answer_call(ControlRpc::UpdateMount, call).await
    }

    /// Removes a mount.
    #[instrument(skip_all)]
    async fn remove_mount(
        &self,
        request: Request<pb::RemoveMountRequest>,
    ) -> RpcResult<pb::MountResponse> {
        let call = async {
            let scope = self.authorize_jobs(&request, Right::Change)?;
            leave_to_leader!(self, request, control_client.remove_mount);
            let author = caller_name(&request);
            self.delete_mount(request.into_inner(), &scope, author)
                .await
        };
        self.answer_call(ControlRpc::RemoveMount, call).await
    }

    /// Returns the cluster view, and the heartbeats and statistics of the nodes.
    #[instrument(level = "debug", skip_all)]
    async fn status(&self, request: Request<pb::StatusRequest>) -> RpcResult<pb::StatusResponse> {
        // Callers that may watch the view get the secrets there anyway. Everybody else sees the status without them.
        let redacted = self.authorize(&request, Right::WatchView).is_err();
        let limits = CallerLimits::for_request(&request);
        let limits = limits.with_token_for(self.mounts_of_caller(&request));
        let call = async {
            let leader = self.leader_for(&request);
            let mut status = match leader {
                Ok(Some(leader)) if !redacted => {
                    let mut client = self.context.peers.control_client(leader.addr())?;
                    let ask = |request| async move { client.status(request).await };
                    leader.forward(request, ask).await
                }
                // A majority must confirm the lead first, so that the answer shows every acknowledged change.
                Ok(None) => {
                    self.context.consensus.catch_up().await?;
                    self.local_status(redacted, true)
                }
                // Without a leader, and for callers that see no secrets, this coordinator's own knowledge is enough.
                _ => self.local_status(redacted, false),
            }?;
            // Applied here: the leader sees the connection of this coordinator, and not the caller's certificate.
            if let Some(view) = &mut status.view {
                limits.filter_view(view);
            }
            Ok(status)
        };
        self.answer_call(ControlRpc::Status, call).await
    }

    /// Lists the coordinators of the group.
    #[instrument(level = "debug", skip_all)]
    async fn coordinators(
        &self,
        request: Request<pb::CoordinatorsRequest>,
    ) -> RpcResult<pb::CoordinatorsResponse> {
        let call = async {
            match self.leader_for(&request) {
                Ok(Some(leader)) => {
                    let mut client = self.context.peers.control_client(leader.addr())?;
                    let ask = |request| async move { client.coordinators(request).await };
                    leader.forward(request, ask).await
                }
                _ => Ok(group_admin::members(&self.context).await),
            }
        };
        self.answer_call(ControlRpc::Coordinators, call).await
    }

    /// Adds a waiting coordinator to the group.
    #[instrument(skip_all, fields(addr = request.get_ref().addr))]
    async fn add_coordinator(
        &self,
        request: Request<pb::AddCoordinatorRequest>,
    ) -> RpcResult<pb::CoordinatorsResponse> {
        let call = async {
            self.authorize(&request, Right::Change)?;
            leave_to_leader!(self, request, control_client.add_coordinator, within ENTER_TIMEOUT);
            let author = caller_name(&request);
            group_admin::add(&self.context, &request.get_ref().addr, author).await
        };
        self.answer_call(ControlRpc::AddCoordinator, call).await
    }

    /// Removes a coordinator from the group.
    #[instrument(skip_all, fields(coordinator = request.get_ref().id))]
    async fn remove_coordinator(
        &self,
        request: Request<pb::RemoveCoordinatorRequest>,
    ) -> RpcResult<pb::CoordinatorsResponse> {
        let call = async {
            self.authorize(&request, Right::Change)?;
            leave_to_leader!(self, request, control_client.remove_coordinator);
            group_admin::remove(&self.context, request.get_ref().id, caller_name(&request)).await
        };
        self.answer_call(ControlRpc::RemoveCoordinator, call).await
    }

    /// Makes another coordinator the leader.
    #[instrument(skip_all, fields(coordinator = request.get_ref().id))]
    async fn transfer_lead(
        &self,
        request: Request<pb::TransferLeadRequest>,
    ) -> RpcResult<pb::CoordinatorsResponse> {
        let call = async {
            self.authorize(&request, Right::Change)?;
            leave_to_leader!(self, request, control_client.transfer_lead, within ENTER_TIMEOUT);
            let by = caller_name(&request);
            Box::pin(group_admin::transfer(
                &self.context,
                request.get_ref().id,
                by,
            ))
            .await
        };
        self.answer_call(ControlRpc::TransferLead, call).await
    }

    /// Creates a token.
    #[instrument(skip_all)]
    async fn create_token(
        &self,
        request: Request<pb::CreateTokenRequest>,
    ) -> RpcResult<pb::CreateTokenResponse> {
        let call = async {
            self.authorize(&request, Right::Change)?;
            leave_to_leader!(self, request, control_client.create_token);
            let author = caller_name(&request);
            self.issue_token(request.into_inner(), author).await
        };
        self.answer_call(ControlRpc::CreateToken, call).await
    }

    /// Lists the valid tokens.
    #[instrument(level = "debug", skip_all)]
    async fn list_tokens(
        &self,
        request: Request<pb::ListTokensRequest>,
    ) -> RpcResult<pb::ListTokensResponse> {
        let call = async {
            self.authorize(&request, Right::Inspect)?;
            leave_to_leader!(self, request, control_client.list_tokens);
            self.context.consensus.catch_up().await?;
            Ok(self.usable_tokens())
        };
        self.answer_call(ControlRpc::ListTokens, call).await
    }

    /// Lists the access keys for a gateway.
    #[instrument(level = "debug", skip_all)]
    async fn list_access_keys(
        &self,
        request: Request<pb::ListAccessKeysRequest>,
    ) -> RpcResult<pb::ListAccessKeysResponse> {
        let limits = CallerLimits::for_request(&request);
        let all = async {
            self.authorize(&request, Right::WatchView)?;
            // A coordinator that is cut off would bring revoked keys back.
            leave_to_leader!(self, request, control_client.list_access_keys);
            self.context.consensus.catch_up().await?;
            Ok(self.valid_access_keys())
        };
        let call = async { all.await.map(|all| limits.filter_access_keys(all)) };
        self.answer_call(ControlRpc::ListAccessKeys, call).await
    }

    /// Returns the key of the calling node's disks.
    #[instrument(skip_all, fields(node = request.get_ref().node_id))]
    async fn disk_key(
        &self,
        request: Request<pb::DiskKeyRequest>,
    ) -> RpcResult<pb::DiskKeyResponse> {
        let call = async {
            let node = NodeId(request.get_ref().node_id);
            self.authorize(&request, Right::ActAsNode(node))?;
            leave_to_leader!(self, request, control_client.disk_key);
            self.derive_disk_key(node).await
        };
        self.answer_call(ControlRpc::DiskKey, call).await
    }

    /// Revokes a token.
    #[instrument(skip_all, fields(token = request.get_ref().id))]
    async fn revoke_token(
        &self,
        request: Request<pb::RevokeTokenRequest>,
    ) -> RpcResult<pb::RevokeTokenResponse> {
        let call = async {
            self.authorize(&request, Right::Change)?;
            leave_to_leader!(self, request, control_client.revoke_token);
            let (author, id) = (caller_name(&request), request.into_inner().id);
            let what = format!("token {id} revoked");
            let revoke = audited(ClusterOp::RevokeToken { id }, author, what);
            self.context.propose(revoke).await?;
            Ok(pb::RevokeTokenResponse {})
        };
        self.answer_call(ControlRpc::RevokeToken, call).await
    }

    /// Revokes the certificates of one holder, or replaces the cluster's authority with `all`.
    #[instrument(skip_all, fields(holder = request.get_ref().name))]
    async fn revoke_certificates(
        &self,
        request: Request<pb::RevokeCertificatesRequest>,
    ) -> RpcResult<pb::RevokeCertificatesResponse> {
        let call = async {
            self.authorize(&request, Right::Change)?;
            leave_to_leader!(self, request, control_client.revoke_certificates);
            if request.get_ref().all {
                let author = caller_name(&request);
                return self.replace_authority(author).await;
            }
            let name = validation::certificate_holder(&request.get_ref().name)?;
            let what = format!("certificates of {name} revoked");
            // Certificates name the second in which they were signed. Those of the next second are valid again.
            let before = rights::now_ms() / 1000 + 1;
            let revoke = ClusterOp::RevokeCertificates { name, before };
            self.context
                .propose(audited(revoke, caller_name(&request), what))
                .await?;
            Ok(pb::RevokeCertificatesResponse {})
        };
        self.answer_call(ControlRpc::RevokeCertificates, call).await
    }

    /// Returns the latest changes of the cluster with their authors.
    #[instrument(level = "debug", skip_all)]
    async fn audit(&self, request: Request<pb::AuditRequest>) -> RpcResult<pb::AuditResponse> {
        let call = async {
            self.authorize(&request, Right::Inspect)?;
            leave_to_leader!(self, request, control_client.audit);
            self.context.consensus.catch_up().await?;
            Ok(self.recent_changes(request.get_ref().last))
        };
        self.answer_call(ControlRpc::Audit, call).await
    }

    /// Changes an operator's settings for a node, or removes the node.
    #[instrument(skip_all, fields(node = request.get_ref().node_id))]
    async fn change_node(
        &self,
        request: Request<pb::ChangeNodeRequest>,
    ) -> RpcResult<pb::ChangeNodeResponse> {
        let call = async {
            self.authorize(&request, Right::Change)?;
            let change = validation::node_change(request.get_ref())?;
            leave_to_leader!(self, request, control_client.change_node);
            let node = NodeId(request.get_ref().node_id);
            let what = format!("{node} {change}");
            let change = audited(
                ClusterOp::ChangeNode { node, change },
                caller_name(&request),
                what,
            );
            let applied = self.context.commit(change).await?;
            applied.result?;
            Ok(pb::ChangeNodeResponse {
                unchanged: applied.effects.is_empty(),
            })
        };
        self.answer_call(ControlRpc::ChangeNode, call).await
    }

    /// Opens a client's lock session.
    #[instrument(skip_all, fields(client = request.get_ref().client))]
    async fn open_locks(
        &self,
        request: Request<pb::OpenLocksRequest>,
    ) -> RpcResult<pb::OpenLocksResponse> {
        let call = async {
            self.authorize(&request, Right::Lock)?;
            leave_to_leader!(self, request, control_client.open_locks);
            self.open_lock_session(request.into_inner()).await
        };
        self.answer_call(ControlRpc::OpenLocks, call).await
    }

    /// Takes, releases and tests file locks.
    #[instrument(level = "debug", skip_all)]
    async fn change_locks(
        &self,
        request: Request<pb::ChangeLocksRequest>,
    ) -> RpcResult<pb::ChangeLocksResponse> {
        let call = async {
            self.authorize(&request, Right::Lock)?;
            // Checked here: the leader sees the connection of this coordinator, and not the caller's certificate.
            CallerLimits::for_request(&request).check_locks(&request.get_ref().calls)?;
            leave_to_leader!(self, request, control_client.change_locks);
            self.run_lock_calls(request.into_inner()).await
        };
        self.answer_call(ControlRpc::ChangeLocks, call).await
    }

    /// Renews a client's lock lease, and waits for queued locks.
    #[instrument(level = "debug", skip_all)]
    async fn await_locks(
        &self,
        request: Request<pb::AwaitLocksRequest>,
    ) -> RpcResult<pb::AwaitLocksResponse> {
        let call = async {
            self.authorize(&request, Right::Lock)?;
            leave_to_leader!(self, request, control_client.await_locks);
            self.wait_for_locks(request.into_inner()).await
        };
        self.answer_call(ControlRpc::AwaitLocks, call).await
    }

    /// Closes a client's lock session, and releases its locks.
    #[instrument(level = "debug", skip_all)]
    async fn close_locks(
        &self,
        request: Request<pb::CloseLocksRequest>,
    ) -> RpcResult<pb::CloseLocksResponse> {
        let call = async {
            self.authorize(&request, Right::Lock)?;
            leave_to_leader!(self, request, control_client.close_locks);
            let session = request.get_ref().session;
            let close = ClusterOp::CloseLocks { session };
            self.context.propose(close).await?;
            Ok(pb::CloseLocksResponse {})
        };
        self.answer_call(ControlRpc::CloseLocks, call).await
    }

    /// Lists the file locks that the caller may see.
    #[instrument(level = "debug", skip_all)]
    async fn list_locks(
        &self,
        request: Request<pb::ListLocksRequest>,
    ) -> RpcResult<pb::ListLocksResponse> {
        let call = async {
            self.authorize(&request, Right::SeeLocks)?;
            let limits = CallerLimits::for_request(&request);
            let mut listed = match self.leader_for(&request)? {
                Some(leader) => {
                    let mut client = self.context.peers.control_client(leader.addr())?;
                    let ask = |request| async move { client.list_locks(request).await };
                    leader.forward(request, ask).await?
                }
                None => {
                    self.context.consensus.catch_up().await?;
                    self.all_file_locks()
                }
            };
            // Applied here: the leader sees the connection of this coordinator, and not the caller's certificate.
            limits.filter_locks(&mut listed.locks);
            Ok(listed)
        };
        self.answer_call(ControlRpc::ListLocks, call).await
    }
}
