//! Passes each request to its API, gRPC, `/v1/files`, `/v1/hub` or S3, and counts it.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use futures::FutureExt as _;
use hyper::body::Incoming;
use hyper::header::{CONNECTION, CONTENT_TYPE, HOST};
use hyper::{HeaderMap, Method, Request};
use millpond_process::SharedRegistry;
use s3s::{Body, HttpResponse, S3Result};
use tonic::service::Routes;
use tower::ServiceExt as _;

use super::memory::{SMALL_BODY, guarded, no_memory};
use super::metrics::RequestMetrics;
use super::probes;
use super::request_body::{RequestBody, RequestProgress};
use super::web::WebOptions;
use crate::access::admission::{OwnProgram, is_of_local_program};
use crate::access::login;
use crate::hub_api::{self, HubApi};
use crate::objects::headers::{header_text, set_header};
use crate::s3::service::S3Api;
use crate::s3::{corrections, plain_reads};
use crate::served::ServedFiles;
use crate::{files_api, grpc_api};

/// The APIs of a gateway.
#[derive(Debug)]
pub(crate) struct ApiRouter {
    served: Arc<ServedFiles>,
    web: WebOptions,
    s3: S3Api,
    grpc: Routes,
    hub: HubApi,
    has_tls: bool,
    metrics: RequestMetrics,
    registry: SharedRegistry,
}

/// The other end of a connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sender {
    /// True if nobody else can read the connection: it has TLS, or is on the loopback device.
    pub(crate) is_private: bool,
    /// True for root and the gateway's own user, if only this host reaches the gateway.
    pub(crate) is_own_user: bool,
}

/// The way that a request has taken.
struct Route {
    /// The name in the metrics, unless `progress` has one.
    operation: &'static str,
    progress: Option<Arc<RequestProgress>>,
}

impl ApiRouter {
    pub(crate) async fn new(
        served: Arc<ServedFiles>,
        web: WebOptions,
        registry: SharedRegistry,
        has_tls: bool,
    ) -> Self {
        let metrics = RequestMetrics::new(&mut registry.lock());
        Self {
            s3: S3Api::new(&served, &web),
            grpc: grpc_api::routes(Arc::clone(&served)).await,
            hub: HubApi::default(),
            has_tls,
            served,
            web,
            metrics,
            registry,
        }
    }

    /// Answers `request`.
    // The span has neither query nor headers, which carry signatures.
    #[tracing::instrument(name = "request", level = "debug", skip_all, fields(method = %request.method(), path = request.uri().path()))]
    pub(crate) async fn answer(
        self: Arc<Self>,
        mut request: Request<Incoming>,
        sender: Sender,
    ) -> Result<HttpResponse, Infallible> {
        let started = Instant::now();
        // HTTP/2 has the host in the URI.
        if let Some(Ok(host)) = request.uri().authority().map(|host| host.as_str().parse()) {
            request.headers_mut().entry(HOST).or_insert(host);
        }
        if sender.is_own_user
            && !self.served.admission.has_keys()
            && is_of_local_program(request.headers())
        {
            request.extensions_mut().insert(OwnProgram);
        }
        let is_head = request.method() == Method::HEAD;
        let is_last = corrections::spoils_connection(&request);
        let origin = self.web.allowed_origin(request.headers());
        let mut route = Route {
            operation: "Unknown",
            progress: None,
        };
        let stray = (hub_api::may_be_of_hub(&request) && !self.is_for(hub_api::PREFIX, &request))
            .then(|| Box::new(head_of(&request)));
        let answered = self.dispatch(request, sender.is_private, &mut route).await;
        let mut response = answered.unwrap_or_else(corrections::error_response);
        if let Some(stray) = stray.filter(|_| response.status().is_client_error()) {
            let origin = self.origin(stray.headers());
            response = hub_api::wrong_endpoint(&self.served, &stray, &origin).unwrap_or(response);
        }
        // hyper drops the body of such a response only in HTTP/1.
        if is_head {
            *response.body_mut() = Body::empty();
        }
        if is_last {
            set_header(response.headers_mut(), CONNECTION, "close");
        }
        self.web.add_cors_headers(origin, response.headers_mut());

        let progress = route.progress.as_deref();
        let operation = progress.and_then(|progress| progress.operation.get());
        let received = progress.map_or(0, |progress| progress.received.load(Relaxed));
        let operation = operation.map_or(route.operation, String::as_str);
        self.metrics
            .count(operation, started.elapsed(), received as u64, &mut response);
        Ok(response)
    }

