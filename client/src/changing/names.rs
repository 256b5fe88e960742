//! Changes of names and attributes: directories, links, renames, removals.
//!
//! | module | holds |
//! |---|---|
//! | `validation` | checks before a store is asked |
//! | `make`, `copy` | directories, links and special files; copies within a store |
//! | `placeholders` | the empty objects that stand for files of `O_EXCL` until they are closed |
//! | `link_by_copy` | links in stores that have none, for programs that publish files with them |
//! | `remove`, `remove_all` | the removal of one entry, and of a directory with everything in it |
//! | `rename`, `move_tree`, `tree_move`, `journal` | renames; those of directories in object stores, and notes of them |
//! | `claim` | decides which of several directories gets a name |
//! | `objects` | tags, versions and removals as S3 has them |
//! | `emptied` | directories that go when they become empty |
//! | `drafts` | the consequences for files that are being written |
//! | `attributes` | modes, owners, times, extended attributes |
//! | `option_hints` | names the store option for links and modes in the log |
//!
//! # Invariants
//! - A refused change has changed nothing.
//! - After a call that has reached the store, no cache keeps the old state.
//! - A call that may have taken place is repeated only if the repetition has the same outcome.

mod attributes;
mod claim;
mod copy;
mod drafts;
pub(crate) mod emptied;
pub(crate) mod journal;
pub(crate) mod link_by_copy;
mod make;
mod marks;
mod move_tree;
pub(crate) mod new_parents;
mod objects;
pub(crate) mod option_hints;
pub(crate) mod placeholders;
mod progress;
mod remove;
mod remove_all;
mod rename;
mod tree_move;
pub(crate) mod validation;

use std::sync::Arc;

use millpond_net::clock;
use millpond_proto::PathChange;
use millpond_ufs::UfsError;
pub use remove_all::{HiddenData, Removal};
pub(super) use rename::rename_changes;

use crate::attr::Attr;
use crate::changing::ChangeService;
use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::metadata::change_of;
use crate::metadata::turns::Turn;

impl ChangeService {
    /// Makes `changes` by `call`, within the client's deadline, and caches what a volume returns.
    async fn make_change<T>(
        self: &Arc<Self>,
        action: &'static str,
        target: &Target,
        changes: &[PathChange],
        call: impl Future<Output = Result<T, UfsError>>,
    ) -> Result<T, ClientError> {
        let limited = self.within_deadline(action, target, call);
        self.run_and_cache(Turn::Exclusive, target, changes, limited)
            .await
    }

    /// Does the same in this kind of `turn` for a `call` that makes the new entry `target`.
    async fn make_entry<T>(
        self: &Arc<Self>,
        turn: Turn,
        action: &'static str,
        target: &Target,
        call: impl Future<Output = Result<T, UfsError>>,
    ) -> Result<T, ClientError> {
        let _coming = self.emptied.keep_above(&target.path);
        let checked = async {
            Box::pin(self.check_parent_in_turn(target)).await?;
            self.within_deadline(action, target, call).await
        };
        self.run_and_cache(turn, target, &entry_changes(target), checked)
            .await
    }

    /// Makes `changes` by `call` in this kind of `turn`, and caches what a volume returns.
    async fn run_and_cache<T>(
        self: &Arc<Self>,
        turn: Turn,
        target: &Target,
        changes: &[PathChange],
        call: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        let (seq, begun) = (self.metadata.coherence.seq(), clock::now());
        let done = self.run_change(turn, changes, call, |_| Vec::new()).await?;
        // The commit of a volume returns the changed inodes, for which the kernel asks next.
        for PathChange { path, .. } in changes {
            if let Some(volume) = target.ufs.inodes()
                && let Some(below) = target.below_of(path)
                && let Some(found) = volume.seen_since(below, begun)
            {
                let attr = Attr::from_metadata(found, target.mount, &*target.ufs, below);
                self.metadata.cache_written(path, Arc::new(attr), seq);
            }
        }
        Ok(done)
    }

    /// Runs `call` on the store of `target`, and fails it at the client's deadline.
    pub(super) async fn within_deadline<T>(
        &self,
        action: &'static str,
        target: &Target,
        call: impl Future<Output = Result<T, UfsError>>,
    ) -> Result<T, ClientError> {
        // Such a call may wait for shipping, and fails by itself when that makes no progress.
        if self.cluster.writes_back(target.mount) {
            return Ok(call.await?);
        }
        match tokio::time::timeout(self.cluster.config.deadline, call).await {
            Ok(result) => result.map_err(ClientError::from),
            Err(_) => Err(self.cluster.timeout_error(action, &target.path)),
        }
    }

    /// Makes `changes` by `call`, in which the store moves data. That takes as long as the store needs.
    pub(super) async fn make_long_change<T>(
        self: &Arc<Self>,
        changes: &[PathChange],
        call: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        self.run_change(Turn::Exclusive, changes, call, |_| Vec::new())
            .await
    }

    /// Makes `changes` by `call` in this kind of `turn`, and draws this client's conclusions. `report`
    /// returns the notes that tell other clients what has become of the names that the call takes.
    async fn run_change<T>(
        self: &Arc<Self>,
        turn: Turn,
        changes: &[PathChange],
        call: impl Future<Output = Result<T, ClientError>>,
        report: impl FnOnce(&Result<T, ClientError>) -> Vec<PathChange>,
    ) -> Result<T, ClientError> {
        let changing = (self.metadata).change_and_report(changes, turn, Box::pin(call), report);
        let result = changing.await;
        // A program that uses a mount sees only `ENOTEMPTY`, for a directory that lists as empty.
        if let Err(ClientError::Ufs(error)) = &result
            && remove::hides_data(error)
        {
            tracing::warn!("{error}");
        }
        if result.is_err() {
            // The cached listing that allowed the change may be outdated.
            self.metadata.forget_here(changes);
        }
        result
    }
}

/// Returns the changes to announce when an entry appears or disappears at `target`. The first one is the entry itself.
/// In a file system, its parent's modification time changes too.
pub(crate) fn entry_changes(target: &Target) -> Vec<PathChange> {
    let mut changes = vec![change_of(&target.path)];
    if target.is_file_system()
        && let Some(parent) = millpond_proto::change::parent(&target.path)
    {
        changes.push(change_of(parent));
    }
    changes
}
