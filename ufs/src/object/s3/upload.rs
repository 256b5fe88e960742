//! Uploads of objects in parts.

use std::ops::Range;

use async_trait::async_trait;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use crc_fast::{CrcAlgorithm, checksum_combine};
use md5::{Digest, Md5};
use millpond_proto::{ErrorKind, FileVersion, Refusal};
use reqwest::Method;

use super::dialect::{Dialect, google_crc32c};
use super::missing_features::{MissingFeature, is_not_implemented, may_be_unknown};
use super::writer::{BodyChecksum, S3Writer, encoded_sum, is_same_failure};
use crate::error::{UfsError, UfsOp};
use crate::metadata::Metadata;
use crate::object::backend::{ExtraHeaders, ObjectMeta, ObjectWriter};
use crate::object::client::{FailedRequest, StoreAnswer, StoreRequest, etag_version};
use crate::object::parts::{SentPart, SentParts};
use crate::write::{Condition, Upload};

/// An upload in parts. Its paths are keys.
#[derive(Debug)]
pub(super) struct S3Upload {
    writer: S3Writer,
    op: UfsOp,
    key: String,
    id: String,
    extra: ExtraHeaders,
    /// Checksum that is sent with each part, as announced at the beginning.
    sums: BodyChecksum,
    parts: SentParts<PartReceipt>,
}

/// The identification of a part, which completes the upload.
#[derive(Debug, Clone)]
struct PartReceipt {
    e_tag: String,
    /// CRC32C of the part, if it was sent or returned.
    sum: Option<String>,
}

impl S3Writer {
    /// Begins an upload whose parts are sent with the checksum that the store supports.
    pub(super) async fn begin(
        &self,
        op: UfsOp,
        key: &str,
        extra: &ExtraHeaders,
    ) -> Result<S3Upload, UfsError> {
        let has_sums = self.dialect == Dialect::Amazon
            && self.body_checksum() == BodyChecksum::Crc32c
            && !self.missing.lacks(MissingFeature::CopiesWithSums);
        if !has_sums {
            return self.begin_plain(op, key, extra).await;
        }
        match self
            .begin_with(op, key, extra, BodyChecksum::Crc32c)
            .await?
        {
            Ok(upload) => Ok(upload),
            Err(refused) if may_be_unknown(&refused) => {
                // If the request fails in the same way without the new header, the checksum is not
                // the cause.
                let second = self.begin_with(op, key, extra, BodyChecksum::Md5).await?;
                if is_same_failure(&refused, &second) {
                    return Err(refused.error);
                }
                self.learn(MissingFeature::Sums);
                second.map_err(|refused| refused.error)
            }
            Err(refused) => Err(refused.error),
        }
    }

    /// Begins an upload without announcing a checksum. Its parts are sent with `Content-MD5`, which
    /// needs no announcement.
    pub(super) async fn begin_plain(
        &self,
        op: UfsOp,
        key: &str,
        extra: &ExtraHeaders,
    ) -> Result<S3Upload, UfsError> {
        let sums = match (self.dialect, self.body_checksum()) {
            (Dialect::Amazon, BodyChecksum::Crc32c) => BodyChecksum::Md5,
            (_, sums) => sums,
        };
        let begun = self.begin_with(op, key, extra, sums).await?;
        begun.map_err(|refused| refused.error)
    }

    /// Begins an upload with the checksum `sums`. The inner error is a refusal by the store, the outer
    /// one a response without an upload id.
    async fn begin_with(
        &self,
        op: UfsOp,
        key: &str,
        extra: &ExtraHeaders,
        sums: BodyChecksum,
    ) -> Result<Result<S3Upload, FailedRequest>, UfsError> {
        let request = self.with_extra(StoreRequest::new(Method::POST, op, key), extra);
        let mut request = request.query("uploads", "");
        if self.dialect == Dialect::Amazon && sums == BodyChecksum::Crc32c {
            request = request.header("x-amz-checksum-algorithm", "CRC32C");
        }
        let answer = match self.client.send(&request).await {
            Ok(answer) => answer,
            Err(refused) => return Ok(Err(refused)),
        };
        let id = answer.xml_text("UploadId");
        let id = id.ok_or_else(|| self.client.broken_answer(op, key, "it names no upload"))?;
        Ok(Ok(S3Upload {
            writer: self.clone(),
            op,
            key: key.to_owned(),
            id,
            extra: extra.clone(),
            sums,
            parts: SentParts::default(),
        }))
    }

