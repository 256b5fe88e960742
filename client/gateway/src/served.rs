//! The state that all APIs of a gateway share, and the one place that turns names in requests into permitted paths.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::BoxFuture;
use hyper::HeaderMap;
use hyper::http::Extensions;
use millpond_client::FileSystem;
use millpond_proto::change::is_below;
use millpond_proto::path::join;
use millpond_proto::{MountId, MountPath, MountTable};
use parking_lot::Mutex;
use s3s::{S3Error, S3ErrorCode, S3Request, S3Result};
use tokio::sync::OwnedRwLockReadGuard;
use tokio_util::task::TaskTracker;

use crate::access::admission::Admission;
use crate::access::key_file::AccessKeys;
use crate::access::login::Login;
use crate::access::rights::{NEEDS_KEY, PathUse, Rights, denied};
use crate::buckets::{Buckets, NoBucket};
use crate::error::{invalid, is_missing, no_such_key, s3_error};
use crate::listing::KeyListings;
use crate::locks::NamedLocks;
use crate::objects::directories::has_directories;
use crate::objects::incoming::UploadSpace;
use crate::objects::key_path::{KeyPath, is_name};
use crate::objects::read::ObjectRead;
use crate::s3::versions::VersionedMounts;
use crate::server::memory::RequestMemory;

/// The files that a gateway serves.
#[derive(Debug)]
pub(crate) struct ServedFiles {
    pub(crate) fs: FileSystem,
    pub(crate) buckets: Buckets,
    pub(crate) admission: Admission,
    pub(crate) listings: KeyListings,
    pub(crate) space: UploadSpace,
    pub(crate) memory: Arc<RequestMemory>,
    pub(crate) versioned: VersionedMounts,
    /// The local directories in which an object was seen to keep its digest.
    pub(crate) keeps_digests: Mutex<BTreeSet<MountId>>,
    /// By upload id. A repeated completion waits for the running one, so that it takes no room.
    pub(crate) completions: NamedLocks,
    /// By directory. Changes of objects share the lock of their bucket, and its deletion takes it alone.
    pub(crate) bucket_locks: NamedLocks,
    /// The changes in progress.
    pub(crate) changes: TaskTracker,
}

/// The files as the sender of one request may use them.
#[derive(Debug)]
pub(crate) struct RequestScope<'a> {
    served: &'a ServedFiles,
    rights: Rights,
    /// True if public buckets and the mounts with the option `anonymous_read` can be read whatever the rights are.
    includes_public: bool,
}

