//! The write id that a shipped object carries, and what it proves.
//!
//! The id of a saved file ends with a checksum of its object's URI. So an object with such an id
//! was shipped to that very place. A copy that another program has made elsewhere keeps the id, but
//! fails the check.

use std::time::SystemTime;

use bytes::Bytes;
use millpond_proto::FileVersion;
use millpond_proto::checksum::crc32c;
use millpond_ufs::object_call::{ObjectCall, ObjectInfo, WRITE_ID};
use millpond_ufs::{Attributes, Ufs};
use millpond_write_log::WriteId;

use crate::ambient;
use crate::failure::Result;

/// The extended attribute that takes the place of [`WRITE_ID`] in local directories.
pub(crate) const WRITE_ID_XATTR: &str = "user.millpond-write-id";

/// Returns the id for a new content that is saved as the object `uri`.
pub(crate) fn new_id_for(uri: &str) -> WriteId {
    WriteId(ambient::random::<u128>() << 32 | u128::from(crc32c(uri.as_bytes())))
}

/// Reports whether the content `id` was saved as the object `uri`, and not renamed or copied to it.
pub(crate) fn is_id_for(id: WriteId, uri: &str) -> bool {
    id.0 as u32 == crc32c(uri.as_bytes())
}

/// Reports whether `version` was saved through write-back as the object `uri`. Whoever overwrites
/// it has then seen nothing that another program has written.
pub fn is_saved_version(version: &FileVersion, uri: &str) -> bool {
    WriteId::of_version(version).is_some_and(|id| is_id_for(id, uri))
}

/// Adds the write id to the attributes of a file for `store`.
pub(crate) fn add_write_id(store: &dyn Ufs, attributes: &mut Attributes, id: WriteId) {
    if store.abilities().local_files {
        attributes
            .xattrs
            .insert(WRITE_ID_XATTR.to_owned(), stamp(id, attributes.mtime));
    } else {
        attributes
            .headers
            .get_or_insert_default()
            .user
            .insert(WRITE_ID.to_owned(), id.to_string());
    }
}

/// Returns the version of the object at `path` if it carries the write id `id`.
pub(crate) async fn version_with_id(
    store: &dyn Ufs,
    path: &str,
    id: WriteId,
) -> Result<Option<FileVersion>> {
    let found = write_id_at(store, path).await?;
    Ok(found.filter(|(own, _)| *own == id).map(|(_, it)| it))
}

/// Returns the write id that the object at `path` carries, and its version.
pub(crate) async fn write_id_at(
    store: &dyn Ufs,
    path: &str,
) -> Result<Option<(WriteId, FileVersion)>> {
    if store.abilities().local_files {
        let metadata = store.stat(path).await?;
        let found = store
            .attributes(path, None)
            .await?
            .xattrs
            .remove(WRITE_ID_XATTR);
        let id = found.and_then(|found| {
            let id = std::str::from_utf8(&found).ok()?.split(' ').next()?;
            id.parse()
                .ok()
                .filter(|id| found == stamp(*id, metadata.mtime))
        });
        return Ok(id.zip(metadata.version));
    }
    let info = ObjectInfo::try_from(store.object_call(path, &ObjectCall::Describe(None)).await?)?;
    let id = info
        .headers
        .user
        .get(WRITE_ID)
        .and_then(|id| id.parse().ok());
    Ok(id.zip(info.metadata.version))
}

// A local file keeps its extended attributes when another program writes into it, but not its time.
fn stamp(id: WriteId, mtime: Option<SystemTime>) -> Bytes {
    let since = mtime.and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok());
    format!("{id} {}", since.unwrap_or_default().as_micros()).into()
}
