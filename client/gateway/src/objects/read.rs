//! Reads of single objects.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::header::{CONTENT_LENGTH, CONTENT_RANGE, HeaderName, HeaderValue};
use hyper::{HeaderMap, StatusCode};
use millpond_client::{CachedObject, ClientError, FileHandle, FileSystem, ObjectUse};
use millpond_proto::{ErrorKind, FileVersion, compiled_once};
use millpond_ufs::digest::ContentDigest;
use millpond_ufs::object_call::ObjectInfo;
use s3s::{HttpResponse, S3Error, S3ErrorCode, S3Result, dto};

use crate::access::rights::{NEEDS_KEY, denied};
use crate::error::{no_such_key, other_error, read_error, with_header};
use crate::objects::body::ObjectBody;
use crate::objects::conditions::{ReadConditions, former_etag, precondition_failed};
use crate::objects::facts::ObjectFacts;
use crate::objects::key_path::KeyPath;
use crate::objects::{checksums, headers, lookup};
use crate::s3::versions;
use crate::served::{ServedFiles, is_marker};
use crate::server::memory::{SMALL_BODY, guarded};

/// Attempts to open an object whose version is replaced meanwhile.
const ATTEMPTS: usize = 8;

/// Longest time that the first bytes of an object wait for its headers, in a mount that is to stay
/// readable while its store is down.
const HEADERS_TIMEOUT: Duration = Duration::from_secs(3);

/// A request for an object or its description.
#[derive(Debug)]
pub(crate) struct ObjectRead {
    pub(crate) place: KeyPath,
    /// `None` for the latest version.
    pub(crate) version_id: Option<String>,
    /// False if the request has no access key, and so must not see versions that were replaced or deleted.
    pub(crate) may_read_old: bool,
    pub(crate) range: Option<dto::Range>,
    /// The index of the part that is wanted in place of a range, from 0.
    pub(crate) part: Option<usize>,
    pub(crate) conditions: ReadConditions,
    pub(crate) wants_body: bool,
    pub(crate) wants_checksum: bool,
}

/// The answer to an [`ObjectRead`].
#[derive(Debug)]
pub(crate) struct FoundObject {
    pub(crate) facts: ObjectFacts,
    /// `None` if the store did not describe this version in time.
    pub(crate) info: Option<Arc<ObjectInfo>>,
    /// True if the store has described a later version.
    is_replaced: bool,
    /// `None` for a directory marker.
    pub(crate) file: Option<Arc<FileHandle>>,
    pub(crate) selection: Range<u64>,
    pub(crate) body: Option<ObjectBody>,
}

impl ObjectRead {
    /// Returns a request for the description of the latest version at `place`.
    pub(crate) fn of(place: KeyPath) -> Self {
        Self {
            place,
            version_id: None,
            may_read_old: false,
            range: None,
            part: None,
            conditions: ReadConditions::default(),
            wants_body: false,
            wants_checksum: false,
        }
    }

    /// Finds the object, checks the conditions, and reads the first bytes.
    #[compiled_once]
    pub(crate) async fn run(&self, served: &ServedFiles) -> S3Result<FoundObject> {
        let (fs, path) = (&served.fs, self.place.path());
        for attempt in 1..=ATTEMPTS {
            let mut found = match self.find(fs).await {
                Err(error) if *error.code() == S3ErrorCode::NoSuchKey => {
                    return Box::pin(served.require_bucket_of(path))
                        .await
                        .and(Err(error));
                }
                found => found?,
            };
            // ETag and parts may be in the description. Other cold reads request it beside their bytes.
            let needs_info = !self.conditions.is_empty() || self.part.is_some();
            if let (true, None, Some(file)) = (needs_info, &found.info, &found.file) {
                let info = Box::pin(describe(fs, path, file)).await;
                found.set_info(info.map_err(read_error)?);
            }
            // A download in ranges goes on when write-back gives the object the store's ETag.
            if let (Some(dto::ETagCondition::ETag(wanted)), Some(file)) =
                (&self.conditions.if_match, &found.file)
                && self.conditions.check(&found.facts).is_err()
                && let Some(etag) = former_etag(fs, path, file.attr(), wanted.value()).await
            {
                found.facts = found.facts.clone().with_etag(&etag);
            }
            if !found.is_replaced {
                found.selection = self.select(&found)?;
                match self.fetch(served, &mut found, !needs_info).await {
                    // A snapshot has lost the file, and says why.
                    Err(ClientError::Ufs(lost))
                        if lost.kind() == ErrorKind::Stale && attempt == ATTEMPTS =>
                    {
                        let code = S3ErrorCode::ServiceUnavailable;
                        return Err(S3Error::with_message(code, lost.to_string()));
                    }
                    Err(error) if error.kind() == ErrorKind::Stale => {}
                    Err(error) => return Err(read_error(error)),
                    // The store has only the headers of the new version, so that one is sent.
                    Ok(()) if found.is_replaced && attempt < ATTEMPTS => {}
                    Ok(()) => return Ok(found),
                }
            }
            fs.refresh(path, false).await.map_err(read_error)?;
        }
        Err(S3Error::with_message(
            S3ErrorCode::ServiceUnavailable,
            "The object is replaced faster than it can be read.",
        ))
    }

