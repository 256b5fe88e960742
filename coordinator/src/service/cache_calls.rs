//! The methods of the `Cache` service. Each checks the caller's permission, and is then answered by the leader.

use std::time::{Duration, Instant};

use millpond_proto::cached::CachedQuery;
use millpond_proto::job::JobId;
use millpond_proto::usage::{MAX_CLIENT_NAME, Reporter, UsageKey, UsageReport};
use millpond_proto::wire::pb::cache_server::Cache;
use millpond_proto::wire::pb::{self, Document};
use millpond_proto::work::WorkReport;
use millpond_write_log::{LogCall, LogStatus, ShipperReport};
use serde::de::DeserializeOwned;
use tonic::Request;
use tracing::instrument;

use super::audit::{audited, caller_name};
use super::caller_limits::CallerLimits;
use super::forwarding::leave_to_leader;
use super::rights::{Right, now_ms};
use super::{ControlService, RpcResult, job_orders};
use crate::engine::ClusterOp;
use crate::engine::jobs::{JobOp, NewJob};
use crate::failure::Failure;
use crate::metrics::ControlRpc;

/// Longest time for a measurement of what is cached.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(600);
/// Longest directory or reason in a usage report, in bytes.
const MAX_TEXT: usize = 4096;

type Answer = RpcResult<Document>;

#[tonic::async_trait]
impl Cache for ControlService {
    /// Queues a job.
    #[instrument(skip_all)]
    async fn submit_job(&self, request: Request<pb::SubmitJobRequest>) -> Answer {
        let call = async {
            let scope = self.authorize_jobs(&request, Right::Change)?;
            leave_to_leader!(self, request, cache_client.submit_job);
            let (by, request) = (caller_name(&request), request.into_inner());
            let (spec, list_within) = job_orders::parse_order(&request.spec, &*self.view()?)?;
            scope.check_order(&spec)?;
            let list_within = scope.mounts_of_list(&spec, list_within);
            let what = format!("job to {} {}", spec.kind, spec.describe_paths());
            let new = NewJob {
                spec,
                by: by.clone(),
                now_ms: now_ms(),
                request_id: request.request_id,
                schedule: None,
            };
            let command = job_orders::command_for(new, list_within);
            let job = self.propose_job_change(audited(command, by, what)).await?;
            Ok(Document::of(&job))
        };
        self.answer_call(ControlRpc::SubmitJob, call).await
    }

    /// Lists jobs and pins.
    #[instrument(level = "debug", skip_all)]
    async fn list_jobs(&self, request: Request<pb::ListJobsRequest>) -> Answer {
        let call = async {
            let scope = self.authorize_jobs(&request, Right::Inspect)?;
            leave_to_leader!(self, request, cache_client.list_jobs);
            let only = Some(JobId(request.get_ref().id)).filter(|id| id.0 != 0);
            let mut all = self.current_jobs(only).await?;
            if only.is_some() {
                all.jobs.iter().try_for_each(|job| scope.check_job(job))?;
            }
            scope.filter(&mut all);
            Ok(Document::of(&all))
        };
        self.answer_call(ControlRpc::ListJobs, call).await
    }

    /// Cancels or retries a job.
    #[instrument(skip_all, fields(job = request.get_ref().id))]
    async fn change_job(&self, request: Request<pb::ChangeJobRequest>) -> Answer {
        let call = async {
            let scope = self.authorize_jobs(&request, Right::Change)?;
            leave_to_leader!(self, request, cache_client.change_job);
            let id = JobId(request.get_ref().id);
            self.catch_up_once().await?;
            scope.check_job(self.job_table().job(id)?)?;
            let (op, what) = match request.get_ref().retry {
                true => (JobOp::Retry { id }, format!("job {id} retried")),
                false => {
                    let progress = self
                        .context
                        .job_board
                        .lock()
                        .current(self.job_table().job(id)?)
                        .progress;
                    (
                        JobOp::Cancel {
                            id,
                            progress,
                            now_ms: now_ms(),
                        },
                        format!("job {id} cancelled"),
                    )
                }
            };
            Ok(Document::of(
                &self
                    .propose_job_change(audited(ClusterOp::Job(op), caller_name(&request), what))
                    .await?,
            ))
        };
        self.answer_call(ControlRpc::ChangeJob, call).await
    }

    /// Has a cache node measure the cached part of a path.
    #[instrument(level = "debug", skip_all)]
    async fn measure_cached(&self, request: Request<Document>) -> Answer {
        let call = async {
            self.authorize(&request, Right::Inspect)?;
            leave_to_leader!(self, request, cache_client.measure_cached, within MEASURE_TIMEOUT);
            let query: CachedQuery = parse(&request)?;
            self.check_measurable(&query.path)?;
            let result = self.context.measurements.paths.request(query);
            let late = "the measurement did not end: limit it, or run `millpond du --cached` with a client token";
            self.await_node(result, MEASURE_TIMEOUT, late).await
        };
        self.answer_call(ControlRpc::MeasureCached, call).await
    }

