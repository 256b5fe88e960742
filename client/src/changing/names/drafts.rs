//! Applies changes of names and attributes to the files that are being written.

use std::sync::Arc;

use millpond_proto::wire::manage::Rename;
use millpond_proto::{ErrorKind, MountId, Refusal};
use millpond_ufs::{AttributeChange, Attributes, RenameMode};

use crate::attr::Attr;
use crate::changing::ChangeService;
use crate::changing::write::LockedDrafts;
use crate::cluster::target::Target;
use crate::error::ClientError;

/// A path that no file can have, since names contain no NUL.
const NOWHERE: &str = "/\0";

impl ChangeService {
    /// Refuses `action`, which creates an entry at `path`, if a file there has changes that its store does not have
    /// yet.
    pub(crate) fn check_no_draft(
        &self,
        action: &'static str,
        path: &str,
    ) -> Result<(), ClientError> {
        match self.drafts.changed(path) {
            Some(_) => Err(ClientError::refused(action, path, Refusal::Exists)),
            None => Ok(()),
        }
    }

    /// Reports whether any file below `dir` has changes that its store does not have yet.
    pub(super) fn has_draft_below(&self, dir: &str) -> bool {
        let below = self.drafts.in_tree(dir);
        below.iter().any(|(_, draft)| draft.is_changed())
    }

    /// Runs `removal`, which removes `path` from its store, while the draft of the file is locked. Then takes the
    /// draft's name away.
    pub(super) async fn remove_with_draft(
        &self,
        path: &str,
        removal: impl Future<Output = Result<(), ClientError>>,
    ) -> Result<(), ClientError> {
        let Some(draft) = self.drafts.get(path) else {
            removal.await?;
            self.drafts.mark_unlisted_removed(path);
            return Ok(());
        };
        let _lock = draft.lock().await;
        let removed = match removal.await {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                // Another host may have renamed the file first. Its changes must not be dropped then.
                draft.check_name().await;
                if !draft.belongs_to_path() {
                    return Err(error);
                }
                match draft.is_changed() {
                    // The file was never sent, so the store does not know it.
                    true => Ok(()),
                    // A tool has removed it. A later write must not bring the name back.
                    false => Err(error),
                }
            }
            result => Ok(result?),
        };
        self.drafts.mark_removed(path);
        removed
    }

    /// Flushes the drafts at and below the paths of a rename, and locks them until
    /// [`move_drafts`](Self::move_drafts).
    pub(super) async fn lock_for_rename(
        &self,
        from: &str,
        to: &str,
        mode: RenameMode,
    ) -> Result<Vec<LockedDrafts>, ClientError> {
        // An object store copies what it has. Bytes that were not sent would be missing at the new path.
        let mut paths = vec![from];
        if mode == RenameMode::Exchange {
            paths.push(to);
        }
        // Always in the same order, so that two renames cannot block each other.
        paths.sort_unstable();
        let mut held = Vec::new();
        for path in paths {
            held.push(self.lock_drafts(path).await?);
        }
        Ok(held)
    }

    /// Tells the drafts of these files, and the nodes, which versions the store has copied in `mount`.
    pub(super) async fn report_renames(&self, mount: MountId, renames: Vec<Rename>) {
        let view = Arc::clone(self.cluster.snapshot().view());
        for Rename { from, file, .. } in &renames {
            let Some((file, mount)) = file.as_ref().zip(view.mounts.by_id(mount)) else {
                continue;
            };
            for draft in self.drafts.at_and_below(&mount.path.join(from)) {
                Box::pin(draft.note_copy(&file.old, file.new.as_ref())).await;
            }
        }
        self.metadata
            .announcements
            .report_renames(mount, renames)
            .await;
    }

    /// Gives the drafts and lost files at and below `from` their new paths, and unlocks the drafts.
    pub(super) async fn move_drafts(
        self: &Arc<Self>,
        from: &str,
        to: &str,
        mode: RenameMode,
        held: Vec<LockedDrafts>,
    ) {
        self.drafts.move_last_paths(from, to, mode);
        match mode {
            RenameMode::Exchange => {
                self.drafts.rename(to, NOWHERE);
                self.drafts.rename(from, to);
                self.drafts.rename(NOWHERE, from);
            }
            RenameMode::Replace | RenameMode::NoReplace => {
                self.drafts.rename(from, to);
                self.staging.lost.note_removal(to);
            }
        }
        self.staging.lost.note_rename(from, to, mode);
        for drafts in held {
            drafts.rebase_and_unlock().await;
        }
    }

    /// Changes the attributes of a draft that has changes to be sent, and returns the new ones; `None` if the store has
    /// to change them.
    ///
    /// # Errors
    /// Refused as `TooLarge` or `NoSpace` if the store could not keep the file with them.
    pub(super) async fn change_draft(
        &self,
        target: &Target,
        change: &AttributeChange,
    ) -> Result<Option<Attr>, ClientError> {
        let Some(draft) = self.drafts.get(&target.path) else {
            return Ok(None);
        };
        if draft.is_changed() && (!change.xattrs.is_empty() || draft.has_xattrs()) {
            let mut attributes = draft.attributes_to_send(target, None).await?;
            attributes.apply(change);
            let checked = target.ufs.check_attributes(&target.below, &attributes);
            checked.await?;
        }
        Ok(draft.attributes_changed(change).then(|| draft.attr()))
    }

    /// Makes the store's new version of `target` the base version of its draft, if it has the same bytes. `attr` are
    /// its attributes.
    pub(super) async fn rebase_draft(self: &Arc<Self>, target: &Target, attr: &Arc<Attr>) {
        let Some(draft) = self.drafts.get(&target.path) else {
            return;
        };
        let _lock = draft.lock().await;
        if let Ok(file) = self.reading.open_target(target, Arc::clone(attr)) {
            Box::pin(draft.update_base(file)).await;
        }
    }

    /// Returns the attributes of the draft at `path`; `None` if there is no draft with changes to be sent.
    pub(super) async fn draft_attributes(
        &self,
        path: &str,
    ) -> Option<Result<Attributes, ClientError>> {
        let draft = self.drafts.changed(path)?;
        let target = match self
            .cluster
            .writable_target("read the attributes of", path)
            .await
        {
            Ok(target) => target,
            Err(error) => return Some(Err(error)),
        };
        Some(draft.attributes_to_send(&target, None).await)
    }
}
