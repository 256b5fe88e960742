//! Renames files and directories. A store that can move does so in one call. In an object store, a file is copied and
//! then removed, and a directory is [moved](super::move_tree) member by member.

use std::sync::Arc;
use std::time::Duration;

use millpond_names::{UnlinkNote, UnlinkOutcome};
use millpond_proto::wire::manage::{Rename, RenamedFile};
use millpond_proto::{ErrorKind, FileVersion, PathChange, Refusal, change, compiled_once};
use millpond_ufs::error::if_found;
use millpond_ufs::move_file::{FileMove, may_have_happened};
use millpond_ufs::{Condition, EntryKind, Metadata, RenameMode};

use super::claim::claim_path;
use super::validation::check_name;
use crate::attr::Attr;
use crate::changing::ChangeService;
use crate::changing::write::Draft;
use crate::cluster::namespace;
use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::metadata::change_of;
use crate::metadata::turns::Turn;
use crate::metadata::unlinks::outcome_note;

/// The action in error messages.
const ACTION: &str = "rename";

/// Greatest age of a cached answer about the new name of a file.
// No condition refuses a copy beside a directory that another program has made, and that would hide it.
const MAX_TARGET_AGE: Duration = Duration::from_secs(1);

impl ChangeService {
    /// Renames `from` to `to`. Files that are being written stay open, and get the new path.
    pub(crate) async fn rename(
        self: &Arc<Self>,
        from: &str,
        to: &str,
        mode: RenameMode,
    ) -> Result<(), ClientError> {
        let (from, to) = (namespace::normalize(from)?, namespace::normalize(to)?);
        let source = self.existing_target(ACTION, from).await?;
        let target = self.existing_target(ACTION, to).await?;
        if source.mount != target.mount {
            return Err(ClientError::refused(ACTION, to, Refusal::OtherMount));
        }
        check_name(&target).await?;
        if change::is_below(to, from) {
            let why = format!("cannot rename {from} to a place below itself");
            return Err(ClientError::invalid(why));
        }
        let _coming = self.emptied.keep_above(to);
        self.parent_of(to).await?;
        if mode == RenameMode::Exchange && !source.abilities.exchange {
            return Err(ClientError::invalid(format!(
                "cannot exchange {from} with another path: its store cannot do that in one step"
            )));
        }
        if from == to {
            self.metadata.look_up(from).await?;
            return match mode {
                RenameMode::NoReplace => Err(target.refusal(ACTION, Refusal::Exists)),
                RenameMode::Replace | RenameMode::Exchange => Ok(()),
            };
        }
        if mode == RenameMode::Replace && self.has_draft_below(to) {
            return Err(target.refusal(ACTION, Refusal::NotEmpty));
        }
        if self.emptied.remove(from) {
            // Only this client still finds the directory, so the store has nothing to rename yet.
            match Box::pin(self.mkdir(from, &millpond_ufs::Attributes::default())).await {
                Err(error) if error.refusal() != Some(Refusal::Exists) => return Err(error),
                _ => {}
            }
        }
        let held = self.lock_for_rename(from, to, mode).await?;
        self.trace_before_rename(&source, &target, mode).await;
        let is_logged = self.cluster.writes_back(source.mount);
        if is_logged {
            // Shipping gives a file another version, which only its old path can trace back.
            for drafts in &held {
                Box::pin(drafts.rebase()).await;
            }
        }
        match source.abilities.atomic_rename {
            _ if is_logged => Box::pin(self.rename_in_log(&source, &target, mode)).await,
            true => self.rename_at_once(&source, &target, mode).await,
            false => self.rename_by_copy(&source, &target, mode).await,
        }?;
        self.move_drafts(from, to, mode, held).await;
        Box::pin(self.move_written(from, to)).await;
        Ok(())
    }

    /// Does the rest of a [`rename`](crate::FileSystem::rename) that an earlier process has made in the store before it died: moves
    /// the drafts, and tells other clients. `moved` is the draft of the renamed file, if it has one.
    ///
    /// # Errors
    /// If a path is in no writable store.
    #[compiled_once]
    pub async fn complete_rename(
        self: &Arc<Self>,
        from: &str,
        to: &str,
        moved: Option<&Arc<Draft>>,
    ) -> Result<(), ClientError> {
        let source = self.existing_target(ACTION, from).await?;
        let target = self.existing_target(ACTION, to).await?;
        let changes = rename_changes(&source, &target, true);
        self.metadata.announce(&changes).await;
        let is_moved = |there: &Arc<Draft>| moved.is_some_and(|moved| Arc::ptr_eq(moved, there));
        if !self.drafts.at_and_below(to).iter().any(is_moved) {
            self.drafts.mark_removed(to);
        }
        self.drafts.move_paths(from, to);
        // The entries at `to` stay: the earlier process may have moved them there.
        (self.staging.lost).note_rename(from, to, RenameMode::Replace);
        self.lock_drafts(to).await?.rebase_and_unlock().await;
        self.keep_empty_parent(&source, None).await;
        Ok(())
    }

