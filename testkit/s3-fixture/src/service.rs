//! Handlers of the S3 requests.

use std::collections::HashSet;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use hyper::HeaderMap;
use parking_lot::Mutex;
use s3s::dto::*;
use s3s::{S3, S3Error, S3ErrorCode, S3Request, S3Response, S3Result};

use crate::backend::{Backend, BackendError, Object, Precondition};
use crate::content::Content;
use crate::counters::{Fetch, Recorder};
use crate::faults::{Faults, S3Op};
use crate::headers::{ObjectHeaders, headers_of};
use crate::listing::{ListRequest, ListedPage};
use crate::quirks::{Quirk, Quirks};
use crate::respond::{
    BodyPace, check_crc32c, check_read_conditions, injected_error, object_body, read_body,
    resolve_range, s3_length, strong_etag, write_condition,
};

/// Most keys in a page, as in S3.
const MAX_KEYS: i32 = 1000;
/// Most bytes that one request can copy, as in S3.
const MAX_COPY: u64 = 5 << 30;

/// State that the test shares with the server.
#[derive(Debug, Default)]
pub(crate) struct FixtureState {
    pub(crate) backend: Backend,
    pub(crate) recorder: Arc<Recorder>,
    pub(crate) faults: Faults,
    pub(crate) quirks: Quirks,
    /// Names of the uploads that began with a checksum algorithm.
    pub(crate) checksum_uploads: Mutex<HashSet<String>>,
    /// `true` if the server uses Google's headers instead of those of S3.
    pub(crate) google: bool,
}

/// Handles the requests of S3.
#[derive(Debug, Clone)]
pub(crate) struct S3Handlers {
    pub(crate) shared: Arc<FixtureState>,
}

impl S3Handlers {
    /// Counts a request and applies the faults that come before it. All handlers call this first.
    /// Operations that write finish with the result.
    async fn begin_request(&self, op: S3Op) -> S3Result<WriteEnd> {
        self.shared.recorder.count_request(op);
        let outcome = self.shared.faults.apply_before(op).await;
        if !matches!(outcome, Ok(None)) {
            self.shared.recorder.count_injected_error();
        }
        let code = self.shared.faults.error_code();
        outcome
            .map(|status| WriteEnd { status, code })
            .map_err(|status| injected_error(status, code))
    }

    /// Returns the object that a request reads, if its conditions hold.
    fn find_for_read(
        &self,
        bucket: &str,
        key: &str,
        version: Option<&str>,
        if_match: Option<&ETagCondition>,
        if_none_match: Option<&ETagCondition>,
    ) -> S3Result<Arc<Object>> {
        let object = self.shared.backend.object(bucket, key, version)?;
        if !self.shared.faults.ignores_preconditions() {
            check_read_conditions(&object, if_match, if_none_match)?;
        }
        Ok(object)
    }

    /// Refuses a request with checksums in a store with [`Quirk::NoSums`].
    fn check_checksums_allowed(&self, has_sums: bool) -> S3Result<()> {
        match has_sums && self.shared.quirks.has(Quirk::NoSums) {
            true => Err(S3Error::new(S3ErrorCode::InvalidArgument)),
            false => Ok(()),
        }
    }

    /// Refuses an upload with an unsigned body in a store with [`Quirk::NoUnsignedPayloads`].
    fn check_payload_allowed(&self, headers: &HeaderMap) -> S3Result<()> {
        let hash = headers.get("x-amz-content-sha256");
        let is_unsigned = hash.is_some_and(|hash| hash == "UNSIGNED-PAYLOAD");
        match is_unsigned && self.shared.quirks.has(Quirk::NoUnsignedPayloads) {
            true => Err(S3Error::new(S3ErrorCode::InvalidDigest)),
            false => Ok(()),
        }
    }

