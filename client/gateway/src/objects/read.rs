//! Reads of single objects.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::TryStreamExt as _;
use hyper::header::{CONTENT_LENGTH, CONTENT_RANGE};
use hyper::{HeaderMap, StatusCode};
use millpond_client::{CachedObject, ClientError, FileHandle, FileSystem};
use millpond_proto::{ErrorKind, FileVersion};
use millpond_ufs::Metadata;
use millpond_ufs::object_call::{ObjectCall, ObjectInfo};
use s3s::{HttpResponse, S3Error, S3ErrorCode, S3Result, dto};

use crate::access::rights::{NEEDS_KEY, denied};
use crate::error::{no_such_key, read_error, with_header};
use crate::listing::is_listed;
use crate::objects::body::ObjectBody;
use crate::objects::changes::object_call;
use crate::objects::conditions::{ReadConditions, precondition_failed};
use crate::objects::facts::ObjectFacts;
use crate::objects::headers;
use crate::objects::key_path::KeyPath;
use crate::s3::versions;
use crate::served::is_marker;

/// Attempts to open an object whose version is replaced meanwhile.
const ATTEMPTS: usize = 8;

/// Longest time that the first bytes of an object wait for its headers.
// Cached data must stay readable while the store is down.
const HEADERS_PATIENCE: Duration = Duration::from_secs(3);

/// A request for an object or its description.
#[derive(Debug)]
pub(crate) struct ObjectRead {
    pub(crate) place: KeyPath,
    /// `None` for the latest version.
    pub(crate) version_id: Option<String>,
    /// False if the request has no access key, and so must not see versions that were replaced or deleted.
    pub(crate) may_read_old: bool,
    pub(crate) range: Option<dto::Range>,
    pub(crate) conditions: ReadConditions,
    pub(crate) wants_body: bool,
}

