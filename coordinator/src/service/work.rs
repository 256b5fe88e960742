//! The leader's side of the exchange with the nodes that run jobs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use millpond_proto::job::{Job, JobId, JobList, JobState};
use millpond_proto::process::describe_scans;
use millpond_proto::wire::pb::Document;
use millpond_proto::work::{NodePlan, WorkOrder, WorkReport, WorkResponse};
use millpond_proto::{ErrorKind, MountPath, NodeId};
use serde::Serialize;
use tokio::sync::oneshot;
use tokio::time::{sleep, sleep_until, timeout};

use super::ControlService;
use super::job_orders;
use super::rights::now_ms;
use crate::engine::jobs::{JobOp, JobRole, JobTable, OrderOp};
use crate::engine::{ClusterCommand, ClusterOp, CommandAnswer};
use crate::failure::Failure;
use crate::measurements::Measurements;

/// Time for which the exchange with a node that runs a job is held open. Its progress is renewed that often.
const BUSY_HOLD: Duration = Duration::from_millis(300);
/// Time for which the exchange with an idle node is held open. Nodes wait 3 s for an answer.
const IDLE_HOLD: Duration = Duration::from_secs(2);
/// Pause between two looks whether the nodes have reported to a new leader.
const REPORT_PAUSE: Duration = Duration::from_millis(50);

impl ControlService {
    /// Takes a node's report. Returns its work as soon as that changes, or nothing after a moment.
    pub(super) async fn take_work_report(
        &self,
        report: &WorkReport,
    ) -> Result<WorkResponse, Failure> {
        let context = &self.context;
        {
            let (table, mut board) = (self.job_table(), context.job_board.lock());
            board.record(report, &table, Instant::now());
            board.restores.record(report.node, report.census.as_ref());
            board.leaving.record(report.node, report.plan);
        }
        self.record_ends(report).await?;
        let (mut published, mut requested) = (
            context.consensus.published(),
            context.measurements.paths.subscribe(),
        );
        let mut pages_requested = context.measurements.pages.subscribe();
        let until = tokio::time::Instant::now()
            + if report.jobs.is_empty() {
                IDLE_HOLD
            } else {
                BUSY_HOLD
            };
        loop {
            let has_latest = report.version == Some(published.borrow_and_update().jobs.version);
            let now = Instant::now();
            let Measurements { paths, pages } = &context.measurements;
            let measure = paths.exchange(report.node, &report.measuring, &report.measured, now);
            let browse = pages.exchange(report.node, &report.browsing, &report.browsed, now);
            let plan =
                Some(self.plan_for(report.node, report.plan)?).filter(|it| *it != report.plan);
            if !has_latest || !measure.is_empty() || !browse.is_empty() || plan.is_some() {
                let mut response = WorkResponse {
                    measure,
                    browse,
                    plan,
                    ..WorkResponse::default()
                };
                if !has_latest {
                    self.catch_up_once().await?;
                    self.add_work_order(report.node, &mut response)?;
                }
                return Ok(response);
            }
            tokio::select! {
                Ok(()) = published.changed() => {}
                Ok(()) = requested.changed() => {}
                Ok(()) = pages_requested.changed() => {}
                () = sleep_until(until) => return Ok(WorkResponse::default()),
                () = context.stop.cancelled() => return Ok(WorkResponse::default()),
            }
        }
    }

    /// Commits the ends of the jobs in a node's report.
    async fn record_ends(&self, report: &WorkReport) -> Result<(), Failure> {
        for job in report.jobs.iter().filter(|job| job.ended) {
            let (id, table) = (job.id, self.job_table());
            let runs_there =
                |known: &Job| known.state == JobState::Running && known.node == Some(report.node);
            if !table.job(id).is_ok_and(runs_there) {
                continue;
            }
            let listed = report.listed.iter().find(|(of, _)| *of == id);
            if let Some((_, listed)) = listed.filter(|_| table.role(id) != JobRole::None) {
                let listed = OrderOp::Listed {
                    id,
                    bytes: listed.by_path.clone(),
                    is_complete: listed.is_complete,
                };
                self.context.propose(listed).await?;
            }
            let finish = JobOp::Finish {
                id,
                attempt: job.attempt,
                progress: job.progress.clone(),
                failed_list: job.failed_list,
                now_ms: now_ms(),
            };
            self.context.propose(ClusterOp::Job(finish)).await?;
        }
        Ok(())
    }

    /// Returns the plan for `node`, which has `reported` its own.
    fn plan_for(&self, node: NodeId, reported: NodePlan) -> Result<NodePlan, Failure> {
        if reported == NodePlan::Stays {
            return Ok(reported);
        }
        let (view, context) = (self.view()?, &self.context);
        let used = |node| context.node_stats(node).used();
        Ok(context.job_board.lock().leaving.decide(node, &view, used))
    }

    /// Checks that a node can measure `path`.
    pub(super) fn check_measurable(&self, path: &MountPath) -> Result<(), Failure> {
        let view = self.view()?;
        job_orders::check_mounted(path, &view)?;
        let no_node = "no cache node is in service, so nothing is cached";
        match view.serving().next().is_some() {
            true => Ok(()),
            false => Err(Failure::new(ErrorKind::Unavailable, no_node)),
        }
    }