    /// Returns the body of an upload, which a fault may damage.
    async fn receive_body(&self, body: Option<StreamingBlob>) -> S3Result<Bytes> {
        let bytes = read_body(body).await?;
        self.shared.recorder.add_received_bytes(bytes.len() as u64);
        if let Some(link) = self.shared.faults.link() {
            tokio::time::sleep_until(link.queue(bytes.len())).await;
        }
        if bytes.is_empty() || !self.shared.faults.take_damage() {
            return Ok(bytes);
        }
        self.shared.recorder.count_injected_error();
        let mut damaged = bytes.to_vec();
        damaged[0] ^= 1;
        Ok(damaged.into())
    }

    /// Returns the condition that the store checks, which depends on its quirks. `is_upload` is
    /// `true` for the completion of an upload.
    fn effective_condition(
        &self,
        condition: Precondition,
        is_upload: bool,
    ) -> S3Result<Precondition> {
        let quirks = &self.shared.quirks;
        if quirks.has(Quirk::NoConditions) && condition != Precondition::Always {
            return Err(S3Error::new(S3ErrorCode::NotImplemented));
        }
        let is_blind =
            quirks.has(Quirk::BlindWrites) || is_upload && quirks.has(Quirk::BlindUploads);
        Ok(match is_blind {
            true => Precondition::Always,
            false => condition,
        })
    }

    /// Refuses to copy a part into `upload` if the quirks of the store forbid it.
    fn check_part_copy_allowed(&self, upload: &str) -> S3Result<()> {
        let quirks = &self.shared.quirks;
        let has_checksums = self.shared.checksum_uploads.lock().contains(upload);
        match quirks.has(Quirk::NoCopies) || has_checksums && quirks.has(Quirk::CopiesNeedSums) {
            true => Err(S3Error::new(S3ErrorCode::InvalidArgument)),
            false => Ok(()),
        }
    }

    /// Refuses parts of different lengths in a store with [`Quirk::EqualParts`].
    fn check_part_lengths(&self, bucket: &str, upload: &str, numbers: &[i32]) -> S3Result<()> {
        if !self.shared.quirks.has(Quirk::EqualParts) {
            return Ok(());
        }
        let len = |number: &i32| -> S3Result<u64> {
            let part = self.shared.backend.part(bucket, upload, *number);
            Ok(part?.len())
        };
        let lens = numbers.iter().map(len).collect::<S3Result<Vec<u64>>>()?;
        let is_equal = lens.split_last().is_none_or(|(last, others)| {
            others.iter().all(|len| *len == lens[0]) && *last <= lens[0]
        });
        match is_equal {
            true => Ok(()),
            false => Err(S3Error::new(S3ErrorCode::InvalidPart)),
        }
    }

    /// Returns the object that a request copies, if its conditions hold.
    fn find_copy_source(
        &self,
        source: &CopySource,
        if_match: Option<&ETagCondition>,
        if_none_match: Option<&ETagCondition>,
    ) -> S3Result<Arc<Object>> {
        self.shared.recorder.count_copy();
        let CopySource::Bucket {
            bucket,
            key,
            version_id,
        } = source
        else {
            return Err(S3Error::new(S3ErrorCode::NotImplemented));
        };
        let object = self
            .shared
            .backend
            .object(bucket, key, version_id.as_deref())?;
        // S3 answers 412 to a copy where it would answer 304 to a read.
        check_read_conditions(&object, if_match, if_none_match)
            .map_err(|_| S3Error::new(S3ErrorCode::PreconditionFailed))?;
        Ok(object)
    }
}

/// The failure that a write has after it took effect, if a fault demands one.
struct WriteEnd {
    status: Option<u16>,
    code: Option<&'static str>,
}

impl WriteEnd {
    /// Returns `output`, or the failure instead.
    fn respond<T>(self, output: T) -> S3Result<S3Response<T>> {
        match self.status {
            Some(status) => Err(injected_error(status, self.code)),
            None => Ok(S3Response::new(output)),
        }
    }
}