impl ServedFiles {
    /// Returns the scope of an S3 request, whose signature was verified.
    pub(crate) fn scope<T>(&self, request: &S3Request<T>) -> RequestScope<'_> {
        let id = request.credentials.as_ref().map(|key| &*key.access_key);
        let login = request.extensions.get().map(|Login(id)| &**id);
        self.scope_of_key(id.or(login), &request.extensions)
    }

    /// Fails with `NoSuchBucket` if `path` lies in a bucket that clients can create, and have not.
    pub(crate) async fn require_bucket_of(&self, path: &str) -> S3Result<()> {
        let Some(dir) = self.buckets.child_with(path) else {
            return Ok(());
        };
        match self.fs.stat(dir).await {
            Ok(attr) if attr.is_dir() => Ok(()),
            Err(error) if !is_missing(&error) => Err(s3_error(error)),
            _ => Err(NoBucket::Unknown.into()),
        }
    }

    /// Returns the bucket that contains `path`, if clients can create and delete it.
    pub(crate) fn bucket_above<'a>(&self, path: &'a str) -> Option<&'a str> {
        self.buckets.child_with(path).filter(|dir| *dir != path)
    }

    /// Returns the number of directories between the file at `path` and its [bucket](Self::bucket_above).
    pub(crate) fn max_new_dirs(&self, path: &str) -> Option<usize> {
        let key = &path[self.bucket_above(path)?.len() + 1..];
        Some(key.matches('/').count())
    }

    /// Keeps this gateway from deleting the bucket of `path`, so that a change cannot bring it back.
    ///
    /// # Errors
    /// `NoSuchBucket` if it is gone from an object store. A file system refuses the change itself.
    pub(crate) async fn hold_bucket(
        &self,
        path: &str,
    ) -> S3Result<Option<OwnedRwLockReadGuard<()>>> {
        let Some(bucket) = self.bucket_above(path) else {
            return Ok(None);
        };
        let held = self.bucket_locks.get(bucket).read_owned().await;
        if !has_directories(&self.fs, path).await {
            self.require_bucket_of(path).await?;
        }
        Ok(Some(held))
    }

    /// Returns the scope of a request with `extensions` that has proved to hold the access key `id`, or has none.
    pub(crate) fn scope_of_key(
        &self,
        id: Option<&str>,
        extensions: &Extensions,
    ) -> RequestScope<'_> {
        RequestScope {
            served: self,
            rights: self
                .admission
                .rights(id, extensions, |name| self.directory_of(name)),
            includes_public: true,
        }
    }

    /// Returns the scope of a request that shows its key in `headers`.
    pub(crate) async fn scope_by_token(
        &self,
        headers: &HeaderMap,
        extensions: &Extensions,
    ) -> S3Result<RequestScope<'_>> {
        let id = self.admission.key_in_token(headers).await?;
        Ok(self.scope_of_key(id.as_deref(), extensions))
    }

    /// Returns the directory of the bucket `name`.
    fn directory_of(&self, name: &str) -> Option<MountPath> {
        MountPath::parse(&self.buckets.directory(&self.fs.view().mounts, name).ok()?).ok()
    }

    /// Reports whether `path` lies in a bucket that the gateway's keys make public, and in no other mount below that.
    fn is_in_public_bucket(&self, path: &str, wanted: PathUse) -> bool {
        let view = self.fs.view();
        let contains = |dir: MountPath| {
            let mut nested = view.mounts.iter().map(|mount| &mount.path);
            let is_in_the_way = |mount: &MountPath| {
                let is_listed = wanted == PathUse::List && is_below(mount.as_str(), path);
                *mount != dir
                    && dir.strip(mount.as_str()).is_some()
                    && (is_listed || mount.strip(path).is_some())
            };
            dir.strip(path).is_some() && !nested.any(is_in_the_way)
        };
        let is_public = |keys: &AccessKeys| {
            keys.is_any_public(|name| self.directory_of(name).is_some_and(contains))
        };
        wanted != PathUse::Change && self.admission.own.as_ref().is_some_and(is_public)
    }

    /// Carries out `change` in a task, which starts at once and goes on if the request is cancelled.
    // An upload that stops in the middle would leave parts in the store.
    pub(crate) fn finish<T: Send + 'static>(
        &self,
        change: impl Future<Output = S3Result<T>> + Send + 'static,
    ) -> BoxFuture<'static, S3Result<T>> {
        let changed = self.changes.spawn(change);
        Box::pin(async {
            changed
                .await
                .unwrap_or_else(|error| Err(S3Error::internal_error(error)))
        })
    }
}

