//! `GET /v1/files/PATH`: files and directories over plain HTTP.

use hyper::header;
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, StatusCode};
use percent_encoding::percent_decode_str;
use s3s::dto::{ETag, ETagCondition, Range, Timestamp, TimestampFormat};
use s3s::{HttpResponse, S3Error, S3ErrorCode, S3Result};
use serde_json::{Value, json};

use crate::access::rights::PathUse;
use crate::error::{invalid, read_error, s3_error, with_header};
use crate::listing::{ListQuery, ListedItem};
use crate::objects::conditions::ReadConditions;
use crate::objects::facts::ObjectFacts;
use crate::objects::headers::{header_text, set_header, validators};
use crate::objects::key_path::KeyPath;
use crate::objects::read::ObjectRead;
use crate::served::ServedFiles;

/// The beginning of the API's URLs.
pub(crate) const PREFIX: &str = "/v1/files";

/// Most entries in one answer.
const PAGE: usize = 1000;

/// Answers `request`, whose path begins with [`PREFIX`].
pub(crate) async fn answer(served: &ServedFiles, request: &Parts) -> HttpResponse {
    let answered = try_answer(served, request).await;
    let mut response = answered.unwrap_or_else(|error| error_response(&error, request));
    let headers = response.headers_mut();
    set_header(headers, header::X_CONTENT_TYPE_OPTIONS, "nosniff");
    response
}

async fn try_answer(served: &ServedFiles, request: &Parts) -> S3Result<HttpResponse> {
    if !matches!(request.method, Method::GET | Method::HEAD) {
        let error = S3Error::with_message(
            S3ErrorCode::MethodNotAllowed,
            "Files are only read here. S3 and gRPC can change them.",
        );
        return Err(with_header(error, header::ALLOW, "GET, HEAD"));
    }
    let scope = served
        .scope_by_token(&request.headers, &request.extensions)
        .await?;
    let text = percent_decode_str(&request.uri.path()[PREFIX.len()..]).decode_utf8();
    let text = text.map_err(|_| invalid("The path is not UTF-8."))?;
    let path = scope.path(if text.is_empty() { "/" } else { &text }, PathUse::Read)?;
    let attr = served.fs.stat(&path).await.map_err(read_error)?;
    match attr.is_dir() {
        true => {
            list(
                served,
                scope.path(&path, PathUse::List)?,
                request.uri.query().unwrap_or_default(),
            )
            .await
        }
        false => read(served, path, &ObjectFacts::of_file(&attr), request).await,
    }
}

/// Sends the file at `path`, which was just found to have `facts`.
async fn read(
    served: &ServedFiles,
    path: String,
    facts: &ObjectFacts,
    request: &Parts,
) -> S3Result<HttpResponse> {
    let headers = &request.headers;
    let mut read = ObjectRead {
        // HTTP lets a server ignore what it does not understand here, such as several ranges.
        range: header_text(headers, header::RANGE).and_then(|range| Range::parse(range).ok()),
        conditions: conditions(headers),
        wants_body: request.method == Method::GET,
        ..ObjectRead::of(KeyPath::File(path))
    };
    let mut found = read.run(served).await;
    if let Some(known) = headers.get(header::IF_RANGE) {
        let present = found.as_ref().map_or(facts, |found| &found.facts);
        if !validators(present).values().any(|value| value == known) {
            read.range = None;
            found = read.run(served).await;
        }
    }
    Ok(read.response(found?))
}

/// Returns the conditions in `headers`.
fn conditions(headers: &HeaderMap) -> ReadConditions {
    let etag = |name| {
        Some(match header_text(headers, name)? {
            "*" => ETagCondition::Any,
            list => ETagCondition::ETag(ETag::Strong(list.to_owned())),
        })
    };
    let time = |name| Timestamp::parse(TimestampFormat::HttpDate, header_text(headers, name)?).ok();
    ReadConditions {
        if_match: etag(header::IF_MATCH),
        if_none_match: etag(header::IF_NONE_MATCH),
        if_modified_since: time(header::IF_MODIFIED_SINCE),
        if_unmodified_since: time(header::IF_UNMODIFIED_SINCE),
    }
}

/// Sends a page of the directory at `path`.
async fn list(served: &ServedFiles, path: String, parameters: &str) -> S3Result<HttpResponse> {
    let (mut after, mut limit, mut recursive) = (String::new(), PAGE, false);
    let wrong = || {
        invalid(
            "A listing has the parameters after=NAME, limit=NUMBER (from 1) and recursive=true|false.",
        )
    };
    for (name, value) in url::form_urlencoded::parse(parameters.as_bytes()) {
        match &*name {
            "after" => after = value.into_owned(),
            "limit" => {
                limit = value
                    .parse()
                    .ok()
                    .filter(|limit| *limit > 0)
                    .ok_or_else(wrong)?
            }
            "recursive" => recursive = value.parse().map_err(|_| wrong())?,
            _ => return Err(wrong()),
        }
    }
    let query = ListQuery {
        after,
        ..ListQuery::of_directory(path.clone(), recursive)
    };
    let page = served
        .listings
        .page(query, limit.min(PAGE))
        .await
        .map_err(s3_error)?;
    let next = page.next_after();
    let entries: Vec<Value> = page.entries().map(entry).collect();
    Ok(json_response(
        &json!({ "path": path, "entries": entries, "next": next }),
    ))
}

fn entry(item: &ListedItem) -> Value {
    match item.as_entry() {
        (name, None) => json!({ "name": name, "type": "directory" }),
        (name, Some(facts)) => json!({
            "name": name,
            "type": "file",
            "size": facts.size,
            "etag": facts.etag_text(),
            "modified": facts.modified().and_then(rfc_3339),
        }),
    }
}

fn rfc_3339(time: Timestamp) -> Option<String> {
    time::OffsetDateTime::from(time)
        .format(&time::format_description::well_known::Rfc3339)
        .ok()
}

/// Converts an error to a response in JSON.
fn error_response(error: &S3Error, request: &Parts) -> HttpResponse {
    let mut response = match error.code() {
        S3ErrorCode::NotModified => HttpResponse::default(),
        code => json_response(&json!({ "error": code.as_str(), "message": error.message() })),
    };
    *response.status_mut() = error
        .status_code()
        .unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response
        .headers_mut()
        .extend(error.headers().cloned().unwrap_or_default());
    let lacks_key = *error.code() == S3ErrorCode::AccessDenied
        && !request.headers.contains_key(header::AUTHORIZATION);
    if lacks_key || *error.code() == S3ErrorCode::InvalidAccessKeyId {
        *response.status_mut() = StatusCode::UNAUTHORIZED;
        // With `Basic`, a browser would keep the key and send it for any page.
        set_header(response.headers_mut(), header::WWW_AUTHENTICATE, "Bearer");
    }
    response
}

fn json_response(value: &Value) -> HttpResponse {
    let mut response = HttpResponse::new(format!("{value}\n").into());
    let headers = response.headers_mut();
    set_header(headers, header::CONTENT_TYPE, "application/json");
    response
}
