//! Reads of objects in one version.

use std::ops::Range;
use std::sync::Arc;
use std::time::SystemTime;

use futures::StreamExt;
use millpond_proto::clock::from_unix_ns;
use millpond_proto::{ErrorKind, FileVersion};
use object_store::list::PaginatedListStore;
use object_store::path::Path;
use object_store::{Attribute, GetOptions, GetRange, GetResult, ObjectStore};

use crate::checksum::StoreChecksum;
use crate::error::{UfsError, UfsOp};
use crate::object::backend::ObjectMeta;
use crate::object::call_log::{AttemptEnd, CallLog, CallState};
use crate::object::client::etag_version;
use crate::object::failure::Failures;
use crate::ufs::ByteStream;

/// A client of `object_store` that reads and lists.
pub(super) trait BucketClient: ObjectStore + PaginatedListStore {}

impl<S: ObjectStore + PaginatedListStore> BucketClient for S {}

/// Reads the objects of one bucket.
pub(super) struct BucketReader {
    pub(super) store: Box<dyn BucketClient>,
    /// Canonical URI of the bucket, endpoint included.
    pub(super) identity: String,
    pub(super) failures: Arc<Failures>,
}

/// The response to a read, whose bytes are still to come.
pub(super) struct ReadResponse {
    pub(super) stream: ByteStream,
    /// The store's checksum, if the bytes are the whole object.
    pub(super) sum: Option<StoreChecksum>,
    /// Its headers if the log keeps them, with the length of the whole object.
    pub(super) headers: Option<http::HeaderMap>,
}

impl BucketReader {
    /// Returns the canonical URI of the object at `key`.
    pub(super) fn uri_of(&self, key: &str) -> String {
        format!("{}/{key}", self.identity)
    }

    /// Converts `key` to the path type of the store's client.
    pub(super) fn path(&self, op: UfsOp, key: &str) -> Result<Path, UfsError> {
        // Neither parsing nor anything after it changes a key that can be a file name.
        Path::parse(key).map_err(|error| {
            UfsError::new(ErrorKind::Internal, op, self.uri_of(key), error.to_string())
        })
    }

    /// Reads the bytes `range` of the object at `key` in `version`, and records the call in `log`.
    pub(super) async fn get(
        &self,
        key: &str,
        version: &FileVersion,
        range: Range<u64>,
        log: Arc<CallLog>,
    ) -> Result<ReadResponse, UfsError> {
        let uri = self.uri_of(key);
        let fail = |kind, cause: &str| Err(UfsError::new(kind, UfsOp::Read, &uri, cause));
        let mut options = GetOptions {
            range: Some(GetRange::Bounded(range.clone())),
            ..GetOptions::default()
        };
        match version {
            FileVersion::ETag(e_tag) => options.if_match = Some(e_tag.to_string()),
            FileVersion::Id(_) => options.version = version.store_id().map(str::to_owned),
            FileVersion::Modified(mtime_ns) => {
                options.if_unmodified_since = Some(from_unix_ns(*mtime_ns).into());
            }
            FileVersion::Local { .. } | FileVersion::Inode { .. } => {
                let cause = "the version is one of a local file, not of an object";
                return fail(ErrorKind::Stale, cause);
            }
        }
        options.extensions.insert(Arc::clone(&log));
        let path = self.path(UfsOp::Read, key)?;
        let result = match self.store.get_opts(&path, options).await {
            Ok(result) => result,
            Err(error) if is_directory(&log.state(), &error) => {
                return fail(ErrorKind::Stale, "it was replaced by a directory");
            }
            Err(error) => return Err(self.failures.explain(UfsOp::Read, uri, &log, &error)),
        };

        let answered = to_meta(result.meta.clone());
        // Not every store checks the condition of a read.
        let is_requested_version = match version {
            FileVersion::Modified(_) => {
                answered.mtime.map(modified_version).as_ref() == Some(version)
            }
            FileVersion::Id(_) => {
                let id = result.meta.version.as_deref().unwrap_or("null");
                FileVersion::of_id(id, answered.version.as_ref()) == *version
            }
            _ => answered.version.as_ref() == Some(version),
        };
        if !is_requested_version {
            let cause = "the object was replaced, and the store sent the new one";
            return fail(ErrorKind::Stale, cause);
        }
        if result.range != range {
            let size = result.meta.size;
            let cause = format!("bytes {range:?} are not within its {size} bytes");
            return fail(ErrorKind::Invalid, &cause);
        }
        let is_whole = range == (0..result.meta.size);
        let sum = log.state().sum.filter(|_| is_whole);
        let mut headers = log.take_headers();
        if let Some(headers) = &mut headers {
            headers.insert(http::header::CONTENT_LENGTH, result.meta.size.into());
        }
        let failures = Arc::clone(&self.failures);
        let stream = result.into_stream().map(move |piece| {
            piece.map_err(|error| failures.explain(UfsOp::Read, uri.clone(), &log, &error))
        });
        Ok(ReadResponse {
            stream: stream.boxed(),
            sum,
            headers,
        })
    }
}

/// Reports whether a failed request found a directory in place of an object.
// Azure accounts with a hierarchical namespace answer with success and `x-ms-resource-type`, which
// the client turns into an error.
pub(super) fn is_directory(state: &CallState, error: &object_store::Error) -> bool {
    matches!(error, object_store::Error::NotFound { .. })
        && matches!(state.last, Some(AttemptEnd::Status(200..=299, _)))
}

/// Reports whether a blob is an empty one that stands for a directory, as tools for Azure create
/// them.
pub(super) fn is_stub(result: &GetResult) -> bool {
    let is_folder = Attribute::Metadata("hdi_isfolder".into());
    let is_folder = result.attributes.get(&is_folder);
    result.meta.size == 0 && is_folder.is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

/// Converts the client's description of an object. The version is the ETag, in quotes, if there is
/// one.
pub(super) fn to_meta(meta: object_store::ObjectMeta) -> ObjectMeta {
    let version = match (meta.e_tag, meta.version) {
        (Some(e_tag), _) => Some(etag_version(&e_tag)),
        (None, Some(id)) => Some(FileVersion::Id(id.into())),
        (None, None) => None,
    };
    let mtime = SystemTime::from(meta.last_modified);
    ObjectMeta {
        key: meta.location.to_string(),
        size: meta.size,
        version,
        mtime: (mtime != SystemTime::UNIX_EPOCH).then_some(mtime),
    }
}

/// Returns the version of an object without ETag and version id.
pub(super) fn modified_version(mtime: SystemTime) -> FileVersion {
    let since = mtime.duration_since(SystemTime::UNIX_EPOCH);
    FileVersion::Modified(since.map_or(0, |since| {
        i64::try_from(since.as_nanos()).unwrap_or(i64::MAX)
    }))
}
