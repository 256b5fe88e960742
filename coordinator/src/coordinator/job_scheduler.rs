//! The leader's background task for jobs: gives them to nodes, and queues the loads that mounts schedule
//! and the restores of pinned loads.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use millpond_proto::clock::unix_ms;
use millpond_proto::job::{JobKind, JobSpec};
use millpond_proto::schedule::LoadSchedule;
use millpond_proto::{ClusterView, Mount};

use crate::engine::jobs::{JobOp, JobTable, NewJob, OrderOp};
use crate::engine::tokens::is_team_id;
use crate::engine::{ClusterCommand, ClusterOp, is_live};
use crate::job_board::restores::{Round, needless_restores};
use crate::service::CoordinatorContext;
use crate::service::audit::token_of_author;

/// Longest pause between two rounds. A change of the jobs or the nodes starts one at once.
const ROUND: Duration = Duration::from_millis(500);

/// Runs the rounds while this coordinator leads, and forgets the reports of nodes when it stops leading.
pub(super) async fn schedule_jobs(context: Arc<CoordinatorContext>) {
    let mut published = context.consensus.published();
    let mut led = false;
    let mut shown = Vec::new();
    loop {
        let (table, view) = {
            let state = published.borrow_and_update();
            (Arc::clone(&state.jobs), state.view.clone())
        };
        let leads = context.consensus.is_leader();
        if let Some(view) = view.filter(|_| leads) {
            run_round(&context, &table, &view).await;
        } else if led {
            context.job_board.lock().reset();
        }
        led = leads;
        context.metrics.set_jobs(&table);
        let loads = Vec::from_iter(context.job_board.lock().restores.shown().cloned());
        context.metrics.set_pinned_loads(&shown, &loads);
        shown = loads;
        tokio::select! {
            () = context.stop.cancelled() => return,
            changed = published.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(ROUND) => {}
        }
    }
}

/// Proposes the assignments, the scheduled loads and the restores that are due.
async fn run_round(context: &CoordinatorContext, table: &JobTable, view: &ClusterView) {
    {
        let mut usage = context.usage.lock();
        usage.sweep(Instant::now());
        usage.update_reachability(view, Instant::now());
        usage.update_mounts(&view.mounts);
        usage.update_stores(&view.mounts, Instant::now(), unix_ms(SystemTime::now()));
    }
    let now_ms = unix_ms(SystemTime::now());
    let mut due = context.job_board.lock().fail_killers(table, view, now_ms);
    due.extend(context.job_board.lock().plan(table, view, Instant::now()));
    due.extend(
        view.mounts
            .iter()
            .filter_map(|mount| scheduled_load(mount, table, now_ms)),
    );
    for job in needless_restores(table, view) {
        let progress = context.job_board.lock().current(job).progress;
        due.push(JobOp::Cancel {
            id: job.id,
            progress,
            now_ms,
        });
    }
    let restores = plan_restores(context, table, view, now_ms).into_iter();
    let due = due.into_iter().map(|op| ClusterOp::Job(op).into());
    for command in due.chain(restores.map(ClusterCommand::from)) {
        if let Err(error) = context.propose(command).await {
            tracing::debug!(%error, "a job is not started yet, will try again");
            return;
        }
    }
}

/// Compares the pinned loads with the nodes' counts, and returns the changes that are due.
fn plan_restores(
    context: &CoordinatorContext,
    table: &JobTable,
    view: &ClusterView,
    now_ms: u64,
) -> Vec<OrderOp> {
    let (mut capacity, mut is_moving) = (0_u64, false);
    for member in view.members.iter().filter(|it| is_live(it.state)) {
        let stats = context.node_stats(member.id);
        is_moving |= stats.drain_left > 0;
        if member.state.serves() {
            capacity = capacity.saturating_add(stats.disk_capacity.max(stats.memory_capacity));
        }
    }
    let tokens = Arc::clone(&context.consensus.state().tokens);
    let may_order = |by: &str| {
        let team = token_of_author(by).filter(|id| is_team_id(id));
        team.is_none_or(|id| tokens.get(id).is_some_and(|it| it.expires_ms > now_ms))
    };
    let mut board = context.job_board.lock();
    board.mounts.retain_members(view);
    let gone_snapshots = board.mounts.gone_snapshots(view);
    board.restores.plan(&Round {
        gone_snapshots: &gone_snapshots,
        table,
        view,
        capacity,
        is_moving,
        may_order: &may_order,
        now: Instant::now(),
        now_ms,
    })
}

/// Returns the load that the schedule of `mount` asks for at `now_ms`. There is none while the last one is active.
fn scheduled_load(mount: &Mount, table: &JobTable, now_ms: u64) -> Option<JobOp> {
    let schedule = LoadSchedule::from_options(&mount.options).ok()??;
    let last = table.scheduled.get(&mount.id);
    let is_active =
        last.is_some_and(|(id, _)| table.job(*id).is_ok_and(|job| job.state.is_active()));
    if is_active || !schedule.is_due(last.map(|(_, at_ms)| *at_ms), now_ms) {
        return None;
    }
    Some(JobOp::Submit(NewJob {
        spec: JobSpec::new(JobKind::Load, vec![schedule.path(&mount.path).ok()?]),
        by: format!("the schedule of {}", mount.path),
        now_ms,
        request_id: 0,
        schedule: Some(mount.id),
    }))
}
