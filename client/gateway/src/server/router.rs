//! Passes each request to its API: gRPC, `/v1/files` or S3.

use std::sync::Arc;

use hyper::body::Incoming;
use hyper::header::{CONNECTION, CONTENT_TYPE, HOST, HeaderValue};
use hyper::{Method, Request};
use s3s::config::{S3Config, StaticConfigProvider};
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::validation::NameValidation;
use s3s::{Body, HttpError, HttpResponse, S3Error};
use tokio::sync::Semaphore;
use tonic::service::Routes;
use tower::ServiceExt as _;

use crate::files_api;
use crate::grpc_api;
use crate::objects::headers::header_text;
use crate::s3::corrections;
use crate::s3::forms::{self, FORM_MEMORY};
use crate::s3::operations::Gateway;
use crate::s3::plain_reads;
use crate::served::ServedFiles;
use crate::server::request_body::RequestBody;
use crate::server::web::WebOptions;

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
    // The span has neither query nor headers, which carry signatures.
    #[tracing::instrument(name = "request", level = "debug", skip_all, fields(method = %request.method(), path = request.uri().path()))]
    pub(crate) async fn answer(
        self: Arc<Self>,
        mut request: Request<Incoming>,
    ) -> Result<HttpResponse, HttpError> {
        // HTTP/2 has the host in the URI.
        if let Some(Ok(host)) = request.uri().authority().map(|host| host.as_str().parse()) {
            request.headers_mut().entry(HOST).or_insert(host);
        }
        let is_head = request.method() == Method::HEAD;
        let is_last = corrections::spoils_connection(&request);
        let origin = self.web.allowed_origin(request.headers());
        let mut response = if request.method() == Method::OPTIONS {
            self.web.preflight(request.headers())
        } else if posts(&request, "application/grpc") && request.uri().query().is_none() {
            let Ok(response) = Box::pin(self.grpc.clone().oneshot(request)).await;
            response.map(Body::http_body_unsync)
        } else if self.is_for_files(&request) {
            Box::pin(files_api::answer(&self.served, &request.into_parts().0)).await
        } else if let Some(read) = plain_reads::recognize(&self.served, &self.web, &request) {
            match read.cached_response(&self.served.fs) {
                Some(response) => response,
                None => match Box::pin(read.run(&self.served.fs)).await {
                    Ok(found) => read.response(found),
                    Err(error) => error_response(error)?,
                },
            }
        } else {
            // Boxed like the others, because this future is moved several times, and theirs take kilobytes.
            Box::pin(self.answer_s3(request)).await?
        };
        // hyper drops the body of such a response only in HTTP/1.
        if is_head {
            *response.body_mut() = Body::empty();
        }
        if is_last {
            let close = HeaderValue::from_static("close");
            response.headers_mut().insert(CONNECTION, close);
        }
        self.web.add_cors_headers(origin, response.headers_mut());
        Ok(response)
    }

    async fn answer_s3(&self, request: Request<Incoming>) -> Result<HttpResponse, HttpError> {
        let is_form = posts(&request, "multipart/form-data");
        let (mut request, mut _memory) = (RequestBody::wrap(request), None);
        if is_form {
            match forms::prepare(&mut request, &self.forms).await {
                Ok(permits) => _memory = Some(permits),
                Err(refusal) => return error_response(refusal),
            }
        }
        let mut response = self.s3.call(request).await?;
        corrections::complete_ranged(&mut response);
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

/// Returns the response for an error that the S3 library has not seen.
fn error_response(error: S3Error) -> Result<HttpResponse, HttpError> {
    let mut response = error
        .to_http_response()
        .map_err(|error| HttpError::new(Box::new(error)))?;
    corrections::complete_ranged(&mut response);
    Ok(response)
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
