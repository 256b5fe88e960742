//! Changes of the blobs in a container.

// Accounts with a hierarchical namespace have real directories. Writing a blob `dir/` creates one;
// all other requests use the name `dir`.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use millpond_proto::backoff::Backoff;
use millpond_proto::{ErrorKind, FileVersion, Refusal};
use object_store::azure::{AzureCredential, AzureCredentialProvider};
use reqwest::Method;
use reqwest::header::HeaderMap;

use crate::error::{UfsError, UfsOp};
use crate::object::azure::listing::list_blobs;
use crate::object::azure::metadata_names;
use crate::object::azure::upload::AzureUpload;
use crate::object::backend::StorageFeatures;
use crate::object::backend::{
    DescribedObject, ExtraHeaders, ObjectMeta, ObjectWriter, RawUploads, TagBackend,
};
use crate::object::client::{FailedRequest, SignedClient, StoreAnswer, StoreRequest, content_md5};
use crate::object::nonce::{self, Authorship};
use crate::object_call::ObjectTags;
use crate::object_call::{KeyBatch, KeyQuery};
use crate::parts::{equal_parts, send_parts};
use crate::write::{Abilities, Condition, PartRules, Upload};

/// Describes and changes the blobs of one container.
#[derive(Debug, Clone)]
pub(super) struct AzureWriter {
    pub(super) client: Arc<SignedClient>,
    /// Credentials for the URLs of copied blobs, if signatures are part of them.
    pub(super) credentials: Option<AzureCredentialProvider>,
}

impl AzureWriter {
    /// Returns the error of a write under `condition` that failed with `refused`.
    pub(super) fn explain_refusal(
        &self,
        refused: FailedRequest,
        op: UfsOp,
        key: &str,
        condition: &Condition,
    ) -> UfsError {
        let uri = self.client.uri_of(key);
        match (condition, refused.status) {
            // The archived blob is the source of a copy, and not the one that is written.
            _ if refused.error.refusal() == Some(Refusal::Archived) => refused.error,
            (Condition::Absent, 409 | 412) if !is_about_container(&refused.code) => {
                let cause = "there is a blob already";
                UfsError::refused(Refusal::Exists, op, uri, cause).after_attempt(refused.maybe_done)
            }
            _ if refused.error.refusal().is_some() => refused.error,
            (Condition::Version(_), 404 | 412)
                if refused.code != "ContainerNotFound" && !refused.code.starts_with("Lease") =>
            {
                UfsError::new(ErrorKind::Stale, op, uri, "the blob was replaced")
                    .after_attempt(refused.maybe_done)
            }
            _ => refused.error,
        }
    }

