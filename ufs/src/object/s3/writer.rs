//! Changes of the objects in a bucket.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use async_trait::async_trait;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use crc_fast::CrcAlgorithm;
use md5::{Digest, Md5};
use millpond_proto::{ErrorKind, FileVersion, Refusal};
use reqwest::Method;
use reqwest::header::HeaderMap;
use tokio::sync::OnceCell;

use super::conditions::CopyChecks;
use super::dialect::Dialect;
use super::encryption::{self, NewEncryption};
use super::hidden_upload;
use super::missing_features::{
    MissingFeature, MissingFeatures, is_not_implemented, may_be_unknown,
};
use crate::error::{UfsError, UfsOp};
use crate::object::backend::StorageFeatures;
use crate::object::backend::{
    DescribedObject, ExtraHeaders, ObjectMeta, ObjectWriter, RawUploads, TagBackend, VersionBackend,
};
use crate::object::client::{
    FailedRequest, SignedClient, StoreAnswer, StoreRequest, content_md5, encode_key, etag_version,
    xml_time,
};
use crate::object::headers::ContentTypes;
use crate::object::listing_xml::no_token;
use crate::object::{nonce, xml};
use crate::object_call::{KeyBatch, KeyQuery};
use crate::write::{Abilities, Condition, PartRules, UnfinishedUpload, Upload};

/// Describes and changes the objects of one bucket.
#[derive(Debug, Clone)]
pub(crate) struct S3Writer {
    pub(super) client: Arc<SignedClient>,
    pub(super) bucket: String,
    pub(super) dialect: Dialect,
    checksums: bool,
    pub(super) content_types: ContentTypes,
    pub(super) missing: Arc<MissingFeatures>,
    pub(super) encryption: NewEncryption,
    conditions_found: Arc<OnceCell<()>>,
    pub(super) copy_checks: Arc<CopyChecks>,
    /// True once the store has answered a HEAD.
    has_answered_head: Arc<AtomicBool>,
    /// True once it was tested whether the credentials may read tags.
    has_tried_tags: Arc<AtomicBool>,
}

/// The checksum that is sent with a request's body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BodyChecksum {
    Crc32c,
    /// The header `Content-MD5`, which every store supports.
    Md5,
    None,
}

impl S3Writer {
    /// Creates the writer. With `checksums`, requests contain a checksum of their body.
    pub(crate) fn new(
        client: SignedClient,
        bucket: &str,
        dialect: Dialect,
        checksums: bool,
        content_types: ContentTypes,
    ) -> Self {
        Self {
            missing: Arc::new(MissingFeatures::known_for(&client.url)),
            client: Arc::new(client),
            bucket: bucket.to_owned(),
            dialect,
            checksums,
            content_types,
            encryption: NewEncryption::default(),
            conditions_found: Arc::default(),
            copy_checks: Arc::default(),
            has_answered_head: Arc::default(),
            has_tried_tags: Arc::default(),
        }
    }

    /// Returns the checksum that the store supports.
    pub(super) fn body_checksum(&self) -> BodyChecksum {
        match self.checksums {
            true if self.missing.lacks(MissingFeature::Sums) => BodyChecksum::Md5,
            true => BodyChecksum::Crc32c,
            false => BodyChecksum::None,
        }
    }

    /// Reports whether the store is AWS or Google, which check the conditions of writes and copies.
    pub(super) fn is_known_to_check_conditions(&self) -> bool {
        self.dialect == Dialect::Google || self.client.identity.starts_with("s3://")
    }

    /// Notes that the store lacks `what`.
    pub(super) fn learn(&self, what: MissingFeature) {
        self.missing.learn(what, &self.client.identity);
    }

    /// Returns the error of a write under `condition` that failed with `refused`.
    pub(super) fn explain_refusal(
        &self,
        refused: FailedRequest,
        op: UfsOp,
        key: &str,
        condition: &Condition,
    ) -> UfsError {
        match (condition, refused.status) {
            _ if refused.error.refusal().is_some() => refused.error,
            (Condition::Absent, 409 | 412) => {
                self.exists_error(op, key).after_attempt(refused.maybe_done)
            }
            (Condition::Version(_), 404 | 409 | 412) if refused.code != "NoSuchBucket" => self
                .replaced_error(op, key)
                .after_attempt(refused.maybe_done),
            _ => refused.error,
        }
    }

