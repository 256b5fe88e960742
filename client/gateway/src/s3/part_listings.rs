//! The requests of S3 that list unfinished uploads and their parts.

use millpond_client::PartUpload;
use millpond_ufs::shared_upload::StoredPart;
use s3s::dto::{
    CommonPrefix, ETag, ListMultipartUploadsInput, ListMultipartUploadsOutput, ListPartsInput,
    ListPartsOutput, MultipartUpload, Part,
};
use s3s::{S3Request, S3Result};

use crate::error::s3_error;
use crate::objects::checksums::copy_checksums;
use crate::objects::facts::length;
use crate::s3::acl::{initiator, owner};
use crate::s3::list_requests::{NameEncoding, page_size};
use crate::s3::part_checksums::{PartSums, UploadChecksum};
use crate::s3::part_requests::upload_of;
use crate::served::ServedFiles;

/// Lists the parts of an upload.
pub(crate) async fn list_parts(
    served: &ServedFiles,
    request: S3Request<ListPartsInput>,
) -> S3Result<ListPartsOutput> {
    let upload = upload_of!(served, request);
    let input = request.input;
    let most = page_size(input.max_parts)?;
    let first = input.part_number_marker.unwrap_or(0).max(0) as u32 + 1;
    let later = upload.parts().await.map_err(s3_error)?.split_off(&first);
    let parts: Vec<Part> = later
        .values()
        .take(most as usize)
        .map(listed_part)
        .collect();
    let checksum = UploadChecksum::from_note(upload.note());
    Ok(ListPartsOutput {
        bucket: Some(input.bucket),
        key: Some(input.key),
        upload_id: Some(input.upload_id),
        max_parts: Some(most),
        part_number_marker: input.part_number_marker,
        next_part_number_marker: parts.last().and_then(|last| last.part_number),
        is_truncated: Some(most > 0 && later.len() > parts.len()),
        parts: Some(parts),
        owner: Some(owner()),
        initiator: Some(initiator()),
        checksum_type: checksum.kind(),
        checksum_algorithm: checksum.algorithm,
        ..ListPartsOutput::default()
    })
}

fn listed_part(stored: &StoredPart) -> Part {
    let sums = PartSums::from_label(&stored.label);
    let part = Part {
        part_number: Some(stored.number as i32),
        size: Some(length(stored.size)),
        e_tag: Some(ETag::Strong(sums.etag.clone())),
        last_modified: Some(stored.sent.into()),
        ..Part::default()
    };
    copy_checksums!(sums.checksum(), part)
}

/// Lists the unfinished uploads of a bucket.
pub(crate) async fn list_uploads(
    served: &ServedFiles,
    request: S3Request<ListMultipartUploadsInput>,
) -> S3Result<ListMultipartUploadsOutput> {
    let (scope, input) = (served.scope(&request).by_key_alone(), request.input);
    let directory = scope.listed(&input.bucket, input.prefix.as_deref())?;
    let (encoding, most) = (
        NameEncoding::new(input.encoding_type.as_ref())?,
        page_size(input.max_uploads)?,
    );
    let uploads = served
        .fs
        .changing()
        .uploads(&directory)
        .await
        .map_err(s3_error)?;
    let selected = select(&uploads, &directory, &input);
    let encode = |text: &str| Some(encoding.encode(text.to_owned()));
    let mut output = ListMultipartUploadsOutput {
        prefix: input.prefix.as_deref().and_then(encode),
        delimiter: input.delimiter.as_deref().and_then(encode),
        key_marker: input.key_marker.as_deref().and_then(encode),
        upload_id_marker: input.upload_id_marker,
        bucket: Some(input.bucket),
        encoding_type: input.encoding_type,
        max_uploads: Some(most),
        is_truncated: Some(most > 0 && selected.len() > most as usize),
        ..ListMultipartUploadsOutput::default()
    };
    for (key, upload) in selected.into_iter().take(most as usize) {
        output.next_key_marker = encode(key);
        output.next_upload_id_marker = upload.map(|upload| upload.id().to_owned());
        match upload {
            None => output
                .common_prefixes
                .get_or_insert_default()
                .push(CommonPrefix {
                    prefix: encode(key),
                }),
            Some(upload) => output
                .uploads
                .get_or_insert_default()
                .push(MultipartUpload {
                    key: encode(key),
                    upload_id: Some(upload.id().to_owned()),
                    initiated: Some(upload.started().into()),
                    owner: Some(owner()),
                    initiator: Some(initiator()),
                    ..MultipartUpload::default()
                }),
        }
    }
    Ok(output)
}

/// Returns the keys with their uploads, and the common prefixes, that `input` selects. They are in order.
fn select<'a>(
    uploads: &'a [PartUpload],
    directory: &str,
    input: &ListMultipartUploadsInput,
) -> Vec<(&'a str, Option<&'a PartUpload>)> {
    let prefix = input.prefix.as_deref().unwrap_or_default();
    let delimiter = input.delimiter.as_deref().filter(|text| !text.is_empty());
    let entry = |upload: &'a PartUpload| {
        let key = upload
            .path()
            .strip_prefix(directory)?
            .trim_start_matches('/');
        let rest = key.strip_prefix(prefix)?;
        Some(
            match delimiter.and_then(|delimiter| Some(rest.find(delimiter)? + delimiter.len())) {
                Some(end) => (&key[..prefix.len() + end], None),
                None => (key, Some(upload)),
            },
        )
    };
    let order = |(key, upload): &(&'a str, Option<&'a PartUpload>)| {
        (*key, upload.map_or("", PartUpload::id))
    };
    // Without an id, all uploads of the key are skipped: `~` sorts after every id.
    let after_id = input
        .upload_id_marker
        .as_deref()
        .filter(|id| !id.is_empty())
        .unwrap_or("~");
    let after = (input.key_marker.as_deref().unwrap_or_default(), after_id);
    let mut entries: Vec<_> = uploads
        .iter()
        .filter_map(entry)
        .filter(|entry| order(entry) > after)
        .collect();
    entries.sort_by_key(order);
    entries.dedup_by_key(|entry| order(entry));
    entries
}
