//! The requests of S3 that read an object or its attributes.

use hyper::HeaderMap;
use millpond_ufs::digest::ContentDigest;
use millpond_ufs::object_call::{STANDARD_HEADERS, STORE_ENCRYPTION};
use s3s::{S3Error, S3ErrorCode, S3Request, S3Response, S3Result, dto};

use super::list_requests::page_size;
use super::part_requests::part_number;
use super::unsupported::refuse_keys;
use crate::error::invalid;
use crate::objects::body::ObjectBody;
use crate::objects::checksums::{self, copy_checksums};
use crate::objects::conditions::ReadConditions;
use crate::objects::facts::length;
use crate::objects::headers::http_date;
use crate::objects::read::ObjectRead;
use crate::served::ServedFiles;

/// Answers a GET or HEAD, whose inputs have the same fields. Returns the headers and the body.
macro_rules! read {
    ($served:ident, $request:ident, $wants_body:expr) => {{
        let (scope, input) = ($served.scope(&$request), $request.input);
        let mut read = scope.read(&input.bucket, &input.key, input.version_id.as_deref())?;
        refuse_keys(input.sse_customer_key.is_some())?;
        (read.range, read.wants_body) = (input.range, $wants_body);
        read.wants_checksum = input.checksum_mode.is_some();
        if $request.headers.contains_key(STORE_ENCRYPTION) {
            return Err(invalid("Only writes name an encryption by the server."));
        }
        read.conditions = ReadConditions {
            if_match: input.if_match,
            if_none_match: input.if_none_match,
            if_modified_since: input.if_modified_since,
            if_unmodified_since: input.if_unmodified_since,
        };
        let overrides = [
            input.response_cache_control,
            input.response_content_disposition,
            input.response_content_encoding,
            input.response_content_language,
            input.response_content_type,
            input.response_expires.as_ref().and_then(http_date),
        ];
        if overrides.iter().any(Option::is_some) {
            // A link could otherwise make a browser run any public file as a web page.
            scope.require_key()?;
        }
        run($served, read, input.part_number, overrides).await?
    }};
}

pub(super) async fn head(
    served: &ServedFiles,
    request: S3Request<dto::HeadObjectInput>,
) -> S3Result<S3Response<dto::HeadObjectOutput>> {
    let (headers, _) = read!(served, request, false);
    Ok(S3Response::with_headers(Default::default(), headers))
}

pub(super) async fn get(
    served: &ServedFiles,
    request: S3Request<dto::GetObjectInput>,
) -> S3Result<S3Response<dto::GetObjectOutput>> {
    let (headers, body) = read!(served, request, true);
    let output = dto::GetObjectOutput {
        body: body.map(Into::into),
        ..Default::default()
    };
    Ok(S3Response::with_headers(output, headers))
}

/// Runs `read`, or reads its `part`. `overrides` has the values of [`STANDARD_HEADERS`] that the request wants.
async fn run(
    served: &ServedFiles,
    mut read: ObjectRead,
    part: Option<i32>,
    overrides: [Option<String>; 6],
) -> S3Result<(HeaderMap, Option<ObjectBody>)> {
    if part.is_some() && read.range.is_some() {
        return Err(S3Error::with_message(
            S3ErrorCode::InvalidRequest,
            "A request names a range or a part, not both.",
        ));
    }
    read.part = part
        .map(part_number)
        .transpose()?
        .map(|number| number as usize - 1);
    let found = read.run(served).await?;
    let (_, mut headers) = read.response_head(&found);
    for (name, value) in STANDARD_HEADERS.into_iter().zip(overrides) {
        if let Some(value) = value {
            let value = value
                .try_into()
                .map_err(|_| invalid("A header of the response cannot have this value."))?;
            headers.insert(name, value);
        }
    }
    Ok((headers, found.body))
}

/// Answers `GetObjectAttributes`.
pub(super) async fn attributes(
    served: &ServedFiles,
    request: S3Request<dto::GetObjectAttributesInput>,
) -> S3Result<dto::GetObjectAttributesOutput> {
    let (scope, input) = (served.scope(&request), request.input);
    let read = scope.read(&input.bucket, &input.key, input.version_id.as_deref())?;
    refuse_keys(input.sse_customer_key.is_some())?;
    let found = read.run(served).await?;
    let (facts, digest) = (&found.facts, found.digest().unwrap_or_default());
    let mut output = dto::GetObjectAttributesOutput {
        last_modified: facts.modified(),
        version_id: found.require_info()?.version_id.clone(),
        ..Default::default()
    };
    for name in input
        .object_attributes
        .iter()
        .flat_map(|list| list.as_str().split(','))
    {
        match name.trim() {
            "ETag" => output.e_tag = facts.etag(),
            "ObjectSize" => output.object_size = Some(facts.length()),
            "StorageClass" => output.storage_class = Some(facts.class()),
            "Checksum" => {
                output.checksum = digest
                    .checksum
                    .as_ref()
                    .map(|_| checksums::of_digest(&digest))
            }
            "ObjectParts" if digest.part_sizes.is_empty() => {}
            "ObjectParts" => output.object_parts = Some(parts(&digest, &input)?),
            _ => {
                return Err(invalid(
                    "The attributes are ETag, Checksum, ObjectParts, StorageClass and ObjectSize.",
                ));
            }
        }
    }
    Ok(output)
}

/// Returns the page of an object's parts that `input` asks for.
fn parts(
    digest: &ContentDigest,
    input: &dto::GetObjectAttributesInput,
) -> S3Result<dto::GetObjectAttributesParts> {
    let (limit, marker) = (
        page_size(input.max_parts)?,
        input.part_number_marker.unwrap_or(0).max(0),
    );
    let part = |(index, size): (usize, &u64)| {
        let sum = digest
            .checksum
            .as_ref()
            .zip(digest.part_checksums.get(index));
        let sum = sum.map(|((name, _), value)| checksums::only(name, value.clone()));
        let part = dto::ObjectPart {
            part_number: Some(index as i32 + 1),
            size: Some(length(*size)),
            ..Default::default()
        };
        copy_checksums!(sum.unwrap_or_default(), part)
    };
    let later = digest.part_sizes.iter().enumerate().skip(marker as usize);
    let is_truncated = later.len() > limit as usize;
    let parts: Vec<_> = later.take(limit as usize).map(part).collect();
    Ok(dto::GetObjectAttributesParts {
        total_parts_count: Some(digest.part_sizes.len() as i32),
        max_parts: Some(limit),
        part_number_marker: Some(marker),
        next_part_number_marker: parts.last().and_then(|last| last.part_number),
        is_truncated: Some(is_truncated),
        parts: Some(parts),
    })
}
