//! Exchanges reports and work with the leading coordinator, and starts and stops jobs and measurements as it says.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use backon::{ConstantBuilder, Retryable as _};
use futures::future::BoxFuture;
use millpond_client::{ClientError, FileSystem};
use millpond_net::block_client::BlockClient;
use millpond_net::clock::{self, Age as _};
use millpond_net::control::ControlClient;
use millpond_proto::browse::{BrowseQuery, Browsed};
use millpond_proto::cached::CachedQuery;
use millpond_proto::error::error_chain;
use millpond_proto::job::{Job, JobId, ListId};
use millpond_proto::mount_report::MountReport;
use millpond_proto::pinned_load::Census;
use millpond_proto::work::{JobReport, Measured, NodePlan, WorkOrder, WorkReport, WorkResponse};
use millpond_proto::{ErrorKind, MountPath, compiled_once};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument as _, debug, info, info_span};

use super::nodes::JobNodes;
use super::progress::ProgressCounter;
use super::run::{JobHost, JobRun};
use crate::config::NodeConfig;
use crate::own_client::JobClient;
use crate::view::{Placement, answers_requests};

/// Pause after an exchange that failed.
const FAILURE_PAUSE: Duration = Duration::from_millis(500);
/// Time without work after which the client for listings is closed.
const CLIENT_IDLE: Duration = Duration::from_secs(30);
/// Longest time for opening that client.
const CLIENT_PATIENCE: Duration = Duration::from_secs(30);
/// Longest wait for the cluster view that has a job's mounts.
const VIEW_PATIENCE: Duration = Duration::from_secs(5);

/// The jobs and measurements of one node.
pub(crate) struct JobWorker {
    host: JobHost,
    peers: BlockClient,
    control: ControlClient,
    /// The plan for this node's share, which its drain follows.
    plan: watch::Sender<NodePlan>,
    client: Arc<JobClient>,
    /// The version of the last order; `None` before the first.
    version: Option<u64>,
    view_version: u64,
    jobs: BTreeMap<JobId, RunningJob>,
    measurements: Requests<Measured>,
    pages: Requests<Browsed>,
    tasks: JoinSet<Ended>,
}

/// A job of this node. It stays until the coordinators have recorded its end.
struct RunningJob {
    attempt: u32,
    progress: Arc<ProgressCounter>,
    task: AbortHandle,
    /// The last report, once the job has ended.
    outcome: Option<JobReport>,
}

/// Requests of the leader by number, with their results once they have ended.
struct Requests<T>(BTreeMap<u64, Option<T>>);

impl<T: Clone> Requests<T> {
    fn running(&self) -> Vec<u64> {
        let running = self.0.iter().filter(|(_, result)| result.is_none());
        running.map(|(number, _)| *number).collect()
    }

    fn results(&self) -> Vec<(u64, T)> {
        let results = self.0.iter();
        let results = results.filter_map(|(number, result)| Some((*number, result.clone()?)));
        results.collect()
    }

    fn forget_results(&mut self) {
        self.0.retain(|_, result| result.is_none());
    }
}

/// The result of a task.
enum Ended {
    Job(JobReport),
    Measurement(u64, Measured),
    Page(u64, Browsed),
}

impl JobWorker {
    /// Returns the worker of the node with `config`.
    pub(crate) fn new(
        host: JobHost,
        peers: BlockClient,
        control: ControlClient,
        plan: watch::Sender<NodePlan>,
        config: NodeConfig,
    ) -> Self {
        Self {
            host,
            peers,
            client: Arc::new(JobClient::new(config, control.clone())),
            control,
            plan,
            version: None,
            view_version: 0,
            jobs: BTreeMap::new(),
            measurements: Requests(BTreeMap::new()),
            pages: Requests(BTreeMap::new()),
            tasks: JoinSet::new(),
        }
    }