    /// Renames on a write-back mount: in one commit, unless the directory is too large for that.
    async fn rename_in_log(
        self: &Arc<Self>,
        source: &Target,
        target: &Target,
        mode: RenameMode,
    ) -> Result<(), ClientError> {
        let is_dir = self.metadata.look_up(&source.path).await?.is_dir();
        let changes = rename_changes(source, target, is_dir || mode == RenameMode::Exchange);
        let moving = async {
            source
                .ufs
                .rename(&source.below, &target.below, mode)
                .await?;
            // Files that are still in the log keep their versions, and stored ones get others.
            let mut renames = vec![Rename {
                from: source.below.clone(),
                to: target.below.clone(),
                file: None,
            }];
            if let Some(peers) = &self.cluster.peers {
                renames.extend(peers.write_back.logged_renames(source.mount, &target.below));
            }
            self.report_renames(source.mount, renames).await;
            Ok(None)
        };
        match self
            .make_rename(source, target, mode, changes, moving)
            .await
        {
            Err(error)
                if error.kind() == ErrorKind::Unsupported && !source.abilities.atomic_rename =>
            {
                return self.rename_by_copy(source, target, mode).await;
            }
            moved => moved?,
        }
        self.metadata.marked.remove(&source.path);
        if change::parent(&source.path) != change::parent(&target.path) {
            self.keep_empty_parent(source, None).await;
        }
        Ok(())
    }

    /// Renames in a store that can do so in one step.
    async fn rename_at_once(
        self: &Arc<Self>,
        source: &Target,
        target: &Target,
        mode: RenameMode,
    ) -> Result<(), ClientError> {
        let is_dir = self.metadata.look_up(&source.path).await?.is_dir();
        let changes = rename_changes(source, target, is_dir || mode == RenameMode::Exchange);
        let ufs = &source.ufs;
        // A volume's blocks keep their ids, and it finds out itself what became of a lost answer.
        if ufs.inodes().is_some() {
            let call = ufs.rename(&source.below, &target.below, mode);
            return self.make_change("renaming", source, &changes, call).await;
        }
        // If the answer is lost, the store is asked what is at both paths. A repeated rename need not have the same
        // outcome.
        let call = async {
            let before = ufs.stat(&source.below).await?;
            let result = ufs.rename(&source.below, &target.below, mode).await;
            match result {
                Err(error) if may_have_happened(&error) && mode != RenameMode::Exchange => {
                    let gone = matches!(if_found(ufs.stat(&source.below).await), Ok(None));
                    let there = ufs.stat(&target.below).await;
                    match gone && there.is_ok_and(|there| there.kind == before.kind) {
                        true => Ok(()),
                        false => Err(error),
                    }
                }
                result => result,
            }?;
            Ok(before)
        };
        let renaming = async {
            let before = self.within_deadline("renaming", source, call).await?;
            // Outside the deadline: a silent node must not fail a rename that the store has made.
            let file = renamed_file(&before, None);
            if mode != RenameMode::Exchange && (file.is_some() || before.is_directory()) {
                self.report_rename(source, target, file).await;
            }
            Ok(None)
        };
        self.make_rename(source, target, mode, changes, renaming)
            .await
    }

    /// Renames in an object store, by copies and removals.
    async fn rename_by_copy(
        self: &Arc<Self>,
        source: &Target,
        target: &Target,
        mode: RenameMode,
    ) -> Result<(), ClientError> {
        let ticket = self.parent_ticket(source);
        if !Box::pin(self.move_seen_file(source, target, mode)).await? {
            Box::pin(self.look_up_and_move(source, target, mode)).await?;
        }
        if change::parent(&source.path) != change::parent(&target.path) {
            self.keep_empty_parent(source, ticket).await;
        }
        Ok(())
    }

