//! Calls that read and change the group of coordinators.

use futures::TryFutureExt;
use futures::future::BoxFuture;
use millpond_proto::wire::pb;

use super::{ControlClient, Stub};
use crate::NetError;

impl ControlClient {
    /// Returns the members of the group of coordinators.
    ///
    /// # Errors
    /// `Unavailable` if no coordinator answers.
    pub fn coordinators(&self) -> BoxFuture<'_, Result<Vec<pb::Coordinator>, NetError>> {
        let request = pb::CoordinatorsRequest {};
        let call = self.call("list the coordinators", Stub::coordinators, request);
        Box::pin(call.map_ok(|response| response.coordinators))
    }

    /// Adds the waiting coordinator at `addr` to the group. Returns the members.
    ///
    /// # Errors
    /// `Unavailable` if that coordinator or the group does not answer; `Invalid` for a malformed address.
    pub fn add_coordinator(
        &self,
        addr: &str,
    ) -> BoxFuture<'_, Result<Vec<pb::Coordinator>, NetError>> {
        let request = pb::AddCoordinatorRequest {
            addr: addr.to_owned(),
        };
        let call = self.call("add the coordinator", Stub::add_coordinator, request);
        Box::pin(call.map_ok(|response| response.coordinators))
    }

    /// Removes the coordinator `id` from the group. Returns the remaining members.
    ///
    /// # Errors
    /// `NotFound` if there is no such coordinator; `Invalid` for the last one; `Unavailable` if no coordinator answers.
    pub fn remove_coordinator(
        &self,
        id: u64,
    ) -> BoxFuture<'_, Result<Vec<pb::Coordinator>, NetError>> {
        let request = pb::RemoveCoordinatorRequest { id };
        let call = self.call("remove the coordinator", Stub::remove_coordinator, request);
        Box::pin(call.map_ok(|response| response.coordinators))
    }

    /// Makes the coordinator `id` the leader. Returns the members.
    ///
    /// # Errors
    /// `NotFound` if there is no such coordinator; `Unavailable` or `Timeout` if it does not become the leader.
    pub fn transfer_lead(&self, id: u64) -> BoxFuture<'_, Result<Vec<pb::Coordinator>, NetError>> {
        let request = pb::TransferLeadRequest { id };
        let call = self.call("transfer the lead", Stub::transfer_lead, request);
        Box::pin(call.map_ok(|response| response.coordinators))
    }
}