    /// Returns the metadata of the `object` that an upload has made, with the time that the store
    /// shows from now on. Costs a HEAD.
    // AWS dates the object back to the beginning of the upload, but the response has the time of
    // its end (https://docs.aws.amazon.com/AmazonS3/latest/userguide/UsingMetadata.html).
    pub(super) async fn as_stored(&self, op: UfsOp, object: ObjectMeta) -> Metadata {
        let there = self.head(op, &object.key).await.ok().flatten();
        let there = there.filter(|there| there.version() == object.version);
        let mtime = there.and_then(|there| there.modified()).or(object.mtime);
        Metadata::file(object.size, object.version, mtime)
    }

    /// Has the store delete the parts of its upload `id` to `key`.
    pub(super) async fn abort_parts(&self, key: &str, id: &str) -> Result<(), UfsError> {
        let request = StoreRequest::new(Method::DELETE, UfsOp::Upload, key).query("uploadId", id);
        match self.client.send(&request).await {
            Ok(_) => Ok(()),
            Err(refused) if refused.code == "NoSuchUpload" => Ok(()),
            Err(refused) => Err(refused.error),
        }
    }
}

impl S3Upload {
    /// Creates a request about the object.
    fn request(&self, method: Method) -> StoreRequest<'_> {
        StoreRequest::new(method, self.op, &self.key)
    }

    /// Creates the request for part `number`.
    fn part_request(&self, number: u32) -> StoreRequest<'_> {
        self.request(Method::PUT)
            // S3 counts parts from 1, and the callers of `Upload` from 0.
            .query("partNumber", (number + 1).to_string())
            .query("uploadId", self.id.as_str())
    }

    fn error(&self, kind: ErrorKind, cause: impl Into<String>) -> UfsError {
        UfsError::new(kind, self.op, self.writer.client.uri_of(&self.key), cause)
    }

    /// Creates the error after which the whole object has to be sent in a new upload.
    pub(super) fn must_resend(&self, cause: &str) -> UfsError {
        let uri = self.writer.client.uri_of(&self.key);
        UfsError::refused(Refusal::InUse, self.op, uri, cause)
    }

    /// Reports whether the object in `answer` consists of `parts`.
    fn consists_of(&self, parts: &[SentPart<PartReceipt>], answer: &StoreAnswer) -> bool {
        match self.writer.dialect {
            Dialect::Amazon => multipart_etag(parts)
                .is_some_and(|e_tag| answer.version().as_ref() == Some(&etag_version(&e_tag))),
            Dialect::Google => {
                combined_crc32c(parts).is_some_and(|sum| google_crc32c(answer) == Some(&sum))
            }
        }
    }

    /// Returns the object if an earlier attempt, whose answer was lost, has completed the upload.
    async fn find_completed(
        &self,
        refused: &FailedRequest,
        parts: &[SentPart<PartReceipt>],
        size: u64,
    ) -> Option<ObjectMeta> {
        if !refused.maybe_done {
            return None;
        }
        let answer = self.writer.head(self.op, &self.key).await.ok()??;
        let (object, found) = self.writer.parse_head(self.op, &self.key, &answer).ok()?;
        if self.writer.is_foreign(&self.key, &self.extra, &found).await {
            return None;
        }
        if self.consists_of(parts, &answer) {
            return Some(object);
        }
        // With SSE-KMS the ETag cannot be computed. But only this client can complete the upload,
        // so its end is proof enough.
        let has_ended = refused.code == "NoSuchUpload" || self.is_gone().await;
        (object.size == size && has_ended).then_some(object)
    }

    /// Reports whether the store no longer knows the upload.
    async fn is_gone(&self) -> bool {
        let request = self
            .request(Method::GET)
            .query("uploadId", self.id.as_str());
        let answer = self.writer.client.send(&request).await;
        answer.is_err_and(|refused| refused.code == "NoSuchUpload")
    }

    /// Completes the upload. The time of the result may not be the one that the store shows.
    async fn join_parts(&self, size: u64, condition: &Condition) -> Result<ObjectMeta, UfsError> {
        let (writer, op, key) = (&self.writer, self.op, &*self.key);
        let parts = self.parts.complete_list(size);
        let parts = parts.map_err(|cause| self.error(ErrorKind::Invalid, cause))?;
        if parts.is_empty() {
            // S3 requires at least one part, so an empty object is written in one request.
            let put = writer.put_object(op, key, Bytes::new(), &self.extra, condition);
            let object = put.await?;
            // The upload was begun before its size was known. Without this the store would keep it
            // as unfinished.
            self.abort().await?;
            return Ok(object);
        }
        let mut request = self
            .request(Method::POST)
            .query("uploadId", self.id.as_str())
            .header("content-type", "application/xml")
            .body(completion_xml(&parts, writer.dialect).into());
        request.conflict_ends = true;
        let plain = request.clone();
        let checks_conditions = writer.dialect == Dialect::Amazon
            && !writer.missing.lacks(MissingFeature::UploadConditions);
        let request = match checks_conditions {
            true => writer.with_condition(request, condition).await?,
            // Another writer may replace the object between this check and the completion.
            false => {
                writer.check_condition(op, key, condition).await?;
                request
            }
        };
        let mut sent = writer.send_conditional(request).await;
        if let Err(refused) = &sent
            && is_not_implemented(refused)
            && *condition != Condition::Any
        {
            writer.learn(MissingFeature::UploadConditions);
            writer.check_condition(op, key, condition).await?;
            sent = writer.client.send(&plain).await;
        }
        Ok(match sent {
            Ok(answer) => writer.client.written_object(op, key, size, &answer)?,
            Err(refused) => match self.find_completed(&refused, &parts, size).await {
                Some(object) => object,
                None => {
                    let maybe_done = refused.maybe_done;
                    let error = self.explain_refusal(refused, &parts, condition);
                    return Err(error.after_attempt(maybe_done));
                }
            },
        })
    }

    /// Returns the error of a completion under `condition` that failed with `refused`.
    fn explain_refusal(
        &self,
        refused: FailedRequest,
        parts: &[SentPart<PartReceipt>],
        condition: &Condition,
    ) -> UfsError {
        match (refused.status, refused.code.as_str()) {
            (400, "InvalidPart") if !have_equal_lengths(parts) => {
                self.writer.learn(MissingFeature::UnequalParts);
                let cause = "the store wants parts of equal length";
                self.error(ErrorKind::Unsupported, cause)
            }
            // After a conflict the upload cannot be completed any more:
            // https://docs.aws.amazon.com/AmazonS3/latest/API/API_CompleteMultipartUpload.html
            (409, "ConditionalRequestConflict" | "OperationAborted") => {
                self.must_resend("another writer changed the object at the same moment")
            }
            (404, "NoSuchUpload") => self.must_resend("the store has discarded the upload"),
            _ => self
                .writer
                .explain_refusal(refused, self.op, &self.key, condition),
        }
    }
}

