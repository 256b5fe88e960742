//! The requests of S3 that delete objects and versions.

use std::sync::Arc;

use futures::{StreamExt as _, stream};
use hyper::header::IF_MATCH;
use millpond_ufs::object_call::ObjectCall;
use s3s::dto::{
    DeleteObjectInput, DeleteObjectOutput, DeleteObjectsInput, DeleteObjectsOutput, DeletedObject,
    ObjectIdentifier,
};
use s3s::{S3ErrorCode, S3Request, S3Result};

use crate::access::rights::PathUse;
use crate::error::s3_error;
use crate::objects::changes::{self, object_call};
use crate::objects::conditions::DeleteCondition;
use crate::objects::headers::header_text;
use crate::objects::key_path::KeyPath;
use crate::s3::corrections::xml_text;
use crate::s3::unsupported::refuse;
use crate::s3::versions;
use crate::served::{ServedFiles, is_marker};

/// Most objects in one request, as in S3.
const MOST_DELETED: usize = 1000;

/// Objects that one request deletes at a time.
const PARALLEL_DELETES: usize = 16;

/// Deletes an object or one of its versions.
pub(crate) async fn delete_object(
    served: &Arc<ServedFiles>,
    request: S3Request<DeleteObjectInput>,
) -> S3Result<DeleteObjectOutput> {
    let (scope, input) = (served.scope(&request), request.input);
    let place = scope.object(&input.bucket, &input.key, PathUse::Change)?;
    let etag = header_text(&request.headers, IF_MATCH);
    let condition = DeleteCondition {
        etag: etag.map(|etag| etag.trim_matches('"').to_owned()),
        modified: input.if_match_last_modified_time,
        size: input.if_match_size,
    };
    let marker = served
        .finish(delete(
            Arc::clone(served),
            place,
            input.version_id.clone(),
            condition,
        ))
        .await?;
    Ok(DeleteObjectOutput {
        delete_marker: marker.is_some().then_some(true),
        version_id: marker.or(input.version_id),
        ..DeleteObjectOutput::default()
    })
}

/// Deletes several objects. The response names those that could not be deleted.
pub(crate) async fn delete_objects(
    served: &Arc<ServedFiles>,
    request: S3Request<DeleteObjectsInput>,
) -> S3Result<DeleteObjectsOutput> {
    let (scope, input) = (&served.scope(&request), request.input);
    let bucket = &input.bucket;
    scope.bucket(bucket)?;
    if input.delete.objects.len() > MOST_DELETED {
        return Err(S3ErrorCode::MalformedXML.into());
    }
    let delete_one = |object: ObjectIdentifier| async move {
        let deleted = async {
            let place = scope.object(bucket, &object.key, PathUse::Change)?;
            let condition = DeleteCondition {
                etag: object.e_tag.as_ref().map(|etag| etag.value().to_owned()),
                modified: object.last_modified_time.clone(),
                size: object.size,
            };
            served
                .finish(delete(
                    Arc::clone(served),
                    place,
                    object.version_id.clone(),
                    condition,
                ))
                .await
        };
        (deleted.await, Some(xml_text(object.key)), object.version_id)
    };
    let mut output = DeleteObjectsOutput::default();
    let mut outcomes = stream::iter(input.delete.objects)
        .map(delete_one)
        .buffered(PARALLEL_DELETES);
    while let Some((outcome, key, version_id)) = outcomes.next().await {
        match outcome {
            Ok(_) if input.delete.quiet == Some(true) => {}
            Ok(marker) => output.deleted.get_or_insert_default().push(DeletedObject {
                key,
                version_id,
                delete_marker: marker.is_some().then_some(true),
                delete_marker_version_id: marker,
            }),
            Err(error) => output.errors.get_or_insert_default().push(s3s::dto::Error {
                key,
                version_id,
                code: Some(error.code().as_str().to_owned()),
                message: error.message().map(str::to_owned),
            }),
        }
    }
    Ok(output)
}

/// Deletes the object at `place`, or its version `id`. Returns the id of the delete marker, if the store made one.
async fn delete(
    served: Arc<ServedFiles>,
    place: KeyPath,
    id: Option<String>,
    condition: DeleteCondition,
) -> S3Result<Option<String>> {
    let (fs, _bucket) = (&served.fs, served.hold_bucket(place.path()).await?);
    let id = versions::stored_id(fs, place.path(), id.as_deref()).await?;
    let is_latest_file = matches!(place, KeyPath::File(_)) && id.is_none();
    let is_refused = !condition.holds_for_all() && !is_latest_file;
    refuse(
        is_refused,
        "conditional deletes of old versions and directory markers",
    )?;
    match (&place, id) {
        (KeyPath::File(path), None) => {
            changes::delete_if(&served, &place, &condition).await?;
            return Ok(served.versioned.id_of_delete_marker(path).await);
        }
        (KeyPath::File(path), Some(id)) => object_call(fs, path, ObjectCall::RemoveVersion(id))
            .await
            .map_err(s3_error)?,
        (KeyPath::Marker(_), None) => changes::delete(&served, &place).await?,
        (KeyPath::Marker(_), Some(_)) => return Err(is_marker()),
    }
    Ok(None)
}