    /// Takes a node's report on its jobs, and returns its work.
    #[instrument(level = "trace", skip_all)]
    async fn exchange_work(&self, request: Request<Document>) -> Answer {
        let call = async {
            let report: WorkReport = parse(&request)?;
            self.authorize(&request, Right::ActAsNode(report.node))?;
            leave_to_leader!(self, request, cache_client.exchange_work);
            Ok(Document::of(&self.take_work_report(&report).await?))
        };
        self.answer_call(ControlRpc::ExchangeWork, call).await
    }

    /// Counts the usage of a node or client.
    #[instrument(level = "trace", skip_all)]
    async fn report_usage(&self, request: Request<Document>) -> Answer {
        let call = async {
            let report: UsageReport = parse(&request)?;
            let right = match &report.reporter {
                Reporter::Node(node) => Right::ActAsNode(*node),
                Reporter::Client(_) => Right::WatchView,
            };
            self.authorize(&request, right)?;
            check_names(&report)?;
            leave_to_leader!(self, request, cache_client.report_usage);
            let view = self.view()?;
            Ok(Document::of(&self.context.usage.lock().record(
                report,
                &view.mounts,
                Instant::now(),
            )))
        };
        self.answer_call(ControlRpc::ReportUsage, call).await
    }

    /// Returns the usage of the cluster.
    #[instrument(level = "debug", skip_all)]
    async fn usage(&self, request: Request<pb::UsageRequest>) -> Answer {
        let call = async {
            self.authorize(&request, Right::Inspect)?;
            leave_to_leader!(self, request, cache_client.usage);
            let view = self.view()?;
            let mut ledger = self.context.usage.lock();
            ledger.update_mounts(&view.mounts);
            Ok(Document::of(&ledger.tables(Instant::now())))
        };
        self.answer_call(ControlRpc::Usage, call).await
    }

    /// Returns a backup of the state.
    #[instrument(skip_all)]
    async fn backup(&self, request: Request<pb::BackupRequest>) -> Answer {
        let call = async {
            self.authorize(&request, Right::Change)?;
            leave_to_leader!(self, request, cache_client.backup);
            Ok(Document::of(
                &self.make_backup(caller_name(&request)).await?,
            ))
        };
        self.answer_call(ControlRpc::Backup, call).await
    }

    /// Returns the cluster to the state of a backup.
    #[instrument(skip_all)]
    async fn restore(&self, request: Request<pb::RestoreRequest>) -> Answer {
        let call = async {
            self.authorize(&request, Right::Change)?;
            leave_to_leader!(self, request, cache_client.restore);
            let by = caller_name(&request);
            Ok(Document::of(
                &self.restore_backup(request.get_ref(), by).await?,
            ))
        };
        self.answer_call(ControlRpc::Restore, call).await
    }

    /// Reads or changes the log of a write-back mount, or sums up all logs.
    #[instrument(level = "trace", skip_all)]
    async fn write_back(&self, request: Request<Document>) -> Answer {
        let call = async {
            let call: LogCall = match parse(&request) {
                Ok(call) => call,
                Err(error) => {
                    let report: ShipperReport = parse(&request).map_err(|_| error)?;
                    self.authorize(&request, Right::ActAsNode(report.node))?;
                    leave_to_leader!(self, request, cache_client.write_back);
                    return Ok(self.take_shipper_report(report));
                }
            };
            self.authorize_log_call(&request, &call)?;
            // The leader does not see the certificate behind a forwarded call.
            let limits = (call == LogCall::Status).then(|| CallerLimits::for_request(&request));
            let answer = async {
                leave_to_leader!(self, request, cache_client.write_back);
                self.answer_log_call(&request, call).await
            };
            let answer = answer.await?;
            let Some(limits) = limits else {
                return Ok(answer);
            };
            let mut all: Vec<LogStatus> = answer
                .parse()
                .map_err(|error| Failure::internal(error.to_string()))?;
            all.retain(|status| limits.may_use(&status.mount));
            Ok(Document::of(&all))
        };
        self.answer_call(ControlRpc::WriteBack, call).await
    }
}

/// Returns the value in the document of `request`.
pub(super) fn parse<T: DeserializeOwned>(request: &Request<Document>) -> Result<T, Failure> {
    request
        .get_ref()
        .parse()
        .map_err(|error| Failure::invalid(format!("the request is not valid: {error}")))
}

/// Checks the lengths of the names that a report adds to the tables.
fn check_names(report: &UsageReport) -> Result<(), Failure> {
    let state = &report.state;
    let has_long_name =
        matches!(&report.reporter, Reporter::Client(name) if name.len() > MAX_CLIENT_NAME);
    let is_long = |(key, _): &(UsageKey, _)| matches!(key, UsageKey::Reads { prefix, .. } if prefix.len() > MAX_TEXT);
    let has_long_reason = report.unreachable.iter().any(|it| it.why.len() > MAX_TEXT);
    let has_long_state = state.release.len() > MAX_CLIENT_NAME
        || (state.complaints.iter()).any(|it| it.last_error.len() > MAX_TEXT);
    match has_long_name || has_long_reason || has_long_state || report.growth.iter().any(is_long) {
        true => Err(Failure::invalid("a name in the usage report is too long")),
        false => Ok(()),
    }
}
