//! Headers, tags and versions of the objects behind the paths of a mount.

use bytes::Bytes;
use millpond_proto::ErrorKind;
use millpond_proto::FileVersion;
use reqwest::header::{HeaderName, HeaderValue};

use super::backend::{DescribedObject, JoinBackend, TagBackend, VersionBackend};
use super::{ExtraHeaders, ObjectTree, tags_to_header};
use crate::digest::{ContentDigest, DIGEST, is_split};
use crate::error::{UfsError, UfsOp};
use crate::metadata::EntryKind;
use crate::name::flag_of;
use crate::object::attributes::MOST_METADATA;
use crate::object::nonce::NONCE;
use crate::object::{ObjectMeta, posix};
use crate::object_call::{AES256, JoinEnd, PartMove, STORAGE_CLASS, STORE_ENCRYPTION, TAG_COUNT};
use crate::object_call::{
    ObjectAnswer, ObjectCall, ObjectHeaders, ObjectInfo, STANDARD_HEADERS, Versioning, not_kept,
};
use crate::write::{Attributes, Condition};

impl ObjectTree {
    /// Answers `call` about the object or directory at `path`.
    pub(super) async fn object_call(
        &self,
        path: &str,
        call: &ObjectCall,
    ) -> Result<ObjectAnswer, UfsError> {
        let op = call.op();
        let key = || self.key(op, path);
        match call {
            ObjectCall::Describe(id) => return self.describe(path, &key()?, id.as_deref()).await,
            ObjectCall::DescribeMarker => return self.describe(path, &(key()? + "/"), None).await,
            ObjectCall::Tags(None) if self.writer().tagging().is_none() => {
                self.stat(path).await?;
                return Ok(ObjectAnswer::Tags(Default::default()));
            }
            ObjectCall::Tags(id) => {
                let tags = self
                    .tagging(op, id.as_deref())?
                    .tags(&key()?, id.as_deref())
                    .await;
                return tags.map(ObjectAnswer::Tags);
            }
            ObjectCall::Versioning => {
                return Ok(ObjectAnswer::Versioning(match self.writer().versions() {
                    Some(versions) => versions.versioning(&self.directory(path)?).await?,
                    None => Versioning::Off,
                }));
            }
            ObjectCall::ListVersions(query) => {
                let page = self
                    .versions(op)?
                    .list_versions(&self.directory(path)?, query)
                    .await;
                return page.map(ObjectAnswer::Versions);
            }
            ObjectCall::ListKeys(query) => {
                return self.list_keys(path, query).await.map(ObjectAnswer::Keys);
            }
            ObjectCall::SetTags(id, tags) => {
                let tagging = self.tagging(op, id.as_deref())?;
                tagging.set_tags(&key()?, id.as_deref(), tags).await?;
            }
            ObjectCall::CopyHidden(to) => {
                return self.copy_hidden(path, to).await.map(ObjectAnswer::Count);
            }
            ObjectCall::RemoveHidden => self.remove_hidden(path).await?,
            ObjectCall::FormerVersion(version) => {
                let former = self.version_before_copy(&key()?, version);
                return former
                    .map(ObjectAnswer::FormerVersion)
                    .ok_or_else(|| not_kept(op, self.object_uri(path), "former versions"));
            }
            ObjectCall::RemoveIf(version) => {
                if !self.writer().delete_if(&key()?, version).await? {
                    return Err(not_kept(op, self.object_uri(path), "conditional removals"));
                }
            }
            ObjectCall::MovePart(part) => {
                let part = PartMove {
                    list: self.key(op, &part.list)?,
                    path: self.key(op, &part.path)?,
                    ..PartMove::clone(part)
                };
                let next = self.joining(path)?.move_part(&part).await;
                return next.map(ObjectAnswer::Count);
            }
            ObjectCall::FinishJoin(end) => return self.finish_join(path, end).await,
            ObjectCall::Touch => {
                let info = ObjectInfo::plain(self.touch(path).await?);
                return Ok(ObjectAnswer::Info(Box::new(info)));
            }
            ObjectCall::PutFlag => {
                let (flag, extra) = (flag_of(&key()?), ExtraHeaders::default());
                let writer = self.writer();
                let put = writer.put_object(op, &flag, Bytes::new(), &extra, &Condition::Any);
                put.await?;
            }
            ObjectCall::RemoveFlag => self.writer().delete(op, &flag_of(&key()?)).await?,
            ObjectCall::ListHidden => return self.list_hidden(path).await.map(ObjectAnswer::Keys),
            ObjectCall::PutProbe(_) | ObjectCall::FindProbe(_) => {
                return Err(not_kept(op, self.object_uri(path), "probes"));
            }
            ObjectCall::CheckHidden => self.check_hidden(path).await?,
            ObjectCall::PutMarker(headers) => self.put_marker_with(op, path, headers).await?,
            ObjectCall::RemoveMarker => self.writer().delete(op, &(key()? + "/")).await?,
            ObjectCall::RemoveVersion(id) => self.versions(op)?.remove_version(&key()?, id).await?,
        }
        Ok(ObjectAnswer::Done)
    }

