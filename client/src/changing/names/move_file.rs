//! Renames a file in a store that cannot do so in one step: copies it, and removes the version that
//! was copied. A file that somebody saves under the old name meanwhile is never lost.

use millpond_proto::ErrorKind;
use millpond_proto::wire::manage::RenamedFile;
use millpond_ufs::{Condition, Metadata, UfsError};

use super::remove::{may_have_happened, remove_surely};
use super::rename::renamed_file;
use crate::cluster::target::Target;
use crate::error::ClientError;

/// Most copies of a file that is replaced again and again. After them, its last version stays.
const MAX_COPIES: usize = 3;

/// Moves the file `source`, which was last seen as `seen`. `condition` says what may be replaced at
/// `target`. Returns the versions for the nodes, if it is certain which one was copied.
pub(super) async fn move_file(
    source: &Target,
    target: &Target,
    mut seen: Metadata,
    mut condition: Condition,
) -> Result<Option<RenamedFile>, ClientError> {
    for _ in 0..MAX_COPIES {
        let copy = copy_file(source, target, &seen, &condition).await?;
        let error = match remove_original(source, &seen).await {
            Ok(()) => return Ok(copy.version.and_then(|new| renamed_file(&seen, Some(new)))),
            Err(error) => error,
        };
        let Some(now) = source.stat(None).await? else {
            break;
        };
        if now.version == seen.version && error.kind() != ErrorKind::NotFound {
            if !may_have_happened(&error) {
                return Err(error.into());
            }
            remove_surely(|| remove_original(source, &seen)).await?;
            break;
        }
        if now.is_directory() || copy.version == seen.version || copy.size != now.size {
            // It came after the copy, and stays.
            break;
        }
        // The store may have copied the new file, which must not stay under both names. So that one
        // is moved, as if the rename had begun after it was saved.
        seen = now;
        if let Some(version) = copy.version.filter(|_| condition != Condition::Any) {
            condition = Condition::Version(version);
        }
    }
    Ok(None)
}

/// Copies the file, and once more if the outcome is unknown and it is still the one that was `seen`.
async fn copy_file(
    source: &Target,
    target: &Target,
    seen: &Metadata,
    condition: &Condition,
) -> Result<Metadata, UfsError> {
    let ufs = &source.ufs;
    match ufs.copy(&source.below, &target.below, condition).await {
        // With a condition, the first attempt may have put a copy in the way of the second.
        Err(error) if may_have_happened(&error) && *condition == Condition::Any => {
            if ufs.stat(&source.below).await?.version != seen.version {
                return Err(error);
            }
            ufs.copy(&source.below, &target.below, condition).await
        }
        result => result,
    }
}

/// Removes the file if it is still the one that was `seen`, and is `Stale` otherwise.
async fn remove_original(source: &Target, seen: &Metadata) -> Result<(), UfsError> {
    match &seen.version {
        Some(version) => source.ufs.remove_copied(&source.below, version).await,
        None => source.ufs.remove(&source.below).await,
    }
}
