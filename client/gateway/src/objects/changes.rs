//! Changes of objects.
//!
//! In S3, `a` and `a/b` can both be objects. In the namespace, `a` is a file or a directory, and an object that a
//! directory hides could not be read again. So a change that would hide one is refused.

use std::sync::Arc;

use millpond_client::{Attr, Attributes, ClientError, FileSystem};
use millpond_proto::{ErrorKind, Refusal};
use millpond_ufs::UfsError;
use millpond_ufs::object_call::{ObjectAnswer, ObjectCall, ObjectHeaders, ObjectTags};
use s3s::{S3Error, S3ErrorCode, S3Result};

use crate::error::{read_error, s3_error};
use crate::objects::conditions::WriteCondition;
use crate::objects::read::ObjectRead;
use crate::objects::source::{ObjectSource, UploadError};
use crate::served::is_marker;

/// A copy of an object.
#[derive(Debug)]
pub(crate) struct ObjectCopy {
    pub(crate) source: ObjectRead,
    /// The headers and user metadata of the copy; `None` for those of the source.
    pub(crate) headers: Option<ObjectHeaders>,
    /// The tags of the copy; `None` for those of the source.
    pub(crate) tags: Option<ObjectTags>,
    pub(crate) condition: WriteCondition,
}

/// The directories above a new object that do not exist yet, the outermost first.
#[derive(Debug)]
pub(crate) struct MissingParents<'a>(Vec<&'a str>);

/// Replaces the object at `path` by `source`.
pub(crate) async fn put(
    fs: &FileSystem,
    path: &str,
    source: &ObjectSource,
    headers: ObjectHeaders,
    condition: &WriteCondition,
) -> S3Result<Attr> {
    let for_store = condition.for_store(fs, path).await?;
    let parents = MissingParents::of_file(fs, path).await?;
    let attributes = Attributes {
        headers: Some(Box::new(headers)),
        ..Attributes::default()
    };
    let send = || Box::pin(fs.send_if(path, &attributes, &for_store, source));
    parents.write(fs, condition, send).await
}

impl ObjectCopy {
    /// Makes the copy at `to`.
    pub(crate) async fn run(self, fs: &FileSystem, to: &str) -> S3Result<Attr> {
        let found = self.source.run_for_copy(fs).await?;
        let (from, file) = (self.source.place.path(), found.file.ok_or_else(is_marker)?);
        if self.can_stay_in_store(fs, to) {
            let parents = MissingParents::of_file(fs, to).await?;
            return parents
                .write(fs, &self.condition, || fs.copy(from, to))
                .await;
        }
        let undescribed = || {
            S3Error::with_message(
                S3ErrorCode::ServiceUnavailable,
                "The metadata of the source cannot be read.",
            )
        };
        let headers = self
            .headers
            .or_else(|| found.info.as_ref().map(|info| info.headers.clone()));
        let mut headers = headers.ok_or_else(undescribed)?;
        let id = self
            .source
            .version_id
            .as_ref()
            .and_then(|_| found.info?.version_id.clone());
        headers.tags = match self.tags {
            Some(tags) => tags,
            None => match object_call(fs, from, ObjectCall::Tags(id)).await {
                // Not every store has tags, and not all credentials may read them.
                Err(error)
                    if matches!(error.kind(), ErrorKind::Denied | ErrorKind::Unsupported) =>
                {
                    ObjectTags::new()
                }
                tags => tags.map_err(read_error)?,
            },
        };
        put(
            fs,
            to,
            &ObjectSource::Stored(file, found.selection),
            headers,
            &self.condition,
        )
        .await
    }

    /// Reports whether the store can make the copy itself. It copies the latest version, as it is.
    fn can_stay_in_store(&self, fs: &FileSystem, to: &str) -> bool {
        let view = fs.view();
        let mount = |path| view.mounts.resolve(path).map(|(mount, _)| mount.id);
        mount(self.source.place.path()) == mount(to)
            && self.source.version_id.is_none()
            && self.source.conditions.is_empty()
            && self.headers.is_none()
            && self.tags.is_none()
            && self.condition == WriteCondition::None
    }
}

/// Writes the marker of the directory at `path`, which then exists.
pub(crate) async fn put_marker(
    fs: &FileSystem,
    path: &str,
    headers: ObjectHeaders,
) -> S3Result<()> {
    let call = ObjectCall::PutMarker(headers);
    let missing = MissingParents::up_to(fs, path).await?;
    missing
        .write(fs, &WriteCondition::None, || fs.object_call(path, &call))
        .await
        .map(drop)
}

/// Removes the object at `path`. It is no error if there is none.
pub(crate) async fn delete(fs: &FileSystem, path: &str) -> S3Result<()> {
    // Stores with real directories would remove an empty one of this name.
    if attr_of(fs, path).await?.is_some_and(|attr| attr.is_dir()) {
        return fs.check_writable(path).await.map_err(s3_error);
    }
    accept_missing(fs.remove_object(path).await)
}

