//! The S3 library as a gateway sets it up, and the checks that come before every operation.

use std::sync::Arc;

use async_trait::async_trait;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use hyper::header::AUTHORIZATION;
use hyper::http::Extensions;
use hyper::{Method, Request, StatusCode};
use parking_lot::Mutex;
use s3s::access::{S3Access, S3AccessContext};
use s3s::config::{S3Config, StaticConfigProvider};
use s3s::dto::{PostObjectInput, StreamingBlob};
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::validation::NameValidation;
use s3s::{Body, HttpResponse, S3Error, S3ErrorCode, S3Request, S3Result};

use super::operations::Gateway;
use super::write_requests::is_short_put;
use super::{corrections, forms};
use crate::access::admission::{CLOCK_SKEW, MAX_VALIDITY, check_date_of_version_2, check_signed};
use crate::access::login::Login;
use crate::objects::headers::header_text;
use crate::served::ServedFiles;
use crate::server::request_body::RequestProgress;
use crate::server::web::WebOptions;

/// Answers the requests of S3.
#[derive(Debug)]
pub(crate) struct S3Api {
    requests: S3Service,
    /// The library takes the age of a form for a wrong clock, so forms need other settings.
    forms: S3Service,
    web: WebOptions,
}

impl S3Api {
    pub(crate) fn new(served: &Arc<ServedFiles>, web: &WebOptions) -> Self {
        let service = |max_age: time::Duration| {
            let mut limits = S3Config::default();
            limits.presigned_url_max_skew_time_secs = max_age.whole_seconds() as u32;
            limits.form_max_fields_size = forms::MAX_BUFFERED;
            let mut s3 = S3ServiceBuilder::new(Gateway {
                served: Arc::clone(served),
                web: web.clone(),
            });
            s3.set_config(Arc::new(StaticConfigProvider::new(Arc::new(limits))));
            s3.set_auth(served.admission.clone());
            s3.set_access(FirstChecks(Arc::clone(served)));
            s3.set_host(web.clone());
            s3.set_validation(AnyName);
            s3.build()
        };
        Self {
            requests: service(CLOCK_SKEW),
            forms: service(MAX_VALIDITY),
            web: web.clone(),
        }
    }

    /// Answers a request that is no form.
    pub(crate) async fn answer(&self, request: Request<Body>) -> S3Result<HttpResponse> {
        if header_text(request.headers(), AUTHORIZATION)
            .is_some_and(|value| value.starts_with("AWS "))
        {
            check_date_of_version_2(request.headers())?;
            let is_bucket =
                request.uri().path().rfind('/') == Some(0) && request.uri().path() != "/";
            if is_bucket && !self.web.names_bucket(request.headers()) {
                return Box::pin(self.answer_for_bucket(request)).await;
            }
        }
        call(&self.requests, request).await
    }

    /// Answers a request for `/BUCKET` with a signature of version 2. Some clients sign that path, and boto3 `/BUCKET/`.
    async fn answer_for_bucket(&self, request: Request<Body>) -> S3Result<HttpResponse> {
        let (mut head, body) = request.into_parts();
        // The library reads the body only after it has accepted the signature.
        let unread = Arc::new(Mutex::new(Some(body)));
        let shared = Arc::clone(&unread);
        let lazy = stream::iter(std::iter::from_fn(move || shared.lock().take())).flatten();
        let body = StreamingBlob::wrap(lazy.map_err(std::io::Error::other));
        let first = call(
            &self.requests,
            Request::from_parts(head.clone(), body.into()),
        )
        .await?;
        let Some(body) = unread.lock().take().filter(|_| {
            first.status() == StatusCode::FORBIDDEN && operation_of(&head.extensions).is_empty()
        }) else {
            return Ok(first);
        };
        let with_slash = format!(
            "{}/?{}",
            head.uri.path(),
            head.uri.query().unwrap_or_default()
        );
        head.uri = with_slash.parse().map_err(|_| S3ErrorCode::InvalidURI)?;
        call(&self.requests, Request::from_parts(head, body)).await
    }

    /// Answers a POST form.
    pub(crate) async fn answer_form(
        &self,
        served: &ServedFiles,
        mut request: Request<Body>,
    ) -> S3Result<HttpResponse> {
        forms::prepare(served, &mut request).await?;
        let _memory = served.memory.bodies.take(forms::MAX_BUFFERED).await?;
        call(&self.forms, request).await
    }
}

async fn call(service: &S3Service, mut request: Request<Body>) -> S3Result<HttpResponse> {
    let is_empty = request
        .headers()
        .get(AUTHORIZATION)
        .is_some_and(|value| value.is_empty());
    if is_empty || request.extensions().get::<Login>().is_some() {
        request.headers_mut().remove(AUTHORIZATION);
    }
    let extensions = request.extensions().clone();
    let answered = service.call(request).await;
    let mut response =
        answered.map_err(|error| S3Error::with_source(S3ErrorCode::InternalError, error.into()))?;
    corrections::correct(operation_of(&extensions), &mut response);
    Ok(response)
}

/// Returns the operation of the request with `extensions`; empty until its signature is accepted.
fn operation_of(extensions: &Extensions) -> &str {
    let progress = extensions.get::<Arc<RequestProgress>>();
    progress
        .and_then(|progress| progress.operation.get())
        .map_or("", String::as_str)
}

/// The checks that need no key of an object. Each operation checks the rights to its own paths.
struct FirstChecks(Arc<ServedFiles>);

#[async_trait]
impl S3Access for FirstChecks {
    async fn check(&self, request: &mut S3AccessContext<'_>) -> S3Result<()> {
        let operation = request.s3_op().name().to_owned();
        // A read asks for its bucket only if it finds no object, and a PUT only if it fails or is long.
        let needs_bucket = match &*operation {
            "CreateBucket" | "GetObject" | "HeadObject" => false,
            "PutObject" => !is_short_put(request.method(), request.headers()),
            _ => true,
        };
        if let Some(progress) = request.extensions_mut().get::<Arc<RequestProgress>>() {
            progress.operation.get_or_init(|| operation);
        }
        let login = request.extensions_mut().get().map(|Login(id)| id.clone());
        let signer = request.credentials().map(|key| &*key.access_key);
        if signer.is_some() {
            check_signed(request.uri().query().unwrap_or_default(), request.headers())?;
        }
        let scope = self
            .0
            .scope_of_key(signer.or(login.as_deref()), request.headers());
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            scope.require_key()?;
        }
        let bucket = request.s3_path().get_bucket_name().filter(|_| needs_bucket);
        match bucket.map(|name| scope.bucket(name)) {
            Some(Ok(directory)) => self.0.require_bucket_of(&directory).await,
            _ => Ok(()),
        }
    }

    async fn post_object(&self, request: &mut S3Request<PostObjectInput>) -> S3Result<()> {
        forms::complete(request);
        Ok(())
    }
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
