//! Asks a store for the state of one path, with the cheapest request that tells it.

use std::time::UNIX_EPOCH;

use millpond_proto::{ErrorKind, FileVersion};
use millpond_ufs::error::if_found;
use millpond_ufs::name::find_fault;
use millpond_ufs::object_call::{ObjectAnswer, ObjectCall, ObjectInfo};
use millpond_ufs::{Metadata, Ufs, UfsError};

/// Returns the attributes of `path` in `ufs`; `None` if nothing is there. `known` are its expired
/// attributes.
///
/// A HEAD confirms a known object, at a twelfth of the price of the LIST that a look-up takes. It
/// does not show a new directory of the same name, which the next listing does.
///
/// # Errors
/// The errors of [`Ufs::stat`] other than `NotFound`.
pub async fn look_up(
    ufs: &dyn Ufs,
    path: &str,
    known: Option<&Metadata>,
) -> Result<Option<Metadata>, UfsError> {
    let is_object = |known: &&Metadata| {
        matches!(
            known.version,
            Some(FileVersion::ETag(_) | FileVersion::Id(_))
        )
    };
    if let Some(known) = known.filter(is_object) {
        match ufs.object_call(path, &ObjectCall::Describe(None)).await {
            // The known attributes stay, since a HEAD rounds the time that a listing has given.
            Ok(ObjectAnswer::Info(info)) if is_same_state(&info.metadata, known) => {
                return Ok(Some(known.clone()));
            }
            Err(error) if matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Busy) => {
                return Err(error);
            }
            // Some stores and proxies fail every HEAD, and are looked up without one.
            Ok(_) | Err(_) => {}
        }
    }
    if_found(ufs.stat(path).await)
}

/// Describes the object at `path` with one HEAD, whether or not a directory has the same name.
/// Returns `None` if only a look-up tells what is there. An empty object may mark a directory.
pub async fn describe_key(ufs: &dyn Ufs, path: &str) -> Option<ObjectInfo> {
    if !ufs.lists_cheaply() || path.split('/').any(|name| find_fault(name).is_some()) {
        return None;
    }
    let answer = ufs.object_call(path, &ObjectCall::Describe(None)).await;
    let info = ObjectInfo::try_from(answer.ok()?).ok()?;
    (info.metadata.size > 0 && info.metadata.version.is_some()).then_some(info)
}

/// Reports whether two answers of a store show the same state of a path. Times of modification are
/// compared in seconds, and other times not at all.
pub fn is_same_state(a: &Metadata, b: &Metadata) -> bool {
    let state = |of: &Metadata| {
        let since = of.mtime.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let seconds = since.map(|since| since.as_secs());
        (of.kind, of.size, seconds, of.mode, of.uid, of.gid)
    };
    a.version == b.version && state(a) == state(b)
}
