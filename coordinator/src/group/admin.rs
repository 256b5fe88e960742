//! Administration of tokens by a process that knows the group's secret.
//!
//! The first token of a cluster is otherwise made on a coordinator's own host. An orchestrator's setup job runs
//! elsewhere, but it has made the secret, and so it may call as a coordinator does.

use std::time::Duration;

use millpond_net::NetError;
use millpond_proto::wire::pb;
use millpond_proto::wire::pb::control_client::ControlClient;
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::peers::{CoordinatorPeers, call_within};
use crate::failure::Failure;
use crate::secret::GroupSecret;

/// Time limit for the answer of one coordinator.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A client that creates, lists and revokes tokens with the rights of a coordinator.
#[derive(Debug)]
pub struct GroupAdmin {
    peers: CoordinatorPeers,
    addrs: Vec<String>,
}

/// The failures of one call at each coordinator.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
pub struct GroupCallError(Vec<Failure>);

impl GroupCallError {
    /// Reports whether the same call may succeed later, as when the group has no leader yet.
    pub fn is_transient(&self) -> bool {
        // Followers always answer `Unavailable`, so any other answer is the leader's.
        self.0.iter().all(|error| error.kind().is_transient())
    }
}

impl GroupAdmin {
    /// Returns a client of the coordinators at `addrs`, which must include the leader: coordinators do not forward
    /// each other's calls.
    ///
    /// # Errors
    /// Fails when the system gives no random numbers.
    pub fn new(secret: &GroupSecret, addrs: Vec<String>) -> Result<Self, NetError> {
        let peers = CoordinatorPeers::new(secret, None)?;
        Ok(Self { peers, addrs })
    }

    /// Creates a token for `role` that is valid for `ttl`. Returns its text and its description.
    ///
    /// # Errors
    /// Fails when no leader answers, or the leader refuses the role or the lifetime.
    pub async fn create_token(
        &self,
        role: &str,
        ttl: Duration,
    ) -> Result<(String, pb::Token), GroupCallError> {
        let request = pb::CreateTokenRequest {
            role: role.to_owned(),
            ttl_ms: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX),
            ..pb::CreateTokenRequest::default()
        };
        let create = self.call_leader(request, |mut client, request| async move {
            client.create_token(request).await
        });
        let created = create.await?;
        Ok((created.token, created.info.unwrap_or_default()))
    }

    /// Returns the valid tokens, including all that were created before the call.
    ///
    /// # Errors
    /// Fails when no leader answers.
    pub async fn tokens(&self) -> Result<Vec<pb::Token>, GroupCallError> {
        let list = self.call_leader(pb::ListTokensRequest {}, |mut client, request| async move {
            client.list_tokens(request).await
        });
        Ok(list.await?.tokens)
    }

    /// Revokes the token `id`.
    ///
    /// # Errors
    /// Fails when no leader answers, or the token is unknown.
    pub async fn revoke_token(&self, id: &str) -> Result<(), GroupCallError> {
        let request = pb::RevokeTokenRequest { id: id.to_owned() };
        let revoke = self.call_leader(request, |mut client, request| async move {
            client.revoke_token(request).await
        });
        revoke.await.map(drop)
    }

    /// Sends `request` to one coordinator after the other, and returns the first answer.
    async fn call_leader<Q: Clone + Send + Sync, A, F>(
        &self,
        request: Q,
        call: impl Fn(ControlClient<Channel>, Q) -> F + Send,
    ) -> Result<A, GroupCallError>
    where
        F: Future<Output = Result<Response<A>, Status>> + Send,
    {
        let mut failures = Vec::new();
        for addr in &self.addrs {
            let client = self.peers.control_client(addr);
            let client = client.map_err(|error| GroupCallError(vec![error]))?;
            let sent = call(client, request.clone());
            match Box::pin(call_within(CALL_TIMEOUT, addr, sent)).await {
                Ok(answer) => return Ok(answer),
                Err(error) => failures.push(error),
            }
        }
        Err(GroupCallError(failures))
    }
}
