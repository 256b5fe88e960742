//! The requests of S3 that write and copy whole objects.

use std::sync::Arc;

use hyper::header::CONTENT_LENGTH;
use hyper::{HeaderMap, Method};
use millpond_ufs::object_call::STANDARD_HEADERS;
use s3s::dto::{
    CopyObjectInput, CopyObjectOutput, CopyObjectResult, CopySource, PutObjectInput,
    PutObjectOutput,
};
use s3s::{S3Error, S3ErrorCode, S3Request, S3Result};

use crate::access::rights::PathUse;
use crate::error::{invalid, not_implemented, s3_error};
use crate::objects::changes::NewObject;
use crate::objects::checksums::{self, checksums_of, copy_checksums};
use crate::objects::conditions::{ReadConditions, WriteCondition, copy_conditions};
use crate::objects::copy::{CopyChanges, ObjectCopy};

use crate::objects::headers::{header_text, headers_of};
use crate::objects::incoming::MOST_IN_MEMORY;
use crate::objects::key_path::KeyPath;
use crate::objects::read::ObjectRead;
use crate::objects::source::ObjectSource;
use crate::s3::unsupported::{check_new_object, refuse, refuse_keys};
use crate::served::{RequestScope, ServedFiles};
use crate::server::request_body::RequestProgress;

/// Reports whether a request is a PUT whose body costs less to receive than a look at its bucket.
pub(crate) fn is_short_put(method: &Method, headers: &HeaderMap) -> bool {
    let len = header_text(headers, CONTENT_LENGTH).and_then(|len| len.parse::<u64>().ok());
    method == Method::PUT && len.is_some_and(|len| len <= MOST_IN_MEMORY)
}

/// Stores an object. A missing bucket comes before all other reasons for a failure.
pub(crate) async fn put_object(
    served: &Arc<ServedFiles>,
    request: S3Request<PutObjectInput>,
) -> S3Result<PutObjectOutput> {
    let bucket = served.scope(&request).bucket(&request.input.bucket);
    let stored = receive_and_store(served, request).await;
    if let (Err(_), Ok(bucket)) = (&stored, bucket) {
        served.require_bucket_of(&bucket).await?;
    }
    stored
}

async fn receive_and_store(
    served: &Arc<ServedFiles>,
    mut request: S3Request<PutObjectInput>,
) -> S3Result<PutObjectOutput> {
    let body = request.input.body.take();
    let input = &request.input;
    let place = served
        .scope(&request)
        .object(&input.bucket, &input.key, PathUse::Change)?;
    check_new_object!(input);
    refuse(input.write_offset_bytes.is_some(), "appending to objects")?;
    served
        .fs
        .changing()
        .check_writable(place.path())
        .await
        .map_err(s3_error)?;
    let (headers, condition) = (headers_of!(input)?, write_condition(&request, &place)?);
    let received = served.space.receive_body(
        &request,
        body,
        input.content_length,
        checksums_of!(input)?,
        &served.memory.bodies,
    );
    let (object, checksums) = received.await?;
    if let Some(progress) = request.extensions.get::<Arc<RequestProgress>>() {
        // A form is staged now, and no longer in memory.
        *progress.form_memory.lock() = None;
    }

    let object = NewObject {
        digest: checksums.digest(object.size()),
        source: ObjectSource::Received(object),
        headers,
        condition,
    };
    let shared = Arc::clone(served);
    let stored = served
        .finish(async move { object.store(&shared, &place).await })
        .await?;
    let output = PutObjectOutput {
        e_tag: stored.facts.etag(),
        version_id: stored.version_id,
        checksum_type: checksums::of_digest(&stored.digest).checksum_type,
        server_side_encryption: request.input.server_side_encryption,
        ..PutObjectOutput::default()
    };
    Ok(copy_checksums!(checksums.sent, output))
}

/// Copies an object, also between buckets.
pub(crate) async fn copy_object(
    served: &Arc<ServedFiles>,
    request: S3Request<CopyObjectInput>,
) -> S3Result<CopyObjectOutput> {
    let scope = served.scope(&request);
    let to = scope.object(&request.input.bucket, &request.input.key, PathUse::Change)?;
    let (condition, input) = (write_condition(&request, &to)?, request.input);
    check_new_object!(input);
    refuse_keys(input.copy_source_sse_customer_algorithm.is_some())?;
    let mut given = headers_of!(input)?;
    let (tags, mut storage) = (std::mem::take(&mut given.tags), given.standard.clone());
    storage.retain(|name, _| !STANDARD_HEADERS.contains(&name.as_str()));
    let changes = CopyChanges {
        tags: is_replaced(input.tagging_directive.as_ref().map(|how| how.as_str()))?
            .then_some(tags),
        headers: is_replaced(input.metadata_directive.as_ref().map(|how| how.as_str()))?
            .then_some(given),
        storage,
        algorithm: input.checksum_algorithm,
    };
    let source = copy_source(&scope, &input.copy_source, copy_conditions!(input))?;
    let copy_source_version_id = source.version_id.clone();
    let is_unchanged = changes == CopyChanges::default() && input.storage_class.is_none();
    if source.place == to && is_unchanged && copy_source_version_id.is_none() {
        let message = "An object is copied to itself only with new metadata: set the metadata directive to REPLACE.";
        return Err(S3Error::with_message(S3ErrorCode::InvalidRequest, message));
    }
    let (copy, shared) = (
        ObjectCopy {
            source,
            changes,
            condition,
        },
        Arc::clone(served),
    );
    let stored = served
        .finish(async move { Box::pin(copy.run(&shared, &to)).await })
        .await?;
    let checksum = checksums::of_digest(&stored.digest);
    let result = CopyObjectResult {
        e_tag: stored.facts.etag(),
        last_modified: Some(stored.facts.modified().unwrap_or_default()),
        checksum_type: checksum.checksum_type.clone(),
        ..CopyObjectResult::default()
    };
    Ok(CopyObjectOutput {
        copy_object_result: Some(copy_checksums!(checksum, result)),
        copy_source_version_id,
        version_id: stored.version_id,
        server_side_encryption: input.server_side_encryption,
        ..CopyObjectOutput::default()
    })
}

/// Returns the read of the object that a request copies, if the request may read it.
pub(crate) fn copy_source(
    scope: &RequestScope<'_>,
    source: &CopySource,
    conditions: ReadConditions,
) -> S3Result<ObjectRead> {
    let CopySource::Bucket {
        bucket,
        key,
        version_id,
    } = source
    else {
        return Err(not_implemented("access points"));
    };
    Ok(ObjectRead {
        conditions,
        ..scope.read(bucket, key, version_id.as_deref())?
    })
}

/// Returns the condition of `request`, which writes to `place`.
fn write_condition<T>(request: &S3Request<T>, place: &KeyPath) -> S3Result<WriteCondition> {
    match (WriteCondition::from_headers(&request.headers)?, place) {
        (condition @ WriteCondition::None, _) | (condition, KeyPath::File(_)) => Ok(condition),
        (_, KeyPath::Marker(_)) => Err(not_implemented("conditional writes of directory markers")),
    }
}

/// Reports whether the directive of a copy replaces the metadata or tags of the source.
fn is_replaced(directive: Option<&str>) -> S3Result<bool> {
    match directive {
        None | Some("COPY") => Ok(false),
        Some("REPLACE") => Ok(true),
        Some(_) => Err(invalid("A directive is COPY or REPLACE.")),
    }
}
