//! Forwards calls that only the leader can answer. A call is forwarded only once.

use std::future::Future;
use std::time::Duration;

use millpond_proto::ErrorKind;
use tonic::{Request, Response, Status};

use super::ControlService;
use super::audit::{ORIGINAL_CALLER, caller_name};
use super::rights::bearer;
use crate::failure::Failure;
use crate::group::{Caller, answer_within};

/// Forwards the call to the leader and returns its answer, if another coordinator leads.
macro_rules! leave_to_leader {
    ($service:ident, $request:ident, $client:ident.$call:ident $(, within $limit:expr)?) => {
        if let Some(leader) = $service.leader_for(&$request)? {
            $(let leader = leader.with_limit($limit);)?
            let mut client = $service.context.peers.$client(leader.addr())?;
            let ask = |request| async move { client.$call(request).await };
            return leader.forward($request, ask).await;
        }
    };
}
pub(super) use leave_to_leader;

/// The leader, where that is another coordinator.
pub(super) struct RemoteLeader {
    addr: String,
    limit: Duration,
}

impl ControlService {
    /// Returns the leader that must answer `request`. `None` means that this coordinator leads, and answers itself.
    ///
    /// # Errors
    /// `Unavailable` while no leader is known, and for a call that another coordinator has forwarded already. The
    /// caller tries again in a moment.
    pub(super) fn leader_for<T>(
        &self,
        request: &Request<T>,
    ) -> Result<Option<RemoteLeader>, Failure> {
        let consensus = &self.context.consensus;
        if consensus.is_leader() {
            return Ok(None);
        }
        let unavailable = |why| Err(Failure::new(ErrorKind::Unavailable, why));
        let caller = request.extensions().get::<Caller>();
        // Two coordinators that take each other for the leader would otherwise forward a call for ever.
        if caller.is_some_and(Caller::is_coordinator) {
            return unavailable("the leader of the coordinators has changed; try again");
        }
        match consensus.leader() {
            Some((id, addr)) if id != consensus.id() => Ok(Some(RemoteLeader {
                addr,
                // The caller would repeat a change that the leader is still making.
                limit: 2 * consensus.proposal_deadline() + consensus.timeouts.raft_answer(),
            })),
            _ => unavailable("no coordinator leads at the moment; try again"),
        }
    }
}

impl RemoteLeader {
    /// Changes the time limit for the leader's answer.
    pub(super) const fn with_limit(mut self, limit: Duration) -> Self {
        self.limit = limit;
        self
    }

    /// Returns the leader's address.
    pub(super) fn addr(&self) -> &str {
        &self.addr
    }

    /// Has `call` send `request` to the leader. Its answer or error is passed on as it is.
    pub(super) async fn forward<Q, A, F>(
        self,
        request: Request<Q>,
        call: impl FnOnce(Request<Q>) -> F,
    ) -> Result<A, Failure>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        // The leader must see the token, because it counts its uses.
        let token = bearer(&request).and_then(|token| token.parse().ok());
        let caller = caller_name(&request).parse().ok();
        let mut forwarded = Request::new(request.into_inner());
        if let Some(caller) = caller {
            forwarded.metadata_mut().insert(ORIGINAL_CALLER, caller);
        }
        if let Some(token) = token {
            forwarded.metadata_mut().insert("authorization", token);
        }
        // Boxed to keep the caller's future small: most calls are answered by this coordinator.
        Box::pin(answer_within(self.limit, call(forwarded))).await
    }
}