    /// Checks the conditions for `found`, and returns the bytes that are wanted of it.
    fn select(&self, found: &FoundObject) -> S3Result<Range<u64>> {
        let checked = self.conditions.check(&found.facts);
        let is_refused =
            matches!(&checked, Err(error) if *error.code() == S3ErrorCode::PreconditionFailed);
        if is_refused || self.part.is_some() {
            found.require_info()?;
        }
        checked?;
        let Some(index) = self.part else {
            return selected(self.range, found.facts.size);
        };
        let sizes = found.digest().unwrap_or_default().part_sizes;
        let start = sizes.iter().take(index).sum();
        match sizes.get(index) {
            Some(size) => Ok(start..start + size),
            None if index == 0 => Ok(0..found.facts.size),
            None => Err(other_error(
                StatusCode::RANGE_NOT_SATISFIABLE,
                "InvalidPartNumber",
                "The object has fewer parts.",
            )),
        }
    }

    /// Does the same as [`run`](Self::run) for the source of a copy, which has no answer 304.
    pub(crate) async fn run_for_copy(&self, served: &ServedFiles) -> S3Result<FoundObject> {
        self.run(served).await.map_err(|error| match error.code() {
            S3ErrorCode::NotModified => precondition_failed(),
            _ => error,
        })
    }

    /// Returns the response to a request without conditions for the latest version, if memory has all of it.
    pub(crate) fn cached_response(&self, served: &ServedFiles) -> Option<HttpResponse> {
        let (KeyPath::File(path), None, true) = (&self.place, self.range, self.wants_body) else {
            return None;
        };
        let CachedObject {
            attr,
            info,
            mut data,
        } = served.fs.reading().read_cached_object(path)?;
        if data.len() > SMALL_BODY {
            let memory = served.memory.pieces.try_take(data.len())?;
            data = guarded(data, memory);
        }
        let found = FoundObject::new(ObjectFacts::of_file(&attr), Some(info), None);
        Some(self.response(found).map(|_| data.into()))
    }

    /// Returns the response with `found`.
    pub(crate) fn response(&self, found: FoundObject) -> HttpResponse {
        let (status, headers) = self.response_head(&found);
        let mut response = HttpResponse::new(found.body.map(Into::into).unwrap_or_default());
        (*response.status_mut(), *response.headers_mut()) = (status, headers);
        response
    }

    /// Returns the status and the headers of the response with `found`.
    pub(crate) fn response_head(&self, found: &FoundObject) -> (StatusCode, HeaderMap) {
        let mut headers =
            headers::for_response(self.place.path(), &found.facts, found.info.as_deref());
        let Range { start, end } = found.selection;
        headers.insert(CONTENT_LENGTH, (end - start).into());
        if (self.wants_checksum || self.part.is_some())
            && let Some(digest) = found.digest()
        {
            self.add_digest_headers(&digest, &mut headers);
        }
        if (self.range.is_none() && self.part.is_none()) || start == end {
            return (StatusCode::OK, headers);
        }
        let range = format!("bytes {start}-{}/{}", end - 1, found.facts.size);
        headers.insert(
            CONTENT_RANGE,
            range.try_into().expect("digits are valid in a header"),
        );
        (StatusCode::PARTIAL_CONTENT, headers)
    }

    /// Adds the number of parts, and the checksum of exactly the bytes that are sent.
    fn add_digest_headers(&self, digest: &ContentDigest, headers: &mut HeaderMap) -> Option<()> {
        let part = self.part.filter(|_| !digest.part_sizes.is_empty());
        if part.is_some() {
            headers.insert("x-amz-mp-parts-count", digest.part_sizes.len().into());
        }
        let (name, whole) = digest.checksum.as_ref().filter(|_| self.range.is_none())?;
        let value = part.map_or(Some(whole), |index| digest.part_checksums.get(index))?;
        headers.insert(
            HeaderName::try_from(format!("x-amz-checksum-{name}")).ok()?,
            value.try_into().ok()?,
        );
        headers.insert(
            "x-amz-checksum-type",
            HeaderValue::from_static(checksums::type_of(whole)),
        );
        Some(())
    }