impl RequestScope<'_> {
    /// Returns the directory of the bucket `name`, if the request may know of it.
    pub(crate) fn bucket(&self, name: &str) -> S3Result<String> {
        let directory = self.directory(name)?;
        self.check(&directory, PathUse::Find)?;
        Ok(directory)
    }

    /// Returns the directory of the bucket `name`, if the request may change all of it.
    pub(crate) fn own_bucket(&self, name: &str) -> S3Result<String> {
        let directory = self.directory(name)?;
        self.check(&directory, PathUse::Change)?;
        Ok(directory)
    }

    /// Returns the directory of `bucket`, if the request may list its keys that begin with `prefix`.
    pub(crate) fn listed(&self, bucket: &str, prefix: Option<&str>) -> S3Result<String> {
        let directory = self.directory(bucket)?;
        let names = prefix
            .and_then(|prefix| prefix.rsplit_once('/'))
            .map(|(names, _)| names);
        let names = names.filter(|names| names.split('/').all(is_name));
        self.check(&join(&directory, names.unwrap_or_default()), PathUse::List)?;
        Ok(directory)
    }

    /// Returns the place of an object, if the request may make this use of it.
    pub(crate) fn object(&self, bucket: &str, key: &str, wanted: PathUse) -> S3Result<KeyPath> {
        let place = KeyPath::new(&self.directory(bucket)?, key).ok_or_else(|| match wanted {
            PathUse::Change => unusable_name(),
            _ => no_such_key(),
        })?;
        self.check(place.path(), wanted)?;
        Ok(place)
    }

    /// Does the same as [`object`](Self::object) for operations that directory markers do not support.
    pub(crate) fn file(&self, bucket: &str, key: &str, wanted: PathUse) -> S3Result<String> {
        match self.object(bucket, key, wanted)? {
            KeyPath::File(path) => Ok(path),
            KeyPath::Marker(_) => Err(is_marker()),
        }
    }

    /// Returns the path `text` of the namespace without a slash at its end, if it lies in a bucket and the request may make
    /// this use of it.
    pub(crate) fn path(&self, text: &str, wanted: PathUse) -> S3Result<String> {
        let path = match text.strip_prefix('/') {
            Some("") => "/".to_owned(),
            Some(key) => KeyPath::new("/", key)
                .ok_or_else(unusable_name)?
                .path()
                .to_owned(),
            None => {
                return Err(invalid(
                    "A path begins with a slash, like /data/train/0.tar.",
                ));
            }
        };
        self.check(&path, wanted)?;
        match self.served.buckets.contain(&path) {
            true => Ok(path),
            false => Err(denied(
                "This gateway serves only the directories that its options --bucket and --buckets-in name.",
            )),
        }
    }

    /// Returns a read of the version `id` of an object, or of its latest, if the request may read it.
    pub(crate) fn read(&self, bucket: &str, key: &str, id: Option<&str>) -> S3Result<ObjectRead> {
        let place = self.object(bucket, key, PathUse::Read)?;
        Ok(ObjectRead {
            version_id: id.filter(|id| !id.is_empty()).map(str::to_owned),
            may_read_old: self.rights.key_allows(place.path(), PathUse::Read),
            ..ObjectRead::of(place)
        })
    }

    /// Returns the scope without what `anonymous_read` allows. Tags, old versions and unfinished uploads are never public.
    pub(crate) fn by_key_alone(self) -> Self {
        Self {
            includes_public: false,
            ..self
        }
    }

    /// Refuses a request without a key.
    pub(crate) fn require_key(&self) -> S3Result<()> {
        match self.rights {
            Rights::Anonymous => Err(denied(NEEDS_KEY)),
            Rights::Key { .. } => Ok(()),
        }
    }

    fn check(&self, path: &str, wanted: PathUse) -> S3Result<()> {
        match self.includes_public {
            true => (self
                .rights
                .check(&self.served.fs.view().mounts, path, wanted))
            .or_else(|denied| {
                self.served
                    .is_in_public_bucket(path, wanted)
                    .then_some(())
                    .ok_or(denied)
            }),
            false => self.rights.check(&MountTable::default(), path, wanted),
        }
    }

    fn directory(&self, name: &str) -> S3Result<String> {
        match self
            .served
            .buckets
            .directory(&self.served.fs.view().mounts, name)
        {
            Ok(directory) => Ok(directory),
            Err(missing) => {
                self.require_key()?;
                Err(missing.into())
            }
        }
    }
}

/// Returns the answer for an operation that a directory marker does not support.
pub(crate) fn is_marker() -> S3Error {
    S3Error::with_message(
        S3ErrorCode::InvalidRequest,
        "An object whose key ends in a slash stands for a directory, and has at most 512 bytes and no parts, tags or versions.",
    )
}

fn unusable_name() -> S3Error {
    invalid(
        "Millpond cannot use this key or path: each part between two slashes needs 1 to 255 bytes, no control characters, and another name than ., .., .millpond-uploads and .millpond-headers",
    )
}
