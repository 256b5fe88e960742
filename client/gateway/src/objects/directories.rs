//! The directories that come and go with objects.
//!
//! In S3, a prefix exists as long as a key has it. A file system needs a directory before its first
//! file, keeps it after the last, and cannot have a file of the same name.

use std::sync::Arc;

use millpond_client::{Attr, Attributes, FileSystem};
use millpond_proto::{ErrorKind, Refusal};
use millpond_ufs::object_call::{ObjectCall, ObjectHeaders};
use s3s::{S3Error, S3ErrorCode, S3Result};

use crate::buckets::NoBucket;
use crate::error::{is_missing, s3_error};
use crate::objects::conditions::WriteCondition;
use crate::objects::source::UploadError;
use crate::served::ServedFiles;

/// Attempts to write into a directory that deletes of other objects remove meanwhile.
const MAX_ATTEMPTS: usize = 16;

/// The place of a new object.
#[derive(Debug)]
pub(crate) struct NewPlace<'a> {
    /// The path of the object.
    path: &'a str,
    /// The directory that the object needs.
    dir: &'a str,
    /// The paths that the caches will be wrong about afterwards, the outermost last.
    outdated: Vec<&'a str>,
}

impl<'a> NewPlace<'a> {
    /// Returns the place for a file at `path`, or `InvalidRequest` if its store cannot have one there.
    pub(crate) async fn of_file(fs: &FileSystem, path: &'a str) -> S3Result<Self> {
        let dir = parent(path);
        match attr_of(fs, path).await?.filter(|attr| attr.is_dir()) {
            Some(attr) if is_inode(&attr) => Err(conflict(path, "directory")),
            Some(_) => Ok(Self {
                path,
                dir,
                outdated: vec![path],
            }),
            None => Ok(Self {
                path,
                ..Self::in_directory(fs, dir).await?
            }),
        }
    }

    /// Does the same as [`of_file`](Self::of_file) for a write that follows at once. A local directory refuses that itself,
    /// so it is not asked, unless cache nodes would have to be told of directories that were there all along.
    pub(crate) async fn of_put(
        fs: &FileSystem,
        path: &'a str,
        condition: &WriteCondition,
    ) -> S3Result<Self> {
        let dir = parent(path);
        if *condition != WriteCondition::None
            || !fs.view().members.is_empty()
            || !fs.abilities(dir).await.is_ok_and(|store| store.local_files)
        {
            return Self::of_file(fs, path).await;
        }
        let is_known = |dir: &str| fs.stat_cached(dir).is_some_and(|attr| attr.is_dir());
        // The write itself announces its own directory.
        let above = ancestors(dir).into_iter().skip(1);
        let outdated = above.take_while(|dir| !is_known(dir)).collect();
        Ok(Self {
            path,
            dir,
            outdated,
        })
    }

    /// Does the same as [`of_file`](Self::of_file) for the marker of `dir`, or anything else in it.
    pub(crate) async fn in_directory(fs: &FileSystem, dir: &'a str) -> S3Result<Self> {
        let mut outdated = Vec::new();
        // To learn that a prefix is empty, such a store reads the tombstones of all its former keys.
        let asks_store = !is_on_own_disks(fs, dir) || has_directories(fs, dir).await;
        for dir in ancestors(dir) {
            let attr = match asks_store {
                true => attr_of(fs, dir).await?,
                false => fs.look_up_cached(dir).and_then(|answer| answer.attr),
            };
            match attr {
                // Everything above a directory is a directory, too.
                Some(attr) if attr.is_dir() => break,
                Some(attr) if is_inode(&attr) => return Err(conflict(dir, "file")),
                _ => outdated.push(dir),
            }
        }
        Ok(Self {
            path: dir,
            dir,
            outdated,
        })
    }

    /// Runs `write`, which has `condition`, so that the directories exist afterwards and all clients know it.
    /// Fails with `NoSuchBucket` rather than make the bucket of an object.
    pub(crate) async fn write<T, E, F>(
        self,
        served: &ServedFiles,
        condition: &WriteCondition,
        write: impl Fn() -> F,
    ) -> S3Result<T>
    where
        F: Future<Output = Result<T, E>>,
        E: Into<UploadError>,
    {
        let (fs, _bucket) = (&served.fs, served.hold_bucket(self.path).await?);
        let mut written = write().await.map_err(E::into);
        let mut made = Vec::new();
        for _ in 1..MAX_ATTEMPTS {
            let lacks_directory = matches!(&written, Err(UploadError::Client(error)) if error.kind() == ErrorKind::NotFound);
            if !lacks_directory || !has_directories(fs, self.dir).await {
                break;
            }
            made.extend(make_directories(fs, self.dir, served.bucket_above(self.path)).await?);
            written = write().await.map_err(E::into);
        }
        if written.is_err() {
            while let Some(dir) = made.pop()
                && fs.rmdir(dir).await.is_ok()
            {}
        }
        for path in self.outdated.into_iter().rev() {
            fs.refresh(path, false).await.map_err(s3_error)?;
        }
        written.map_err(|error| match error {
            UploadError::Client(error) => condition.explain(error),
            error => error.into(),
        })
    }
}

