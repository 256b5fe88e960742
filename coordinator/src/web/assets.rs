//! The files of the dashboard. They are part of the program, so the page needs no other server.

use axum::http::{Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};

/// Lets the page load and contact nothing but this server, run no inline script, and appear in no frame.
const CONTENT_SECURITY_POLICY: &str =
    "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Lists files of `coordinator/dashboard` with their contents.
macro_rules! files {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("../../dashboard/", $name)))),*]
    };
}

const FILES: &[(&str, &str)] = files![
    "favicon.svg",
    "index.html",
    "lib/account.js",
    "lib/api.js",
    "lib/backlogs.js",
    "lib/cached_share.js",
    "lib/dialog.js",
    "lib/dom.js",
    "lib/events.js",
    "lib/format.js",
    "lib/graphs.js",
    "lib/job_form.js",
    "lib/jobs.js",
    "lib/measurements.js",
    "lib/notice.js",
    "lib/pins.js",
    "lib/stores.js",
    "lib/table.js",
    "lib/widgets.js",
    "main.js",
    "style.css",
    "views/clients.js",
    "views/files.js",
    "views/jobs.js",
    "views/mounts.js",
    "views/nodes.js",
    "views/overview.js",
    "views/ring.js",
    "views/usage.js",
];

/// Answers with a file of the dashboard.
#[allow(clippy::unused_async, reason = "axum handlers are async")]
pub(super) async fn file(method: Method, uri: Uri) -> Response {
    let name = uri
        .path()
        .strip_prefix('/')
        .filter(|name| !name.is_empty())
        .unwrap_or("index.html");
    let found = FILES.iter().find(|(known, _)| *known == name);
    let Some((_, content)) = found.filter(|_| method == Method::GET || method == Method::HEAD)
    else {
        return (StatusCode::NOT_FOUND, "not found\n").into_response();
    };
    let content_type = match name.rsplit('.').next() {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/html; charset=utf-8",
    };
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-cache"),
    ];
    (headers, *content).into_response()
}