    /// Creates the error of an object that exists although it must not.
    pub(super) fn exists_error(&self, op: UfsOp, key: &str) -> UfsError {
        let cause = "there is an object already";
        UfsError::refused(Refusal::Exists, op, self.client.uri_of(key), cause)
    }

    /// Creates the error of an object with another version than expected.
    fn replaced_error(&self, op: UfsOp, key: &str) -> UfsError {
        let cause = "the object was replaced";
        UfsError::new(ErrorKind::Stale, op, self.client.uri_of(key), cause)
    }

    /// Adds the header for `condition`. If the store does not support that, the condition is
    /// checked first.
    pub(super) async fn with_condition<'a>(
        &self,
        request: StoreRequest<'a>,
        condition: &Condition,
    ) -> Result<StoreRequest<'a>, UfsError> {
        if *condition != Condition::Any && self.missing.lacks(MissingFeature::Conditions) {
            self.check_condition(request.op, request.key, condition)
                .await?;
            return Ok(request);
        }
        if matches!(condition, Condition::Version(_))
            && self.missing.lacks(MissingFeature::VersionOfMissing)
        {
            self.check_condition(request.op, request.key, condition)
                .await?;
        }
        self.add_condition(request, "", condition).await
    }

    /// Adds the header for `condition`, with `prefix` before its name.
    pub(super) async fn add_condition<'a>(
        &self,
        request: StoreRequest<'a>,
        prefix: &str,
        condition: &Condition,
    ) -> Result<StoreRequest<'a>, UfsError> {
        let (header, value) = match (condition, self.dialect) {
            (Condition::Any, _) => return Ok(request),
            (Condition::Absent, Dialect::Amazon) => ("if-none-match", "*".to_owned()),
            (Condition::Absent, Dialect::Google) => (IF_GENERATION, "0".to_owned()),
            (Condition::Version(FileVersion::ETag(e_tag)), Dialect::Amazon) => {
                ("if-match", e_tag.to_string())
            }
            (Condition::Version(version), Dialect::Google) => {
                let generation = self.generation(request.op, request.key, version).await?;
                (IF_GENERATION, generation)
            }
            (Condition::Version(_), _) => return Err(self.replaced_error(request.op, request.key)),
        };
        Ok(request.header(&format!("{prefix}{header}"), &value))
    }

    /// Checks whether `condition` holds at `key` now.
    pub(super) async fn check_condition(
        &self,
        op: UfsOp,
        key: &str,
        condition: &Condition,
    ) -> Result<(), UfsError> {
        if *condition == Condition::Any {
            return Ok(());
        }
        let there = match self.head(op, key).await {
            // Under a policy for one prefix, Ceph refuses the HEAD of a key that does not exist.
            Err(error) if error.kind() == ErrorKind::Denied && self.is_unlisted(key).await => None,
            there => there?,
        };
        match (condition, there) {
            (Condition::Any, _) | (Condition::Absent, None) => Ok(()),
            (Condition::Absent, Some(_)) => Err(self.exists_error(op, key)),
            (Condition::Version(version), Some(there))
                if there.version().as_ref() == Some(version) =>
            {
                Ok(())
            }
            (Condition::Version(_), _) => Err(self.replaced_error(op, key)),
        }
    }

    /// Reports whether a listing shows that there is no object at `key`.
    async fn is_unlisted(&self, key: &str) -> bool {
        let (dir, name) = key.split_at(key.rfind('/').map_or(0, |at| at + 1));
        let query = KeyQuery {
            prefix: name.to_owned(),
            is_shallow: true,
            limit: 1,
            ..KeyQuery::default()
        };
        let listed = self.list_objects(dir, &query).await;
        listed.is_ok_and(|batch| {
            let is_settled = batch.next.is_none() || !(batch.is_unordered || batch.keys.is_empty());
            is_settled && batch.keys.iter().all(|(listed, _)| listed != name)
        })
    }

    /// Returns the generation that Google gives to `version`, or an error if the object has another
    /// version.
    pub(super) async fn generation(
        &self,
        op: UfsOp,
        key: &str,
        version: &FileVersion,
    ) -> Result<String, UfsError> {
        let answer = self.head(op, key).await?;
        let answer = answer.filter(|answer| answer.version().as_ref() == Some(version));
        let answer = answer.ok_or_else(|| self.replaced_error(op, key))?;
        let generation = answer.header("x-goog-generation").map(str::to_owned);
        let broken = || self.client.broken_answer(op, key, "it has no generation");
        generation.ok_or_else(broken)
    }

    /// Requests the headers of the object at `key`. Returns `None` if there is no object.
    pub(super) async fn head(&self, op: UfsOp, key: &str) -> Result<Option<StoreAnswer>, UfsError> {
        match self
            .send_head(&StoreRequest::new(Method::HEAD, op, key))
            .await
        {
            Ok(answer) => Ok(Some(answer)),
            Err(refused) if refused.status == 404 => Ok(None),
            Err(refused) => Err(refused.error),
        }
    }

    /// Sends a HEAD. Its refusal has no document, so a 503 may mean throttling, or a proxy that fails
    /// every HEAD. It is the first if an earlier one has worked.
    pub(super) async fn send_head(
        &self,
        request: &StoreRequest<'_>,
    ) -> Result<StoreAnswer, FailedRequest> {
        let mut sent = self.client.send(request).await;
        match &mut sent {
            Ok(_) => self.has_answered_head.store(true, Relaxed),
            Err(refused)
                if refused.status == 503
                    && refused.code.is_empty()
                    && self.has_answered_head.load(Relaxed) =>
            {
                let cause = "the store answered with status 503: it asks for fewer requests";
                let error = (self.client).error(ErrorKind::Busy, request.op, request.key, cause);
                refused.error = error.with_hint("lower the option concurrency");
            }
            Err(_) => {}
        }
        sent
    }

    /// Returns the object at `key` if an earlier attempt, whose answer was lost, has written it with
    /// `data` and the headers `sent`.
    async fn find_written(
        &self,
        op: UfsOp,
        key: &str,
        data: &Bytes,
        sent: &ExtraHeaders,
    ) -> Option<ObjectMeta> {
        let answer = self.head(op, key).await.ok()??;
        let (object, found) = self.parse_head(op, key, &answer).ok()?;
        if object.size != data.len() as u64 || self.is_foreign(key, sent, &found).await {
            return None;
        }
        if object.version == Some(etag_version(&hex::encode(Md5::digest(data)))) {
            return Some(object);
        }
        // With SSE-KMS an ETag is no MD5, so the content is compared.
        let content = self.read_content(op, &object).await?;
        (content == *data).then_some(object)
    }

    /// Returns the content of `object`, if it can be read in this version.
    pub(super) async fn read_content(&self, op: UfsOp, object: &ObjectMeta) -> Option<Bytes> {
        let Some(FileVersion::ETag(e_tag)) = &object.version else {
            return None;
        };
        let request = StoreRequest::new(Method::GET, op, &object.key).header("if-match", e_tag);
        Some(self.client.send(&request).await.ok()?.body)
    }

    /// Returns the object at `key` and its headers from the response to a HEAD.
    pub(super) fn parse_head(
        &self,
        op: UfsOp,
        key: &str,
        answer: &StoreAnswer,
    ) -> Result<(ObjectMeta, ExtraHeaders), UfsError> {
        let (system, user) = (self.dialect.system(), self.dialect.user_prefix());
        let (object, mut extra) = self.client.parse_object(op, key, answer, system, user)?;
        encryption::keep_only_kms(&mut extra);
        encryption::strip_key_version(&mut extra);
        Ok((object, extra))
    }

    /// Adds the body `data` and its checksum. Returns the CRC32C too, if that is used.
    pub(super) fn with_data<'a>(
        &self,
        request: StoreRequest<'a>,
        data: Bytes,
        sums: BodyChecksum,
    ) -> (StoreRequest<'a>, Option<String>) {
        match sums {
            BodyChecksum::Crc32c => {
                let sum = crc32c(&data);
                let (name, value) = self.dialect.checksum(&sum);
                (request.header(name, &value).body(data), Some(sum))
            }
            BodyChecksum::Md5 => {
                let sum = content_md5(&data);
                (request.header("content-md5", &sum).body(data), None)
            }
            BodyChecksum::None => (request.body(data), None),
        }
    }

    /// Adds the headers of a new object.
    pub(super) fn with_extra<'a>(
        &self,
        mut request: StoreRequest<'a>,
        extra: &ExtraHeaders,
    ) -> StoreRequest<'a> {
        for (name, value) in &extra.system {
            if !encryption::HEADERS.contains(name) {
                request = request.header(name, value);
            }
        }
        request = self.encryption.add_to(request, extra);
        for (name, value) in &extra.user {
            request = request.header(&format!("{}{name}", self.dialect.user_prefix()), value);
        }
        request
    }

    /// Writes an object with one request. The outer error is that of checking `condition` before.
    async fn put_once(
        &self,
        op: UfsOp,
        key: &str,
        data: &Bytes,
        extra: &ExtraHeaders,
        condition: &Condition,
        sums: BodyChecksum,
    ) -> Result<Result<StoreAnswer, FailedRequest>, UfsError> {
        let request = self.with_extra(StoreRequest::new(Method::PUT, op, key), extra);
        let (request, _) = self.with_data(request, data.clone(), sums);
        let request = self.with_condition(request, condition).await?;
        Ok(self.send_conditional(request).await)
    }

    /// Adds the tags of the object at `key` to `extra`, if the response `answer` to a HEAD has any.
    pub(super) async fn add_tags(
        &self,
        op: UfsOp,
        key: &str,
        answer: &StoreAnswer,
        extra: &mut ExtraHeaders,
    ) -> Result<(), UfsError> {
        let count = answer.header("x-amz-tagging-count");
        let request = StoreRequest::new(Method::GET, op, key).query("tagging", "");
        if count.is_some_and(|count| count != "0") {
            self.client
                .keep_tags(request, self.tags_header(), extra)
                .await?;
        } else if count.is_none()
            && self.dialect == Dialect::Amazon
            && !self.has_tried_tags.swap(true, Relaxed)
        {
            // S3 hides the count from those who may not read tags. The range keeps a store that
            // ignores the query from sending the whole object.
            let sent = self
                .client
                .send(&request.header("range", "bytes=0-0"))
                .await;
            if sent.is_err_and(|refused| refused.status == 403) {
                self.learn(MissingFeature::ReadableTags);
            }
        }
        Ok(())
    }
}

