//! Lets a process of a cluster open a snapshot while its store is down.
//!
//! The blocks of a snapshot's object are found by its ETag and size, which a HEAD tells. The
//! *pointer* is a hidden file of fixed length that has them too, and whose version is the snapshot's
//! id. Cache nodes keep it as they keep the object. A wrong one cannot show other files, because the
//! id is a hash of all rows.

use std::pin::pin;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use millpond_proto::FileVersion;
use millpond_ufs::UfsError;
use tokio::time::timeout;

use crate::address::SnapshotName;
use crate::object::{ObjectReader, StoredObject};
use crate::reader::{FoundObject, find_object, unusable};

/// Bytes of a pointer, which ends with zeros.
const LEN: usize = 1024;

/// Longest wait for the store before the pointer is read.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);

/// The version, the size and the time of an object.
type Content = (FileVersion, u64, Option<SystemTime>);

/// Returns the path of the pointer to the snapshot's `object`.
pub(crate) fn path_of(object: &str) -> String {
    format!("{object}.pointer")
}

/// Returns the bytes of the pointer to an object.
pub(crate) fn encode((object, created): FoundObject) -> Result<Bytes, UfsError> {
    let content: Content = (object.version, object.size, created);
    let bytes = postcard::to_vec(&content).ok().filter(|it| it.len() <= LEN);
    let mut bytes = bytes.ok_or_else(|| unusable(&object.path, "its ETag is too long".into()))?;
    bytes.resize(LEN, 0);
    Ok(bytes.into())
}

/// Returns the object of the snapshot `name` as the cache nodes know it. They ask the store if they
/// do not, and then keep its answer.
pub(crate) async fn read(reader: &ObjectReader, name: &SnapshotName) -> Option<FoundObject> {
    let path = name.object();
    let version = FileVersion::ETag(name.id?.to_string().into());
    let pointer = StoredObject::in_store(&*reader.store, path_of(&path), version, LEN as u64);
    let bytes = reader.nodes.as_ref()?.read_whole(&pointer).await?;
    let (version, size, created): Content = postcard::from_bytes(&bytes).ok()?;
    let object = StoredObject::in_store(&*reader.store, path, version, size);
    Some((object, created))
}

/// Does the same as [`find_object`], but reads the pointer if the store does not answer.
pub(crate) async fn find_in_store_or_nodes(
    reader: &ObjectReader,
    name: &SnapshotName,
) -> Result<Option<FoundObject>, UfsError> {
    // The store comes first, since only it knows that a snapshot was removed.
    let mut asking = pin!(find_object(reader, name.object()));
    let failure = match timeout(STORE_TIMEOUT, &mut asking).await {
        Ok(Err(error)) if error.kind().is_transient() => Some(error),
        Ok(answer) => return answer,
        Err(_) => None,
    };
    match (read(reader, name).await, failure) {
        (Some(found), _) => Ok(Some(found)),
        (None, Some(error)) => Err(error),
        (None, None) => asking.await,
    }
}