#[async_trait]
impl S3 for S3Handlers {
    async fn get_object(
        &self,
        req: S3Request<GetObjectInput>,
    ) -> S3Result<S3Response<GetObjectOutput>> {
        self.begin_request(S3Op::Get).await?;
        let FixtureState {
            recorder, faults, ..
        } = &*self.shared;
        let input = req.input;
        let object = self.find_for_read(
            &input.bucket,
            &input.key,
            input.version_id.as_deref(),
            input.if_match.as_ref(),
            input.if_none_match.as_ref(),
        )?;
        let size = object.content.len();
        let range = resolve_range(input.range.as_ref(), size)?;
        let len = range.end - range.start;
        let pace = BodyPace {
            cut_after: faults.take_cut(len),
            bandwidth: faults.bandwidth(),
            link: faults.link(),
        };
        let wrong_etag = faults.take_wrong_etag();
        if wrong_etag || pace.cut_after.is_some() {
            recorder.count_injected_error();
        }
        recorder.add_fetch(Fetch {
            bucket: input.bucket,
            key: input.key,
            range: range.clone(),
        });
        let headers = object.headers.clone();
        let tags = i32::try_from(headers.tags().len()).ok();
        let output = GetObjectOutput {
            accept_ranges: Some("bytes".to_owned()),
            cache_control: headers.cache_control,
            content_disposition: headers.content_disposition,
            content_encoding: headers.content_encoding,
            content_language: headers.content_language,
            expires: headers.expires,
            storage_class: headers.storage_class.map(StorageClass::from),
            tag_count: tags.filter(|count| *count > 0),
            content_length: Some(s3_length(len)),
            content_range: input
                .range
                .map(|_| format!("bytes {}-{}/{size}", range.start, range.end - 1)),
            e_tag: Some(if wrong_etag {
                strong_etag("wrong")
            } else {
                strong_etag(&object.etag)
            }),
            last_modified: Some(object.last_modified.into()),
            metadata: metadata(&object),
            content_type: content_type(&object),
            version_id: object.version_id.clone(),
            body: Some(object_body(object, range, pace, recorder.sent_bytes())),
            ..Default::default()
        };
        Ok(S3Response::new(output))
    }

    async fn head_object(
        &self,
        req: S3Request<HeadObjectInput>,
    ) -> S3Result<S3Response<HeadObjectOutput>> {
        self.begin_request(S3Op::Head).await?;
        let input = req.input;
        let object = self.find_for_read(
            &input.bucket,
            &input.key,
            input.version_id.as_deref(),
            input.if_match.as_ref(),
            input.if_none_match.as_ref(),
        )?;
        let headers = object.headers.clone();
        let tags = i32::try_from(headers.tags().len()).ok();
        Ok(S3Response::new(HeadObjectOutput {
            tag_count: tags.filter(|count| *count > 0),
            accept_ranges: Some("bytes".to_owned()),
            cache_control: headers.cache_control,
            content_disposition: headers.content_disposition,
            content_encoding: headers.content_encoding,
            content_language: headers.content_language,
            expires: headers.expires,
            storage_class: headers.storage_class.map(StorageClass::from),
            content_length: Some(s3_length(object.content.len())),
            e_tag: Some(strong_etag(&object.etag)),
            last_modified: Some(object.last_modified.into()),
            metadata: metadata(&object),
            content_type: content_type(&object),
            version_id: object.version_id.clone(),
            ..Default::default()
        }))
    }

    async fn get_object_tagging(
        &self,
        req: S3Request<GetObjectTaggingInput>,
    ) -> S3Result<S3Response<GetObjectTaggingOutput>> {
        self.begin_request(S3Op::Head).await?;
        let object = self.find_for_read(&req.input.bucket, &req.input.key, None, None, None)?;
        Ok(S3Response::new(GetObjectTaggingOutput {
            tag_set: object.headers.tags(),
            version_id: None,
        }))
    }