#[async_trait]
impl ObjectWriter for S3Writer {
    fn abilities(&self) -> Abilities {
        let checks = !self.missing.lacks(MissingFeature::Conditions);
        Abilities {
            write: true,
            if_absent: checks,
            if_version: checks,
            copy_parts: self.dialect == Dialect::Amazon
                && !self.missing.lacks(MissingFeature::Copies),
            parts: PartRules {
                equal: self.missing.lacks(MissingFeature::UnequalParts),
                ..PartRules::S3
            },
            ..Abilities::default()
        }
    }

    async fn find_conditions(&self, key: &str) -> Result<(), UfsError> {
        if self.is_known_to_check_conditions() {
            return Ok(());
        }
        let found = self
            .conditions_found
            .get_or_try_init(|| self.try_conditions(key));
        found.await.copied()
    }

    fn has_s3_etags(&self) -> bool {
        true
    }

    fn storage_features(&self) -> StorageFeatures {
        self.dialect.storage_features()
    }

    async fn list_keys(&self, below: &str, query: &KeyQuery) -> Result<Option<KeyBatch>, UfsError> {
        self.list_objects(below, query).await.map(Some)
    }

    fn tagging(&self) -> Option<&dyn TagBackend> {
        (self.dialect == Dialect::Amazon).then_some(self)
    }

