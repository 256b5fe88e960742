//! Renames a file in a store that cannot do so in one step: copies it, and removes the version that
//! was copied. A file that somebody saves under the old name meanwhile is never lost.

use millpond_proto::ErrorKind;

use crate::write::RemoveMode;
use crate::{Condition, Metadata, Ufs, UfsError};

/// Most copies of a file that is replaced again and again. After them, its last version stays.
const MAX_COPIES: usize = 16;

/// Bytes at the end of a copy by which a longer file is known to continue it.
const COMPARED_BYTES: u64 = 4096;

/// The rename of one file.
#[derive(Debug)]
pub struct FileMove<'a> {
    /// The store.
    pub ufs: &'a dyn Ufs,
    /// The old path.
    pub from: &'a str,
    /// The new path.
    pub to: &'a str,
    /// True if nothing was at the new path.
    pub is_new_name: bool,
}

impl FileMove<'_> {
    /// Moves the file, which was last seen as `seen`. `condition` says what may be replaced. Returns
    /// the original and its copy, if it is certain which version was copied.
    ///
    /// # Errors
    /// The store fails to copy the file, or to remove the original.
    pub async fn run(
        &self,
        mut seen: Metadata,
        mut condition: Condition,
    ) -> Result<Option<(Metadata, Metadata)>, UfsError> {
        for attempt in 1..=MAX_COPIES {
            let copy = match self.copy(&seen, &condition).await {
                Err(error) if error.kind() == ErrorKind::Stale && attempt < MAX_COPIES => {
                    // The file may have been saved again while the store was to copy it.
                    match self.ufs.stat(self.from).await {
                        Ok(now) if now.version != seen.version => seen = now,
                        _ => return Err(error),
                    }
                    continue;
                }
                copy => copy?,
            };
            let error = match self.remove_original(&seen).await {
                Ok(()) => return Ok(copy.version.is_some().then_some((seen, copy))),
                Err(error) => error,
            };
            let now = match self.ufs.stat(self.from).await {
                Err(error) if error.kind() == ErrorKind::NotFound => break,
                now => now?,
            };
            if now.version == seen.version && error.kind() != ErrorKind::NotFound {
                if !may_have_happened(&error) {
                    self.undo_if_refused(&copy, &error).await;
                    return Err(error);
                }
                remove_surely(|| self.remove_original(&seen)).await?;
                break;
            }
            let is_later = copy.version == seen.version || copy.size != now.size;
            if now.is_directory() || (is_later && !Box::pin(self.continues(&copy, &now)).await) {
                // It came after the copy, and stays.
                break;
            }
            // The store may have copied the new file or its beginning, which must not stay under both
            // names. So that one is moved, as if the rename had begun after it was saved.
            seen = now;
            if let Some(version) = copy.version.filter(|_| condition != Condition::Any) {
                condition = Condition::Version(version);
            }
        }
        Ok(None)
    }

    /// Reports whether the file, which is `now` at the old path, was appended to since its `copy`.
    async fn continues(&self, copy: &Metadata, now: &Metadata) -> bool {
        let (Some(copied), Some(present)) = (&copy.version, &now.version) else {
            return false;
        };
        if copy.size == 0 || now.size <= copy.size {
            return false;
        }
        let end = copy.size.saturating_sub(COMPARED_BYTES)..copy.size;
        let Ok(expected) = crate::read_to_bytes(self.ufs, self.to, copied, end.clone()).await
        else {
            return false;
        };
        match crate::read_to_bytes(self.ufs, self.from, present, end).await {
            Ok(found) => found == expected,
            // It has changed yet again, as a busy log does.
            Err(error) => error.kind() == ErrorKind::Stale,
        }
    }

    /// Removes `copy` if `error` says for certain that the original stays, as a leased or immutable
    /// object does. A copy that has replaced a file stays, and so does a file that has replaced it.
    pub(crate) async fn undo_if_refused(&self, copy: &Metadata, error: &UfsError) {
        if self.is_new_name
            && (error.refusal().is_some() || error.kind() == ErrorKind::Denied)
            && let Some(version) = &copy.version
            && let Err(error) = crate::ufs::ignore_replaced(
                self.ufs.remove(self.to, RemoveMode::Copied(version)).await,
            )
        {
            tracing::warn!(%error, "a failed rename left a copy of the file, which could not be removed");
        }
    }

    /// Copies the file, and once more if the outcome is unknown and it is still the one `seen`.
    async fn copy(&self, seen: &Metadata, condition: &Condition) -> Result<Metadata, UfsError> {
        let copy = || self.ufs.copy(self.from, Some(seen), self.to, condition);
        match copy().await {
            // With a condition, the first attempt may have put a copy in the way of the second.
            Err(error) if may_have_happened(&error) && *condition == Condition::Any => {
                if self.ufs.stat(self.from).await?.version != seen.version {
                    return Err(error);
                }
                copy().await
            }
            result => result,
        }
    }

    /// Removes the file if it is still the one that was `seen`, and is `Stale` otherwise.
    async fn remove_original(&self, seen: &Metadata) -> Result<(), UfsError> {
        let [old_dir, new_dir] = [self.from, self.to].map(|path| Some(path.rsplit_once('/')?.0));
        match &seen.version {
            Some(version) if old_dir == new_dir => {
                self.ufs
                    .remove(self.from, RemoveMode::BesideCopy(version))
                    .await
            }
            Some(version) => {
                self.ufs
                    .remove(self.from, RemoveMode::Copied(version))
                    .await
            }
            None => self.ufs.remove(self.from, RemoveMode::Any).await,
        }
    }
}

/// Reports whether the failed call may have taken place.
pub fn may_have_happened(error: &UfsError) -> bool {
    error.refusal().is_none() && matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Unavailable)
}

/// Treats a missing entry as removed.
///
/// # Errors
/// Any other error.
pub fn ignore_missing(removed: Result<(), UfsError>) -> Result<(), UfsError> {
    match removed {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Calls `remove`, and once more if the outcome is unknown: a repeated removal has the same one.
///
/// # Errors
/// The last call has failed, for another reason than a missing entry.
pub async fn remove_surely<F>(remove: impl Fn() -> F) -> Result<(), UfsError>
where
    F: Future<Output = Result<(), UfsError>>,
{
    let mut removed = remove().await;
    if removed.as_ref().is_err_and(may_have_happened) {
        removed = remove().await;
    }
    ignore_missing(removed)
}