/// Removes the marker of the directory at `path`. It is no error if there is none.
pub(crate) async fn delete_marker(fs: &FileSystem, path: &str) -> S3Result<()> {
    if !attr_of(fs, path).await?.is_some_and(|attr| attr.is_dir()) {
        return fs.check_writable(path).await.map_err(s3_error);
    }
    accept_missing(
        match object_call(fs, path, ObjectCall::RemoveMarker).await {
            Err(error) if error.kind() == ErrorKind::Unsupported => fs.rmdir(path).await,
            removed => removed,
        },
    )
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
    Ok(fs.object_call(path, &call).await?.try_into()?)
}

impl<'a> MissingParents<'a> {
    /// Checks that a file can be at `path` without hiding other objects or being hidden by them.
    pub(crate) async fn of_file(fs: &FileSystem, path: &'a str) -> S3Result<Self> {
        if attr_of(fs, path).await?.is_some_and(|attr| attr.is_dir()) {
            return Err(conflict(format!(
                "There are objects whose keys begin with this one and a slash, and a file system cannot have both: {path} is a directory."
            )));
        }
        Self::up_to(fs, parent(path)).await
    }

    /// Returns `dir` and the directories above it, as far as they are missing.
    async fn up_to(fs: &FileSystem, mut dir: &'a str) -> S3Result<Self> {
        let mut missing = Vec::new();
        while dir != "/" {
            match attr_of(fs, dir).await? {
                // Everything above a directory is a directory, too.
                Some(attr) if attr.is_dir() => break,
                Some(_) => return Err(is_object(dir)),
                None => missing.push(dir),
            }
            dir = parent(dir);
        }
        missing.reverse();
        Ok(Self(missing))
    }

    /// Runs `write`, which has `condition`, so that the directories exist afterwards and all clients know it.
    pub(crate) async fn write<T, E, F>(
        self,
        fs: &FileSystem,
        condition: &WriteCondition,
        write: impl Fn() -> F,
    ) -> S3Result<T>
    where
        F: Future<Output = Result<T, E>>,
        E: Into<UploadError>,
    {
        let mut written = write().await.map_err(E::into);
        // Only stores with real directories need them first.
        if matches!(&written, Err(UploadError::Client(error)) if error.kind() == ErrorKind::NotFound)
        {
            for dir in &self.0 {
                match fs.mkdir(dir, &Attributes::default()).await {
                    // Another request was faster, and the caches may not know it yet.
                    Err(error) if error.refusal() == Some(Refusal::Exists) => {
                        fs.refresh(dir, false).await.map(drop)
                    }
                    created => created.map(drop),
                }
                .map_err(s3_error)?;
            }
            written = write().await.map_err(E::into);
        }
        for dir in self.0 {
            fs.refresh(dir, false).await.map_err(s3_error)?;
        }
        written.map_err(|error| match error {
            UploadError::Client(error) => condition.explain(error),
            error => error.into(),
        })
    }
}

/// Returns the attributes of `path`, if it exists.
async fn attr_of(fs: &FileSystem, path: &str) -> S3Result<Option<Arc<Attr>>> {
    match fs.look_up(path).await {
        Ok(answer) => Ok(answer.attr),
        Err(ClientError::NotADirectory { .. }) => Ok(None),
        Err(error) => Err(s3_error(error)),
    }
}

/// Returns the answer for a key below the object at `path`.
fn is_object(path: &str) -> S3Error {
    conflict(format!(
        "This key begins with that of another object and a slash, and a file system cannot have both: {path} is a file."
    ))
}

/// Returns the answer for a key that another object excludes.
fn conflict(message: String) -> S3Error {
    S3Error::with_message(S3ErrorCode::InvalidRequest, message)
}

/// Returns the directory that contains the normalized `path`.
fn parent(path: &str) -> &str {
    match path.rfind('/') {
        None | Some(0) => "/",
        Some(slash) => &path[..slash],
    }
}

/// Accepts that there was no object to be deleted, as S3 does.
fn accept_missing(removed: Result<(), ClientError>) -> S3Result<()> {
    let Err(error) = removed else {
        return Ok(());
    };
    let is_missing = error.kind() == ErrorKind::NotFound
        || matches!(
            error.refusal(),
            Some(Refusal::IsADirectory | Refusal::NotADirectory | Refusal::NotEmpty)
        );
    match is_missing {
        true => Ok(()),
        false => Err(s3_error(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parent_of_a_path_is_its_directory() {
        assert_eq!(parent("/a/b c/d"), "/a/b c");
        assert_eq!(parent("/a"), "/");
        assert_eq!(parent("/"), "/");
    }

    #[test]
    fn deleting_what_is_no_object_succeeds() {
        let refused = |refusal| ClientError::Refused {
            action: "remove",
            path: "/a".to_owned(),
            refusal,
        };
        assert!(accept_missing(Err(refused(Refusal::IsADirectory))).is_ok());
        assert!(accept_missing(Err(refused(Refusal::ReadOnly))).is_err());
        let path = "/a".to_owned();
        assert!(accept_missing(Err(ClientError::NotFound { path })).is_ok());
    }
}