    fn versions(&self) -> Option<&dyn VersionBackend> {
        (self.dialect == Dialect::Amazon).then_some(self)
    }

    fn caveat(&self) -> Option<&'static str> {
        self.missing.caveat()
    }

    async fn describe(&self, key: &str) -> Result<Option<(ObjectMeta, ExtraHeaders)>, UfsError> {
        let op = UfsOp::GetAttributes;
        match self.head(op, key).await? {
            Some(answer) => {
                let found = self.parse_head(op, key, &answer)?;
                self.check_not_outdated(&answer, &found.0).await?;
                Ok(Some(found))
            }
            None => Ok(None),
        }
    }

    async fn read_any_key(
        &self,
        object: &ObjectMeta,
        range: std::ops::Range<u64>,
    ) -> Result<Option<Bytes>, UfsError> {
        self.client
            .read_range(UfsOp::Read, object, range)
            .await
            .map(Some)
    }

    fn parse_description(&self, key: &str, headers: HeaderMap) -> Option<DescribedObject> {
        let answer = StoreAnswer::without_body(headers);
        if self.versions().is_some() {
            return self.parse_version(key, &answer).ok();
        }
        let (object, extra) = self.parse_head(UfsOp::GetAttributes, key, &answer).ok()?;
        Some((object, extra, None))
    }

    async fn headers(&self, op: UfsOp, key: &str) -> Result<Option<ExtraHeaders>, UfsError> {
        let Some(answer) = self.head(op, key).await? else {
            return Ok(None);
        };
        let (_, mut extra) = self.parse_head(op, key, &answer)?;
        self.add_tags(op, key, &answer, &mut extra).await?;
        Ok(Some(extra))
    }

    async fn put_object(
        &self,
        op: UfsOp,
        key: &str,
        data: Bytes,
        extra: &ExtraHeaders,
        condition: &Condition,
    ) -> Result<ObjectMeta, UfsError> {
        let extra = &*nonce::for_write(extra, condition);
        let sums = self.body_checksum();
        let put = |sums| self.put_once(op, key, &data, extra, condition, sums);
        let mut sent = put(sums).await?;
        if let Err(refused) = &sent
            && sums == BodyChecksum::Crc32c
            && self.dialect == Dialect::Amazon
            && may_be_unknown(refused)
        {
            // If the request fails in the same way with MD5, the checksum is not the cause.
            let second = put(BodyChecksum::Md5).await?;
            if !is_same_failure(refused, &second) {
                self.learn(MissingFeature::Sums);
                sent = second;
            }
        }
        if let Err(refused) = &sent
            && is_not_implemented(refused)
            && *condition != Condition::Any
            && !self.missing.lacks(MissingFeature::Conditions)
        {
            self.learn(MissingFeature::Conditions);
            sent = put(self.body_checksum()).await?;
        }
        let refused = match sent {
            Ok(answer) => {
                return self
                    .client
                    .written_object(op, key, data.len() as u64, &answer);
            }
            Err(refused) => refused,
        };
        if refused.maybe_done
            && *condition != Condition::Any
            // The condition may have failed because of the object that an earlier attempt has
            // written.
            && let Some(object) = self.find_written(op, key, &data, extra).await
        {
            return Ok(object);
        }
        Err(self.explain_refusal(refused, op, key, condition))
    }

    async fn delete(&self, op: UfsOp, key: &str) -> Result<(), UfsError> {
        match self
            .client
            .send(&StoreRequest::new(Method::DELETE, op, key))
            .await
        {
            Ok(_) => Ok(()),
            Err(refused) if refused.status == 404 && refused.code != "NoSuchBucket" => Ok(()),
            Err(refused) => Err(refused.error),
        }
    }

    async fn delete_if(&self, key: &str, version: &FileVersion) -> Result<bool, UfsError> {
        let (op, condition) = (UfsOp::Remove, Condition::Version(version.clone()));
        let request = StoreRequest::new(Method::DELETE, op, key);
        let request = self.with_condition(request, &condition).await?;
        match self.send_conditional(request).await {
            Ok(_) => Ok(true),
            // A store may have conditions for writes alone.
            Err(refused) if matches!(refused.status, 400 | 501) => Ok(false),
            Err(refused) => Err(self.explain_refusal(refused, op, key, &condition)),
        }
    }

    async fn copy(
        &self,
        op: UfsOp,
        from: &ObjectMeta,
        key: &str,
        extra: Option<&ExtraHeaders>,
        condition: &Condition,
    ) -> Result<ObjectMeta, UfsError> {
        Ok(self.copy_object(op, from, key, extra, condition).await?.0)
    }

    async fn copy_described(
        &self,
        from: &ObjectMeta,
        key: &str,
        condition: &Condition,
    ) -> Result<(ObjectMeta, Option<ExtraHeaders>), UfsError> {
        let (copy, extra) = self
            .copy_object(UfsOp::Copy, from, key, None, condition)
            .await?;
        Ok((copy, Some(extra)))
    }

    async fn upload(&self, key: &str, extra: &ExtraHeaders) -> Result<Box<dyn Upload>, UfsError> {
        Ok(Box::new(self.begin(UfsOp::Upload, key, extra).await?))
    }

    async fn conditional_upload(
        &self,
        key: &str,
        extra: &ExtraHeaders,
    ) -> Result<Box<dyn Upload>, UfsError> {
        let extra = &nonce::with_new(extra);
        match self.dialect {
            Dialect::Amazon => self.upload(key, extra).await,
            Dialect::Google => self.begin_hidden(key, extra).await,
        }
    }

    async fn uploads(&self, prefix: &str, token: Option<String>) -> Result<RawUploads, UfsError> {
        let mut request = StoreRequest::new(Method::GET, UfsOp::List, "")
            .query("uploads", "")
            .query("prefix", prefix);
        // A token consists of the last key and upload id of the page before.
        if let Some((key, id)) = token.as_deref().and_then(|token| token.split_once('\n')) {
            request = request
                .query("key-marker", key)
                .query("upload-id-marker", id);
        }
        let answer = self.client.ask(&request).await?;
        let text = String::from_utf8_lossy(&answer.body);
        let mut page = RawUploads::default();
        for element in xml::elements(&text, &["Upload"]) {
            let field = |tag| xml::text(element.content, tag);
            if let (Some(path), Some(id)) = (field("Key"), field("UploadId")) {
                let started = field("Initiated").as_deref().and_then(xml_time);
                let upload = UnfinishedUpload { path, id, started };
                page.uploads.push(match self.dialect {
                    Dialect::Amazon => upload,
                    Dialect::Google => hidden_upload::reveal(upload),
                });
            }
        }
        if xml::text(&text, "IsTruncated").as_deref() == Some("true") {
            let field = |tag| xml::text(&text, tag);
            let next = field("NextKeyMarker").zip(field("NextUploadIdMarker"));
            let (key, id) = next.ok_or_else(|| no_token(self.client.uri_of(prefix)))?;
            page.next = Some(format!("{key}\n{id}"));
        }
        Ok(page)
    }

    async fn abort(&self, key: &str, id: &str) -> Result<(), UfsError> {
        self.abort_any(key, id).await
    }
}

/// Reports whether a second attempt failed as the `first` did. Then the difference between them is
/// not the cause.
pub(super) fn is_same_failure<T>(first: &FailedRequest, second: &Result<T, FailedRequest>) -> bool {
    matches!(second, Err(second) if (second.status, &second.code) == (first.status, &first.code))
}

/// Returns the value of the header that names the object `key` of `bucket` as the source of a copy.
pub(super) fn copy_source(bucket: &str, key: &str) -> String {
    format!("{bucket}/{}", encode_key(key))
}

/// Returns the CRC32C of `data` in the form of a header.
fn crc32c(data: &[u8]) -> String {
    encoded_sum(crc_fast::checksum(CrcAlgorithm::Crc32Iscsi, data))
}

/// Returns a CRC32C in the form of a header.
pub(super) fn encoded_sum(sum: u64) -> String {
    BASE64_STANDARD.encode((sum as u32).to_be_bytes())
}

/// Header with the generation that Google requires of the replaced object. 0 stands for no object.
const IF_GENERATION: &str = "x-goog-if-generation-match";
