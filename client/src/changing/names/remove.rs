//! Removes files, links and empty directories.

use std::sync::Arc;

use millpond_names::UnlinkOutcome;
use millpond_proto::{ErrorKind, PathChange, Refusal, change};
use millpond_ufs::move_file::{ignore_missing, may_have_happened};
use millpond_ufs::name::UNFINISHED;
use millpond_ufs::{Attributes, Metadata, RemoveMode, UfsError};

use super::entry_changes;
use crate::changing::ChangeService;
use crate::cluster::namespace;
use crate::cluster::target::Target;
use crate::coherence::reader::{Scope, Ticket};
use crate::error::ClientError;
use crate::metadata::seen::SeenEntry;
use crate::metadata::turns::Turn;

/// The kind of entry that a call removes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Removed {
    File,
    Directory,
}

impl ChangeService {
    /// Removes the file or link `path`. If it is being written, its open handles stay usable.
    pub(crate) async fn unlink(self: &Arc<Self>, path: &str) -> Result<(), ClientError> {
        let path = namespace::normalize(path)?;
        let target = self.existing_target("remove", path).await?;
        let ticket = self.parent_ticket(&target);
        // Programs claim a file by removing it, so only one of two hosts may succeed.
        let seen = (self.metadata.seen(path)).filter(|_| self.metadata.hears_others());
        let removal = async {
            let entry = seen.as_ref().and_then(SeenEntry::current);
            if entry.is_none_or(Metadata::is_directory) {
                return target.ufs.remove(&target.below, RemoveMode::Any).await;
            }
            if target.ufs.remove_seen(&target.below).await?
                && let Some(parent) = change::parent(path)
            {
                self.metadata.marked.insert(parent);
            }
            Ok(())
        };
        let call = remove_checked(removal, || target.ufs.stat(&target.below));
        self.trace_before_removal(&target).await;
        let removed = self
            .remove_with_draft(path, self.make_removal(&target, Removed::File, call))
            .await;
        // The store may never have had the file.
        if removed
            .as_ref()
            .err()
            .is_none_or(|error| error.kind() == ErrorKind::NotFound)
        {
            self.staging.lost.note_removal(path);
        }
        removed?;
        self.keep_empty_parent(&target, ticket).await;
        Ok(())
    }

    /// Removes the empty directory `path`, or one whose rename was given up.
    pub(crate) async fn rmdir(self: &Arc<Self>, path: &str) -> Result<(), ClientError> {
        let path = namespace::normalize(path)?;
        let target = self.existing_target("remove", path).await?;
        if self.has_draft_below(path) {
            return Err(ClientError::refused("remove", path, Refusal::NotEmpty));
        }
        let ticket = self.parent_ticket(&target);
        let call = remove_checked(target.ufs.remove_dir(&target.below), || {
            target.ufs.stat(&target.below)
        });
        let call = async {
            match self.emptied.remove(path) {
                true => ignore_missing(call.await),
                false => call.await,
            }
        };
        if !Box::pin(self.discard_unfinished(&target)).await? {
            self.make_removal(&target, Removed::Directory, call).await?;
        }
        self.metadata.marked.remove(path);
        self.keep_empty_parent(&target, ticket).await;
        Ok(())
    }

    /// Removes `target` by `call`, and tells other clients what has become of the files that they have
    /// open there.
    pub(super) async fn make_removal<T>(
        self: &Arc<Self>,
        target: &Target,
        kind: Removed,
        call: impl Future<Output = Result<T, UfsError>>,
    ) -> Result<T, ClientError> {
        let (mut changes, call) = (entry_changes(target), Box::pin(call));
        let Some(note) = self.metadata.unlink_note(target) else {
            return self.make_change("removing", target, &changes, call).await;
        };
        // Programs try to remove directories that are in use, so those get no first note.
        if kind == Removed::File {
            changes.push(note.to_change());
        }
        let success = match kind == Removed::File && target.has_other_names().await {
            true => UnlinkOutcome::Renamed,
            false => UnlinkOutcome::Removed,
        };
        let report = |removed: &Result<T, ClientError>| {
            let has_failed =
                matches!(removed, Err(ClientError::Ufs(error)) if !may_have_happened(error));
            let outcome = match kind {
                Removed::Directory if has_failed => return Vec::new(),
                Removed::File if has_failed => UnlinkOutcome::Failed,
                Removed::File if removed.is_ok() => success,
                // A directory may have new files that only their hosts know. On a local disk, `rm -r`
                // would have removed them, and `rmdir` would have failed.
                Removed::File | Removed::Directory => UnlinkOutcome::Unknown,
            };
            vec![note.with_outcome(outcome).to_change()]
        };
        let limited = self.within_deadline("removing", target, call);
        self.run_change(Turn::Exclusive, &changes, limited, report)
            .await
    }