    // The APIs are boxed, because this future is moved several times, and theirs take kilobytes.
    async fn dispatch(
        &self,
        mut request: Request<Incoming>,
        is_private: bool,
        route: &mut Route,
    ) -> S3Result<HttpResponse> {
        let served = &*self.served;
        if login::is_needed(&served.admission, &request) {
            Box::pin(login::settle(&served.admission, &mut request, is_private)).await?;
        }
        if request.method() == Method::OPTIONS {
            route.operation = "Preflight";
            return self.web.preflight(request.headers());
        }
        if probes::is_probe(&request) && !self.web.names_bucket(request.headers()) {
            route.operation = "Probe";
            return Box::pin(probes::answer(served, &self.registry, request.map(drop))).await;
        }
        if self.is_for(hub_api::PREFIX, &request) {
            route.operation = "Hub";
            let origin = self.origin(request.headers());
            let (request, progress) = RequestBody::wrap(request, &served.memory.bodies);
            route.progress = Some(progress);
            return Ok(self.hub.answer(served, request, &origin).boxed().await);
        }
        if self.is_for(files_api::PREFIX, &request) {
            route.operation = "Files";
            return Ok(files_api::answer(served, &request.into_parts().0)
                .boxed()
                .await);
        }
        if let Some(read) = plain_reads::recognize(served, &self.web, &request) {
            route.operation = if read.wants_body {
                "GetObject"
            } else {
                "HeadObject"
            };
            return match read.cached_response(served) {
                Some(response) => Ok(response),
                None => Ok(read.response(read.run(served).boxed().await?)),
            };
        }
        Box::pin(self.pass_to_library(request, route)).await
    }

    /// Answers a request of gRPC, or one that the S3 library has to parse.
    async fn pass_to_library(
        &self,
        request: Request<Incoming>,
        route: &mut Route,
    ) -> S3Result<HttpResponse> {
        let (request, progress) = RequestBody::wrap(request, &self.served.memory.bodies);
        let progress = route.progress.insert(progress);
        if posts(&request, "application/grpc") && request.uri().query().is_none() {
            route.operation = "Grpc";
            let Ok(response) = self.grpc.clone().oneshot(request).await;
            return Ok(response.map(Body::http_body_unsync));
        }
        let answered = match posts(&request, "multipart/form-data") {
            true => self.s3.answer_form(request).boxed().await,
            false => self.s3.answer(request).boxed().await,
        };
        let mut response = progress.refusal.lock().take().map_or(answered, Err)?;
        if progress
            .operation
            .get()
            .is_some_and(|name| name.starts_with("List"))
            && let Some(listing) = response.body().bytes().filter(|xml| xml.len() > SMALL_BODY)
        {
            let pools = [&self.served.memory.bodies, &self.served.memory.pieces];
            let memory = pools.iter().find_map(|pool| pool.try_take(listing.len()));
            *response.body_mut() = guarded(listing, memory.ok_or_else(no_memory)?).into();
        }
        Ok(response)
    }

    /// Returns the scheme and the host by which the sender of `headers` has reached the gateway.
    fn origin(&self, headers: &HeaderMap) -> String {
        let is_behind_tls = headers
            .get("x-forwarded-proto")
            .is_some_and(|it| it == "https");
        let scheme = if self.has_tls || is_behind_tls {
            "https"
        } else {
            "http"
        };
        format!(
            "{scheme}://{}",
            header_text(headers, HOST).unwrap_or("HOST")
        )
    }

    /// Reports whether `request` is for the API at `prefix`, and not for an object with such a key.
    fn is_for(&self, prefix: &str, request: &Request<Incoming>) -> bool {
        let rest = request.uri().path().strip_prefix(prefix);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            && !self.web.names_bucket(request.headers())
            && self
                .served
                .buckets
                .directory(&self.served.fs.view().mounts, "v1")
                .is_err()
    }
}

/// Returns a copy of the URI and the headers of `request`.
fn head_of(request: &Request<Incoming>) -> Request<()> {
    let mut head = Request::new(());
    *head.uri_mut() = request.uri().clone();
    *head.headers_mut() = request.headers().clone();
    head
}

/// Reports whether `request` is a POST whose `Content-Type` begins with `kind`.
fn posts(request: &Request<Body>, kind: &str) -> bool {
    let start = || {
        request
            .headers()
            .get(CONTENT_TYPE)?
            .as_bytes()
            .get(..kind.len())
    };
    request.method() == Method::POST
        && start().is_some_and(|start| start.eq_ignore_ascii_case(kind.as_bytes()))
}
