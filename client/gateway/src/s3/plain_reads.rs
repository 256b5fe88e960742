//! Recognizes the most frequent requests without the S3 library: GET and HEAD of an object, with no parameter but a range.
//!
//! The library takes longer to parse such a request than everything else takes to answer it from memory. All other
//! requests, and all that must be refused, are left to it.

use hyper::header::{AUTHORIZATION, HOST, RANGE};
use hyper::{Method, Request};
use percent_encoding::percent_decode_str;
use s3s::dto::Range;

use crate::access::signature;
use crate::objects::headers::header_text;
use crate::objects::read::ObjectRead;
use crate::served::ServedFiles;
use crate::server::web::WebOptions;

/// Returns the read that `request` asks for, if it is a plain one that its sender may make.
pub(crate) fn recognize<B>(
    served: &ServedFiles,
    web: &WebOptions,
    request: &Request<B>,
) -> Option<ObjectRead> {
    let headers = request.headers();
    let is_parameter =
        |name: &str| name.starts_with("if-") || name.starts_with("x-amz-server-side-");
    let is_plain = matches!(*request.method(), Method::GET | Method::HEAD)
        // Several SDKs name the operation in the query.
        && matches!(request.uri().query(), None | Some("x-id=GetObject"))
        && headers.len() == headers.keys_len()
        && !headers.keys().any(|name| is_parameter(name.as_str()));
    is_plain.then_some(())?;

    let path = percent_decode_str(request.uri().path().strip_prefix('/')?)
        .decode_utf8()
        .ok()?;
    let (bucket, key) = match web.bucket_in(header_text(headers, HOST)?) {
        Some(bucket) => (bucket, &*path),
        None => path.split_once('/')?,
    };
    let id = match headers.contains_key(AUTHORIZATION) {
        true => Some(signature::verified_key(request, |id| {
            served.admission.known_secret(id)
        })?),
        false => None,
    };
    let mut read = served
        .scope_of_key(id, request.extensions())
        .read(bucket, key, None)
        .ok()?;
    read.wants_body = request.method() == Method::GET;
    read.wants_checksum = headers.contains_key("x-amz-checksum-mode");
    // S3 sends the whole object for what is not one valid range.
    read.range = header_text(headers, RANGE).and_then(|range| Range::parse(range).ok());
    Some(read)
}