    async fn list_objects_v2(
        &self,
        req: S3Request<ListObjectsV2Input>,
    ) -> S3Result<S3Response<ListObjectsV2Output>> {
        self.begin_request(S3Op::List).await?;
        let input = req.input;
        let max_keys = input.max_keys.unwrap_or(MAX_KEYS).clamp(0, MAX_KEYS);
        let request = ListRequest {
            prefix: input.prefix.clone().unwrap_or_default(),
            delimiter: input
                .delimiter
                .clone()
                .filter(|delimiter| !delimiter.is_empty()),
            start_after: input.start_after.clone(),
            token: input.continuation_token.clone(),
            max_keys: max_keys as usize,
        };
        let mut page = self.shared.backend.list(&input.bucket, &request)?;
        if request.token.is_none() && self.shared.faults.sends_empty_pages() {
            page = ListedPage::before_the_first();
        }
        let url = input
            .encoding_type
            .as_ref()
            .is_some_and(|kind| kind.as_str() == "url");
        let text = |key: String| if url { percent_encode(&key) } else { key };
        let count = page.objects.len() + page.prefixes.len();
        let contents = page
            .objects
            .into_iter()
            .map(|(key, object)| s3s::dto::Object {
                key: Some(text(key)),
                e_tag: Some(strong_etag(&object.etag)),
                last_modified: Some(object.last_modified.into()),
                size: Some(s3_length(object.content.len())),
                storage_class: Some(ObjectStorageClass::from_static(
                    ObjectStorageClass::STANDARD,
                )),
                ..Default::default()
            });
        let prefixes = page.prefixes.into_iter().map(text);
        Ok(S3Response::new(ListObjectsV2Output {
            contents: Some(contents.collect()),
            common_prefixes: Some(
                prefixes
                    .map(|prefix| CommonPrefix {
                        prefix: Some(prefix),
                    })
                    .collect(),
            ),
            name: Some(input.bucket),
            prefix: input.prefix.map(text),
            delimiter: input.delimiter.map(text),
            start_after: input.start_after.map(text),
            encoding_type: input.encoding_type,
            continuation_token: input.continuation_token,
            is_truncated: Some(page.next.is_some()),
            next_continuation_token: page.next,
            key_count: Some(count as i32),
            max_keys: Some(max_keys),
            ..Default::default()
        }))
    }

    async fn get_bucket_versioning(
        &self,
        req: S3Request<GetBucketVersioningInput>,
    ) -> S3Result<S3Response<GetBucketVersioningOutput>> {
        self.begin_request(S3Op::Head).await?;
        let is_enabled = self.shared.backend.keeps_versions(&req.input.bucket)?;
        let enabled = BucketVersioningStatus::from_static(BucketVersioningStatus::ENABLED);
        Ok(S3Response::new(GetBucketVersioningOutput {
            status: is_enabled.then_some(enabled),
            ..Default::default()
        }))
    }