    /// Adds the header for `condition`.
    pub(super) fn with_condition<'a>(
        &self,
        request: StoreRequest<'a>,
        condition: &Condition,
    ) -> Result<StoreRequest<'a>, UfsError> {
        match condition {
            Condition::Any => Ok(request),
            Condition::Absent => Ok(request.header("if-none-match", "*")),
            Condition::Version(FileVersion::ETag(e_tag)) => Ok(request.header("if-match", e_tag)),
            Condition::Version(_) => Err(UfsError::new(
                ErrorKind::Stale,
                request.op,
                self.client.uri_of(request.key),
                "the version is not one of a blob",
            )),
        }
    }

    /// Sends `request`. If the key has a slash at its end and is refused, it is sent again without
    /// the slash.
    // The names of real directories have no such slash.
    async fn send(&self, mut request: StoreRequest<'_>) -> Result<StoreAnswer, FailedRequest> {
        let refused = match self.client.send(&request).await {
            Err(refused) if refused.code == "InvalidUri" => refused,
            result => return result,
        };
        let Some(directory) = request.key.strip_suffix('/') else {
            return Err(refused);
        };
        request.key = directory;
        self.client.send(&request).await
    }

    /// Sends `request`, which deletes a blob.
    async fn send_delete(&self, request: StoreRequest<'_>) -> Result<StoreAnswer, FailedRequest> {
        match self.send(request.clone()).await {
            // Snapshots belong to the blob, and cannot be kept without it.
            Err(refused) if refused.code == "SnapshotsPresent" => {
                let request = request.header("x-ms-delete-snapshots", "include");
                self.send(request).await
            }
            removed => removed,
        }
    }

    /// Requests the headers of the blob at `key`. Returns `None` if there is no blob.
    async fn head(&self, op: UfsOp, key: &str) -> Result<Option<StoreAnswer>, UfsError> {
        match self.send(StoreRequest::new(Method::HEAD, op, key)).await {
            Ok(answer) => Ok(Some(answer)),
            Err(refused) if refused.status == 404 => Ok(None),
            Err(refused) => Err(refused.error),
        }
    }

    /// Returns the blob at `key` and its headers from the response to a HEAD.
    fn parse_head(
        &self,
        op: UfsOp,
        key: &str,
        answer: &StoreAnswer,
    ) -> Result<(ObjectMeta, ExtraHeaders), UfsError> {
        let found = self
            .client
            .parse_object(op, key, answer, &[TIER, SCOPE], USER_PREFIX);
        let (object, mut extra) = found?;
        let user = extra.user.into_iter();
        extra.user = user
            .map(|(name, value)| (metadata_names::from_stored(name), value))
            .collect();
        // This blob has no tier of its own, but the default one of the account.
        if answer.header("x-ms-access-tier-inferred") == Some("true") {
            extra.system.remove(TIER);
        }
        extra
            .system
            .retain(|name, value| *name != SCOPE || value != ACCOUNT_SCOPE);
        Ok((object, extra))
    }

    /// Replaces the user metadata of `blob` by that of `extra`.
    async fn set_user_metadata(
        &self,
        op: UfsOp,
        blob: &ObjectMeta,
        extra: &ExtraHeaders,
    ) -> Result<ObjectMeta, UfsError> {
        let condition = blob
            .version
            .clone()
            .map_or(Condition::Any, Condition::Version);
        let request = StoreRequest::new(Method::PUT, op, &blob.key).query("comp", "metadata");
        let request = with_scope(request, extra);
        let request = self.with_condition(with_user_headers(request, extra), &condition)?;
        match self.client.send(&request).await {
            Ok(answer) => self
                .client
                .written_object(op, &blob.key, blob.size, &answer),
            Err(refused) => Err(self.explain_refusal(refused, op, &blob.key, &condition)),
        }
    }

    /// Returns the URL from which Azure itself can read the blob.
    async fn source_url(&self, op: UfsOp, key: &str) -> Result<String, UfsError> {
        let url = self.client.object_url(key);
        let Some(credentials) = &self.credentials else {
            return Ok(url);
        };
        let credential = credentials.get_credential().await.map_err(|error| {
            let cause = self.client.failures.redactor.scrub(&error.to_string());
            UfsError::new(ErrorKind::Denied, op, self.client.uri_of(key), cause)
        })?;
        let AzureCredential::SASToken(pairs) = &*credential else {
            return Ok(url);
        };
        let mut token = url::form_urlencoded::Serializer::new(String::new());
        token.extend_pairs(pairs);
        Ok(format!("{url}?{}", token.finish()))
    }

    /// Reports whether `extra` names an encryption scope that is not known to be the container's
    /// default. Azure's own copy takes no scope, and would lose it.
    pub(super) async fn has_own_scope(&self, op: UfsOp, extra: &ExtraHeaders) -> bool {
        let Some(scope) = extra.system.get(SCOPE) else {
            return false;
        };
        let request = StoreRequest::new(Method::HEAD, op, "").query("restype", "container");
        let container = self.client.send(&request).await;
        !container
            .is_ok_and(|it| it.header("x-ms-default-encryption-scope") == Some(scope.as_str()))
    }

    /// Copies the blob `from` to `key` through this process.
    async fn rewrite(
        &self,
        op: UfsOp,
        from: &ObjectMeta,
        key: &str,
        extra: &ExtraHeaders,
        condition: &Condition,
    ) -> Result<ObjectMeta, UfsError> {
        if from.size <= REWRITTEN_PART {
            let data = match from.size {
                0 => Bytes::new(),
                size => self.client.read_range(op, from, 0..size).await?,
            };
            return self.put_object(op, key, data, extra, condition).await;
        }
        let upload = &AzureUpload::new(self.clone(), key, extra);
        let send = |(number, range): (u32, Range<u64>)| async move {
            let start = range.start;
            let data = self.client.read_range(op, from, range).await?;
            upload.part(number, start, data).await
        };
        let part = REWRITTEN_PART.max(from.size.div_ceil(RULES.count.into()));
        send_parts(equal_parts(from.size, part), REWRITTEN_AT_ONCE, send).await?;
        let copy = upload.complete(from.size, condition).await?;
        Ok(ObjectMeta::of(key, copy))
    }

    /// Waits for the copy `id` to `key` that Azure makes in the background.
    async fn wait_for_copy(
        &self,
        op: UfsOp,
        key: &str,
        id: Option<&str>,
    ) -> Result<ObjectMeta, UfsError> {
        let mut pauses = Backoff::new(FIRST_LOOK, LAST_LOOK);
        loop {
            tokio::time::sleep(pauses.fail()).await;
            let answer = self.head(op, key).await?;
            let answer = answer.filter(|answer| answer.header("x-ms-copy-id") == id);
            let answer = answer.ok_or_else(|| {
                let cause = "the copy was removed or replaced while it was made";
                UfsError::new(ErrorKind::Stale, op, self.client.uri_of(key), cause)
            })?;
            match answer.header("x-ms-copy-status") {
                Some("pending") => {}
                Some("success") | None => return Ok(self.parse_head(op, key, &answer)?.0),
                Some(status) => {
                    let why = answer.header("x-ms-copy-status-description");
                    let cause = format!("the copy ended as {status}: {}", why.unwrap_or_default());
                    return Err(self.client.error(ErrorKind::Unavailable, op, key, &cause));
                }
            }
        }
    }
}