    fn joining(&self, path: &str) -> Result<&dyn JoinBackend, UfsError> {
        let missing = || not_kept(UfsOp::Upload, self.object_uri(path), "moves of parts");
        self.writer().joining().ok_or_else(missing)
    }

    async fn finish_join(&self, path: &str, end: &JoinEnd) -> Result<ObjectAnswer, UfsError> {
        let op = UfsOp::Upload;
        let (key, list) = (self.key(op, path)?, self.key(op, &end.list)?);
        let attributes = Attributes {
            headers: Some(Box::new(end.headers.clone())),
            ..Attributes::default()
        };
        let extra = self.file_headers(op, &key, &attributes).await?;
        let (joining, end) = (
            self.joining(path)?,
            JoinEnd {
                list,
                ..end.clone()
            },
        );
        let object = joining.finish_join(&key, &extra, &end).await?;
        let info = ObjectInfo::plain(self.metadata_of(object, &extra));
        Ok(ObjectAnswer::Info(Box::new(info)))
    }

    /// Adds `headers` to those of the new object at `key`.
    ///
    /// # Errors
    /// `Invalid` for a name or value that HTTP does not allow; `Unsupported` for tags in a store without any.
    pub(super) fn add_object_headers(
        &self,
        op: UfsOp,
        key: &str,
        extra: &mut ExtraHeaders,
        headers: &ObjectHeaders,
    ) -> Result<(), UfsError> {
        for (name, value) in headers.standard.iter().chain(&headers.user) {
            if HeaderName::try_from(name).is_err() || HeaderValue::try_from(value).is_err() {
                let cause =
                    format!("the metadata {name:?} has characters that HTTP does not allow");
                return Err(UfsError::new(
                    ErrorKind::Invalid,
                    op,
                    self.backend.uri_of(key),
                    cause,
                ));
            }
        }
        let given = |name| Some((name, headers.standard.get(name)?.clone()));
        extra
            .system
            .extend(STANDARD_HEADERS.into_iter().filter_map(given));
        extra.user.extend(headers.user.clone());
        if self.writer().has_s3_etags() && posix::metadata_size(extra) > MOST_METADATA {
            extra.user.remove(DIGEST);
        }
        self.add_storage_headers(op, extra, headers)?;
        if !headers.tags.is_empty() {
            let name = self.tagging(op, None)?.tags_header();
            extra.system.insert(name, tags_to_header(&headers.tags));
        }
        Ok(())
    }

    /// Adds the storage class and the encryption that `headers` ask for, or fails as `Unsupported`.
    fn add_storage_headers(
        &self,
        op: UfsOp,
        extra: &mut ExtraHeaders,
        headers: &ObjectHeaders,
    ) -> Result<(), UfsError> {
        let features = self.writer().storage_features();
        let missing = |what: &str| not_kept(op, self.uri.clone(), what);
        if let Some(class) = headers.standard.get(STORAGE_CLASS) {
            let header = features.stored_class(class);
            extra
                .system
                .extend([header.ok_or_else(|| missing(&format!("storage class {class}")))?]);
        }
        if !features.always_encrypts
            && headers
                .standard
                .get(STORE_ENCRYPTION)
                .is_some_and(|kind| kind == AES256)
        {
            let name = features
                .encryption_header
                .ok_or_else(|| missing("encryption by request"))?;
            extra.system.insert(name, AES256.to_owned());
        }
        Ok(())
    }

