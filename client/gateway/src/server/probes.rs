//! `/_health`, `/_ready` and `/_metrics`, for load balancers and monitors that know only the S3 port.
//! No bucket has such a name.

use hyper::header::{ACCEPT, CONTENT_TYPE};
use hyper::{Method, Request, StatusCode};
use millpond_process::{Exposition, SharedRegistry};
use s3s::{HttpResponse, S3Error, S3Result};

use crate::access::signature;
use crate::objects::headers::{header_text, set_header};
use crate::served::ServedFiles;

/// Reports whether `request` is for one of the three.
pub(super) fn is_probe<B>(request: &Request<B>) -> bool {
    matches!(request.uri().path(), "/_health" | "/_ready" | "/_metrics")
        && matches!(*request.method(), Method::GET | Method::HEAD)
}

/// Answers a probe. A gateway that listens has opened its namespace, so it is ready until it stops.
pub(super) async fn answer(
    served: &ServedFiles,
    registry: &SharedRegistry,
    request: Request<()>,
) -> S3Result<HttpResponse> {
    let (status, text) = match request.uri().path() {
        "/_metrics" => return metrics(served, registry, &request).await,
        "/_ready" if served.changes.is_closed() => {
            (StatusCode::SERVICE_UNAVAILABLE, "shutting down\n")
        }
        "/_ready" => (StatusCode::OK, "ready\n"),
        _ => (StatusCode::OK, "ok\n"),
    };
    let mut response = HttpResponse::new(text.to_owned().into());
    *response.status_mut() = status;
    Ok(response)
}

async fn metrics(
    served: &ServedFiles,
    registry: &SharedRegistry,
    request: &Request<()>,
) -> S3Result<HttpResponse> {
    if signature::verified_key(request, |id| served.admission.known_secret(id)).is_none() {
        served
            .scope_by_token(request.headers(), request.extensions())
            .await?
            .require_key()?;
    }
    let form = Exposition::accepted(header_text(request.headers(), ACCEPT));
    let text = form
        .write(&registry.lock())
        .map_err(S3Error::internal_error)?;
    let mut response = HttpResponse::new(text.into());
    set_header(response.headers_mut(), CONTENT_TYPE, form.content_type());
    Ok(response)
}