    /// Waits for a node's answer to a request, which is `None` if there were too many. After
    /// `limit`, the error has the message `late`.
    pub(super) async fn await_node<T: Serialize>(
        &self,
        result: Option<oneshot::Receiver<Result<T, (ErrorKind, String)>>>,
        limit: Duration,
        late: &str,
    ) -> Result<Document, Failure> {
        let busy = "too many measurements are running; try again";
        let result = result.ok_or_else(|| Failure::new(ErrorKind::Busy, busy))?;
        let stop = &self.context.stop;
        match stop.run_until_cancelled(timeout(limit, result)).await {
            Some(Ok(Ok(Ok(answer)))) => Ok(Document::of(&answer)),
            Some(Ok(Ok(Err((kind, message))))) => Err(Failure::new(kind, message)),
            _ => Err(Failure::new(ErrorKind::Timeout, late)),
        }
    }

    /// Waits until a new leader has applied the whole log. An older state would stop jobs and undo pins.
    // Once per term is enough, since all later changes pass through this leader. Progress is asked for all the time.
    pub(super) async fn catch_up_once(&self) -> Result<(), Failure> {
        let term = Some(self.context.consensus.term());
        if self.context.job_board.lock().caught_up_in != term {
            self.context.consensus.catch_up().await?;
            self.context.job_board.lock().caught_up_in = term;
        }
        Ok(())
    }

    /// Puts the work of `node` into `response`.
    fn add_work_order(&self, node: NodeId, response: &mut WorkResponse) -> Result<(), Failure> {
        let (table, board) = (self.job_table(), self.context.job_board.lock());
        let own = table
            .jobs()
            .filter(|job| job.state == JobState::Running && job.node == Some(node));
        let unfinished = table.jobs().filter(|job| job.state != JobState::Done);
        let order = WorkOrder {
            version: table.version,
            view_version: self.view()?.version,
            jobs: own.map(|job| board.current(job)).collect(),
            pins: table.pins.iter().cloned().collect(),
            lists: unfinished
                .flat_map(|job| [job.spec.list, job.failed_list])
                .flatten()
                .collect(),
        };
        drop(board);
        let ids = order.jobs.iter().map(|job| job.id);
        response.restores = ids
            .filter(|id| table.role(*id) == JobRole::Restores)
            .collect();
        response.confined = self.confined_jobs(&order.jobs);
        response.loads = Some(table.loads.for_nodes());
        response.order = Some(order);
        Ok(())
    }

    /// Returns the pins with all jobs, or with `only` this one, and their latest progress.
    pub(super) async fn current_jobs(&self, only: Option<JobId>) -> Result<JobList, Failure> {
        self.catch_up_once().await?;
        // The log has the progress only from the start of an attempt. A new leader would show that it went back.
        let awaits_progress = || {
            let (table, board) = (self.job_table(), self.context.job_board.lock());
            self.context.consensus.is_leader()
                && table
                    .jobs()
                    .any(|job| board.awaits_progress(job, Instant::now()))
        };
        while awaits_progress() {
            sleep(REPORT_PAUSE).await;
        }
        let view = self.view()?;
        let (table, board) = (self.job_table(), self.context.job_board.lock());
        let mut jobs = match only {
            Some(id) => vec![board.current(table.job(id)?)],
            None => table.jobs().map(|job| board.current(job)).collect(),
        };
        let pinned_loads = board.restores.shown().filter(|_| only.is_none());
        let pinned_loads = pinned_loads.cloned().collect();
        let (quotas, gone_snapshots) = match only {
            Some(_) => Default::default(),
            None => (
                board.mounts.quotas(&view),
                board.mounts.gone_snapshots(&view),
            ),
        };
        drop(board);
        let usage = self.context.usage.lock();
        let scans = describe_scans(&usage.scanning_nodes(Instant::now()));
        for job in jobs
            .iter_mut()
            .filter(|job| job.state == JobState::Running && job.waits_for.is_none())
        {
            let unreachable = job
                .node
                .and_then(|runner| usage.reachability.obstacle_of(runner));
            job.waits_for =
                unreachable.or_else(|| scans.clone().filter(|_| !job.spec.metadata_only));
        }
        let pins = table.pins.iter().cloned().collect();
        Ok(JobList {
            jobs,
            pins,
            pinned_loads,
            quotas,
            gone_snapshots,
        })
    }

    /// Commits a change of the jobs, and returns the job that it is about.
    pub(super) async fn propose_job_change(&self, command: ClusterCommand) -> Result<Job, Failure> {
        match self.context.propose(command).await? {
            CommandAnswer::Job(job) => Ok(self.context.job_board.lock().current(&job)),
            _ => Err(Failure::internal(
                "a change of a job was answered with something else",
            )),
        }
    }

    /// Returns the jobs and pins as the log has them.
    pub(super) fn job_table(&self) -> Arc<JobTable> {
        Arc::clone(&self.context.consensus.state().jobs)
    }
}