#[async_trait]
impl ObjectWriter for AzureWriter {
    fn abilities(&self) -> Abilities {
        Abilities {
            write: true,
            if_absent: true,
            if_version: true,
            parts: RULES,
            ..Abilities::default()
        }
    }

    fn storage_features(&self) -> StorageFeatures {
        StorageFeatures {
            class_header: Some(TIER),
            classes: &[
                ("STANDARD_IA", "Cool"),
                ("GLACIER_IR", "Cold"),
                ("GLACIER", "Archive"),
            ],
            encryption_header: None,
            always_encrypts: true,
        }
    }

    async fn list_keys(&self, below: &str, query: &KeyQuery) -> Result<Option<KeyBatch>, UfsError> {
        list_blobs(&self.client, &self.storage_features(), below, query)
            .await
            .map(Some)
    }

    fn tagging(&self) -> Option<&dyn TagBackend> {
        Some(self)
    }

    async fn describe(&self, key: &str) -> Result<Option<(ObjectMeta, ExtraHeaders)>, UfsError> {
        let op = UfsOp::GetAttributes;
        let Some(answer) = self.head(op, key).await? else {
            return Ok(None);
        };
        let kind = answer.header("x-ms-resource-type");
        if kind == Some("directory") && !key.ends_with('/') {
            return Ok(None);
        }
        self.parse_head(op, key, &answer).map(Some)
    }

    fn parse_description(&self, key: &str, headers: HeaderMap) -> Option<DescribedObject> {
        let answer = StoreAnswer::without_body(headers);
        let (object, extra) = self.parse_head(UfsOp::GetAttributes, key, &answer).ok()?;
        Some((object, extra, None))
    }