    /// Returns the ticket by which a removal of `entry` finds other changes in its directory; `None`
    /// if this client hears of none, or the removal goes into a log.
    pub(super) fn parent_ticket(&self, entry: &Target) -> Option<Ticket> {
        let dir = Scope::Entries(change::parent(&entry.path)?);
        (self.metadata.hears_others() && !self.cluster.writes_back(entry.mount))
            .then(|| self.metadata.coherence.ticket(dir))
    }

    /// Gives the parent of `removed`, an entry that is gone, a marker object if it is empty. Without one the directory
    /// would disappear from its object store. With `directories=implicit` it does, which is announced.
    /// `ticket` is from before the removal, if the store has looked for other entries in that.
    pub(super) async fn keep_empty_parent(
        self: &Arc<Self>,
        removed: &Target,
        ticket: Option<Ticket>,
    ) {
        let is_implicit = !removed.abilities.atomic_rename
            && self.cluster.has_implicit_directories(removed.mount);
        if is_implicit && let Some(outer) = Box::pin(self.outermost_name(removed)).await {
            for change in Box::pin(self.announce_parents(&outer, true)).await {
                self.metadata.publish(change);
            }
        }
        let (Some(parent), Some((below, _))) = (
            change::parent(&removed.path),
            removed.below.rsplit_once('/'),
        ) else {
            return;
        };
        if removed.abilities.atomic_rename || self.metadata.marked.contains(parent) {
            return;
        }
        if is_implicit {
            return Box::pin(self.announce_emptied_parents(removed)).await;
        }
        // Removals at the same time may each have counted on the other's entry. A removal or rename of
        // the directory itself must not be undone.
        let is_other = |other: &PathChange| {
            other.concerns_listing(parent)
                && other.path != removed.path
                && other.path != parent
                && !other.path.contains(UNFINISHED)
        };
        if ticket.is_some_and(|ticket| self.metadata.coherence.may_cache(ticket, is_other)) {
            return;
        }
        match removed.ufs.create_dir(below, &Attributes::default()).await {
            Ok(()) => self.metadata.marked.insert(parent),
            // The directory is not empty.
            Err(error) if error.refusal() == Some(Refusal::Exists) => {}
            Err(error) => tracing::debug!(
                path = parent,
                error = &error as &dyn std::error::Error,
                "an empty directory may disappear: its marker could not be written"
            ),
        }
    }
}

/// Runs `remove`. If its outcome is unknown, it counts as successful if `stat` finds the entry gone.
async fn remove_checked<S>(
    remove: impl Future<Output = Result<(), UfsError>>,
    stat: impl FnOnce() -> S,
) -> Result<(), UfsError>
where
    S: Future<Output = Result<Metadata, UfsError>>,
{
    let error = match remove.await {
        Err(error) if may_have_happened(&error) => error,
        result => return result,
    };
    match stat().await {
        Err(gone) if gone.kind() == ErrorKind::NotFound => Ok(()),
        Ok(_) | Err(_) => Err(error),
    }
}

/// Reports whether a directory was not removed because of objects with data that no listing shows.
pub(super) fn hides_data(error: &UfsError) -> bool {
    error.refusal() == Some(Refusal::NotEmpty) && error.hint().is_some()
}