    /// Moves the file that the cache has at `source`. Returns `false` if there is none, or if the
    /// store has to be asked for what is at both paths.
    async fn move_seen_file(
        self: &Arc<Self>,
        source: &Target,
        target: &Target,
        mode: RenameMode,
    ) -> Result<bool, ClientError> {
        let Some(old) = self.metadata.seen(&source.path) else {
            return Ok(false);
        };
        let Some(before) = old.found.clone().filter(|it| it.kind == EntryKind::File) else {
            return Ok(false);
        };
        let is_recent = self.metadata.hears_others()
            && self.metadata.trust_of(&target.path).presence() <= MAX_TARGET_AGE;
        let asked = self.metadata.coherence.seq();
        let new = self.metadata.seen(&target.path).filter(|_| is_recent);
        let there = match &new {
            Some(new) => new.found.clone(),
            None => target.stat(None).await?,
        };
        if (there.as_ref()).is_some_and(|there| conflict(false, there, mode).is_some()) {
            return Ok(false);
        }
        let moving = async {
            if !old.is_current() || new.as_ref().is_some_and(|new| !new.is_current()) {
                let path = source.path.clone();
                return Err(ClientError::Stale { path });
            }
            let is_new_name = self.check_target(target, mode, there.is_none(), asked);
            self.move_file(source, target, mode, before, is_new_name.await?)
                .await
        };
        let changes = rename_changes(source, target, false);
        match self
            .make_rename(source, target, mode, changes, moving)
            .await
        {
            Err(error)
                if matches!(error.kind(), ErrorKind::Stale | ErrorKind::NotFound)
                    || error.refusal() == Some(Refusal::Exists) =>
            {
                Ok(false)
            }
            moved => moved.map(|()| true),
        }
    }

    /// Asks the store for `source` and `target`, and moves the file or directory.
    async fn look_up_and_move(
        self: &Arc<Self>,
        source: &Target,
        target: &Target,
        mode: RenameMode,
    ) -> Result<(), ClientError> {
        let asked = self.metadata.coherence.seq();
        let (there, before) = futures::join!(target.stat(None), source.stat(None));
        let (there, Some(before)) = (there?, before?) else {
            Box::pin(self.forget_if_outdated(source, None)).await;
            return Err(ClientError::not_found(&source.path));
        };
        let is_dir = before.kind == EntryKind::Directory;
        if let Some(why) = there
            .as_ref()
            .and_then(|there| conflict(is_dir, there, mode))
        {
            Box::pin(self.forget_if_outdated(target, there)).await;
            return Err(target.refusal(ACTION, why));
        }
        let mut changes = rename_changes(source, target, is_dir);
        if !is_dir {
            let moving = async {
                let is_new_name = self.check_target(target, mode, there.is_none(), asked);
                self.move_file(source, target, mode, before, is_new_name.await?)
                    .await
            };
            return self
                .make_rename(source, target, mode, changes, moving)
                .await;
        }
        changes.push(change_of(&claim_path(&target.path)));
        let moving = async { self.move_tree(source, target, mode).await.map(|()| None) };
        let result = self
            .make_rename(source, target, mode, changes, moving)
            .await;
        self.metadata.marked.remove(&source.path);
        result?;
        self.metadata.marked.insert(&target.path);
        Ok(())
    }

    /// Checks in its turn that a file may still get the name of `target`, and reports whether that is
    /// free. `was_free` was found after the change with the number `asked`.
    async fn check_target(
        &self,
        target: &Target,
        mode: RenameMode,
        was_free: bool,
        asked: u64,
    ) -> Result<bool, ClientError> {
        if self.metadata.has_other_change(&target.path, asked) != Some(true) {
            return Ok(was_free);
        }
        // No condition refuses a copy beside a directory, which would hide it.
        let there = Box::pin(target.stat(None)).await?;
        match there
            .as_ref()
            .and_then(|there| conflict(false, there, mode))
        {
            Some(why) => Err(target.refusal(ACTION, why)),
            None => Ok(there.is_none()),
        }
    }

    /// Moves the file that was last seen as `before`. Returns its new attributes, if they are known.
    async fn move_file(
        &self,
        source: &Target,
        target: &Target,
        mode: RenameMode,
        before: Metadata,
        is_new_name: bool,
    ) -> Result<Option<Attr>, ClientError> {
        let condition = match mode {
            RenameMode::NoReplace => Condition::Absent,
            RenameMode::Replace | RenameMode::Exchange => Condition::Any,
        };
        let file_move = FileMove {
            ufs: &*source.ufs,
            from: &source.below,
            to: &target.below,
            is_new_name,
        };
        let moved = Box::pin(file_move.run(before, condition)).await?;
        let Some((old, new)) = moved.filter(|(old, _)| old.kind == EntryKind::File) else {
            return Ok(None);
        };
        let file = renamed_file(&old, new.version.clone());
        if file.is_some() {
            self.report_rename(source, target, file).await;
        }
        Ok(Some(target.attr(new)))
    }