    // It ignores the delimiter, and lists no delete markers.
    async fn list_object_versions(
        &self,
        req: S3Request<ListObjectVersionsInput>,
    ) -> S3Result<S3Response<ListObjectVersionsOutput>> {
        self.begin_request(S3Op::List).await?;
        let (input, backend) = (req.input, &self.shared.backend);
        let all = backend.versions(&input.bucket, input.prefix.as_deref().unwrap_or_default())?;
        let version = |(key, object): (String, Arc<Object>)| {
            let latest = backend.object(&input.bucket, &key, None);
            ObjectVersion {
                key: Some(key),
                version_id: object.version_id.clone().or_else(|| Some("null".into())),
                is_latest: Some(latest.is_ok_and(|latest| Arc::ptr_eq(&latest, &object))),
                e_tag: Some(strong_etag(&object.etag)),
                last_modified: Some(object.last_modified.into()),
                size: Some(s3_length(object.content.len())),
                ..Default::default()
            }
        };
        let mut versions: Vec<_> = all.into_iter().map(version).collect();
        let is_marked = |it: &ObjectVersion| {
            it.key == input.key_marker && it.version_id == input.version_id_marker
        };
        versions.drain(..versions.iter().position(is_marked).map_or(0, |at| at + 1));
        let max_keys = input.max_keys.unwrap_or(MAX_KEYS).clamp(1, MAX_KEYS) as usize;
        let last = (versions.len() > max_keys).then(|| versions[max_keys - 1].clone());
        versions.truncate(max_keys);
        Ok(S3Response::new(ListObjectVersionsOutput {
            is_truncated: Some(last.is_some()),
            next_key_marker: last.as_ref().and_then(|it| it.key.clone()),
            next_version_id_marker: last.and_then(|it| it.version_id),
            versions: Some(versions),
            ..Default::default()
        }))
    }

    async fn put_object(
        &self,
        req: S3Request<PutObjectInput>,
    ) -> S3Result<S3Response<PutObjectOutput>> {
        let end = self.begin_request(S3Op::Write).await?;
        self.check_payload_allowed(&req.headers)?;
        let input = req.input;
        self.check_checksums_allowed(input.checksum_crc32c.is_some())?;
        let headers = headers_of!(input);
        let condition = match self.shared.faults.ignores_preconditions() {
            true => write_condition(None, None)?,
            false => write_condition(input.if_match, input.if_none_match)?,
        };
        let condition = self.effective_condition(condition, false)?;
        let bytes = self.receive_body(input.body).await?;
        check_crc32c(&bytes, input.checksum_crc32c.as_deref())?;
        let object = Object::new(Content::Bytes(bytes), input.metadata.unwrap_or_default())
            .with_content_type(input.content_type.map(|kind| kind.to_string()))
            .with_headers(headers);
        let object = self
            .shared
            .backend
            .put(&input.bucket, &input.key, object, &condition)?;
        end.respond(PutObjectOutput {
            e_tag: Some(strong_etag(&object.etag)),
            version_id: object.version_id.clone(),
            ..Default::default()
        })
    }

    async fn delete_object(
        &self,
        req: S3Request<DeleteObjectInput>,
    ) -> S3Result<S3Response<DeleteObjectOutput>> {
        let end = self.begin_request(S3Op::Write).await?;
        let condition = write_condition(req.input.if_match, None)?;
        self.shared
            .backend
            .delete(&req.input.bucket, &req.input.key, &condition)?;
        end.respond(DeleteObjectOutput::default())
    }

    async fn delete_objects(
        &self,
        req: S3Request<DeleteObjectsInput>,
    ) -> S3Result<S3Response<DeleteObjectsOutput>> {
        let end = self.begin_request(S3Op::Write).await?;
        let quiet = req.input.delete.quiet.unwrap_or_default();
        let mut deleted = Vec::new();
        for object in req.input.delete.objects {
            self.shared
                .backend
                .delete(&req.input.bucket, &object.key, &Precondition::Always)?;
            deleted.push(DeletedObject {
                key: Some(object.key),
                ..Default::default()
            });
        }
        end.respond(DeleteObjectsOutput {
            deleted: (!quiet).then_some(deleted),
            ..Default::default()
        })
    }