/// The answer to an [`ObjectRead`].
#[derive(Debug)]
pub(crate) struct FoundObject {
    pub(crate) facts: ObjectFacts,
    /// `None` if the store did not describe this version in time.
    pub(crate) info: Option<Arc<ObjectInfo>>,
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
            conditions: ReadConditions::default(),
            wants_body: false,
        }
    }

    /// Finds the object, checks the conditions, and reads the first bytes.
    pub(crate) async fn run(&self, fs: &FileSystem) -> S3Result<FoundObject> {
        let mut attempt = 1;
        loop {
            let mut found = self.find(fs).await?;
            self.conditions.check(&found.facts)?;
            found.selection = selected(self.range, found.facts.size)?;
            match self.fetch(fs, &mut found).await {
                Ok(()) if !found.is_replaced() => return Ok(found),
                Ok(()) if attempt == ATTEMPTS => {
                    return Ok(FoundObject {
                        info: None,
                        ..found
                    });
                }
                // The store has only the headers of the new version, so that one is sent.
                Ok(()) => {
                    fs.refresh(self.place.path(), false)
                        .await
                        .map_err(read_error)?;
                    attempt += 1;
                }
                // The next attempt finds the new version, since the failed read has made the client forget the old one.
                Err(error) if error.kind() == ErrorKind::Stale && attempt < ATTEMPTS => {
                    attempt += 1
                }
                Err(error) => return Err(read_error(error)),
            }
        }
    }

    /// Does the same as [`run`](Self::run) for the source of a copy, which has no answer 304.
    pub(crate) async fn run_for_copy(&self, fs: &FileSystem) -> S3Result<FoundObject> {
        self.run(fs).await.map_err(|error| match error.code() {
            S3ErrorCode::NotModified => precondition_failed(),
            _ => error,
        })
    }

    /// Returns the response to a request without conditions for the latest version, if memory has all of it.
    pub(crate) fn cached_response(&self, fs: &FileSystem) -> Option<HttpResponse> {
        let (KeyPath::File(path), None, true) = (&self.place, self.range, self.wants_body) else {
            return None;
        };
        let CachedObject { attr, info, data } = fs.read_object_cached(path)?;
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
        if self.range.is_none() {
            return (StatusCode::OK, headers);
        }
        let range = format!("bytes {start}-{}/{}", end - 1, found.facts.size);
        headers.insert(
            CONTENT_RANGE,
            range.try_into().expect("digits are valid in a header"),
        );
        (StatusCode::PARTIAL_CONTENT, headers)
    }

    /// Finds the requested version, with its description if that is cached.
    async fn find(&self, fs: &FileSystem) -> S3Result<FoundObject> {
        let path = match (&self.place, self.version_id.as_deref()) {
            (KeyPath::File(path), _) => path,
            (KeyPath::Marker(path), None | Some("null")) => {
                return Box::pin(marker(fs, path)).await;
            }
            (KeyPath::Marker(_), Some(_)) => return Err(is_marker()),
        };
        // Programs that synchronize send a HEAD for each object in order, and read none. Readers of ranges skip most bytes.
        let opening = if self.wants_body && self.range.is_none() {
            fs.open(path)
        } else {
            fs.open_without_prefetch(path)
        };
        let latest = opening.await.map_err(read_error).map(|file| {
            let info = fs
                .object_info_cached(path, file.attr())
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
            && let Some(info) = describe(fs, path, file).await
            && describes(&info, file)
            && info.version_id.as_deref().unwrap_or("null") == id
        {
            latest.info = Some(info);
            return Ok(latest);
        }
        if !self.may_read_old {
            return Err(denied(NEEDS_KEY));
        }
        versions::stored_id(fs, path, Some(id))
            .await?
            .ok_or_else(no_such_key)?;
        let (file, info) = fs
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

    /// Adds the first bytes and the description to `found`. A cold read requests both at the same time.
    async fn fetch(&self, fs: &FileSystem, found: &mut FoundObject) -> Result<(), ClientError> {
        let Some(file) = &found.file else {
            return Ok(());
        };
        let body = async {
            match self.wants_body {
                true => ObjectBody::open(Arc::clone(file), found.selection.clone())
                    .await
                    .map(Some),
                false => Ok(None),
            }
        };
        if found.info.is_some() {
            found.body = body.await?;
            return Ok(());
        }
        let (body, info) = Box::pin(futures::future::join(
            body,
            describe(fs, self.place.path(), file),
        ))
        .await;
        (found.body, found.info) = (body?, info);
        Ok(())
    }
}

impl FoundObject {
    /// Reports whether the description is that of a later version than the bytes.
    fn is_replaced(&self) -> bool {
        let is_latest =
            |file: &&Arc<FileHandle>| !matches!(file.attr().version, Some(FileVersion::Id(_)));
        let both = self.info.as_ref().zip(self.file.as_ref().filter(is_latest));
        both.is_some_and(|(info, file)| !describes(info, file))
    }

    const fn new(
        facts: ObjectFacts,
        info: Option<Arc<ObjectInfo>>,
        file: Option<Arc<FileHandle>>,
    ) -> Self {
        Self {
            selection: 0..facts.size,
            facts,
            info,
            file,
            body: None,
        }
    }
}

/// Returns the description of the version that `file` reads, or of a later one; `None` if the store does not tell it.
async fn describe(fs: &FileSystem, path: &str, file: &FileHandle) -> Option<Arc<ObjectInfo>> {
    let described = tokio::time::timeout(HEADERS_PATIENCE, fs.object_info(path, file.attr()))
        .await
        .ok()?;
    let described = described.inspect_err(
        |error| tracing::debug!(path, %error, "an object is sent without its headers"),
    );
    described.ok()
}

/// Reports whether `info` belongs to the version that `file` reads, and not to a later one.
fn describes(info: &ObjectInfo, file: &FileHandle) -> bool {
    info.metadata.version == file.attr().version
}

/// Returns the object that marks the directory at `path`: the store's, or a made-up one if the directory is empty.
async fn marker(fs: &FileSystem, path: &str) -> S3Result<FoundObject> {
    if !fs.stat(path).await.map_err(read_error)?.is_dir() {
        return Err(no_such_key());
    }
    let headers = match object_call::<ObjectInfo>(fs, path, ObjectCall::DescribeMarker).await {
        Ok(stored) => stored.headers,
        Err(_) if is_empty(fs, path).await.map_err(read_error)? => Default::default(),
        Err(_) => return Err(no_such_key()),
    };
    let info = ObjectInfo {
        metadata: Metadata::directory(),
        headers,
        version_id: None,
    };
    let mut facts = ObjectFacts::of_marker();
    // As in listings. Programs expect a time for each object.
    facts.modified = Some(SystemTime::UNIX_EPOCH);
    Ok(FoundObject::new(facts, Some(Arc::new(info)), None))
}

/// Reports whether the directory at `path` has no objects.
async fn is_empty(fs: &FileSystem, path: &str) -> Result<bool, ClientError> {
    let mut pages = fs.pages(path);
    while let Some(page) = pages.try_next().await? {
        if page.entries().iter().any(is_listed) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the bytes that a `Range` header selects in an object of `size` bytes, or all without the header.
///
/// # Errors
/// `InvalidRange` (416).
fn selected(range: Option<dto::Range>, size: u64) -> S3Result<Range<u64>> {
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
