//! Copies of objects.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::TryStreamExt as _;
use millpond_client::FileSystem;
use millpond_proto::{ErrorKind, FileVersion, Refusal};
use millpond_ufs::object_call::{
    ObjectCall, ObjectHeaders, ObjectTags, STANDARD_HEADERS, STORAGE_CLASS,
};
use s3s::S3Result;
use s3s::dto::{Checksum, ChecksumAlgorithm};

use crate::error::{read_error, s3_error};
use crate::objects::body::ObjectBody;
use crate::objects::changes::{NewObject, StoredObject, object_call};
use crate::objects::checksums::{BodyChecksums, VerifiedChecksums, require_kept};
use crate::objects::conditions::WriteCondition;
use crate::objects::directories::NewPlace;
use crate::objects::key_path::KeyPath;
use crate::objects::read::{FoundObject, ObjectRead};
use crate::objects::source::ObjectSource;
use crate::served::ServedFiles;

/// The ways in which a copy differs from its source. By default it does not.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct CopyChanges {
    /// New headers and user metadata.
    pub(crate) headers: Option<ObjectHeaders>,
    pub(crate) tags: Option<ObjectTags>,
    /// The headers for storage class and encryption, which a copy does not inherit.
    pub(crate) storage: BTreeMap<String, String>,
    pub(crate) algorithm: Option<ChecksumAlgorithm>,
}

/// A copy of an object.
#[derive(Debug)]
pub(crate) struct ObjectCopy {
    pub(crate) source: ObjectRead,
    pub(crate) changes: CopyChanges,
    pub(crate) condition: WriteCondition,
}

impl ObjectCopy {
    /// Makes the copy at `to`.
    pub(crate) async fn run(self, served: &ServedFiles, to: &KeyPath) -> S3Result<StoredObject> {
        let (fs, found) = (&served.fs, self.source.run_for_copy(served).await?);
        let digest = found.digest().unwrap_or_default();
        if self.can_stay_in_store(fs, &found, to).await {
            let (from, to) = (self.source.place.path(), to.path());
            let copy = || async {
                match fs.copy(from, fs, to).await {
                    // The source was found by its key alone, and a directory hides it.
                    Err(error) if error.refusal() == Some(Refusal::IsADirectory) => Ok(None),
                    copied => copied.map(Some),
                }
            };
            let attr = NewPlace::of_file(fs, to)
                .await?
                .write(served, &self.condition, copy)
                .await?;
            if let Some(attr) = attr {
                return Ok(StoredObject::of(served, to, &attr, digest).await);
            }
        }
        let headers = self.headers(fs, &found).await?;
        let (source, digest) = match (&found.file, self.changes.algorithm) {
            (Some(file), None) if !digest.etag.is_empty() => (
                ObjectSource::Stored(Arc::clone(file), found.selection),
                digest,
            ),
            (_, algorithm) => {
                let (source, sums) = read_for_copy(served, &found, algorithm.as_ref()).await?;
                (source, sums.digest(found.facts.size))
            }
        };
        NewObject {
            source,
            headers,
            digest,
            condition: self.condition,
        }
        .store(served, to)
        .await
    }

    /// Returns the headers and tags of the copy of `found`.
    async fn headers(&self, fs: &FileSystem, found: &FoundObject) -> S3Result<ObjectHeaders> {
        let info = found.require_info()?;
        let mut headers = self
            .changes
            .headers
            .as_ref()
            .unwrap_or(&info.headers)
            .clone();
        headers
            .standard
            .retain(|name, _| STANDARD_HEADERS.contains(&name.as_str()));
        headers.standard.extend(self.changes.storage.clone());
        let id = info
            .version_id
            .clone()
            .filter(|_| self.source.version_id.is_some());
        headers.tags = match (&self.changes.tags, &self.source.place) {
            (Some(tags), _) => tags.clone(),
            (None, KeyPath::Marker(_)) => ObjectTags::new(),
            (None, KeyPath::File(from)) => {
                match object_call(fs, from, ObjectCall::Tags(id)).await {
                    // Not every store has tags, and not all credentials may read them.
                    Err(error)
                        if matches!(error.kind(), ErrorKind::Denied | ErrorKind::Unsupported) =>
                    {
                        ObjectTags::new()
                    }
                    tags => tags.map_err(read_error)?,
                }
            }
        };
        Ok(headers)
    }

    /// Reports whether the store can make the copy itself. It copies the latest version, as it is.
    async fn can_stay_in_store(&self, fs: &FileSystem, found: &FoundObject, to: &KeyPath) -> bool {
        let (KeyPath::File(from), KeyPath::File(to), Some(info)) =
            (&self.source.place, to, &found.info)
        else {
            return false;
        };
        let view = fs.view();
        let mount = |path| view.mounts.resolve(path).map(|(mount, _)| mount.id);
        from != to
            && mount(from) == mount(to)
            && self.source.version_id.is_none()
            && self.source.conditions.is_empty()
            && self.changes == CopyChanges::default()
            && self.condition == WriteCondition::None
            && !info.headers.standard.contains_key(STORAGE_CLASS)
            // A file system would keep the time, and only S3 computes an MD5.
            && matches!(info.metadata.version, Some(FileVersion::ETag(_)))
            && (found.digest().is_some() || found.facts.etag_text().split('-').next().is_some_and(|md5| md5.len() == 32))
            && fs.stat(from).await.is_ok_and(|attr| attr.is_file())
    }
}

/// Returns the selected bytes of `found` as a source, with their MD5 and their checksum by `algorithm`.
// The checksums are stored before the bytes, so these are read twice. The second time they are cached.
pub(crate) async fn read_for_copy(
    served: &ServedFiles,
    found: &FoundObject,
    algorithm: Option<&ChecksumAlgorithm>,
) -> S3Result<(ObjectSource, VerifiedChecksums)> {
    require_kept(algorithm)?;
    let mut checksums = BodyChecksums::new(Checksum::default(), algorithm, None)?;
    let Some(file) = &found.file else {
        let content = found.digest().unwrap_or_default().marker_content;
        checksums.update(&content);
        return Ok((
            ObjectSource::Marker(content.into()),
            checksums.verify(None)?,
        ));
    };
    let body = ObjectBody::open(Arc::clone(file), found.selection.clone(), &served.memory);
    let mut body = body.await.map_err(s3_error)?;
    while let Some(data) = body.try_next().await.map_err(s3_error)? {
        checksums.update(&data);
        // Cached pieces come without a wait.
        tokio::task::yield_now().await;
    }
    Ok((
        ObjectSource::Stored(Arc::clone(file), found.selection.clone()),
        checksums.verify(None)?,
    ))
}
