//! The background tasks of a running coordinator. Each ends when `context.stop` is cancelled.

use std::sync::Arc;
use std::time::{Duration, Instant};

use millpond_process::Readiness;
use tokio::time::MissedTickBehavior;
use tokio_util::task::TaskTracker;
use tonic::transport::Server;

use super::deaths::declare_dead_nodes;
use super::job_scheduler::schedule_jobs;
use super::startup::use_authority;
use crate::authority;
use crate::engine::ClusterOp;
use crate::founding::{GroupSearch as _, MAJORITY_LOST_REMEDY};
use crate::group::IncomingConnections;
use crate::raft::GroupMember;
use crate::service::write_back;
use crate::service::{ControlService, CoordinatorContext, GroupService};
use crate::usage_history::{copy_history, record_history};

/// Interval of HTTP/2 pings on a connection, and the time to answer one. A peer that does not answer is disconnected.
const KEEPALIVE: Duration = Duration::from_secs(10);

/// Largest number of concurrent streams on one connection.
const MAX_STREAMS_PER_CONNECTION: u32 = 256;

/// Interval at which the gauges of the log and the file locks are updated.
const GAUGE_INTERVAL: Duration = Duration::from_millis(500);

/// Interval at which expired lock leases are looked for.
const LEASE_SWEEP_INTERVAL: Duration = Duration::from_millis(250);

/// Interval at which a coordinator checks its address in the group, and whether the group has a leader.
const GROUP_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Time without a leader after which the group is reported as leaderless. Elections are shorter.
const REPORT_LEADERLESS_AFTER: Duration = Duration::from_secs(10);

/// Serves nodes, clients and other coordinators on the connections of `incoming`.
pub(super) async fn serve_calls(context: Arc<CoordinatorContext>, incoming: IncomingConnections) {
    let stop = context.stop.clone();
    let service = ControlService::new(Arc::clone(&context));
    let served = Server::builder()
        .max_concurrent_streams(MAX_STREAMS_PER_CONNECTION)
        // A host that loses its power closes no connection. Only the pings show that it is gone.
        .http2_keepalive_interval(Some(KEEPALIVE))
        .http2_keepalive_timeout(Some(KEEPALIVE))
        .add_service(service.clone().into_server())
        .add_service(service.clone().into_cache_server())
        .add_service(service.into_monitor_server())
        .add_service(GroupService::new_server(Arc::clone(&context)))
        .serve_with_incoming_shutdown(incoming, stop.cancelled())
        .await;
    if let Err(error) = served {
        tracing::error!(%error, "cannot serve");
        // `Coordinator::failed` waits for this, and ends the process.
        context.stop.cancel();
    }
}

/// Starts the tasks of a coordinator that is in its group.
pub(super) fn start_cluster_tasks(context: &Arc<CoordinatorContext>, tasks: &TaskTracker) {
    tasks.spawn(follow_authority(Arc::clone(context)));
    tasks.spawn(declare_dead_nodes(Arc::clone(context)));
    tasks.spawn(end_expired_leases(Arc::clone(context)));
    tasks.spawn(announce_address(Arc::clone(context)));
    tasks.spawn(schedule_jobs(Arc::clone(context)));
    tasks.spawn(record_history(Arc::clone(context)));
    tasks.spawn(copy_history(Arc::clone(context)));
    tasks.spawn(write_back::maintain_logs(Arc::clone(context)));
}

/// Follows the certificate authority in the replicated state, which an operator may replace: shows nodes and clients
/// a certificate that the new one signed.
async fn follow_authority(context: Arc<CoordinatorContext>) {
    let mut published = context.consensus.published();
    loop {
        published.mark_unchanged();
        if let Some((cert, key)) = context.recorded_authority()
            && context.peers.served_authority().as_ref() != Some(&cert)
        {
            let taken = authority::from_recorded(&cert, &key.0);
            match taken.and_then(|authority| use_authority(&context, &authority)) {
                Ok(()) => tracing::warn!(
                    "the cluster's certificate authority was replaced: earlier certificates are invalid"
                ),
                Err(error) => tracing::error!(%error, "the cluster's new authority cannot be used"),
            }
        }
        tokio::select! {
            () = context.stop.cancelled() => return,
            changed = published.changed() => if changed.is_err() { return },
        }
    }
}

/// Updates this coordinator's address in the group's membership, if it differs from that of the last start.
async fn announce_address(context: Arc<CoordinatorContext>) {
    let (consensus, own) = (&context.consensus, &context.advertised);
    loop {
        let group = consensus.group_members();
        let known = group.iter().find(|member| member.id == consensus.id());
        // A coordinator that was removed from the group must not add itself again.
        if known.is_some_and(|known| known.addr != *own) {
            let result = match consensus.leader() {
                Some((leader, _)) if leader == consensus.id() => {
                    let result = consensus.add_member(consensus.id(), own).await;
                    result.map_err(|e| e.to_string())
                }
                Some((_, leader)) => {
                    let result = context.peers.request_entry(&leader, consensus.id(), own);
                    result.await.map_err(|e| e.to_string())
                }
                // Its old address is out of date, so no leader can send it a heartbeat. Any other member passes the
                // request on.
                None => announce_to_any_member(&context, &group).await,
            };
            match result {
                Ok(()) => tracing::info!(addr = own, "the group knows the new address"),
                Err(error) => tracing::debug!(error, "the group does not know the new address yet"),
            }
        }
        tokio::select! {
            () = context.stop.cancelled() => return,
            () = tokio::time::sleep(GROUP_CHECK_INTERVAL) => {}
        }
    }
}

