//! The requests of S3 that upload an object in parts. Each may reach another gateway.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt as _;
use millpond_client::PartUpload;
use millpond_proto::ErrorKind;
use millpond_ufs::shared_upload::StoredPart;
use s3s::dto::{
    Checksum, CompleteMultipartUploadInput, CompleteMultipartUploadOutput, CompletedPart,
    CopyPartResult, CreateMultipartUploadInput, CreateMultipartUploadOutput, ETag, Range,
    UploadPartCopyInput, UploadPartCopyOutput, UploadPartInput, UploadPartOutput,
};
use s3s::{S3Error, S3ErrorCode, S3Request, S3Result};

use crate::access::rights::PathUse;
use crate::error::{invalid, s3_error};
use crate::objects::changes::MissingParents;
use crate::objects::checksums::{BodyChecksums, checksums_of, copy_checksums};
use crate::objects::conditions::{WriteCondition, copy_conditions};
use crate::objects::facts::{ObjectFacts, length};
use crate::objects::headers::headers_of;
use crate::objects::source::{ObjectSource, UploadError};
use crate::s3::part_checksums::{PartSums, UploadChecksum, confirms};
use crate::s3::unsupported::check_upload;
use crate::s3::write_requests::copy_source;
use crate::served::{ServedFiles, is_marker};

/// Time after which the response to a completion begins before the store has the object. Clients wait for a minute for
/// its first byte, and read the outcome from its body.
const SILENCE: Duration = Duration::from_secs(10);

/// Fewest bytes of a part that is not the last, as in S3.
const LEAST_PART: u64 = 5 << 20;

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
    check_upload(&input)?;
    MissingParents::of_file(&served.fs, &path).await?;
    let checksum = UploadChecksum::new(
        input.checksum_algorithm.as_ref(),
        input.checksum_type.as_ref(),
    )?;
    let upload = served
        .fs
        .begin_upload(&path, headers_of!(input)?, checksum.to_note());
    Ok(CreateMultipartUploadOutput {
        upload_id: Some(upload.await.map_err(s3_error)?.id().to_owned()),
        bucket: Some(input.bucket),
        key: Some(input.key),
        checksum_type: checksum.kind(),
        checksum_algorithm: checksum.algorithm,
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
    let checksums = checksums_of!(input)?.with_md5();
    let (body, length) = (input.body.take(), input.content_length);
    let (object, verified) = served
        .space
        .receive_body(&request, body, length, checksums)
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
    let range = input
        .copy_source_range
        .as_deref()
        .map(Range::parse)
        .transpose();
    read.range = range.map_err(|_| invalid("The range of a copy is written bytes=FIRST-LAST."))?;
    read.wants_body = true;
    let found = read.run_for_copy(&served.fs).await?;
    if matches!(read.range, Some(Range::Int { last: Some(last), .. }) if last >= found.facts.size) {
        return Err(invalid("The range of the copy ends beyond its source."));
    }
    let (file, mut body) = found.file.zip(found.body).ok_or_else(is_marker)?;

    // The checksums are part of the part's name, so the bytes are read twice. The second time they are cached.
    let algorithm = UploadChecksum::from_note(upload.note()).algorithm;
    let mut checksums =
        BodyChecksums::new(Checksum::default(), algorithm.as_ref(), None)?.with_md5();
    while let Some(data) = body.try_next().await.map_err(s3_error)? {
        checksums.update(&data);
    }
    let sums = PartSums::new(checksums.verify(None)?);
    served
        .finish(add_part(
            upload,
            number,
            sums.to_label(),
            ObjectSource::Stored(file, found.selection),
        ))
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

/// Stores the object that consists of the listed parts.
pub(crate) async fn complete(
    served: &Arc<ServedFiles>,
    request: S3Request<CompleteMultipartUploadInput>,
) -> S3Result<CompleteMultipartUploadOutput> {
    let upload = upload_of!(served, request);
    let (condition, mut input) = (
        WriteCondition::from_headers(&request.headers)?,
        request.input,
    );
    let listed = input
        .multipart_upload
        .take()
        .and_then(|upload| upload.parts)
        .unwrap_or_default();
    let parts = select_parts(upload.parts().await.map_err(s3_error)?, &listed)?;
    let mut output = check_whole(&UploadChecksum::from_note(upload.note()), &parts, input)?;
    let shared = Arc::clone(served);
    let mut change = served.finish(async move {
        let (fs, path) = (&shared.fs, upload.path());
        let for_store = condition.for_store(fs, path).await?;
        let parents = MissingParents::of_file(fs, path).await?;
        let attr = parents
            .write(fs, &condition, || upload.complete(&parts, &for_store))
            .await?;
        output.e_tag = ObjectFacts::of_file(&attr).etag();
        output.version_id = shared.versioned.id_of_new(path, &attr).await;
        Ok(output)
    });
    match tokio::time::timeout(SILENCE, &mut change).await {
        Ok(completed) => completed,
        Err(_) => Ok(CompleteMultipartUploadOutput {
            future: Some(change),
            ..CompleteMultipartUploadOutput::default()
        }),
    }
}

/// Returns the parts that the request to complete an upload has `listed`.
///
/// # Errors
/// `MalformedXML` without a part, `InvalidPartOrder`, `InvalidPart`, `EntityTooSmall`.
fn select_parts(
    mut stored: BTreeMap<u32, StoredPart>,
    listed: &[CompletedPart],
) -> S3Result<Vec<StoredPart>> {
    if !listed.is_sorted_by(|a, b| a.part_number < b.part_number) {
        return Err(S3ErrorCode::InvalidPartOrder.into());
    }
    let find = |listed: &CompletedPart| {
        let part = stored.remove(&u32::try_from(listed.part_number?).ok()?)?;
        let (sums, claimed) = (
            PartSums::from_label(&part.label),
            copy_checksums!(listed, Checksum::default()),
        );
        (listed.e_tag.as_ref()?.value() == sums.etag && confirms(sums.checksum(), claimed))
            .then_some(part)
    };
    let parts: Vec<_> = listed
        .iter()
        .map(find)
        .collect::<Option<_>>()
        .ok_or(S3ErrorCode::InvalidPart)?;
    let (_, but_last) = parts.split_last().ok_or(S3ErrorCode::MalformedXML)?;
    match but_last.iter().any(|part| part.size < LEAST_PART) {
        true => Err(S3ErrorCode::EntityTooSmall.into()),
        false => Ok(parts),
    }
}

/// Compares the size and checksum of the whole object with those in the request. Returns the response without its ETag.
fn check_whole(
    checksum: &UploadChecksum,
    parts: &[StoredPart],
    input: CompleteMultipartUploadInput,
) -> S3Result<CompleteMultipartUploadOutput> {
    let size = length(parts.iter().map(|part| part.size).sum());
    if input.mpu_object_size.is_some_and(|claimed| claimed != size) {
        return Err(S3Error::with_message(
            S3ErrorCode::InvalidRequest,
            format!("The parts have {size} bytes."),
        ));
    }
    let actual = checksum.of_object(parts).unwrap_or_default();
    if !confirms(actual.clone(), copy_checksums!(input, Checksum::default())) {
        let message = "The checksum does not match the parts, or the upload was not begun with its algorithm and type.";
        return Err(S3Error::with_message(S3ErrorCode::BadDigest, message));
    }
    let output = CompleteMultipartUploadOutput {
        bucket: Some(input.bucket),
        key: Some(input.key),
        checksum_type: checksum.kind(),
        ..CompleteMultipartUploadOutput::default()
    };
    Ok(copy_checksums!(actual, output))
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

fn part_number(number: i32) -> S3Result<u32> {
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
