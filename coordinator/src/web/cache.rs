//! The routes about jobs, pins, cached shares, usage and write-back.

use axum::body::Bytes;
use axum::extract::rejection::BytesRejection;
use axum::http::{HeaderValue, StatusCode, Uri, header};
use millpond_proto::MountPath;
use millpond_proto::cached::CachedQuery;
use millpond_proto::job::{Job, JobList};
use millpond_proto::pinned_load::LoadState;
use millpond_proto::usage::UsageTables;
use millpond_proto::wire::pb::cache_server::Cache as _;
use millpond_proto::wire::pb::{self, Document};
use millpond_write_log::LogCall;
use serde::Serialize;
use utoipa::ToSchema;

use super::caller::WebCaller;
use super::reply::{
    ApiError, ApiResult, PathParts, json, number_parameter, parse, path_parameter, relay,
};

/// A load that stands until its path is unpinned.
#[derive(Serialize, ToSchema)]
#[schema(as = PinnedLoad)]
pub(super) struct ShownLoad {
    path: MountPath,
    /// Number of copies of each block.
    replicas: u8,
    /// Its state, such as `complete` or `waits_for_node`, as in `millpond status`.
    #[schema(value_type = String)]
    state: LoadState,
    /// The state and the share of the copies that are present, in words.
    summary: String,
    /// The advice if copies lack, which is a problem of the cluster; otherwise `None`.
    remedy: Option<&'static str>,
    /// Seconds until a restore is due; `None` unless one waits only for time to pass.
    restore_in_seconds: Option<u64>,
}

/// `GET /jobs`: returns the active and the recent jobs.
pub(super) async fn jobs(caller: WebCaller) -> ApiResult {
    json(&list(&caller, 0).await?.jobs)
}

/// `GET /jobs/{id}`: returns one job.
pub(super) async fn job(caller: WebCaller, path: PathParts<String>) -> ApiResult {
    let id = path?.0;
    json(&list(&caller, job_number(&id)?).await?.jobs.first())
}

/// `GET /pins`: returns the pinned paths.
pub(super) async fn pins(caller: WebCaller) -> ApiResult {
    json(&list(&caller, 0).await?.pins)
}

/// `GET /pinned-loads`: returns the state of each pinned load.
pub(super) async fn pinned_loads(caller: WebCaller) -> ApiResult {
    let loads = list(&caller, 0).await?.pinned_loads;
    let shown = loads.into_iter().map(|load| ShownLoad {
        replicas: load.replicas,
        state: load.state,
        summary: load.describe_state(),
        remedy: load.is_incomplete().then(|| load.remedy()),
        restore_in_seconds: load.restore_in_seconds,
        path: load.path,
    });
    json(&shown.collect::<Vec<_>>())
}

/// `POST /jobs`: queues the job in the body.
pub(super) async fn submit_job(
    caller: WebCaller,
    body: Result<Bytes, BytesRejection>,
) -> ApiResult {
    let body = body.map_err(|refused| ApiError::new(refused.status(), refused.body_text()))?;
    let request = caller.change(pb::SubmitJobRequest {
        spec: body.to_vec(),
        request_id: 0,
    })?;
    let job: Job = parse(&caller.service.submit_job(request).await?)?;
    let mut response = json(&job)?;
    *response.status_mut() = StatusCode::CREATED;
    let location =
        HeaderValue::try_from(format!("/api/v1/jobs/{}", job.id)).map_err(ApiError::internal)?;
    response.headers_mut().insert(header::LOCATION, location);
    Ok(response)
}

/// `POST /jobs/{id}/cancel` and `/retry`.
pub(super) async fn change_job(caller: WebCaller, path: PathParts<(String, String)>) -> ApiResult {
    let (id, action) = path?.0;
    let retry = match action.as_str() {
        "retry" => true,
        "cancel" => false,
        _ => return Err(ApiError::no_route()),
    };
    let request = caller.change(pb::ChangeJobRequest {
        id: job_number(&id)?,
        retry,
    })?;
    relay(caller.service.change_job(request).await?)
}

/// `GET /cached?path=PATH&max_files=N`: returns the cached part of a path.
pub(super) async fn cached(caller: WebCaller, uri: Uri) -> ApiResult {
    let query = CachedQuery {
        path: path_parameter(&uri)?,
        max_files: number_parameter(&uri, "max_files")?,
    };
    let request = caller.inspect(Document::of(&query))?;
    relay(caller.service.measure_cached(request).await?)
}

/// `GET /usage`: returns the usage by mount, client, node and directory.
pub(super) async fn usage(caller: WebCaller) -> ApiResult {
    let request = caller.inspect(pb::UsageRequest {})?;
    let mut tables: UsageTables = parse(&caller.service.usage(request).await?)?;
    tables.scanning.clear();
    json(&tables)
}

/// `GET /write-back`: returns the backlog of each write-back mount.
pub(super) async fn write_back(caller: WebCaller) -> ApiResult {
    let request = caller.inspect(Document::of(&LogCall::Status))?;
    relay(caller.service.write_back(request).await?)
}

/// Returns the pins with the job `id`, or with all jobs for 0.
async fn list(caller: &WebCaller, id: u64) -> Result<JobList, ApiError> {
    parse(
        &caller
            .service
            .list_jobs(caller.inspect(pb::ListJobsRequest { id })?)
            .await?,
    )
}

/// Parses the number of a job.
fn job_number(text: &str) -> Result<u64, ApiError> {
    text.parse()
        .ok()
        .filter(|id| *id > 0)
        .ok_or_else(|| ApiError::invalid(format!("{text:?} is not the number of a job")))
}