    async fn copy_object(
        &self,
        req: S3Request<CopyObjectInput>,
    ) -> S3Result<S3Response<CopyObjectOutput>> {
        let end = self.begin_request(S3Op::Write).await?;
        let header = |name| req.headers.get(name)?.to_str().ok();
        let condition = match (header("if-match"), header("if-none-match")) {
            _ if self.shared.faults.ignores_preconditions() => Precondition::Always,
            (Some(etag), _) => Precondition::ETag(etag.trim_matches('"').to_owned()),
            (None, Some(_)) => Precondition::Absent,
            (None, None) => Precondition::Always,
        };
        let condition = self.effective_condition(condition, false)?;
        let input = req.input;
        let source = self.find_copy_source(
            &input.copy_source,
            input.copy_source_if_match.as_ref(),
            input.copy_source_if_none_match.as_ref(),
        )?;
        let replace = input
            .metadata_directive
            .is_some_and(|directive| directive.as_str() == MetadataDirective::REPLACE);
        let metadata = if replace {
            input.metadata.unwrap_or_default()
        } else {
            source.metadata.clone()
        };
        let given = headers_of!(input);
        let headers = ObjectHeaders {
            // In S3 the request alone decides on the storage class of a copy, whatever class the
            // source has.
            storage_class: given.storage_class.clone(),
            tagging: source.headers.tagging.clone(),
            ..match replace {
                true => given,
                false => source.headers.clone(),
            }
        };
        let content_type = match replace {
            true => input.content_type.map(|kind| kind.to_string()),
            false => source.content_type.clone(),
        };
        if let CopySource::Bucket { bucket, key, .. } = &input.copy_source
            && (&**bucket, &**key) == (input.bucket.as_str(), input.key.as_str())
            && !replace
        {
            // S3 refuses to copy an object onto itself without a change.
            return Err(S3Error::new(S3ErrorCode::InvalidRequest));
        }
        if source.content.len() > MAX_COPY {
            return Err(S3Error::new(S3ErrorCode::InvalidRequest));
        }
        let mut copy = Object::new(source.content.clone(), metadata)
            .with_content_type(content_type)
            .with_headers(headers);
        copy.etag.clone_from(&source.etag);
        let backend = &self.shared.backend;
        let object = backend.put(&input.bucket, &input.key, copy, &condition)?;
        end.respond(CopyObjectOutput {
            copy_object_result: Some(CopyObjectResult {
                e_tag: Some(strong_etag(&object.etag)),
                last_modified: Some(object.last_modified.into()),
                ..Default::default()
            }),
            version_id: object.version_id.clone(),
            ..Default::default()
        })
    }

    async fn create_multipart_upload(
        &self,
        req: S3Request<CreateMultipartUploadInput>,
    ) -> S3Result<S3Response<CreateMultipartUploadOutput>> {
        let end = self.begin_request(S3Op::Write).await?;
        let input = req.input;
        let has_sums = input.checksum_algorithm.is_some();
        self.check_checksums_allowed(has_sums)?;
        let headers = headers_of!(input);
        let upload = self.shared.backend.begin_upload(
            &input.bucket,
            &input.key,
            input.metadata.unwrap_or_default(),
            input.content_type.map(|kind| kind.to_string()),
            headers,
        )?;
        if has_sums {
            self.shared.checksum_uploads.lock().insert(upload.clone());
        }
        end.respond(CreateMultipartUploadOutput {
            bucket: Some(input.bucket),
            key: Some(input.key),
            upload_id: Some(upload),
            ..Default::default()
        })
    }

    async fn upload_part(
        &self,
        req: S3Request<UploadPartInput>,
    ) -> S3Result<S3Response<UploadPartOutput>> {
        let end = self.begin_request(S3Op::Write).await?;
        self.check_payload_allowed(&req.headers)?;
        let input = req.input;
        self.check_checksums_allowed(input.checksum_crc32c.is_some())?;
        let bytes = self.receive_body(input.body).await?;
        check_crc32c(&bytes, input.checksum_crc32c.as_deref())?;
        let content = Content::Bytes(bytes);
        let etag = self.shared.backend.put_part(
            &input.bucket,
            &input.upload_id,
            input.part_number,
            content,
        )?;
        end.respond(UploadPartOutput {
            e_tag: Some(ETag::Strong(etag)),
            ..Default::default()
        })
    }