#[async_trait]
impl Upload for S3Upload {
    fn id(&self) -> &str {
        &self.id
    }

    async fn part(&self, number: u32, offset: u64, data: Bytes) -> Result<(), UfsError> {
        let size = data.len() as u64;
        let (request, sum) = self
            .writer
            .with_data(self.part_request(number), data, self.sums);
        let answer = self.writer.client.ask(&request).await?;
        let e_tag = answer.header("etag").map(str::to_owned);
        let e_tag =
            e_tag.ok_or_else(|| self.error(ErrorKind::Unavailable, "a part has no ETag"))?;
        let receipt = PartReceipt { e_tag, sum };
        self.parts.record(number, offset, size, receipt);
        Ok(())
    }

    async fn copy_part(
        &self,
        number: u32,
        offset: u64,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<(), UfsError> {
        let lacks = |what| self.writer.missing.lacks(what);
        if self.writer.dialect == Dialect::Google || lacks(MissingFeature::Copies) {
            let cause = "the store copies no parts of objects";
            return Err(self.error(ErrorKind::Unsupported, cause));
        }
        let stale = || self.error(ErrorKind::Stale, "the object to copy from was replaced");
        let FileVersion::ETag(source_tag) = version else {
            return Err(stale());
        };
        let bytes = format!("bytes={}-{}", range.start, range.end.saturating_sub(1));
        let request = self
            .writer
            .with_source(self.part_request(number), path, Some(source_tag))
            .header("x-amz-copy-source-range", &bytes);
        let answer = match self.writer.client.send(&request).await {
            Ok(answer) => answer,
            Err(refused) if refused.status == 412 => return Err(stale()),
            Err(refused) if may_be_unknown(&refused) => {
                self.writer.learn(match self.sums {
                    BodyChecksum::Crc32c => MissingFeature::CopiesWithSums,
                    BodyChecksum::Md5 | BodyChecksum::None => MissingFeature::Copies,
                });
                let cause = format!("the store does not copy this part: {}", refused.error);
                return Err(self.error(ErrorKind::Unsupported, cause));
            }
            Err(refused) => return Err(refused.error),
        };
        let e_tag = answer.xml_text("ETag");
        let e_tag =
            e_tag.ok_or_else(|| self.error(ErrorKind::Unavailable, "a part has no ETag"))?;
        let sum = answer
            .xml_text("ChecksumCRC32C")
            .filter(|_| self.sums == BodyChecksum::Crc32c);
        let (size, receipt) = (range.end - range.start, PartReceipt { e_tag, sum });
        self.parts.record(number, offset, size, receipt);
        Ok(())
    }

    async fn complete(&self, size: u64, condition: &Condition) -> Result<Metadata, UfsError> {
        let object = self.join_parts(size, condition).await?;
        Ok(self.writer.as_stored(self.op, object).await)
    }

    async fn complete_undated(
        &self,
        size: u64,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        let object = self.join_parts(size, condition).await?;
        Ok(Metadata::file(object.size, object.version, None))
    }

    async fn abort(&self) -> Result<(), UfsError> {
        self.writer.abort_parts(&self.key, &self.id).await
    }
}

/// Returns the body of the request that completes an upload: the number and ETag of each part, and
/// for AWS its checksum.
fn completion_xml(parts: &[SentPart<PartReceipt>], dialect: Dialect) -> String {
    let mut body =
        String::from("<CompleteMultipartUpload xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">");
    for (number, part) in (1..).zip(parts) {
        let e_tag = part.receipt.e_tag.replace('"', "&quot;");
        body.push_str(&format!(
            "<Part><PartNumber>{number}</PartNumber><ETag>{e_tag}</ETag>"
        ));
        if let Some(sum) = part
            .receipt
            .sum
            .as_ref()
            .filter(|_| dialect == Dialect::Amazon)
        {
            body.push_str(&format!("<ChecksumCRC32C>{sum}</ChecksumCRC32C>"));
        }
        body.push_str("</Part>");
    }
    body.push_str("</CompleteMultipartUpload>");
    body
}

/// Reports whether all parts but the last have the same length, and the last is not longer.
fn have_equal_lengths(parts: &[SentPart<PartReceipt>]) -> bool {
    let (Some(first), Some((last, others))) = (parts.first(), parts.split_last()) else {
        return true;
    };
    others.iter().all(|part| part.size == first.size) && last.size <= first.size
}

/// Returns the ETag that S3 gives to an object of these parts, if it uses MD5.
fn multipart_etag(parts: &[SentPart<PartReceipt>]) -> Option<String> {
    let mut whole = Md5::new();
    for part in parts {
        whole.update(hex::decode(part.receipt.e_tag.trim_matches('"')).ok()?);
    }
    Some(format!("{}-{}", hex::encode(whole.finalize()), parts.len()))
}

/// Returns the CRC32C of all parts together.
fn combined_crc32c(parts: &[SentPart<PartReceipt>]) -> Option<String> {
    let mut whole = 0;
    for part in parts {
        let sum = BASE64_STANDARD.decode(part.receipt.sum.as_ref()?).ok()?;
        let sum = u64::from(u32::from_be_bytes(sum.try_into().ok()?));
        whole = checksum_combine(CrcAlgorithm::Crc32Iscsi, whole, sum, part.size);
    }
    Some(encoded_sum(whole))
}