/// Makes `dir` and the directories above it, but not `bucket`. Returns those that were missing, the outermost first.
async fn make_directories<'a>(
    fs: &FileSystem,
    dir: &'a str,
    bucket: Option<&str>,
) -> S3Result<Vec<&'a str>> {
    let mut missing = Vec::new();
    for dir in ancestors(dir) {
        fs.refresh(dir, false).await.map_err(s3_error)?;
        if attr_of(fs, dir).await?.is_some() {
            break;
        }
        if Some(dir) == bucket {
            return Err(NoBucket::Unknown.into());
        }
        missing.insert(0, dir);
    }
    for dir in &missing {
        match fs.mkdir(dir, &Attributes::default()).await {
            // Another request was faster, and the caches may not know it yet.
            Err(error) if error.refusal() == Some(Refusal::Exists) => {
                fs.refresh(dir, false).await.map(drop)
            }
            Err(error) if error.kind() == ErrorKind::NotFound => break,
            created => created.map(drop),
        }
        .map_err(s3_error)?;
    }
    Ok(missing)
}

/// Ends the prefixes from `dir` upwards that have lost their last object, and keeps their bucket.
pub(crate) async fn tidy(served: &ServedFiles, dir: &str) -> S3Result<()> {
    let (fs, bucket) = (&served.fs, served.buckets.child_with(dir));
    if has_directories(fs, dir).await {
        for dir in ancestors(dir) {
            if Some(dir) == bucket || served.buckets.is_named(dir) {
                break;
            }
            let has_marker = fs
                .changing()
                .object_call(dir, &ObjectCall::DescribeMarker)
                .await
                .is_ok();
            if has_marker || fs.rmdir(dir).await.is_err() {
                break;
            }
        }
    } else if let Some(bucket) = bucket
        && attr_of(fs, bucket).await?.is_none()
    {
        fs.changing()
            .object_call(bucket, &ObjectCall::PutMarker(ObjectHeaders::default()))
            .await
            .map_err(s3_error)?;
    }
    Ok(())
}

/// Reports whether the writable store of `path` is a file system.
pub(crate) async fn has_directories(fs: &FileSystem, path: &str) -> bool {
    fs.abilities(path)
        .await
        .is_ok_and(|store| store.local_files || store.atomic_rename)
}

/// Reports whether the store of `path` is on disks of this host.
pub(crate) fn is_on_own_disks(fs: &FileSystem, path: &str) -> bool {
    let view = fs.view();
    let mount = view.mounts.resolve(path);
    mount.is_some_and(|(mount, _)| millpond_ufs::uri::is_on_own_disks(&mount.ufs))
}

/// Reports whether `attr` is of a file system, and not of an object or a prefix.
pub(crate) fn is_inode(attr: &Attr) -> bool {
    attr.nlink.is_some()
}

/// Returns the attributes of `path`, if it exists.
pub(crate) async fn attr_of(fs: &FileSystem, path: &str) -> S3Result<Option<Arc<Attr>>> {
    match fs.look_up(path).await {
        Ok(answer) => Ok(answer.attr),
        Err(error) if is_missing(&error) => Ok(None),
        Err(error) => Err(s3_error(error)),
    }
}

/// Returns the directory that contains the normalized `path`.
pub(crate) fn parent(path: &str) -> &str {
    millpond_proto::change::parent(path).unwrap_or("/")
}

/// Returns `dir` and the directories above it, without the root.
fn ancestors(dir: &str) -> Vec<&str> {
    let all = std::iter::successors(Some(dir), |dir| Some(parent(dir)));
    all.take_while(|dir| *dir != "/").collect()
}

/// Returns the answer for a key that the file or directory at `path` excludes.
fn conflict(path: &str, kind: &str) -> S3Error {
    let message = format!(
        "This bucket is in a file system, which cannot have both the keys `a` and `a/b`: {path} is a {kind}."
    );
    S3Error::with_message(S3ErrorCode::InvalidRequest, message)
}