    /// Returns the use that this request makes of the latest version.
    // Programs that synchronize send a HEAD for each object in order, and read none. Readers of
    // ranges skip most bytes.
    fn usage(&self) -> ObjectUse<'_> {
        let conditions = &self.conditions;
        let is_certain = self.version_id.is_none()
            && conditions.if_none_match.is_none()
            && conditions.if_modified_since.is_none();
        let certain = match (self.range, self.part) {
            _ if !self.wants_body => return ObjectUse::Describe,
            (None, None) => return ObjectUse::Whole { is_certain },
            (Some(dto::Range::Int { first, last }), _) if is_certain => {
                Some((first, last.map_or(u64::MAX, |last| last.saturating_add(1))))
            }
            _ => None,
        };
        let etag = match &conditions.if_match {
            Some(dto::ETagCondition::ETag(etag)) if is_certain => Some(etag.value()),
            _ => None,
        };
        ObjectUse::Part { certain, etag }
    }

    /// Finds the requested version, with its description if that is cached.
    async fn find(&self, fs: &FileSystem) -> S3Result<FoundObject> {
        let path = match (&self.place, self.version_id.as_deref()) {
            (KeyPath::File(path), _) => path,
            (KeyPath::Marker(path), None | Some("null")) => {
                let info = Box::pin(lookup::describe_marker(fs, path))
                    .await
                    .map_err(read_error)?;
                return Ok(FoundObject::new(
                    ObjectFacts::of_stored_marker(&info),
                    Some(Arc::new(info)),
                    None,
                ));
            }
            (KeyPath::Marker(_), Some(_)) => return Err(is_marker()),
        };
        let opened = match fs.open_object(path, self.usage()).await {
            Err(ClientError::NotAFile { .. }) => Box::pin(lookup::open_hidden(fs, path)).await,
            opened => opened,
        };
        let latest = opened.map_err(read_error).map(|file| {
            let info = fs
                .metadata()
                .cached_object_info(path, file.attr())
                .filter(|info| describes(info, &file));
            FoundObject::new(ObjectFacts::of_file(file.attr()), info, Some(file))
        });
        match &self.version_id {
            Some(id) => Box::pin(self.find_version(fs, id, latest)).await,
            None => latest,
        }
    }

    /// Returns the version `id`, which may be the `latest`.
    async fn find_version(
        &self,
        fs: &FileSystem,
        id: &str,
        latest: S3Result<FoundObject>,
    ) -> S3Result<FoundObject> {
        let path = self.place.path();
        // Programs pin the version of their first read. Its blocks are cached as those of the latest one.
        if let Ok(mut latest) = latest
            && let Some(file) = &latest.file
            && let Ok(Some(info)) = describe(fs, path, file).await
            && describes(&info, file)
            && info.version_id.as_deref().unwrap_or("null") == id
        {
            latest.set_info(Some(info));
            return Ok(latest);
        }
        if !self.may_read_old {
            return Err(denied(NEEDS_KEY));
        }
        versions::stored_id(fs, path, Some(id))
            .await?
            .ok_or_else(no_such_key)?;
        let (file, info) =
            fs.reading()
                .open_version(path, id)
                .await
                .map_err(|error| match error.kind() {
                    ErrorKind::NotFound => S3ErrorCode::NoSuchVersion.into(),
                    _ => read_error(error),
                })?;
        Ok(FoundObject::new(
            ObjectFacts::of_stored(&info.metadata),
            Some(Arc::new(info)),
            Some(file),
        ))
    }

    /// Adds the first bytes to `found`, and at the same time a missing description if it `may_describe`.
    async fn fetch(
        &self,
        served: &ServedFiles,
        found: &mut FoundObject,
        may_describe: bool,
    ) -> Result<(), ClientError> {
        let (fs, path, Range { start, end }) =
            (&served.fs, self.place.path(), found.selection.clone());
        let Some(file) = &found.file else {
            let headers = found.info.as_ref().map(|info| &info.headers);
            let content = Bytes::from(
                headers
                    .and_then(ContentDigest::of)
                    .unwrap_or_default()
                    .marker_content,
            );
            found.body = self
                .wants_body
                .then(|| content.slice(start as usize..end as usize).into());
            return Ok(());
        };
        let body = async {
            match self.wants_body {
                true => ObjectBody::open(Arc::clone(file), start..end, &served.memory)
                    .await
                    .map(Some),
                false => Ok(None),
            }
        };
        found.body = if found.info.is_none() && may_describe {
            let (body, info) =
                Box::pin(futures::future::join(body, describe(fs, path, file))).await;
            found.set_info(info?);
            body?
        } else {
            body.await?
        };
        if let Some(body) = &mut found.body {
            body.follow(fs, path, &found.facts);
        }
        Ok(())
    }
}

