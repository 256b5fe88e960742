//! Changes of names and attributes: directories, links, renames, removals.
//!
//! | module | holds |
//! |---|---|
//! | `validation` | checks before a store is asked |
//! | `make`, `copy` | directories, links and special files; copies within a store |
//! | `remove`, `remove_all` | the removal of one entry, and of a directory with everything in it |
//! | `rename`, `move_tree`, `journal` | renames; those of directories in object stores, and notes of them |
//! | `objects` | tags, versions and removals as S3 has them |
//! | `markers` | directories that remain when they become empty |
//! | `drafts` | the consequences for files that are being written |
//! | `attributes` | modes, owners, times, extended attributes |
//!
//! # Invariants
//! - A refused change has changed nothing.
//! - After a call that succeeded, or whose outcome is unknown, no cache keeps the old state.
//! - A call that may have taken place is repeated only if the repetition has the same outcome.

mod attributes;
mod copy;
mod drafts;
pub(crate) mod journal;
mod make;
pub(crate) mod markers;
mod move_tree;
mod objects;
mod remove;
mod remove_all;
mod rename;
pub(crate) mod validation;

use std::sync::Arc;

use millpond_proto::{ErrorKind, PathChange, Refusal};
use millpond_ufs::UfsError;
pub use remove_all::Removal;

use crate::changing::ChangeService;
use crate::cluster::target::Target;
use crate::error::ClientError;

impl ChangeService {
    /// Makes one change by `call`, within the client's deadline. Announces `changes` if it took place or may have.
    async fn make_change<T>(
        self: &Arc<Self>,
        action: &'static str,
        target: &Target,
        changes: &[PathChange],
        call: impl Future<Output = Result<T, UfsError>>,
    ) -> Result<T, ClientError> {
        // This is the one place that makes changes of names known. After a failure that leaves the outcome open, the
        // caches forget the old state as well.
        let limit = self.cluster.config.deadline;
        let result = match tokio::time::timeout(limit, call).await {
            Ok(result) => result.map_err(ClientError::from),
            Err(_) => Err(self.cluster.timeout_error(action, &target.path)),
        };
        self.announce_outcome(changes, result).await
    }

    /// Announces `changes` if the call with this `result` took place or may have, and returns the result.
    // Called directly for calls in which the store itself moves data. They take as long as the store needs, so the
    // client's deadline does not apply.
    async fn announce_outcome<T>(
        self: &Arc<Self>,
        changes: &[PathChange],
        result: Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        match &result {
            Ok(_) => self.metadata.announce(changes, None).await,
            Err(error) if may_have_happened(error) => self.metadata.announce(changes, None).await,
            // The nodes may still know the path as absent, and would tell that to the caller's next step.
            Err(error) if error.refusal() == Some(Refusal::Exists) => {
                self.metadata.announce(changes, None).await
            }
            // The store refused the change, so the cached state that allowed it is outdated.
            Err(_) => self.metadata.forget_here(changes),
        }
        result
    }
}

/// Reports whether the failed change may have taken place.
fn may_have_happened(error: &ClientError) -> bool {
    error.refusal().is_none()
        && matches!(
            error.kind(),
            ErrorKind::Timeout | ErrorKind::Unavailable | ErrorKind::Internal
        )
}

/// Returns the changes to announce when an entry appears or disappears at `target`. The first one is the entry itself.
/// In a local directory, its parent's modification time changes too.
pub(crate) fn entry_changes(target: &Target) -> Vec<PathChange> {
    let mut changes = vec![PathChange {
        path: target.path.clone(),
        recursive: false,
    }];
    if target.abilities.local_files
        && let Some(parent) = millpond_proto::change::parent(&target.path)
    {
        changes.push(PathChange {
            path: parent.to_owned(),
            recursive: false,
        });
    }
    changes
}