    async fn upload_part_copy(
        &self,
        req: S3Request<UploadPartCopyInput>,
    ) -> S3Result<S3Response<UploadPartCopyOutput>> {
        let end = self.begin_request(S3Op::Write).await?;
        let input = req.input;
        self.check_part_copy_allowed(&input.upload_id)?;
        let source = self.find_copy_source(
            &input.copy_source,
            input.copy_source_if_match.as_ref(),
            input.copy_source_if_none_match.as_ref(),
        )?;
        let range = match &input.copy_source_range {
            Some(text) => {
                Some(Range::parse(text).map_err(|_| S3Error::new(S3ErrorCode::InvalidArgument))?)
            }
            None => None,
        };
        let range = resolve_range(range.as_ref(), source.content.len())?;
        let content = Content::Slice {
            source: Box::new(source.content.clone()),
            start: range.start,
            size: range.end - range.start,
        };
        let etag = self.shared.backend.put_part(
            &input.bucket,
            &input.upload_id,
            input.part_number,
            content,
        )?;
        end.respond(UploadPartCopyOutput {
            copy_part_result: Some(CopyPartResult {
                e_tag: Some(ETag::Strong(etag)),
                last_modified: Some(source.last_modified.into()),
                ..Default::default()
            }),
            ..Default::default()
        })
    }

    async fn complete_multipart_upload(
        &self,
        req: S3Request<CompleteMultipartUploadInput>,
    ) -> S3Result<S3Response<CompleteMultipartUploadOutput>> {
        let end = self.begin_request(S3Op::Write).await?;
        let input = req.input;
        let condition = write_condition(input.if_match, input.if_none_match)?;
        let condition = self.effective_condition(condition, true)?;
        if self.shared.quirks.remove(Quirk::ConflictOnce) {
            self.shared
                .backend
                .abort_upload(&input.bucket, &input.upload_id)?;
            return Err(injected_error(409, Some("ConditionalRequestConflict")));
        }
        let parts = input
            .multipart_upload
            .and_then(|upload| upload.parts)
            .unwrap_or_default();
        // S3 compares the checksums of a completion with those of the parts.
        for part in &parts {
            if let Some(sum) = &part.checksum_crc32c {
                let number = part.part_number.unwrap_or(0);
                let content = self
                    .shared
                    .backend
                    .part(&input.bucket, &input.upload_id, number)?;
                let bytes = content.read(0, usize::try_from(content.len()).unwrap_or(0));
                check_crc32c(&bytes, Some(sum))
                    .map_err(|_| S3Error::new(S3ErrorCode::InvalidPart))?;
            }
        }
        let parts: Vec<_> = parts
            .into_iter()
            .map(|part| {
                (
                    part.part_number.unwrap_or(0),
                    part.e_tag.map(ETag::into_value),
                )
            })
            .collect();
        let numbers: Vec<i32> = parts.iter().map(|(number, _)| *number).collect();
        self.check_part_lengths(&input.bucket, &input.upload_id, &numbers)?;
        let object = self.shared.backend.complete_upload(
            &input.bucket,
            &input.upload_id,
            &parts,
            &condition,
        )?;
        end.respond(CompleteMultipartUploadOutput {
            bucket: Some(input.bucket),
            key: Some(input.key),
            e_tag: Some(strong_etag(&object.etag)),
            version_id: object.version_id.clone(),
            ..Default::default()
        })
    }

