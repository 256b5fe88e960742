//! The leader's background task for jobs: gives them to nodes, and queues the loads that mounts schedule.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use millpond_proto::clock::unix_ms;
use millpond_proto::job::{JobKind, JobSpec};
use millpond_proto::schedule::LoadSchedule;
use millpond_proto::{ClusterView, Mount};

use crate::engine::ClusterOp;
use crate::engine::jobs::{JobOp, JobTable, NewJob};
use crate::job_board::JobBoard;
use crate::service::CoordinatorContext;
use crate::usage_ledger::UsageLedger;

/// Longest pause between two rounds. A change of the jobs or the nodes starts one at once.
const ROUND: Duration = Duration::from_millis(500);

/// Runs the rounds while this coordinator leads, and forgets the reports of nodes and clients when it stops leading.
pub(super) async fn schedule_jobs(context: Arc<CoordinatorContext>) {
    let mut published = context.consensus.published();
    let mut led = false;
    loop {
        let (table, view) = {
            let state = published.borrow_and_update();
            (Arc::clone(&state.jobs), state.view.clone())
        };
        let leads = context.consensus.is_leader();
        if let Some(view) = view.filter(|_| leads) {
            run_round(&context, &table, &view).await;
        } else if led {
            *context.job_board.lock() = JobBoard::default();
            *context.usage.lock() = UsageLedger::new(unix_ms(SystemTime::now()));
        }
        led = leads;
        context.metrics.set_jobs(&table);
        tokio::select! {
            () = context.stop.cancelled() => return,
            changed = published.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(ROUND) => {}
        }
    }
}

/// Proposes the assignments and the scheduled loads that are due.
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
    for op in due {
        if let Err(error) = context.propose(ClusterOp::Job(op)).await {
            tracing::debug!(%error, "a job is not started yet, will try again");
            return;
        }
    }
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
