//! Writes and removals of objects.

use millpond_client::{Attr, Attributes, ClientError, FileSystem, UploadSource as _};
use millpond_proto::{ErrorKind, FileVersion, Refusal, compiled_once};
use millpond_ufs::UfsError;
use millpond_ufs::digest::ContentDigest;
use millpond_ufs::object_call::{ObjectAnswer, ObjectCall, ObjectHeaders};
use s3s::S3Result;

use crate::error::{is_missing, s3_error};
use crate::objects::conditions::{DeleteCondition, WriteCondition, precondition_failed};
use crate::objects::directories::{NewPlace, attr_of, has_directories, parent, tidy};
use crate::objects::facts::ObjectFacts;
use crate::objects::headers::add_digest;
use crate::objects::key_path::KeyPath;
use crate::objects::lookup;
use crate::objects::source::ObjectSource;
use crate::served::{ServedFiles, is_marker};

/// Most bytes of an object whose key ends in a slash. They are kept in its metadata.
const MAX_MARKER_LEN: u64 = 512;

/// Attempts to delete an object under a condition, while others replace it.
const MAX_DELETE_ATTEMPTS: usize = 8;

/// An object that is to be stored.
#[derive(Debug)]
pub(crate) struct NewObject {
    pub(crate) source: ObjectSource,
    pub(crate) headers: ObjectHeaders,
    pub(crate) digest: ContentDigest,
    pub(crate) condition: WriteCondition,
}

/// An object that was just stored.
#[derive(Debug)]
pub(crate) struct StoredObject {
    pub(crate) facts: ObjectFacts,
    pub(crate) digest: ContentDigest,
    /// `None` if the store keeps no versions.
    pub(crate) version_id: Option<String>,
}

impl NewObject {
    /// Replaces the object at `place` by this one.
    #[compiled_once]
    pub(crate) async fn store(
        mut self,
        served: &ServedFiles,
        place: &KeyPath,
    ) -> S3Result<StoredObject> {
        let (fs, KeyPath::File(path)) = (&served.fs, place) else {
            return self.store_marker(served, place.path()).await;
        };
        let for_store = self.condition.for_store(fs, path).await?;
        add_digest(&mut self.headers, &self.digest);
        let attributes = Attributes {
            headers: Some(Box::new(self.headers)),
            max_new_dirs: served.max_new_dirs(path),
            ..Attributes::default()
        };
        let send = || Box::pin(fs.send(path, &attributes, &for_store, &self.source));
        let attr = NewPlace::of_put(fs, path, &self.condition)
            .await?
            .write(served, &self.condition, send)
            .await?;
        Ok(StoredObject::of(served, path, &attr, self.digest).await)
    }

    async fn store_marker(mut self, served: &ServedFiles, path: &str) -> S3Result<StoredObject> {
        match self.source.size() {
            0 => {}
            size @ ..=MAX_MARKER_LEN => {
                self.digest.marker_content = self.source.read(0..size).await?.into();
                add_digest(&mut self.headers, &self.digest);
            }
            _ => return Err(is_marker()),
        }
        put_marker(served, path, self.headers).await?;
        Ok(StoredObject {
            facts: ObjectFacts::of_marker().with_etag(&self.digest.etag),
            digest: self.digest,
            version_id: None,
        })
    }
}

impl StoredObject {
    /// Returns the file that was written at `path` with `digest`, with the ETag that reads will find.
    pub(crate) async fn of(
        served: &ServedFiles,
        path: &str,
        attr: &Attr,
        digest: ContentDigest,
    ) -> Self {
        let mut facts = ObjectFacts::of_file(attr);
        if !digest.etag.is_empty() && facts.etag_text() != digest.etag {
            // A file system either has room for digests or has not, so it is asked only once.
            let local = attr
                .mount
                .filter(|_| matches!(attr.version, Some(FileVersion::Local { .. })));
            let is_kept = local.is_some_and(|mount| served.keeps_digests.lock().contains(&mount));
            let info = match is_kept {
                true => None,
                false => served.fs.metadata().object_info(path, attr).await.ok(),
            };
            facts = match info.filter(|info| info.metadata.version == attr.version) {
                Some(info) => {
                    let facts = facts.with_info(&info);
                    (served.keeps_digests.lock())
                        .extend(local.filter(|_| facts.etag_text() == digest.etag));
                    facts
                }
                None => facts.with_etag(&digest.etag),
            };
        }
        Self {
            facts,
            digest,
            version_id: served.versioned.id_of_new(path, attr).await,
        }
    }
}