    /// Works until `stop` is cancelled. The coordinators then give unfinished jobs to other nodes.
    #[compiled_once]
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        stop.run_until_cancelled(self.work()).await;
        self.tasks.shutdown().await;
        self.client.close().await;
    }

    /// Exchanges reports and work. Never returns.
    async fn work(&mut self) {
        let mut busy = clock::now();
        let mut census = self.host.pins.census.subscribe();
        let mut plan = self.plan.subscribe();
        loop {
            if !self.tasks.is_empty() {
                busy = clock::now();
            } else if busy.age() > CLIENT_IDLE {
                self.client.close().await;
            }
            let counted = census.borrow_and_update().clone();
            let report = self.report(counted, *plan.borrow_and_update());
            let answer = tokio::select! {
                answer = self.control.exchange_work(&report) => answer,
                // The leader is holding the exchange open. An end is reported at once, in a new one.
                Some(ended) = self.tasks.join_next() => { self.record(ended); continue }
                Ok(()) = census.changed() => continue,
                Ok(()) = plan.changed() => continue,
            };
            match answer {
                Ok(mut answer) => {
                    self.measurements.forget_results();
                    self.pages.forget_results();
                    if let Some(next) = answer.plan {
                        // The file `draining` may have come or gone meanwhile.
                        self.plan.send_if_modified(|now| {
                            *now == report.plan && std::mem::replace(now, next) != next
                        });
                    }
                    if let Some(order) = answer.order.take() {
                        self.follow(order, &mut answer).await;
                    }
                    for (number, query) in answer.measure {
                        self.start_measurement(number, query);
                    }
                    for (number, query) in answer.browse {
                        self.start_page(number, query);
                    }
                }
                Err(error) => {
                    debug!(%error, "no coordinator takes the report on jobs");
                    sleep(FAILURE_PAUSE).await;
                }
            }
        }
    }

    /// Returns the state of all jobs and measurements.
    fn report(&self, census: Option<Census>, plan: NodePlan) -> WorkReport {
        let jobs = self.jobs.iter().map(|(id, job)| {
            job.outcome.clone().unwrap_or_else(|| JobReport {
                id: *id,
                attempt: job.attempt,
                progress: job.progress.snapshot(clock::now()),
                ended: false,
                failed_list: None,
            })
        });
        let ended = self.jobs.iter().filter(|(_, job)| job.outcome.is_some());
        let listed = ended.filter_map(|(id, job)| Some((*id, job.progress.listed()?)));
        WorkReport {
            node: self.host.me,
            version: self.version,
            jobs: jobs.collect(),
            measuring: self.measurements.running(),
            measured: self.measurements.results(),
            browsing: self.pages.running(),
            browsed: self.pages.results(),
            census,
            listed: listed.collect(),
            mounts: MountReport {
                quota_bytes: self.host.quotas.used(),
                gone_snapshots: self.host.gone_snapshots.lock().clone(),
            },
            plan,
        }
    }

    /// Keeps the result of a task for the next report.
    fn record(&mut self, ended: Result<Ended, tokio::task::JoinError>) {
        match ended {
            Ok(Ended::Measurement(number, result)) => {
                drop(self.measurements.0.insert(number, Some(result)))
            }
            Ok(Ended::Page(number, result)) => drop(self.pages.0.insert(number, Some(result))),
            Ok(Ended::Job(report)) => {
                if let Some(job) = self
                    .jobs
                    .get_mut(&report.id)
                    .filter(|job| job.attempt == report.attempt)
                {
                    job.outcome = Some(report);
                }
            }
            // A cancelled task belongs to no job any more. One that panicked must not leave its job running for ever.
            Err(error) => {
                if let Some((id, job)) = self
                    .jobs
                    .iter_mut()
                    .find(|(_, job)| job.task.id() == error.id())
                {
                    job.progress.fail("", &format!("{error}; this is a bug"));
                    job.outcome = Some(final_report(*id, job.attempt, &job.progress, None));
                }
            }
        }
    }

    /// Takes the pins of `order`, starts its new jobs, and stops all others. `answer` has the rest of it.
    async fn follow(&mut self, order: WorkOrder, answer: &mut WorkResponse) {
        (self.version, self.view_version) = (Some(order.version), order.view_version);
        self.host.pins.replace(&order.pins);
        (self.host.pins).replace_loads(answer.loads.take().unwrap_or_default());
        self.jobs.retain(|id, running| {
            let is_wanted = order
                .jobs
                .iter()
                .any(|job| job.id == *id && job.attempt == running.attempt);
            if !is_wanted {
                running.task.abort();
            }
            is_wanted
        });
        for job in order.jobs {
            if !self.jobs.contains_key(&job.id) {
                let within = answer.confined.iter().find(|(id, _)| *id == job.id);
                let within = within.map(|(_, paths)| paths.clone());
                let is_restore = answer.restores.contains(&job.id);
                self.start_job(job, order.pins.clone(), within, is_restore);
            }
        }
        self.host.lists.delete_unused(&order.lists).await;
    }

    /// Runs `job` in a task.
    fn start_job(
        &mut self,
        job: Job,
        pins: Vec<MountPath>,
        within: Option<Vec<MountPath>>,
        is_restore: bool,
    ) {
        let Job {
            id,
            attempt,
            spec,
            failed_list,
            ..
        } = job;
        let progress = Arc::new(ProgressCounter::new(
            job.progress,
            self.client.data_dir().to_owned(),
        ));
        let nodes = JobNodes::new(self.peers.clone(), Arc::clone(&self.host.view));
        let (files, dir, counter) = (
            self.files(),
            self.client.data_dir().to_owned(),
            Arc::clone(&progress),
        );
        let host = self.host.clone();
        let run = async move {
            info!(kind = %spec.kind, paths = spec.describe_paths(), attempt, "job started");
            let failed_list = match files.await {
                Ok(files) => {
                    let run = JobRun {
                        spec,
                        is_restore,
                        pins,
                        within,
                        files,
                        nodes,
                        host,
                        progress: Arc::clone(&counter),
                        dir,
                    };
                    Box::pin(run.run(failed_list)).await
                }
                Err(reason) => {
                    counter.fail("", &reason);
                    None
                }
            };
            let report = final_report(id, attempt, &counter, failed_list);
            info!(
                files = report.progress.done_files,
                failed = report.progress.failed_paths,
                "job ended"
            );
            Ended::Job(report)
        };
        let task = self.tasks.spawn(run.instrument(info_span!("job", %id)));
        self.jobs.insert(
            id,
            RunningJob {
                attempt,
                progress,
                task,
                outcome: None,
            },
        );
    }

    /// Measures the cached part of a path in a task.
    fn start_measurement(&mut self, number: u64, query: CachedQuery) {
        let measured = self.ask(|files| async move { files.measure_cached(&query).await });
        self.measurements.0.insert(number, None);
        self.tasks
            .spawn(async move { Ended::Measurement(number, measured.await) });
    }

    /// Makes a page of the dashboard's browser in a task.
    fn start_page(&mut self, number: u64, query: BrowseQuery) {
        let page = self.ask(|files| async move { files.browse(&query).await });
        self.pages.0.insert(number, None);
        self.tasks
            .spawn(async move { Ended::Page(number, page.await) });
    }

    /// Returns the answer of the client for listings to `question`, in the form of a report.
    fn ask<T, F: Future<Output = Result<T, ClientError>> + Send>(
        &self,
        question: impl FnOnce(FileSystem) -> F + Send + 'static,
    ) -> BoxFuture<'static, Result<T, (ErrorKind, String)>> {
        let files = self.files();
        Box::pin(async move {
            let files = files.await;
            let files = files.map_err(|reason| (ErrorKind::Unavailable, reason))?;
            let answer = question(files).await;
            answer.map_err(|error| (error.kind(), error_chain(&error)))
        })
    }

    /// Returns the client for listings, once it and the node know the mounts that the leader knew.
    fn files(&self) -> BoxFuture<'static, Result<FileSystem, String>> {
        let (client, view, ordered) = (
            Arc::clone(&self.client),
            Arc::clone(&self.host.view),
            self.view_version,
        );
        let me = self.host.me;
        Box::pin(async move {
            // A node that has just restarted gets its job again before it is in the ring.
            let is_current = |placement: &Placement| {
                (placement.view().version >= ordered && answers_requests(placement.view(), me))
                    .then_some(())
            };
            view.wait_for(VIEW_PATIENCE, is_current).await;
            let started = clock::now();
            // The coordinators may be electing a leader.
            let files = (|| client.open())
                .retry(
                    ConstantBuilder::new()
                        .with_delay(FAILURE_PAUSE)
                        .without_max_times(),
                )
                .when(|_| started.age() < CLIENT_PATIENCE)
                .await
                .map_err(|error| format!("the node cannot list files: {error:#}"))?;
            let (wanted, since) = (view.load().view().version, clock::now());
            while files.view().version < wanted && since.age() < VIEW_PATIENCE {
                sleep(Duration::from_millis(10)).await;
            }
            Ok(files)
        })
    }
}

/// Returns the last report of an attempt.
fn final_report(
    id: JobId,
    attempt: u32,
    progress: &ProgressCounter,
    failed_list: Option<ListId>,
) -> JobReport {
    JobReport {
        id,
        attempt,
        progress: progress.outcome(),
        ended: true,
        failed_list,
    }
}
