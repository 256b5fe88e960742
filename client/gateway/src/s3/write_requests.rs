//! The requests of S3 that write and copy whole objects.

use std::sync::Arc;

use s3s::dto::{
    CopyObjectInput, CopyObjectOutput, CopyObjectResult, CopySource, PutObjectInput,
    PutObjectOutput,
};
use s3s::{S3Error, S3ErrorCode, S3Request, S3Result};

use crate::access::rights::PathUse;
use crate::error::{invalid, not_implemented, s3_error};
use crate::objects::changes::{self, ObjectCopy};
use crate::objects::checksums::{checksums_of, copy_checksums};
use crate::objects::conditions::{ReadConditions, WriteCondition, copy_conditions};
use crate::objects::facts::ObjectFacts;
use crate::objects::headers::headers_of;
use crate::objects::key_path::KeyPath;
use crate::objects::read::ObjectRead;
use crate::objects::source::ObjectSource;
use crate::s3::unsupported::{check_copy, check_put};
use crate::served::{RequestScope, ServedFiles, is_marker};

/// Stores an object.
pub(crate) async fn put_object(
    served: &Arc<ServedFiles>,
    mut request: S3Request<PutObjectInput>,
) -> S3Result<PutObjectOutput> {
    let body = request.input.body.take();
    let input = &request.input;
    let place = served
        .scope(&request)
        .object(&input.bucket, &input.key, PathUse::Change)?;
    check_put(input)?;
    served
        .fs
        .check_writable(place.path())
        .await
        .map_err(s3_error)?;
    let (headers, condition) = (headers_of!(input)?, write_condition(&request, &place)?);
    let received =
        served
            .space
            .receive_body(&request, body, input.content_length, checksums_of!(input)?);
    let (object, checksums) = received.await?;

    let shared = Arc::clone(served);
    let stored = served.finish(async move {
        match place {
            KeyPath::File(path) => {
                let source = ObjectSource::Received(object);
                let attr = changes::put(&shared.fs, &path, &source, headers, &condition).await?;
                Ok((
                    ObjectFacts::of_file(&attr),
                    shared.versioned.id_of_new(&path, &attr).await,
                ))
            }
            KeyPath::Marker(path) if object.size() == 0 => {
                changes::put_marker(&shared.fs, &path, headers).await?;
                Ok((ObjectFacts::of_marker(), None))
            }
            KeyPath::Marker(_) => Err(is_marker()),
        }
    });
    let (facts, version_id) = stored.await?;
    let output = PutObjectOutput {
        e_tag: facts.etag(),
        version_id,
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
    check_copy(&input)?;
    let mut given = headers_of!(input)?;
    let tags = std::mem::take(&mut given.tags);
    let copy = ObjectCopy {
        tags: is_replaced(input.tagging_directive.as_ref().map(|how| how.as_str()))?
            .then_some(tags),
        headers: is_replaced(input.metadata_directive.as_ref().map(|how| how.as_str()))?
            .then_some(given),
        source: copy_source(&scope, &input.copy_source, copy_conditions!(input))?,
        condition,
    };
    let copy_source_version_id = copy.source.version_id.clone();
    if copy.source.place == to && copy.headers.is_none() && copy_source_version_id.is_none() {
        let message = "An object is copied to itself only with new metadata: set the metadata directive to REPLACE.";
        return Err(S3Error::with_message(S3ErrorCode::InvalidRequest, message));
    }
    let (facts, version_id) = served
        .finish(run_copy(Arc::clone(served), copy, to))
        .await?;
    let result = CopyObjectResult {
        e_tag: facts.etag(),
        last_modified: facts.modified(),
        ..CopyObjectResult::default()
    };
    Ok(CopyObjectOutput {
        copy_object_result: Some(result),
        copy_source_version_id,
        version_id,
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

/// Makes `copy` at `to`. Returns the facts about the new object, and its version id.
async fn run_copy(
    served: Arc<ServedFiles>,
    copy: ObjectCopy,
    to: KeyPath,
) -> S3Result<(ObjectFacts, Option<String>)> {
    let fs = &served.fs;
    if let KeyPath::File(path) = &to {
        let attr = copy.run(fs, path).await?;
        return Ok((
            ObjectFacts::of_file(&attr),
            served.versioned.id_of_new(path, &attr).await,
        ));
    }
    let found = copy.source.run_for_copy(fs).await?;
    if found.facts.size > 0 {
        return Err(is_marker());
    }
    let headers = copy.headers.or_else(|| Some(found.info?.headers.clone()));
    changes::put_marker(fs, to.path(), headers.unwrap_or_default()).await?;
    Ok((ObjectFacts::of_marker(), None))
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
