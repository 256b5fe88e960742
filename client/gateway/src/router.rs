//! Passes each request to its API: gRPC, `/v1/files` or S3.

use std::sync::Arc;

use hyper::body::Incoming;
use hyper::header::{CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, HOST};
use hyper::{Method, Request, StatusCode};
use s3s::config::{S3Config, StaticConfigProvider};
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::validation::NameValidation;
use s3s::{Body, HttpError, HttpResponse, S3Error, S3ErrorCode};
use tokio::sync::Semaphore;
use tonic::service::Routes;
use tower::ServiceExt as _;

use crate::gateway::Gateway;
use crate::headers::header_text;
use crate::served::ServedFiles;
use crate::web::WebOptions;
use crate::{files_api, grpc_api};

/// Most bytes of all POST forms that are received at a time.
// The S3 library holds a form in memory, and does so before it checks the right to upload.
const FORM_MEMORY: u32 = 256 << 20;

/// The APIs of a gateway.
#[derive(Debug)]
pub(crate) struct ApiRouter {
    served: Arc<ServedFiles>,
    web: WebOptions,
    s3: S3Service,
    grpc: Routes,
    /// One permit for each byte of a form.
    forms: Semaphore,
}

impl ApiRouter {
    pub(crate) async fn new(served: Arc<ServedFiles>, web: WebOptions) -> Self {
        let mut limits = S3Config::default();
        limits.post_object_max_file_size = FORM_MEMORY.into();
        let mut s3 = S3ServiceBuilder::new(Gateway {
            served: Arc::clone(&served),
            web: web.clone(),
        });
        s3.set_config(Arc::new(StaticConfigProvider::new(Arc::new(limits))));
        s3.set_auth(served.admission.clone());
        s3.set_access(served.admission.clone());
        s3.set_host(web.clone());
        s3.set_validation(AnyName);
        let grpc = grpc_api::routes(Arc::clone(&served)).await;
        Self {
            served,
            web,
            s3: s3.build(),
            grpc,
            forms: Semaphore::new(FORM_MEMORY as usize),
        }
    }

    /// Answers `request`.
    pub(crate) async fn answer(
        self: Arc<Self>,
        mut request: Request<Incoming>,
    ) -> Result<HttpResponse, HttpError> {
        // HTTP/2 has the host in the URI.
        if let Some(Ok(host)) = request.uri().authority().map(|host| host.as_str().parse()) {
            request.headers_mut().entry(HOST).or_insert(host);
        }
        let origin = self.web.allowed_origin(request.headers());
        let mut response = if request.method() == Method::OPTIONS {
            self.web.preflight(request.headers())
        } else if posts(&request, "application/grpc") && request.uri().query().is_none() {
            let Ok(response) = self.grpc.clone().oneshot(request).await;
            response.map(Body::http_body_unsync)
        } else if self.is_for_files(&request) {
            Box::pin(files_api::answer(&self.served, &request.into_parts().0)).await
        } else {
            self.answer_s3(request).await?
        };
        self.web.add_cors_headers(origin, response.headers_mut());
        Ok(response)
    }

    async fn answer_s3(&self, request: Request<Incoming>) -> Result<HttpResponse, HttpError> {
        let mut _memory = None;
        if posts(&request, "multipart/form-data") {
            let length =
                header_text(request.headers(), CONTENT_LENGTH).and_then(|text| text.parse().ok());
            _memory = self
                .forms
                .try_acquire_many(length.unwrap_or(FORM_MEMORY).min(FORM_MEMORY))
                .ok();
            if _memory.is_none() {
                let busy = S3Error::with_message(
                    S3ErrorCode::SlowDown,
                    "Other forms take all memory for forms.",
                );
                return busy
                    .to_http_response()
                    .map_err(|error| HttpError::new(Box::new(error)));
            }
        }
        let mut response = self.s3.call(request.map(Body::from)).await?;
        // The S3 library does not take the status of a read from the operation.
        if response.status() == StatusCode::OK && response.headers().contains_key(CONTENT_RANGE) {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        }
        Ok(response)
    }

    /// Reports whether `request` is for `/v1/files`, and not for an object with such a key.
    fn is_for_files(&self, request: &Request<Incoming>) -> bool {
        let rest = request.uri().path().strip_prefix(files_api::PREFIX);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            && header_text(request.headers(), HOST)
                .is_none_or(|host| self.web.bucket_in(host).is_none())
            && self
                .served
                .buckets
                .directory(&self.served.fs.view().mounts, "v1")
                .is_err()
    }
}

/// Reports whether `request` is a POST whose `Content-Type` begins with `kind`.
fn posts(request: &Request<Incoming>, kind: &str) -> bool {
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

/// Accepts every name of a bucket. Names that lead to none are then answered as such.
// Paths of mounts may be shorter than the names that S3 allows.
#[derive(Debug)]
struct AnyName;

impl NameValidation for AnyName {
    fn validate_bucket_name(&self, name: &str) -> bool {
        !name.is_empty()
    }
}