    async fn list_multipart_uploads(
        &self,
        req: S3Request<ListMultipartUploadsInput>,
    ) -> S3Result<S3Response<ListMultipartUploadsOutput>> {
        self.begin_request(S3Op::List).await?;
        let input = req.input;
        let max = input.max_uploads.unwrap_or(MAX_KEYS).clamp(1, MAX_KEYS);
        let marker = input
            .key_marker
            .as_deref()
            .zip(input.upload_id_marker.as_deref());
        let prefix = input.prefix.clone().unwrap_or_default();
        let mut uploads = self
            .shared
            .backend
            .uploads(&input.bucket, &prefix, marker)?;
        let more = uploads.len() > max as usize;
        uploads.truncate(max as usize);
        let last = uploads.last().filter(|_| more).cloned();
        let listed = uploads.into_iter().map(|upload| MultipartUpload {
            key: Some(upload.key),
            upload_id: Some(upload.id),
            initiated: Some(upload.initiated.into()),
            ..Default::default()
        });
        Ok(S3Response::new(ListMultipartUploadsOutput {
            bucket: Some(input.bucket),
            prefix: input.prefix,
            uploads: Some(listed.collect()),
            is_truncated: Some(more),
            next_key_marker: last.as_ref().map(|upload| upload.key.clone()),
            next_upload_id_marker: last.map(|upload| upload.id),
            ..Default::default()
        }))
    }

    async fn abort_multipart_upload(
        &self,
        req: S3Request<AbortMultipartUploadInput>,
    ) -> S3Result<S3Response<AbortMultipartUploadOutput>> {
        let end = self.begin_request(S3Op::Write).await?;
        self.shared
            .backend
            .abort_upload(&req.input.bucket, &req.input.upload_id)?;
        end.respond(AbortMultipartUploadOutput::default())
    }

    async fn head_bucket(
        &self,
        req: S3Request<HeadBucketInput>,
    ) -> S3Result<S3Response<HeadBucketOutput>> {
        self.begin_request(S3Op::Head).await?;
        if !self.shared.backend.has_bucket(&req.input.bucket) {
            return Err(BackendError::NoSuchBucket.into());
        }
        Ok(S3Response::new(HeadBucketOutput::default()))
    }

    async fn create_bucket(
        &self,
        req: S3Request<CreateBucketInput>,
    ) -> S3Result<S3Response<CreateBucketOutput>> {
        let end = self.begin_request(S3Op::Write).await?;
        if !self.shared.backend.create_bucket(&req.input.bucket) {
            return Err(S3Error::new(S3ErrorCode::BucketAlreadyOwnedByYou));
        }
        end.respond(CreateBucketOutput::default())
    }

    async fn get_bucket_location(
        &self,
        req: S3Request<GetBucketLocationInput>,
    ) -> S3Result<S3Response<GetBucketLocationOutput>> {
        self.begin_request(S3Op::Head).await?;
        if !self.shared.backend.has_bucket(&req.input.bucket) {
            return Err(BackendError::NoSuchBucket.into());
        }
        Ok(S3Response::new(GetBucketLocationOutput::default()))
    }

    async fn list_buckets(
        &self,
        _req: S3Request<ListBucketsInput>,
    ) -> S3Result<S3Response<ListBucketsOutput>> {
        self.begin_request(S3Op::List).await?;
        let names = self.shared.backend.bucket_names().into_iter();
        Ok(S3Response::new(ListBucketsOutput {
            buckets: Some(
                names
                    .map(|name| Bucket {
                        name: Some(name),
                        ..Default::default()
                    })
                    .collect(),
            ),
            ..Default::default()
        }))
    }
}

/// Returns the `Content-Type` of an object.
fn content_type(object: &Object) -> Option<ContentType> {
    object.content_type.as_ref()?.parse().ok()
}

/// Returns the user metadata of an object, or `None` if it has none.
fn metadata(object: &Object) -> Option<Metadata> {
    (!object.metadata.is_empty()).then(|| object.metadata.clone())
}

/// Returns a key in the encoding of `encoding-type=url`: unreserved characters and `/` stay, and
/// all other bytes are encoded.
fn percent_encode(key: &str) -> String {
    let mut out = String::with_capacity(key.len());
    for byte in key.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'~' | b'/' => {
                out.push(char::from(byte));
            }
            _ => out.push_str(&format!("%{byte:02X}")),
        }
    }
    out
}