/// Writes the marker of the directory at `path`, which then exists.
pub(crate) async fn put_marker(
    served: &ServedFiles,
    path: &str,
    headers: ObjectHeaders,
) -> S3Result<()> {
    let is_plain = headers.user.is_empty()
        && headers.tags.is_empty()
        && headers.standard.keys().all(|name| name == "content-type");
    let (fs, call) = (&served.fs, ObjectCall::PutMarker(headers));
    let put = || async {
        match fs.changing().object_call(path, &call).await {
            // In a file system without markers, the directory has to do.
            Err(error) if error.kind() == ErrorKind::Unsupported && is_plain => {
                fs.stat(path).await.map(drop)
            }
            put => put.map(drop),
        }
    };
    NewPlace::in_directory(fs, path)
        .await?
        .write(served, &WriteCondition::None, put)
        .await
}

/// Creates the bucket of `path` if it is missing, for the APIs that have no buckets.
pub(crate) async fn provide_bucket(served: &ServedFiles, path: &str) -> S3Result<()> {
    match served.bucket_above(path) {
        Some(bucket) if attr_of(&served.fs, bucket).await?.is_none() => {
            put_marker(served, bucket, ObjectHeaders::default()).await
        }
        _ => Ok(()),
    }
}

/// Removes the object at `place`. It is no error if there is none.
pub(crate) async fn delete(served: &ServedFiles, place: &KeyPath) -> S3Result<()> {
    let (fs, path) = (&served.fs, place.path());
    fs.changing().check_writable(path).await.map_err(s3_error)?;
    let mut attr = attr_of(fs, path).await?;
    // An object that was found by its key alone may stand beside the directory.
    if matches!(place, KeyPath::Marker(_)) && attr.as_ref().is_some_and(|attr| !attr.is_dir()) {
        fs.refresh(path, false).await.map_err(s3_error)?;
        attr = attr_of(fs, path).await?;
    }
    let is_directory = attr.is_some_and(|attr| attr.is_dir());
    let (removed, dir) = match place {
        KeyPath::Marker(_) if !is_directory => return Ok(()),
        KeyPath::Marker(_) => (remove_marker(fs, path).await, path),
        // Some stores would take the key for the directory, and remove that.
        KeyPath::File(_)
            if is_directory && let Err(error) = lookup::open_hidden(fs, path).await =>
        {
            (Err(error), parent(path))
        }
        KeyPath::File(_) => (fs.changing().remove_object(path).await, parent(path)),
    };
    match removed {
        Ok(()) => tidy(served, dir).await,
        // A crash may have left the directory of the object.
        Err(error) if is_missing(&error) && has_directories(fs, dir).await => {
            tidy(served, dir).await
        }
        Err(error)
            if is_missing(&error)
                || matches!(
                    error.refusal(),
                    Some(Refusal::IsADirectory | Refusal::NotEmpty)
                ) =>
        {
            Ok(())
        }
        Err(error) => Err(s3_error(error)),
    }
}

/// Removes the object at `place` if it meets `condition`. It is no error if there is none.
pub(crate) async fn delete_if(
    served: &ServedFiles,
    place: &KeyPath,
    condition: &DeleteCondition,
) -> S3Result<()> {
    let (fs, path) = (&served.fs, place.path());
    if condition.holds_for_all() {
        return delete(served, place).await;
    }
    // The object that has replaced the checked one may meet the condition, too.
    for _ in 0..MAX_DELETE_ATTEMPTS {
        let Some(version) = condition.version(fs, path).await? else {
            return Ok(());
        };
        return match object_call(fs, path, ObjectCall::RemoveIf(version)).await {
            Ok(()) => tidy(served, parent(path)).await,
            Err(error) if error.kind() == ErrorKind::Unsupported => delete(served, place).await,
            Err(error) if error.kind() == ErrorKind::Stale => continue,
            Err(error) if is_missing(&error) => Ok(()),
            Err(error) => Err(s3_error(error)),
        };
    }
    Err(precondition_failed())
}

/// Removes the marker of the directory at `path`, if its store has markers.
pub(crate) async fn remove_marker(fs: &FileSystem, path: &str) -> Result<(), ClientError> {
    match object_call(fs, path, ObjectCall::RemoveMarker).await {
        Err(error) if error.kind() == ErrorKind::Unsupported => Ok(()),
        removed => removed,
    }
}

/// Passes `call` to the store of `path`, and returns the value in its answer.
pub(crate) async fn object_call<T>(
    fs: &FileSystem,
    path: &str,
    call: ObjectCall,
) -> Result<T, ClientError>
where
    T: TryFrom<ObjectAnswer, Error = UfsError>,
{
    Ok(fs.changing().object_call(path, &call).await?.try_into()?)
}
