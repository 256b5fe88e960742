//! Calls that read and change the group of coordinators.

use futures::future::BoxFuture;
use millpond_proto::wire::pb;

use super::ControlClient;
use crate::NetError;
use crate::control::types::CoordinatorInfo;

impl ControlClient {
    /// Returns the members of the group of coordinators.
    ///
    /// # Errors
    /// `Unavailable` if no coordinator answers.
    pub fn coordinators(&self) -> BoxFuture<'_, Result<Vec<CoordinatorInfo>, NetError>> {
        Box::pin(async move {
            let response = self
                .call(
                    "list the coordinators",
                    pb::CoordinatorsRequest {},
                    |mut stub, request| async move { stub.coordinators(request).await },
                )
                .await?;
            Ok(coordinator_infos(response))
        })
    }

    /// Adds the waiting coordinator at `addr` to the group. Returns the members.
    ///
    /// # Errors
    /// `Unavailable` if that coordinator or the group does not answer; `Invalid` for a malformed address.
    pub fn add_coordinator<'a>(
        &'a self,
        addr: &'a str,
    ) -> BoxFuture<'a, Result<Vec<CoordinatorInfo>, NetError>> {
        Box::pin(async move {
            let request = pb::AddCoordinatorRequest {
                addr: addr.to_owned(),
            };
            let response = self
                .call(
                    "add the coordinator",
                    request,
                    |mut stub, request| async move { stub.add_coordinator(request).await },
                )
                .await?;
            Ok(coordinator_infos(response))
        })
    }

    /// Removes the coordinator `id` from the group. Returns the remaining members.
    ///
    /// # Errors
    /// `NotFound` if there is no such coordinator; `Invalid` for the last one; `Unavailable` if no coordinator answers.
    pub fn remove_coordinator(
        &self,
        id: u64,
    ) -> BoxFuture<'_, Result<Vec<CoordinatorInfo>, NetError>> {
        Box::pin(async move {
            let response = self
                .call(
                    "remove the coordinator",
                    pb::RemoveCoordinatorRequest { id },
                    |mut stub, request| async move { stub.remove_coordinator(request).await },
                )
                .await?;
            Ok(coordinator_infos(response))
        })
    }

    /// Makes the coordinator `id` the leader. Returns the members.
    ///
    /// # Errors
    /// `NotFound` if there is no such coordinator; `Unavailable` or `Timeout` if it does not become the leader.
    pub fn transfer_lead(&self, id: u64) -> BoxFuture<'_, Result<Vec<CoordinatorInfo>, NetError>> {
        Box::pin(async move {
            let response = self
                .call(
                    "transfer the lead",
                    pb::TransferLeadRequest { id },
                    |mut stub, request| async move { stub.transfer_lead(request).await },
                )
                .await?;
            Ok(coordinator_infos(response))
        })
    }
}

/// Converts the members of the group.
fn coordinator_infos(response: pb::CoordinatorsResponse) -> Vec<CoordinatorInfo> {
    response.coordinators.into_iter().map(Into::into).collect()
}
