//! Calls about cache jobs, usage, backups and write-back.

use futures::future::BoxFuture;
use millpond_proto::cached::{CachedQuery, CachedReport};
use millpond_proto::health::StoreHealth;
use millpond_proto::job::{Job, JobId, JobList, JobSpec};
use millpond_proto::report::{Report, ReportQuery};
use millpond_proto::usage::{UsageReceipt, UsageReport, UsageTables};
use millpond_proto::wire::pb::{self, Document};
use millpond_proto::work::{WorkReport, WorkResponse};
use millpond_proto::{ErrorKind, MountPath};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Attempt, Connection, ControlClient, MAX_VIEW_LEN, Rpc, erase, restore};
use crate::NetError;

/// The client of the `Cache` service of one coordinator.
type CacheStub = pb::cache_client::CacheClient<Connection>;

impl ControlClient {
    /// Records a job, which the cluster then runs. If its list lies in the cluster mounts
    /// `list_within`, it does not wait for jobs in other mounts.
    ///
    /// # Errors
    /// `Invalid` for a wrong order; `Denied` without an operator's rights; `Unavailable` when no coordinator answers.
    pub fn submit_job(
        &self,
        spec: &JobSpec,
        list_within: &[MountPath],
    ) -> BoxFuture<'_, Result<Job, NetError>> {
        #[derive(Serialize)]
        struct Order<'a> {
            #[serde(flatten)]
            spec: &'a JobSpec,
            #[serde(skip_serializing_if = "<[_]>::is_empty")]
            list_within: &'a [MountPath],
        }
        let request = pb::SubmitJobRequest {
            spec: Document::of(&Order { spec, list_within }).json,
            request_id: rand::random(),
        };
        self.call_cache("submit the job", CacheStub::submit_job, request)
    }

    /// Returns the pins with all recorded jobs and pinned loads, or with `only` this job.
    ///
    /// # Errors
    /// `NotFound` if there is no such job; `Denied`; `Unavailable`.
    pub fn jobs(&self, only: Option<JobId>) -> BoxFuture<'_, Result<JobList, NetError>> {
        let request = pb::ListJobsRequest {
            id: only.map_or(0, |id| id.0),
        };
        self.call_cache("list jobs", CacheStub::list_jobs, request)
    }

    /// Cancels a job.
    ///
    /// # Errors
    /// `NotFound`; `Invalid` if it has ended otherwise; `Denied`; `Unavailable`.
    pub fn cancel_job(&self, id: JobId) -> BoxFuture<'_, Result<Job, NetError>> {
        self.change_job("cancel the job", id, false)
    }

    /// Queues a failed or cancelled job again.
    ///
    /// # Errors
    /// `NotFound`; `Invalid` if it is done; `Denied`; `Unavailable`.
    pub fn retry_job(&self, id: JobId) -> BoxFuture<'_, Result<Job, NetError>> {
        self.change_job("retry the job", id, true)
    }

    /// Retries or cancels a job.
    fn change_job(
        &self,
        doing: &'static str,
        id: JobId,
        retry: bool,
    ) -> BoxFuture<'_, Result<Job, NetError>> {
        let request = pb::ChangeJobRequest { id: id.0, retry };
        self.call_cache(doing, CacheStub::change_job, request)
    }

    /// Sends a node's report on its jobs, and returns its work. The leader answers when it has news, or after a moment.
    ///
    /// # Errors
    /// `Denied`; `Unavailable`.
    pub fn exchange_work(
        &self,
        report: &WorkReport,
    ) -> BoxFuture<'_, Result<WorkResponse, NetError>> {
        let request = Document::of(report);
        self.call_cache("exchange work", CacheStub::exchange_work, request)
    }

    /// Sends the growth of a process's counters.
    pub(crate) fn report_usage(
        &self,
        report: &UsageReport,
    ) -> BoxFuture<'_, Result<UsageReceipt, NetError>> {
        let request = Document::of(report);
        self.call_cache("report usage", CacheStub::report_usage, request)
    }

    /// Returns the usage of the cluster.
    ///
    /// # Errors
    /// `Denied` without the rights of a viewer; `Unavailable`.
    pub fn usage(&self) -> BoxFuture<'_, Result<UsageTables, NetError>> {
        let request = pb::UsageRequest {};
        self.call_cache("get usage", CacheStub::usage, request)
    }

    /// Returns the state of the store of each mount that the caller may use.
    ///
    /// # Errors
    /// `Denied` without a token or certificate; `Unavailable`.
    pub fn store_health(&self) -> BoxFuture<'_, Result<Vec<StoreHealth>, NetError>> {
        let attempt = |connection| {
            let stub = pb::monitor_client::MonitorClient::new(connection);
            let mut stub = stub.max_decoding_message_size(MAX_VIEW_LEN);
            erase(async move { stub.stores(pb::UsageRequest {}).await })
        };
        Box::pin(async move {
            self.get_document("get the health of stores", &attempt)
                .await
        })
    }

    /// Returns the usage and the savings of a period.
    ///
    /// # Errors
    /// `Denied` without the rights of a viewer or a team; `Unavailable`.
    pub fn report(&self, query: &ReportQuery) -> BoxFuture<'_, Result<Report, NetError>> {
        let request = Document::of(query);
        let attempt = move |connection| {
            let stub = pb::monitor_client::MonitorClient::new(connection);
            let mut stub = stub.max_decoding_message_size(MAX_VIEW_LEN);
            let request = request.clone();
            erase(async move { stub.report(request).await })
        };
        Box::pin(async move { self.get_document("get the report", &attempt).await })
    }

    /// Has a node measure the cached part of a path. The client's call timeout must allow for a walk
    /// over all files there.
    ///
    /// # Errors
    /// `NotFound`; `Denied` without the rights of a viewer; `Unavailable`.
    pub fn measure_cached(
        &self,
        query: &CachedQuery,
    ) -> BoxFuture<'_, Result<CachedReport, NetError>> {
        let request = Document::of(query);
        self.call_cache(
            "measure the cached part",
            CacheStub::measure_cached,
            request,
        )
    }

    /// Returns the text of a backup of the coordinators' state. It contains all their secrets.
    ///
    /// # Errors
    /// `Denied` without an operator's rights; `Unavailable`.
    pub fn backup(&self) -> BoxFuture<'_, Result<String, NetError>> {
        let request = pb::BackupRequest {};
        self.call_cache("make a backup", CacheStub::backup, request)
    }

    /// Returns the cluster to the state of `backup`, unless this is a `dry_run`. Lists the changes.
    ///
    /// # Errors
    /// `Invalid` for a damaged backup, or if another cluster is in use; `Denied`; `Unavailable`.
    pub fn restore(
        &self,
        backup: String,
        dry_run: bool,
    ) -> BoxFuture<'_, Result<Vec<String>, NetError>> {
        let request = pb::RestoreRequest { backup, dry_run };
        self.call_cache("restore the backup", CacheStub::restore, request)
    }

    /// Sends a `LogCall` of `millpond-write-log`, and returns its answer.
    ///
    /// # Errors
    /// `Invalid` for a malformed change; `Denied`; `Unavailable`, after which a change may still
    /// take effect.
    pub fn write_back<T: DeserializeOwned + Send + 'static>(
        &self,
        call: &impl Serialize,
    ) -> BoxFuture<'_, Result<T, NetError>> {
        let request = Document::of(call);
        self.call_cache("use the write-back log", CacheStub::write_back, request)
    }

    /// Makes a call of the `Cache` service, and returns the value in its answer.
    fn call_cache<Q: Clone + Send + Sync + 'static, T: DeserializeOwned>(
        &self,
        doing: &'static str,
        rpc: impl for<'s> Rpc<&'s mut CacheStub, Q, Document>,
        request: Q,
    ) -> BoxFuture<'_, Result<T, NetError>> {
        let attempt = move |connection| {
            let mut stub = CacheStub::new(connection).max_decoding_message_size(MAX_VIEW_LEN);
            let request = request.clone();
            erase(async move { rpc.send(&mut stub, request).await })
        };
        Box::pin(async move { self.get_document(doing, &attempt).await })
    }

    /// Makes the call `attempt`, which is answered with a document. Returns the value in that.
    async fn get_document<T: DeserializeOwned>(
        &self,
        doing: &'static str,
        attempt: &Attempt<'_>,
    ) -> Result<T, NetError> {
        let answer: Document = restore(self.repeat(doing, attempt).await?);
        answer.parse().map_err(|error| NetError::Control {
            doing,
            addr: self.addrs().join(", "),
            kind: ErrorKind::Unsupported,
            message: format!(
                "the answer cannot be read ({error}): use the release of the coordinators"
            ),
        })
    }
}