impl FoundObject {
    fn new(
        mut facts: ObjectFacts,
        info: Option<Arc<ObjectInfo>>,
        file: Option<Arc<FileHandle>>,
    ) -> Self {
        if let Some(info) = &info {
            facts = facts.with_info(info);
        }
        Self {
            selection: 0..facts.size,
            facts,
            info,
            is_replaced: false,
            file,
            body: None,
        }
    }

    /// Returns the digest of the content, if the object has one.
    pub(crate) fn digest(&self) -> Option<ContentDigest> {
        ContentDigest::of(&self.info.as_ref()?.headers)
            .filter(|digest| digest.size == self.facts.size)
    }

    /// Returns the description, or `ServiceUnavailable`.
    pub(crate) fn require_info(&self) -> S3Result<&ObjectInfo> {
        let message = "The metadata of the object cannot be read from the store.";
        self.info
            .as_deref()
            .ok_or_else(|| S3Error::with_message(S3ErrorCode::ServiceUnavailable, message))
    }

    /// Takes over `info`, unless it is that of a later version than the bytes.
    fn set_info(&mut self, info: Option<Arc<ObjectInfo>>) {
        let (Some(info), Some(file)) = (info, &self.file) else {
            return;
        };
        self.is_replaced =
            !matches!(file.attr().version, Some(FileVersion::Id(_))) && !describes(&info, file);
        if !self.is_replaced {
            self.facts = self.facts.clone().with_info(&info);
            self.info = Some(info);
        }
    }
}

/// Returns the description of the version that `file` reads, or of a later one; `None` if the store
/// refuses it, or is down and the mount is to outlast that.
async fn describe(
    fs: &FileSystem,
    path: &str,
    file: &FileHandle,
) -> Result<Option<Arc<ObjectInfo>>, ClientError> {
    let may_go_without = fs.metadata().outlasts_outages(path);
    let described = tokio::select! {
        biased;
        described = fs.metadata().object_info(path, file.attr()) => described,
        () = tokio::time::sleep(HEADERS_TIMEOUT), if may_go_without => return Ok(None),
    };
    match described {
        Ok(info) => Ok(Some(info)),
        Err(error) if error.kind().is_transient() && !may_go_without => Err(error),
        Err(error) => {
            tracing::debug!(path, %error, "an object is sent without its headers");
            Ok(None)
        }
    }
}

/// Reports whether `info` belongs to the version that `file` reads, and not to a later one.
fn describes(info: &ObjectInfo, file: &FileHandle) -> bool {
    info.metadata.version == file.attr().version
}

/// Returns the bytes that a `Range` header selects in an object of `size` bytes, or all without the header.
///
/// # Errors
/// `InvalidRange` (416).
pub(crate) fn selected(range: Option<dto::Range>, size: u64) -> S3Result<Range<u64>> {
    let Some(range) = range else {
        return Ok(0..size);
    };
    match range.check(size) {
        Ok(selected) if !selected.is_empty() => Ok(selected),
        _ => {
            let error = S3Error::with_message(
                S3ErrorCode::InvalidRange,
                "The requested range is not satisfiable.",
            );
            Err(with_header(
                error,
                CONTENT_RANGE,
                &format!("bytes */{size}"),
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_selects_at_least_one_byte() {
        let range = |text: &str, size| {
            let range = dto::Range::parse(text).unwrap();
            selected(Some(range), size).ok()
        };
        assert_eq!(range("bytes=2-4", 10), Some(2..5));
        assert_eq!(range("bytes=8-100", 10), Some(8..10));
        assert_eq!(range("bytes=-3", 10), Some(7..10));
        assert_eq!(range("bytes=4-", 10), Some(4..10));
        assert_eq!(range("bytes=10-11", 10), None);
        assert_eq!(range("bytes=-0", 10), None);
        assert_eq!(range("bytes=-1", 0), None);
        assert_eq!(selected(None, 0).unwrap(), 0..0);
    }
}
