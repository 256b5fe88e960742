//! The S3 library as a gateway sets it up, and the checks that come before every operation.

use std::sync::Arc;

use async_trait::async_trait;
use hyper::header::{AUTHORIZATION, HOST};
use hyper::http::Extensions;
use hyper::{Method, Request};
use s3s::access::{S3Access, S3AccessContext};
use s3s::config::{S3Config, StaticConfigProvider};
use s3s::dto::PostObjectInput;
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::validation::NameValidation;
use s3s::{Body, HttpResponse, S3Error, S3ErrorCode, S3Request, S3Result};

use super::operations::Gateway;
use super::write_requests::is_short_put;
use super::{corrections, forms};
use crate::access::admission::{CLOCK_SKEW, MAX_VALIDITY, check_validity};
use crate::access::login::Login;
use crate::access::signature_v2;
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
    served: Arc<ServedFiles>,
    web: WebOptions,
}

impl S3Api {
    pub(crate) fn new(served: &Arc<ServedFiles>, web: &WebOptions) -> Self {
        Self {
            requests: service(served, web, config(CLOCK_SKEW)),
            forms: service(served, web, config(MAX_VALIDITY)),
            served: Arc::clone(served),
            web: web.clone(),
        }
    }

    /// Answers a request that is no form.
    pub(crate) async fn answer(&self, mut request: Request<Body>) -> S3Result<HttpResponse> {
        let bucket = header_text(request.headers(), HOST).and_then(|host| self.web.bucket_in(host));
        let signer = signature_v2::verified_key(&self.served.admission, &request, bucket).await?;
        if let Some(id) = signer {
            request.extensions_mut().insert(Login(id));
        }
        call(&self.requests, request).await
    }

    /// Answers a POST form.
    pub(crate) async fn answer_form(&self, mut request: Request<Body>) -> S3Result<HttpResponse> {
        forms::prepare(&self.served, &mut request).await?;
        let _memory = self.served.memory.bodies.take(forms::MAX_BUFFERED).await?;
        call(&self.forms, request).await
    }
}

/// Returns the library's settings for signatures that are at most `max_age` old.
fn config(max_age: time::Duration) -> S3Config {
    let mut config = S3Config::default();
    config.presigned_url_max_skew_time_secs = max_age.whole_seconds() as u32;
    config.presigned_url_max_expires_secs = MAX_VALIDITY.whole_seconds() as u32;
    // boto3 presigns with version 2 unless it is told otherwise.
    config.enable_sig_v2 = true;
    config.form_max_fields_size = forms::MAX_BUFFERED;
    // `--staging-size` limits objects, and `--memory-limit` signed chunks.
    config.put_object_max_size = None;
    config.aws_chunked_stream_max_chunk_size = usize::MAX;
    // S3 refuses a signed PUT without a length.
    config.normalize_content_length = false;
    // S3 ignores the parameter `x-id`.
    config.operation_id_routing = false;
    config
}

fn service(served: &Arc<ServedFiles>, web: &WebOptions, config: S3Config) -> S3Service {
    let mut s3 = S3ServiceBuilder::new(Gateway {
        served: Arc::clone(served),
        web: web.clone(),
    });
    s3.set_config(Arc::new(StaticConfigProvider::new(Arc::new(config))));
    s3.set_auth(served.admission.clone());
    s3.set_access(FirstChecks(Arc::clone(served)));
    s3.set_host(web.clone());
    s3.set_validation(AnyName);
    s3.build()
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
        let signer = request.credentials().map(|key| key.access_key.clone());
        if signer.is_some() {
            check_validity(request.uri().query().unwrap_or_default())?;
        }
        let id = signer.or(login);
        let scope = self.0.scope_of_key(id.as_deref(), request.extensions_mut());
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
