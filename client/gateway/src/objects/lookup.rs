//! Finds the objects that a look-up of their path does not: markers, and those that a directory hides.

use std::sync::Arc;

use futures::TryStreamExt as _;
use millpond_client::{Attr, ClientError, FileHandle, FileSystem};
use millpond_proto::ErrorKind;
use millpond_ufs::Metadata;
use millpond_ufs::object_call::{KeyQuery, ObjectCall, ObjectInfo};

use crate::error::is_missing;
use crate::objects::changes::object_call;
use crate::objects::directories::{is_inode, parent};

/// Describes the object at `path`, which is no marker.
pub(crate) async fn describe_file(
    fs: &FileSystem,
    path: &str,
) -> Result<(Attr, ObjectInfo), ClientError> {
    let described = Some(fs.describe_object(path).await?).filter(|(attr, _)| attr.is_file());
    described.ok_or_else(|| not_found(path))
}

/// Opens the object at `path`, where the namespace shows no file.
pub(crate) async fn open_hidden(
    fs: &FileSystem,
    path: &str,
) -> Result<Arc<FileHandle>, ClientError> {
    if is_inode(&fs.stat(path).await?) {
        return Err(not_found(path));
    }
    // Programs ask this of every directory. Unlike a missing object, a listing is cached.
    let name = path.rsplit('/').next().unwrap_or(path);
    let query = KeyQuery {
        prefix: name.to_owned(),
        is_shallow: true,
        limit: 2,
        ..KeyQuery::default()
    };
    if let Ok(batch) = fs.list_keys(parent(path), query).await
        && (batch.next.is_none() || (!batch.is_unordered && !batch.keys.is_empty()))
        && batch.keys.iter().all(|(key, _)| key != name)
    {
        return Err(not_found(path));
    }
    fs.open_described(path, describe_file(fs, path).await?.0)
        .await
}

/// Describes the marker of the directory at `path`. A directory without entries has one in any case.
pub(crate) async fn describe_marker(
    fs: &FileSystem,
    path: &str,
) -> Result<ObjectInfo, ClientError> {
    match object_call(fs, path, ObjectCall::DescribeMarker).await {
        Err(error) if is_missing(&error) || error.kind() == ErrorKind::Unsupported => {}
        described => return described,
    }
    let attr = fs.stat(path).await?;
    if !attr.is_dir() || !is_inode(&attr) {
        return Err(not_found(path));
    }
    let mut pages = fs.pages(path);
    while let Some(page) = pages.try_next().await? {
        if !page.entries().is_empty() {
            return Err(not_found(path));
        }
    }
    Ok(ObjectInfo::plain(Metadata {
        mtime: attr.mtime,
        ..Metadata::directory()
    }))
}

fn not_found(path: &str) -> ClientError {
    ClientError::NotFound {
        path: path.to_owned(),
    }
}