/// Asks the other members of `group` one after the other to record this coordinator's address, until one has done so.
/// Returns the last error if all fail.
async fn announce_to_any_member(
    context: &CoordinatorContext,
    group: &[GroupMember],
) -> Result<(), String> {
    let own = context.consensus.id();
    let mut last = String::new();
    for member in group.iter().filter(|member| member.id != own) {
        let result = context
            .peers
            .request_entry(&member.addr, own, &context.advertised);
        match result.await {
            Ok(()) => return Ok(()),
            Err(error) => last = error.to_string(),
        }
    }
    Err(last)
}

/// Updates the gauges of the view after each of its changes, and those of the log and the file locks at intervals.
pub(super) async fn update_gauges(context: Arc<CoordinatorContext>) {
    let (consensus, metrics) = (&context.consensus, &context.metrics);
    let mut published = consensus.published();
    let locks = consensus.locks();
    let mut ticks = tokio::time::interval(GAUGE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let view = published.borrow_and_update().view.clone();
        if let Some(view) = view {
            let leaving = context.job_board.lock().leaving.nodes();
            metrics.set_view(&view, &leaving);
        }
        // Cloned first: a borrowed value blocks the state machine, which sends the next one.
        let file_locks = Arc::clone(&locks.borrow());
        metrics.locks.set(file_locks.len() as i64);
        let applied = consensus.last_applied_index();
        metrics.raft_last_applied_index.set(applied as i64);
        metrics.raft_leader.set(consensus.is_leader().into());
        tokio::select! {
            () = context.stop.cancelled() => return,
            changed = published.changed() => if changed.is_err() { return },
            _ = ticks.tick() => {}
        }
    }
}

/// Shows in `readiness` and in the log when this coordinator stops working for its group.
pub(super) async fn report_fitness(context: Arc<CoordinatorContext>, readiness: Readiness) {
    let mut unfit = context.consensus.unfit();
    while let Some(Ok(())) = context.stop.run_until_cancelled(unfit.changed()).await {
        let unfit = *unfit.borrow_and_update();
        if let Some(why) = unfit {
            tracing::warn!(%why, "not ready: nodes and clients are sent to other coordinators");
            readiness.set_not_ready(why.to_string());
        } else {
            readiness.set_ready();
        }
    }
}

/// Closes the lock sessions of clients whose lease has expired, while this coordinator leads.
async fn end_expired_leases(context: Arc<CoordinatorContext>) {
    let locks = context.consensus.locks();
    let mut ticks = tokio::time::interval(LEASE_SWEEP_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let stop = &context.stop;
    while stop.run_until_cancelled(ticks.tick()).await.is_some() {
        if !context.consensus.is_leader() {
            context.leases.lock().reset();
            continue;
        }
        let now = Arc::clone(&locks.borrow());
        // A block of its own: the lock must not be held while the sessions are closed below.
        let expired = {
            let term = context.consensus.term();
            let mut leases = context.leases.lock();
            leases.sweep(&now.leases(), term, Instant::now())
        };
        for session in expired {
            let client = now.sessions().get(&session).map_or("", |s| &s.client);
            tracing::warn!(
                client,
                "the lease of a client with file locks has expired: its locks are released"
            );
            if let Err(error) = context.propose(ClusterOp::CloseLocks { session }).await {
                tracing::warn!(client, %error, "the locks are not released yet, will try again");
            }
        }
    }
}

/// Logs an error with its remedy when the group has lost its majority, once per loss.
pub(super) async fn report_lost_majority(context: Arc<CoordinatorContext>) {
    let consensus = &context.consensus;
    let mut led = Instant::now();
    let mut reported = false;
    loop {
        let group = consensus.group_members();
        // A coordinator without a group has no majority to lose.
        if group.is_empty() || consensus.has_leader() {
            led = Instant::now();
            reported = false;
        } else if led.elapsed() >= consensus.timeouts.scale(REPORT_LEADERLESS_AFTER) && !reported {
            reported = true;
            let voters = group.iter().filter(|member| member.votes);
            let answers = voters.map(|member| async {
                let there = context.peers.introduce(&member.addr).await;
                member.id == consensus.id() || there.is_ok_and(|there| there.id == member.id)
            });
            let answers = futures::future::join_all(answers).await;
            let group: Vec<&str> = group.iter().map(|member| &*member.addr).collect();
            let group = group.join(", ");
            if 2 * answers.iter().filter(|it| **it).count() > answers.len() {
                tracing::error!(
                    group,
                    "no coordinator leads, although a majority answers: their disks or their network are too slow; see --patience"
                );
            } else {
                tracing::error!(
                    group,
                    "no coordinator leads, because less than a majority answers: {MAJORITY_LOST_REMEDY}"
                );
            }
        }
        tokio::select! {
            () = context.stop.cancelled() => return,
            () = tokio::time::sleep(GROUP_CHECK_INTERVAL) => {}
        }
    }
}