    async fn headers(&self, op: UfsOp, key: &str) -> Result<Option<ExtraHeaders>, UfsError> {
        let Some(answer) = self.head(op, key).await? else {
            return Ok(None);
        };
        let (_, mut extra) = self.parse_head(op, key, &answer)?;
        if answer.header("x-ms-tag-count").is_some() {
            let request = tags_request(Method::GET, op, key);
            self.client.keep_tags(request, TAGS, &mut extra).await?;
        }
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
        // Azure does not support CRC32C. It keeps this MD5 with the blob, and sends it to readers.
        let sum = content_md5(&data);
        let size = data.len() as u64;
        let mut request = with_extra(StoreRequest::new(Method::PUT, op, key), extra)
            .header("x-ms-blob-type", "BlockBlob")
            .header(MD5, &sum)
            .body(data);
        let directory = key.strip_suffix('/');
        if directory.is_some() {
            request = request.header(FOLDER, "true");
        }
        let request = self.with_condition(request, condition)?;
        let refused = match self.client.send(&request).await {
            Ok(answer) => return self.client.written_object(op, key, size, &answer),
            Err(refused) => refused,
        };
        if refused.maybe_done
            && *condition != Condition::Any
            && let Ok(Some(answer)) = self.head(op, key).await
            && answer.header(MD5) == Some(&*sum)
            && let Ok((_, found)) = self.parse_head(op, key, &answer)
            && Authorship::of(extra, &found) == Authorship::Own
        {
            // The condition failed because of the blob that an earlier attempt has written.
            return self.client.written_object(op, key, size, &answer);
        }
        if let Some(directory) = directory
            && refused.status == 409
            && *condition == Condition::Any
        {
            // A real directory exists already. Only its metadata is replaced.
            let request = StoreRequest::new(Method::PUT, op, directory).query("comp", "metadata");
            let request = with_user_headers(request, extra).header(FOLDER, "true");
            let answer = self.client.ask(&request).await?;
            return self.client.written_object(op, key, 0, &answer);
        }
        Err(self.explain_refusal(refused, op, key, condition))
    }

    async fn delete(&self, op: UfsOp, key: &str) -> Result<(), UfsError> {
        let request = StoreRequest::new(Method::DELETE, op, key);
        match self.send_delete(request).await {
            Ok(_) => Ok(()),
            Err(refused) if refused.status == 404 && refused.code != "ContainerNotFound" => Ok(()),
            Err(refused) => Err(refused.error),
        }
    }

    async fn delete_if(&self, key: &str, version: &FileVersion) -> Result<bool, UfsError> {
        let (op, condition) = (UfsOp::Remove, Condition::Version(version.clone()));
        let request =
            self.with_condition(StoreRequest::new(Method::DELETE, op, key), &condition)?;
        let removed = self.send_delete(request).await;
        removed
            .map(|_| true)
            .map_err(|refused| self.explain_refusal(refused, op, key, &condition))
    }

    async fn copy(
        &self,
        op: UfsOp,
        from: &ObjectMeta,
        key: &str,
        extra: Option<&ExtraHeaders>,
        condition: &Condition,
    ) -> Result<ObjectMeta, UfsError> {
        if let Some(extra) = extra.filter(|_| from.key == key) {
            return self.set_user_metadata(op, from, extra).await;
        }
        let source = self.source_url(op, &from.key).await?;
        let mut request =
            StoreRequest::new(Method::PUT, op, key).header("x-ms-copy-source", &source);
        if let Some(FileVersion::ETag(e_tag)) = &from.version {
            request = request.header("x-ms-source-if-match", e_tag);
        }
        // Azure copies headers and metadata, but neither the tier nor the tags.
        let Some(old) = self.headers(op, &from.key).await? else {
            let cause = "there is no such blob";
            return Err(self.client.error(ErrorKind::NotFound, op, &from.key, cause));
        };
        if self.has_own_scope(op, &old).await {
            let mut new = old;
            if let Some(extra) = extra {
                new.user.clone_from(&extra.user);
            }
            return self.rewrite(op, from, key, &new, condition).await;
        }
        for name in [TIER, TAGS] {
            if let Some(value) = old.system.get(name) {
                request = request.header(name, value);
            }
        }
        let request = self.with_condition(request, condition)?;
        let copy = match self.client.send(&request).await {
            Ok(answer) if answer.header("x-ms-copy-status") == Some("pending") => {
                self.wait_for_copy(op, key, answer.header("x-ms-copy-id"))
                    .await?
            }
            Ok(answer) => self.client.written_object(op, key, from.size, &answer)?,
            Err(refused) if refused.code == "SourceConditionNotMet" => {
                let cause = "the blob to copy was replaced";
                return Err(self.client.error(ErrorKind::Stale, op, &from.key, cause));
            }
            Err(refused) => return Err(self.explain_refusal(refused, op, key, condition)),
        };
        match extra {
            Some(extra) => self.set_user_metadata(op, &copy, extra).await,
            None => Ok(copy),
        }
    }

