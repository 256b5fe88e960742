//! The requests of S3 that upload an object in parts. Each may reach another gateway.

use millpond_client::PartUpload;
use millpond_proto::ErrorKind;
use s3s::dto::{
    CopyPartResult, CreateMultipartUploadInput, CreateMultipartUploadOutput, ETag, Range,
    UploadPartCopyInput, UploadPartCopyOutput, UploadPartInput, UploadPartOutput,
};
use s3s::{S3Error, S3ErrorCode, S3Request, S3Result};

use super::part_checksums::{PartSums, UploadChecksum};
use super::unsupported::check_new_object;
use super::write_requests::copy_source;
use crate::access::rights::PathUse;
use crate::error::{invalid, s3_error};
use crate::objects::checksums::{checksums_of, copy_checksums};
use crate::objects::conditions::copy_conditions;
use crate::objects::copy::read_for_copy;
use crate::objects::directories::NewPlace;
use crate::objects::headers::headers_of;
use crate::objects::source::{ObjectSource, UploadError};
use crate::served::{ServedFiles, is_marker};

/// Returns the upload that a request names, if the request may change its object.
macro_rules! upload_of {
    ($served:expr, $request:ident) => {{
        let (scope, input) = ($served.scope(&$request), &$request.input);
        let path = scope.file(
            &input.bucket,
            &input.key,
            $crate::access::rights::PathUse::Change,
        )?;
        $crate::s3::part_requests::find_upload($served, &path, &input.upload_id).await?
    }};
}

pub(crate) use upload_of;

/// Returns the upload `id` of the file at `path`, or `NoSuchUpload`.
pub(crate) async fn find_upload(
    served: &ServedFiles,
    path: &str,
    id: &str,
) -> S3Result<PartUpload> {
    served
        .fs
        .changing()
        .find_upload(path, id)
        .await
        .map_err(s3_error)?
        .ok_or_else(no_such_upload)
}

/// Begins an upload.
pub(crate) async fn begin(
    served: &ServedFiles,
    request: S3Request<CreateMultipartUploadInput>,
) -> S3Result<CreateMultipartUploadOutput> {
    let (scope, input) = (served.scope(&request), request.input);
    let path = scope.file(&input.bucket, &input.key, PathUse::Change)?;
    check_new_object!(input);
    NewPlace::of_file(&served.fs, &path).await?;
    let checksum = UploadChecksum::new(
        input.checksum_algorithm.as_ref(),
        input.checksum_type.as_ref(),
    )?;
    let upload = served
        .fs
        .changing()
        .begin_upload(&path, headers_of!(input)?, checksum.to_note());
    Ok(CreateMultipartUploadOutput {
        upload_id: Some(upload.await.map_err(s3_error)?.id().to_owned()),
        bucket: Some(input.bucket),
        key: Some(input.key),
        checksum_type: checksum.kind(),
        checksum_algorithm: checksum.algorithm,
        server_side_encryption: input.server_side_encryption,
        ..CreateMultipartUploadOutput::default()
    })
}

/// Receives a part.
pub(crate) async fn upload_part(
    served: &ServedFiles,
    mut request: S3Request<UploadPartInput>,
) -> S3Result<UploadPartOutput> {
    let upload = upload_of!(served, request);
    let input = &mut request.input;
    let number = part_number(input.part_number)?;
    if input.checksum_algorithm.is_none() {
        input.checksum_algorithm = UploadChecksum::from_note(upload.note()).algorithm;
    }
    let checksums = checksums_of!(input)?;
    let (body, length) = (input.body.take(), input.content_length);
    let (object, verified) = served
        .space
        .receive_body(&request, body, length, checksums, &served.memory.bodies)
        .await?;
    let sums = PartSums::new(verified);
    served
        .finish(add_part(
            upload,
            number,
            sums.to_label(),
            ObjectSource::Received(object),
        ))
        .await?;
    let output = UploadPartOutput {
        e_tag: Some(ETag::Strong(sums.etag.clone())),
        ..UploadPartOutput::default()
    };
    Ok(copy_checksums!(sums.checksum(), output))
}

/// Takes a range of a stored object as a part.
pub(crate) async fn copy_part(
    served: &ServedFiles,
    request: S3Request<UploadPartCopyInput>,
) -> S3Result<UploadPartCopyOutput> {
    let upload = upload_of!(served, request);
    let (scope, input) = (served.scope(&request), request.input);
    let number = part_number(input.part_number)?;
    let mut read = copy_source(&scope, &input.copy_source, copy_conditions!(input))?;
    read.range = match input.copy_source_range.as_deref().map(Range::parse) {
        None => None,
        Some(Ok(range @ Range::Int { last: Some(_), .. })) => Some(range),
        Some(_) => return Err(invalid("The range of a copy is written bytes=FIRST-LAST.")),
    };
    let found = read.run_for_copy(served).await?;
    if matches!(read.range, Some(Range::Int { last: Some(last), .. }) if last >= found.facts.size) {
        return Err(S3Error::with_message(
            S3ErrorCode::InvalidRange,
            "The range of the copy ends beyond its source.",
        ));
    }
    if found.file.is_none() {
        return Err(is_marker());
    }
    let algorithm = UploadChecksum::from_note(upload.note()).algorithm;
    let (source, checksums) = read_for_copy(served, &found, algorithm.as_ref()).await?;
    let sums = PartSums::new(checksums);
    served
        .finish(add_part(upload, number, sums.to_label(), source))
        .await?;
    let result = CopyPartResult {
        e_tag: Some(ETag::Strong(sums.etag.clone())),
        last_modified: found.facts.modified(),
        ..CopyPartResult::default()
    };
    Ok(UploadPartCopyOutput {
        copy_part_result: Some(copy_checksums!(sums.checksum(), result)),
        copy_source_version_id: read.version_id,
        ..UploadPartCopyOutput::default()
    })
}

/// Sends a part to the store.
async fn add_part(
    upload: PartUpload,
    number: u32,
    label: String,
    source: ObjectSource,
) -> S3Result<()> {
    match Box::pin(upload.add_part(number, &label, &source)).await {
        Err(UploadError::Client(error)) if error.kind() == ErrorKind::NotFound => {
            Err(no_such_upload())
        }
        added => Ok(added?),
    }
}

pub(super) fn part_number(number: i32) -> S3Result<u32> {
    match number {
        1..=10_000 => Ok(number as u32),
        _ => Err(invalid("A part has a number from 1 to 10000.")),
    }
}

fn no_such_upload() -> S3Error {
    S3Error::with_message(
        S3ErrorCode::NoSuchUpload,
        "This key has no such upload. It may have been completed or aborted.",
    )
}
