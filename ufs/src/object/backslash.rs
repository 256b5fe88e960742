//! Refusal of names with a backslash in stores that treat it as a slash.

// There `dir\f` would be the file `f` in `dir`, and the wrong file would be read, replaced or
// removed. Azure does so, and SeaweedFS, which names itself in its answers. Other S3-compatible
// stores are tested before the first change of such a name, since a proxy may hide that name.

use bytes::Bytes;
use millpond_proto::ErrorKind;
use tokio::sync::OnceCell;

use super::backend::Backslash;
use super::{ExtraHeaders, HeadResult, ObjectTree};
use crate::error::{UfsError, UfsOp};
use crate::metadata::UfsEntry;
use crate::write::Condition;

/// The result of the test: `true` if the store treats a backslash as a slash. It is empty before
/// the test.
#[derive(Debug, Default)]
pub(super) struct TriedBackslash(OnceCell<bool>);

impl ObjectTree {
    /// Refuses `path` if the store is known to take it for another path.
    pub(super) fn refuse_backslash(&self, op: UfsOp, path: &str) -> Result<(), UfsError> {
        match path.contains('\\') && self.backslash_is_slash() == Some(true) {
            true => Err(self.backslash_refused(op, path)),
            false => Ok(()),
        }
    }

    /// Refuses a change of `path` if the store takes it for another path. Tests the store if that
    /// is not known.
    pub(super) async fn check_backslash(&self, op: UfsOp, path: &str) -> Result<(), UfsError> {
        if !path.contains('\\') {
            return Ok(());
        }
        let is_slash = match self.backslash_is_slash() {
            Some(is_slash) => is_slash,
            None => {
                let tried = self.backslash.0.get_or_try_init(|| {
                    Box::pin(self.with_trial_key(move |key| self.try_backslash(op, key)))
                });
                *tried.await?
            }
        };
        match is_slash {
            true => Err(self.backslash_refused(op, path)),
            false => Ok(()),
        }
    }

    /// Removes names from a listing that could not be opened, and returns their number.
    pub(super) fn hide_backslashes(&self, entries: &mut Vec<UfsEntry>) -> u64 {
        if self.backslash_is_slash() != Some(true) {
            return 0;
        }
        let before = entries.len();
        entries.retain(|entry| !entry.name.contains('\\'));
        (before - entries.len()) as u64
    }

    /// Reports whether the store treats a backslash as a slash, or returns `None` if that is not
    /// known.
    fn backslash_is_slash(&self) -> Option<bool> {
        match self.backend.traits().backslash {
            Backslash::Kept => Some(false),
            Backslash::Slash => Some(true),
            Backslash::Unknown => self.backslash.0.get().copied(),
        }
    }

    /// Tests the store: writes an empty object under a name with a backslash, looks for it under
    /// the name with a slash, and deletes it.
    async fn try_backslash(&self, op: UfsOp, start: String) -> Result<bool, UfsError> {
        let (put, other) = (format!("{start}\\x"), format!("{start}/x"));
        let (data, extra) = (Bytes::new(), ExtraHeaders::default());
        self.writer()
            .put_object(op, &put, data, &extra, &Condition::Any)
            .await?;
        let found = self.backend.head(&other).await;
        // The test object is deleted first, whatever the look-up has found.
        if let Err(error) = self.writer().delete(op, &put).await {
            tracing::warn!(%error, "the empty object of a test for backslashes could not be removed");
        }
        Ok(found? != HeadResult::Nothing)
    }

    fn backslash_refused(&self, op: UfsOp, path: &str) -> UfsError {
        let uri = format!("{}/{path}", self.uri);
        let cause = "the store treats a backslash as a slash, so the name belongs to another file";
        UfsError::new(ErrorKind::Invalid, op, uri, cause)
            .with_hint("choose a name without a backslash")
    }
}