    /// Runs `moving`, which renames `source` to `target` by `changes`, and tells all clients that the
    /// files of both lose their names. `moving` returns the file's new attributes, if it knows them.
    async fn make_rename(
        self: &Arc<Self>,
        source: &Target,
        target: &Target,
        mode: RenameMode,
        mut changes: Vec<PathChange>,
        moving: impl Future<Output = Result<Option<Attr>, ClientError>>,
    ) -> Result<(), ClientError> {
        let replaces = match mode {
            RenameMode::NoReplace => false,
            // A directory replaces only an empty one.
            RenameMode::Replace => !changes.iter().any(|change| change.recursive),
            RenameMode::Exchange => true,
        };
        let old_name = self.metadata.unlink_note(source);
        let new_name = self.metadata.unlink_note(target).filter(|_| replaces);
        changes.extend(
            old_name
                .into_iter()
                .chain(new_name)
                .map(UnlinkNote::to_change),
        );
        let lives_on =
            mode == RenameMode::Exchange || (new_name.is_some() && target.has_other_names().await);
        let report = |moved: &Result<Option<Attr>, ClientError>| {
            let (of_old, of_new) = match moved {
                Ok(_) if lives_on => (UnlinkOutcome::Renamed, UnlinkOutcome::Renamed),
                Ok(attr) => {
                    let successor = attr.as_ref().and_then(|attr| attr.file_id);
                    (UnlinkOutcome::Renamed, UnlinkOutcome::Replaced(successor))
                }
                Err(error) if has_changed_nothing(error) => {
                    (UnlinkOutcome::Failed, UnlinkOutcome::Failed)
                }
                Err(_) => (UnlinkOutcome::Unknown, UnlinkOutcome::Unknown),
            };
            let notes = [
                outcome_note(old_name, of_old),
                outcome_note(new_name, of_new),
            ];
            notes.into_iter().flatten().collect()
        };
        let checked = async {
            // A file that another host has taken while this call waited must not get the new name.
            for draft in self.drafts.at_and_below(&source.path) {
                draft.check_heard_name();
            }
            if change::parent(&source.path) != change::parent(&target.path) {
                Box::pin(self.check_parent_in_turn(target)).await?;
            }
            Box::pin(moving).await
        };
        let begun = self.metadata.coherence.seq();
        let moved = self.run_change(Turn::Exclusive, &changes, checked, report);
        if let Some(attr) = moved.await? {
            self.metadata
                .cache_written(&target.path, Arc::new(attr), begun);
        }
        Ok(())
    }

    /// Lets the blocks and readers of `file`, or else of a directory, follow from `source` to `target`.
    async fn report_rename(&self, source: &Target, target: &Target, file: Option<RenamedFile>) {
        let rename = Rename {
            from: source.below.clone(),
            to: target.below.clone(),
            file,
        };
        Box::pin(self.report_renames(source.mount, vec![rename])).await;
    }
}

/// Describes the rename of `before` to the version `new`; `None` unless it is a file with blocks.
pub(super) fn renamed_file(before: &Metadata, new: Option<FileVersion>) -> Option<RenamedFile> {
    let old = before.version.clone()?;
    (before.kind == EntryKind::File && before.size > 0).then_some(RenamedFile {
        size: before.size,
        old,
        new,
    })
}

/// Returns why `there`, the entry at the new path, cannot be replaced; `None` if it can. Whether a directory is empty
/// is checked later.
fn conflict(is_dir: bool, there: &Metadata, mode: RenameMode) -> Option<Refusal> {
    if mode == RenameMode::NoReplace {
        return Some(Refusal::Exists);
    }
    match (is_dir, there.kind == EntryKind::Directory) {
        (false, true) => Some(Refusal::IsADirectory),
        (true, false) => Some(Refusal::NotADirectory),
        (false, false) | (true, true) => None,
    }
}

/// Reports whether a rename that has failed with `error` has left both names as they were.
fn has_changed_nothing(error: &ClientError) -> bool {
    match error.refusal() {
        _ if matches!(
            error,
            ClientError::TooManyToRename { .. } | ClientError::UnfinishedRename { .. }
        ) =>
        {
            true
        }
        Some(refusal) => matches!(
            refusal,
            Refusal::Exists | Refusal::IsADirectory | Refusal::NotADirectory | Refusal::NotEmpty
        ),
        None => matches!(
            error.kind(),
            ErrorKind::NotFound | ErrorKind::Stale | ErrorKind::Unsupported
        ),
    }
}

/// Returns the changes to announce for a rename; `recursive` if everything below the paths moves too.
pub(crate) fn rename_changes(source: &Target, target: &Target, recursive: bool) -> Vec<PathChange> {
    let mut changes: Vec<PathChange> = [source, target]
        .map(|at| PathChange {
            path: at.path.clone(),
            recursive,
        })
        .into();
    if source.is_file_system() {
        for at in [source, target] {
            let parent = change::parent(&at.path).unwrap_or("/");
            if changes.iter().all(|change| change.path != parent) {
                changes.push(change_of(parent));
            }
        }
    }
    changes
}
