//! The gRPC service that the coordinators of a group use among themselves.

use std::sync::Arc;

use millpond_proto::ErrorKind;
use millpond_proto::wire::pb;
use millpond_proto::wire::pb::group_server::{Group, GroupServer};
use millpond_proto::wire::status::grpc_status;
use tonic::{Request, Response, Status};

use super::group_admin::record_in_audit;
use super::{CoordinatorContext, RpcResult};
use crate::engine::command::latest_format;
use crate::failure::Failure;
use crate::founding::GroupSearch as _;
use crate::group::{Caller, MAX_MESSAGE};
use crate::raft::GroupStanding;

/// The release of this process.
pub(crate) const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// The `Group` service. It serves only coordinators of the same group.
#[derive(Debug)]
pub(crate) struct GroupService {
    context: Arc<CoordinatorContext>,
}

impl GroupService {
    /// Returns the service for the gRPC server.
    pub(crate) fn new_server(context: Arc<CoordinatorContext>) -> GroupServer<Self> {
        GroupServer::new(Self { context })
            .max_decoding_message_size(MAX_MESSAGE)
            .max_encoding_message_size(MAX_MESSAGE)
    }
}

/// Refuses callers that have not proved to be a coordinator of this group, by a certificate that only the group's
/// secret can sign.
fn require_coordinator<T>(request: &Request<T>) -> Result<(), Status> {
    let caller = request.extensions().get::<Caller>();
    if caller.is_some_and(Caller::is_coordinator) {
        return Ok(());
    }
    let message = "only coordinators of this group may ask that: they share its --secret-file";
    Err(grpc_status(ErrorKind::Denied, message))
}

#[tonic::async_trait]
impl Group for GroupService {
    /// Handles a Raft message of another coordinator.
    async fn consensus(
        &self,
        request: Request<pb::ConsensusRequest>,
    ) -> RpcResult<pb::ConsensusResponse> {
        require_coordinator(&request)?;
        let request = request.into_inner();
        let consensus = &self.context.consensus;
        // A coordinator that lost its disk comes back with a new id at its old address. It must not answer for the old
        // id, whose votes it does not know.
        if request.target != consensus.id() {
            let message = format!(
                "this is coordinator {}, not {}: another coordinator has its address",
                consensus.id(),
                request.target
            );
            return Err(grpc_status(ErrorKind::Unavailable, message));
        }
        let of_others = request
            .formats
            .iter()
            .filter(|(id, _)| **id != consensus.id());
        self.context
            .peers
            .record_formats(of_others.map(|(id, format)| (*id, *format)));
        let body = consensus.receive(request.kind(), &request.body).await;
        Ok(Response::new(pb::ConsensusResponse {
            body: body.map_err(|error| Failure::invalid(error.to_string()))?,
            format: latest_format(),
        }))
    }

    /// Adds the calling coordinator to the group, or updates its address. A coordinator that does not lead passes the
    /// request on to the leader.
    async fn enter(&self, request: Request<pb::EnterRequest>) -> RpcResult<pb::EnterResponse> {
        require_coordinator(&request)?;
        let request = request.into_inner();
        let consensus = &self.context.consensus;
        if consensus.is_leader() {
            consensus.add_member(request.id, &request.addr).await?;
            let by = format!("coordinator {}", request.id);
            let what = format!(
                "coordinator {} in the group, at {}",
                request.id, request.addr
            );
            record_in_audit(&self.context, by, what).await;
            return Ok(Response::new(pb::EnterResponse {}));
        }
        // The caller does not know who leads. The request is passed on only once: without a known leader the caller
        // tries again.
        match consensus.leader() {
            // A leader whose own entry is half done completes it by itself, so its request is not sent back to it.
            Some((leader, addr)) if leader != consensus.id() && leader != request.id => {
                let peers = &self.context.peers;
                peers
                    .request_entry(&addr, request.id, &request.addr)
                    .await?;
                Ok(Response::new(pb::EnterResponse {}))
            }
            _ => Err(grpc_status(
                ErrorKind::Unavailable,
                "no coordinator leads at the moment",
            )),
        }
    }

    /// Returns this coordinator's id, its knowledge of a group, and its `--peers`.
    async fn introduce(
        &self,
        request: Request<pb::IntroduceRequest>,
    ) -> RpcResult<pb::IntroduceResponse> {
        require_coordinator(&request)?;
        let consensus = &self.context.consensus;
        let standing = consensus.standing().await;
        let standing = standing.map_err(|e| grpc_status(ErrorKind::Unavailable, e.to_string()))?;
        let group = match standing {
            GroupStanding::NoGroup => pb::GroupKnowledge::None,
            _ if consensus.has_leader() => pb::GroupKnowledge::Led,
            _ => pb::GroupKnowledge::Leaderless,
        };
        Ok(Response::new(pb::IntroduceResponse {
            id: consensus.id(),
            group: group.into(),
            peers: self.context.named_peers.clone(),
            release: RELEASE.to_owned(),
        }))
    }

    /// Returns files of the usage history that the caller lacks.
    async fn copy_usage(
        &self,
        request: Request<pb::CopyUsageRequest>,
    ) -> RpcResult<pb::CopyUsageResponse> {
        require_coordinator(&request)?;
        let names = request.into_inner().names;
        let context = Arc::clone(&self.context);
        let files = tokio::task::spawn_blocking(move || context.usage_files.lacked_by(&names));
        let files = files.await.map_err(std::io::Error::from).flatten();
        let files = files.map_err(|error| Failure::internal(error.to_string()))?;
        Ok(Response::new(pb::CopyUsageResponse { files }))
    }

    /// Stands for election until this coordinator leads.
    async fn lead(&self, request: Request<pb::LeadRequest>) -> RpcResult<pb::LeadResponse> {
        require_coordinator(&request)?;
        self.context.consensus.stand_for_election().await?;
        Ok(Response::new(pb::LeadResponse {}))
    }
}
