//! Lists and changes the members of the group of coordinators.

use futures::future::join_all;
use millpond_proto::wire::pb;

use super::CoordinatorContext;
use super::audit::audited;
use super::group_service::RELEASE;
use crate::engine::ClusterOp;
use crate::failure::Failure;
use crate::founding::GroupSearch as _;
use crate::raft::unknown_member;

/// Returns the members of the group as this coordinator knows them. Asks each one for its release, to find out whether
/// it is running.
pub(super) async fn members(context: &CoordinatorContext) -> pb::CoordinatorsResponse {
    let own = context.consensus.id();
    let coordinators = context
        .consensus
        .group_members()
        .into_iter()
        .map(|member| async move {
            let release = match member.id == own {
                true => Some(RELEASE.to_owned()),
                false => match context.peers.introduce(&member.addr).await {
                    // A coordinator that lost its disk has a new id, so it is not this member.
                    Ok(there) => (there.id == member.id).then_some(there.release),
                    Err(error) => {
                        tracing::debug!(%error, "coordinator does not answer");
                        None
                    }
                },
            };
            pb::Coordinator {
                id: member.id,
                addr: member.addr,
                leads: member.leads,
                votes: member.votes,
                behind: member.behind,
                silent: release.is_none(),
                release: release.unwrap_or_default(),
            }
        });
    // All at the same time, because each one that is down takes the whole time limit.
    pb::CoordinatorsResponse {
        coordinators: join_all(coordinators).await,
    }
}

/// Adds the coordinator at `addr` to the group. `by` is the author for the audit.
pub(super) async fn add(
    context: &CoordinatorContext,
    addr: &str,
    by: String,
) -> Result<pb::CoordinatorsResponse, Failure> {
    let id = context.peers.introduce(addr).await?.id;
    context.consensus.add_member(id, addr).await?;
    let what = format!("coordinator {id} in the group, at {addr}");
    record_in_audit(context, by, what).await;
    Ok(members(context).await)
}

/// Removes the coordinator `id` from the group.
pub(super) async fn remove(
    context: &CoordinatorContext,
    id: u64,
    by: String,
) -> Result<pb::CoordinatorsResponse, Failure> {
    context.consensus.remove_member(id).await?;
    record_in_audit(
        context,
        by,
        format!("coordinator {id} taken out of the group"),
    )
    .await;
    Ok(members(context).await)
}

/// Makes the coordinator `id` the leader.
pub(super) async fn transfer(
    context: &CoordinatorContext,
    id: u64,
    by: String,
) -> Result<pb::CoordinatorsResponse, Failure> {
    let consensus = &context.consensus;
    let group = consensus.group_members();
    let target = group.into_iter().find(|member| member.id == id);
    // A member without a vote cannot win an election.
    let Some(target) = target.filter(|member| member.votes) else {
        return Err(unknown_member(id));
    };
    if id != consensus.id() {
        // A coordinator that is down must not hold up other changes.
        if let Err(error) = context.peers.introduce(&target.addr).await {
            return Err(Failure::invalid(format!(
                "coordinator {id} does not answer, so start it or choose another one: {error}"
            )));
        }
        // Recorded before the change, because this coordinator cannot propose commands afterwards.
        record_in_audit(context, by, format!("coordinator {id} is to lead")).await;
        let election = context.peers.request_lead(&target.addr);
        consensus.give_way_to(id, election).await??;
    }
    let mut answer = members(context).await;
    for coordinator in &mut answer.coordinators {
        // This coordinator may not have heard of the new leader yet.
        coordinator.leads = coordinator.id == id;
    }
    Ok(answer)
}

/// Adds a change of the group to the audit. A failure is only logged, because the group has changed already.
pub(crate) async fn record_in_audit(context: &CoordinatorContext, by: String, what: String) {
    if let Err(error) = context
        .propose(audited(ClusterOp::AuditOnly, by, what.clone()))
        .await
    {
        tracing::warn!(what, %error, "a change is not in the audit");
    }
}