    async fn upload(&self, key: &str, extra: &ExtraHeaders) -> Result<Box<dyn Upload>, UfsError> {
        Ok(Box::new(AzureUpload::new(self.clone(), key, extra)))
    }

    /// Returns an empty page.
    // Azure removes blocks that were never committed by itself.
    async fn uploads(&self, _: &str, _: Option<String>) -> Result<RawUploads, UfsError> {
        Ok(RawUploads::default())
    }

    async fn abort(&self, _: &str, _: &str) -> Result<(), UfsError> {
        Ok(())
    }
}

#[async_trait]
impl TagBackend for AzureWriter {
    fn tags_header(&self) -> &'static str {
        TAGS
    }

    async fn tags(&self, key: &str, _: Option<&str>) -> Result<ObjectTags, UfsError> {
        let request = tags_request(Method::GET, UfsOp::GetAttributes, key);
        self.client.read_tags(request).await
    }

    async fn set_tags(
        &self,
        key: &str,
        _: Option<&str>,
        tags: &ObjectTags,
    ) -> Result<(), UfsError> {
        let request = tags_request(Method::PUT, UfsOp::SetAttributes, key);
        self.client.write_tags(request, "Tags", tags).await
    }
}

/// Creates a request about the tags of the blob at `key`.
fn tags_request(method: Method, op: UfsOp, key: &str) -> StoreRequest<'_> {
    StoreRequest::new(method, op, key).query("comp", "tags")
}

/// Reports whether an error code is about the container or the account, and not about the blob.
fn is_about_container(code: &str) -> bool {
    code.starts_with("Container") || code.starts_with("Account")
}

/// Adds the headers of a new blob.
pub(super) fn with_extra<'a>(
    mut request: StoreRequest<'a>,
    extra: &ExtraHeaders,
) -> StoreRequest<'a> {
    for (name, value) in &extra.system {
        request = match name.starts_with("x-ms-") {
            true => request.header(name, value),
            false => request.header(&format!("x-ms-blob-{name}"), value),
        };
    }
    with_user_headers(request, extra)
}

/// Adds the encryption scope of `extra`, which each write to such a blob has to name.
pub(super) fn with_scope<'a>(request: StoreRequest<'a>, extra: &ExtraHeaders) -> StoreRequest<'a> {
    match extra.system.get(SCOPE) {
        Some(scope) => request.header(SCOPE, scope),
        None => request,
    }
}

/// Adds the headers of a blob's user metadata.
fn with_user_headers<'a>(mut request: StoreRequest<'a>, extra: &ExtraHeaders) -> StoreRequest<'a> {
    for (name, value) in &extra.user {
        let name = metadata_names::to_stored(name);
        request = request.header(&format!("{USER_PREFIX}{name}"), value);
    }
    request
}

pub(super) const MD5: &str = "content-md5";

/// Header that marks an empty blob as a directory, as Microsoft's tools do. In accounts with real
/// directories the blob becomes one.
const FOLDER: &str = "x-ms-meta-hdi_isfolder";

/// Prefix of headers with user metadata.
const USER_PREFIX: &str = "x-ms-meta-";

/// Header of the storage class.
const TIER: &str = "x-ms-access-tier";
/// Header of the tags, which are written as a query.
const TAGS: &str = "x-ms-tags";
/// Header of the encryption scope, which selects the key.
const SCOPE: &str = "x-ms-encryption-scope";
/// The name that stands for no scope.
const ACCOUNT_SCOPE: &str = "$account-encryption-key";

/// Bytes of a part of a copy that passes through this process.
const REWRITTEN_PART: u64 = 8 << 20;
/// Number of such parts at a time.
const REWRITTEN_AT_ONCE: usize = 4;

/// Limits of block blobs
/// (<https://learn.microsoft.com/rest/api/storageservices/understanding-block-blobs--append-blobs--and-page-blobs>).
const RULES: PartRules = PartRules {
    min: 1,
    max: 4000 << 20,
    count: 50_000,
    object: 50_000 * (4000 << 20),
    equal: false,
};

/// Pause before the first question about a copy's progress. It doubles up to [`LAST_LOOK`].
const FIRST_LOOK: Duration = Duration::from_millis(50);
/// Longest pause between questions about a copy's progress.
const LAST_LOOK: Duration = Duration::from_secs(2);