    /// Describes the version `id` of the object at `key`, or its latest.
    async fn describe(
        &self,
        path: &str,
        key: &str,
        id: Option<&str>,
    ) -> Result<ObjectAnswer, UfsError> {
        let op = UfsOp::GetAttributes;
        let found = match (self.versions(op), id) {
            (Err(_), None) => {
                let found = self.writer().describe(key).await?;
                found.map(|(object, extra)| (object, extra, None))
            }
            (versions, id) => versions?.describe_version(key, id).await?,
        };
        let found = found.ok_or_else(|| self.not_found(op, path))?;
        Ok(ObjectAnswer::Info(Box::new(self.info_of(found))))
    }

    /// Returns the description that callers get of an object.
    pub(super) fn info_of(&self, (object, mut extra, version_id): DescribedObject) -> ObjectInfo {
        extra.user.remove(NONCE);
        if self.writer().has_s3_etags() {
            adopt_etag(&object, &mut extra);
        }
        let features = self.writer().storage_features();
        let class = features
            .class_header
            .and_then(|name| extra.system.remove(name));
        let class = class.and_then(|class| features.shown_class(&class));
        extra
            .system
            .extend(class.map(|class| (STORAGE_CLASS, class)));
        if features.always_encrypts {
            extra.system.insert(STORE_ENCRYPTION, AES256.to_owned());
        }
        let names =
            STANDARD_HEADERS
                .into_iter()
                .chain([STORAGE_CLASS, STORE_ENCRYPTION, TAG_COUNT]);
        let metadata = self.metadata_of(object, &extra);
        let stored = |name: &str| Some((name.to_owned(), extra.system.remove(name)?));
        let headers = ObjectHeaders {
            standard: names.filter_map(stored).collect(),
            user: extra.user,
            tags: Default::default(),
        };
        ObjectInfo {
            metadata,
            headers,
            version_id,
        }
    }

    /// Creates or replaces the marker of the directory at `path`.
    async fn put_marker_with(
        &self,
        op: UfsOp,
        path: &str,
        headers: &ObjectHeaders,
    ) -> Result<(), UfsError> {
        let key = self.writable_key(op, path).await? + "/";
        let mut extra = self.new_headers(EntryKind::Directory, &Attributes::default());
        self.add_object_headers(op, &key, &mut extra, headers)?;
        self.check_metadata_size(op, &key, &extra)?;
        let content = Bytes::from(
            ContentDigest::of(headers)
                .unwrap_or_default()
                .marker_content,
        );
        let put = self
            .writer()
            .put_object(op, &key, content, &extra, &Condition::Any);
        put.await.map(drop)
    }

    /// Returns the client for the tags of the version `id`, or `Unsupported`.
    fn tagging(&self, op: UfsOp, id: Option<&str>) -> Result<&dyn TagBackend, UfsError> {
        if id.is_some() {
            self.versions(op)?;
        }
        let tagging = self.writer().tagging();
        tagging.ok_or_else(|| not_kept(op, self.uri.clone(), "tags"))
    }

    /// Returns the client for versions, or `Unsupported`.
    fn versions(&self, op: UfsOp) -> Result<&dyn VersionBackend, UfsError> {
        let versions = self.writer().versions();
        versions.ok_or_else(|| not_kept(op, self.uri.clone(), "versions"))
    }
}

/// Gives the digest of an S3 object the ETag that listings show for it.
fn adopt_etag(object: &ObjectMeta, extra: &mut ExtraHeaders) {
    let (Some(FileVersion::ETag(etag)), Some(text)) = (&object.version, extra.user.get_mut(DIGEST))
    else {
        return;
    };
    let etag = etag.trim_matches('"');
    let differs = |digest: &ContentDigest| digest.etag != etag && !is_split(etag, object.size);
    let Some(mut digest) = ContentDigest::parse(text).filter(differs) else {
        return;
    };
    etag.clone_into(&mut digest.etag);
    // With KMS, ETags are no MD5. Otherwise another program may have kept the metadata for new content.
    if extra
        .system
        .get(STORE_ENCRYPTION)
        .is_none_or(|kind| kind == AES256)
    {
        digest.checksum = None;
        digest.part_sizes.clear();
    }
    *text = digest.to_text(usize::MAX);
}
