//! The request of S3 that joins the parts of an upload. It may be repeated, at any gateway.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use millpond_ufs::digest::ContentDigest;
use millpond_ufs::object_call::{ObjectHeaders, STORE_ENCRYPTION};
use millpond_ufs::shared_upload::StoredPart;
use s3s::crypto::{Checksum as _, Md5};
use s3s::dto::{
    Checksum, CompleteMultipartUploadInput, CompleteMultipartUploadOutput, CompletedPart, ETag,
};
use s3s::{S3Error, S3ErrorCode, S3Request, S3Result};

use super::part_checksums::{PartSums, UploadChecksum, confirms};
use super::part_requests::find_upload;
use crate::access::rights::PathUse;
use crate::error::s3_error;
use crate::objects::changes::StoredObject;
use crate::objects::checksums::{self, copy_checksums};
use crate::objects::conditions::WriteCondition;
use crate::objects::directories::NewPlace;
use crate::objects::facts::{ObjectFacts, length};
use crate::objects::headers::add_digest;
use crate::objects::lookup;
use crate::served::ServedFiles;

/// Time after which the response to a completion begins before the store has the object. Clients wait for a minute for
/// its first byte, and read the outcome from its body.
const MAX_SILENCE: Duration = Duration::from_secs(10);

/// Fewest bytes of a part that is not the last, as in S3.
const MIN_PART: u64 = 5 << 20;

/// A request to complete an upload.
struct Completion {
    served: Arc<ServedFiles>,
    path: String,
    location: String,
    listed: Vec<CompletedPart>,
    condition: WriteCondition,
    input: CompleteMultipartUploadInput,
}

/// Stores the object that consists of the listed parts.
pub(super) async fn complete(
    served: &Arc<ServedFiles>,
    request: S3Request<CompleteMultipartUploadInput>,
) -> S3Result<CompleteMultipartUploadOutput> {
    let (scope, mut input) = (served.scope(&request), request.input);
    let completion = Completion {
        served: Arc::clone(served),
        path: scope.file(&input.bucket, &input.key, PathUse::Change)?,
        location: request.uri.path().to_owned(),
        listed: input
            .multipart_upload
            .take()
            .and_then(|upload| upload.parts)
            .unwrap_or_default(),
        condition: WriteCondition::from_headers(&request.headers)?,
        input,
    };
    let turn = served.completions.get(&completion.input.upload_id);
    let mut change = served.finish(async move {
        let _turn = turn.write().await;
        match Box::pin(completion.join_parts()).await {
            // The first request may have ended the upload before this one, or during it.
            Err(error) => completion.earlier_outcome().await.ok_or(error),
            joined => joined,
        }
    });
    match tokio::time::timeout(MAX_SILENCE, &mut change).await {
        Ok(completed) => completed,
        Err(_) => Ok(CompleteMultipartUploadOutput {
            future: Some(change),
            ..CompleteMultipartUploadOutput::default()
        }),
    }
}

impl Completion {
    async fn join_parts(&self) -> S3Result<CompleteMultipartUploadOutput> {
        let (served, fs, path) = (&*self.served, &self.served.fs, &*self.path);
        let mut upload = find_upload(served, path, &self.input.upload_id).await?;
        let parts = select_parts(upload.parts().await.map_err(s3_error)?, &self.listed)?;
        let mut digest = UploadChecksum::from_note(upload.note()).digest(&parts);
        digest.completion = Some(self.hash());
        self.check(&digest)?;
        add_digest(upload.headers_mut(), &digest);
        let for_store = self.condition.for_store(fs, path).await?;
        let place = NewPlace::of_file(fs, path).await?;
        upload.limit_new_dirs(served.max_new_dirs(path));
        let joined = place.write(served, &self.condition, || {
            upload.complete(&parts, &for_store)
        });
        let attr = joined.await.map_err(|error| match error.code() {
            // A part was replaced meanwhile, or moved for a completion with other parts.
            S3ErrorCode::NoSuchKey => S3ErrorCode::InvalidPart.into(),
            _ => error,
        })?;
        Ok(self.output(
            StoredObject::of(served, path, &attr, digest).await,
            upload.headers_mut(),
        ))
    }

    /// Returns the response if the same request has made the object that the store has now.
    async fn earlier_outcome(&self) -> Option<CompleteMultipartUploadOutput> {
        let (fs, path) = (&self.served.fs, &*self.path);
        fs.refresh(path, false).await.ok()?;
        let (attr, info) = lookup::describe_file(fs, path).await.ok()?;
        let digest =
            ContentDigest::of(&info.headers).filter(|it| it.completion == Some(self.hash()))?;
        let facts = ObjectFacts::of_file(&attr).with_info(&info);
        Some(self.output(
            StoredObject {
                facts,
                digest,
                version_id: info.version_id,
            },
            &info.headers,
        ))
    }

    /// Returns a hash of the upload's id and the listed parts.
    fn hash(&self) -> String {
        let mut md5 = Md5::new();
        md5.update(self.input.upload_id.as_bytes());
        for part in &self.listed {
            md5.update(&part.part_number.unwrap_or(0).to_be_bytes());
            md5.update(part.e_tag.as_ref().map_or("", ETag::value).as_bytes());
        }
        hex::encode(&md5.finalize()[..8])
    }

    /// Compares the size and checksum of the whole object with those in the request.
    fn check(&self, digest: &ContentDigest) -> S3Result<()> {
        let size = length(digest.size);
        if self
            .input
            .mpu_object_size
            .is_some_and(|claimed| claimed != size)
        {
            return Err(S3Error::with_message(
                S3ErrorCode::InvalidRequest,
                format!("The parts have {size} bytes."),
            ));
        }
        if !confirms(
            checksums::of_digest(digest),
            copy_checksums!(self.input, Checksum::default()),
        ) {
            let message = "The checksum does not match the parts, or the upload was not begun with its algorithm and type.";
            return Err(S3Error::with_message(S3ErrorCode::BadDigest, message));
        }
        Ok(())
    }

    fn output(
        &self,
        stored: StoredObject,
        headers: &ObjectHeaders,
    ) -> CompleteMultipartUploadOutput {
        let checksum = checksums::of_digest(&stored.digest);
        let output = CompleteMultipartUploadOutput {
            bucket: Some(self.input.bucket.clone()),
            key: Some(self.input.key.clone()),
            location: Some(self.location.clone()),
            e_tag: stored.facts.etag(),
            version_id: stored.version_id,
            checksum_type: checksum.checksum_type.clone(),
            server_side_encryption: headers
                .standard
                .get(STORE_ENCRYPTION)
                .cloned()
                .map(Into::into),
            ..CompleteMultipartUploadOutput::default()
        };
        copy_checksums!(checksum, output)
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
    match but_last.iter().any(|part| part.size < MIN_PART) {
        true => Err(S3ErrorCode::EntityTooSmall.into()),
        false => Ok(parts),
    }
}
