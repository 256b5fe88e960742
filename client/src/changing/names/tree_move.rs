//! The requests by which a [rename](super::move_tree) copies the members of a directory, removes
//! their originals, or takes its copies back.

use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_proto::path::join;
use millpond_proto::wire::manage::{Rename, RenamedFile};
use millpond_proto::{ErrorKind, FileVersion, MountId, Refusal};
use millpond_ufs::error::if_found;
use millpond_ufs::move_file::{ignore_missing, may_have_happened, remove_surely};
use millpond_ufs::name::is_rename_mark;
use millpond_ufs::object_call::{ObjectAnswer, ObjectCall, ObjectHeaders};
use millpond_ufs::ufs::ignore_replaced;
use millpond_ufs::{Attributes, Condition, Metadata, RemoveMode, Ufs, UfsError};
use parking_lot::Mutex;

use super::journal::JournaledRename;
use super::marks::{Marks, has_members};
use super::progress::{Members, Step, last_file};
use super::rename::renamed_file;
use crate::changing::ChangeService;
use crate::cluster::target::Target;
use crate::error::ClientError;

mod resume;

pub(super) use resume::resume;

/// Requests that one rename has in flight.
pub(super) const PARALLEL: usize = 32;

/// Most listings of the old directory. Each finds the files that were added since the last.
const ROUNDS: usize = 4;

/// Most attempts to copy a file if the outcome is unknown.
const TRIES: usize = 3;

/// Lists everything below `dir`; `None` if there are more than `limit` entries.
pub(super) async fn list_tree(
    ufs: &dyn Ufs,
    dir: &str,
    limit: u64,
) -> Result<Option<Members>, UfsError> {
    let mut members = Members::new();
    let mut dirs = vec![String::new()];
    while let Some(below) = dirs.pop() {
        let at = join(dir, &below);
        let mut pages = ufs.list_without_attributes(&at);
        loop {
            let page = match pages.next().await {
                Some(Ok(page)) => page,
                // The directory was removed while its parent was being listed.
                Some(Err(error)) if error.kind() == ErrorKind::NotFound && !below.is_empty() => {
                    break;
                }
                Some(Err(error)) => return Err(error),
                None => break,
            };
            for entry in page {
                let path = join(&below, &entry.name);
                if entry.metadata.is_directory() {
                    dirs.push(path.clone());
                }
                members.insert(path, entry.metadata);
                if members.len() as u64 > limit {
                    return Ok(None);
                }
            }
        }
    }
    Ok(Some(members))
}

/// A directory that is being moved.
pub(super) struct TreeMove {
    service: Arc<ChangeService>,
    mount: MountId,
    ufs: Arc<dyn Ufs>,
    from: String,
    to: String,
    keeps_attributes: bool,
    /// The copied files by relative path. `finish` reports those whose originals have not changed.
    copies: Mutex<Vec<(String, RenamedFile)>>,
}

impl TreeMove {
    /// Returns the move of `source` to `target`.
    pub(super) fn new(service: &Arc<ChangeService>, source: &Target, target: &Target) -> Self {
        Self {
            service: Arc::clone(service),
            mount: source.mount,
            ufs: Arc::clone(&source.ufs),
            from: source.below.clone(),
            to: target.below.clone(),
            keeps_attributes: source.abilities.attributes,
            copies: Mutex::default(),
        }
    }

    /// Checks that the empty directory at the new path may be replaced. Returns its attributes, if the
    /// store keeps any.
    pub(super) async fn prepare_replacing(&self) -> Result<Option<Attributes>, UfsError> {
        // The copies of hidden keys would replace those of the target.
        if let Err(error) = self
            .ufs
            .object_call(&self.to, &ObjectCall::CheckHidden)
            .await
            && error.kind() != ErrorKind::Unsupported
        {
            return Err(error);
        }
        match self.keeps_attributes {
            true => self.ufs.attributes(&self.to, None).await.map(Some),
            false => Ok(None),
        }
    }

    /// Moves `members`, over an empty directory with the attributes `replaced` unless `top_is_new`.
    /// No original is removed before `check_claim` has succeeded.
    pub(super) async fn run(
        &self,
        members: &Members,
        top_is_new: bool,
        replaced: Option<Attributes>,
        note: &mut JournaledRename,
        check_claim: impl Future<Output = Result<(), ClientError>>,
    ) -> Result<(), ClientError> {
        let mut copied = Members::new();
        let copying = async {
            if replaced.is_some() {
                self.remove_empty_top().await?;
            }
            self.make_dirs(members).await?;
            self.copy(members, &mut copied, note).await?;
            Ok(self.copy_hidden().await?)
        };
        let outcome = copying.await;
        match (outcome, check_claim.await) {
            (Ok(has_hidden), Ok(())) => {
                let finished = self.finish(members.clone(), has_hidden, note).await;
                finished.inspect_err(|_| self.warn_of_rest("the rest of the old directory"))
            }
            // The directory is another rename's now.
            (_, Err(lost)) if lost.refusal().is_some() => {
                if self.remove_copies(&copied).await.is_ok() {
                    let _ = self.marks(members).remove_below().await;
                    let _ = self.remove_dirs(&self.to, members).await;
                }
                Err(lost)
            }
            (Ok(_), Err(error)) | (Err(error), _) => {
                let undone = self.undo(members, &copied, top_is_new, replaced).await;
                if !matches!(undone, Ok(true)) {
                    self.warn_of_rest("copies at the new path");
                }
                Err(error)
            }
        }
    }

    /// Removes the new directory with all that was copied to it.
    pub(super) async fn discard(&self) -> Result<(), UfsError> {
        let copies = self.list_copies().await?.unwrap_or_default();
        self.remove_copies(&copies).await?;
        self.remove_new_dirs(&copies, true).await
    }

    /// Tells the operator to remove `rest`, since nothing else will.
    fn warn_of_rest(&self, rest: &str) {
        tracing::warn!(
            from = self.ufs.object_uri(&self.from),
            to = self.ufs.object_uri(&self.to),
            "a directory rename has failed, and may have left {rest}"
        );
    }

    /// Lists everything below `dir`; `None` if there is no such directory.
    async fn list_all(&self, dir: &str) -> Result<Option<Members>, UfsError> {
        Ok(if_found(list_tree(&*self.ufs, dir, u64::MAX).await)?.flatten())
    }

    /// Lists everything at the new path, without the marks.
    async fn list_copies(&self) -> Result<Option<Members>, UfsError> {
        let mut copies = self.list_all(&self.to).await?;
        if let Some(copies) = &mut copies {
            copies.retain(|path, _| !is_rename_mark(path));
        }
        Ok(copies)
    }

    /// Makes the new path what it was before `members` were to move there, of which some were
    /// `copied`. Reports whether that has succeeded.
    async fn undo(
        &self,
        members: &Members,
        copied: &Members,
        top_is_new: bool,
        replaced: Option<Attributes>,
    ) -> Result<bool, UfsError> {
        self.remove_copies(copied).await?;
        // A copy without an answer may exist. The marks stay with it.
        let rest = self.list_copies().await?.unwrap_or_default();
        if (rest.iter()).any(|(path, it)| !it.is_directory() && members.contains_key(path)) {
            return Ok(false);
        }
        self.remove_new_dirs(members, top_is_new).await?;
        self.restore_top(replaced).await.map(|()| true)
    }

    fn marks(&self, members: &Members) -> Marks<'_> {
        Marks::new(&*self.ufs, &self.to, members)
    }

    /// Shows the new directory as complete, since all `members` have copies.
    async fn remove_marks(&self, members: &Members) -> Result<(), UfsError> {
        let marks = self.marks(members);
        marks.remove_below().await?;
        marks.remove_top().await
    }

    /// Tells the nodes of the copies, so that blocks and readers find them when the originals go.
    async fn report_copies(&self) {
        let copies = std::mem::take(&mut *self.copies.lock());
        let renames: Vec<_> = copies
            .into_iter()
            .map(|(path, file)| Rename {
                from: join(&self.from, &path),
                to: join(&self.to, &path),
                file: Some(file),
            })
            .collect();
        self.service.report_renames(self.mount, renames).await;
    }

    /// Makes the new directory and those among `members`, with their marks. May be repeated.
    async fn make_dirs(&self, members: &Members) -> Result<(), UfsError> {
        self.marks(members).put().await?;
        self.put_marker("").await?;
        // The paths are sorted, so parents come before their children.
        for (path, _) in split(members).0 {
            if !has_members(members, &path) {
                self.make_dir(&path).await?;
            } else if self.keeps_attributes {
                self.put_marker(&path).await?;
            }
        }
        Ok(())
    }

    /// Copies the files among `members` to the new directory, and adds each copy that exists to
    /// `copied`, also if the call fails.
    async fn copy(
        &self,
        members: &Members,
        copied: &mut Members,
        note: &mut JournaledRename,
    ) -> Result<(), ClientError> {
        let (_, files) = split(members);
        let mut copies = stream::iter(files)
            .map(|(path, metadata)| async move {
                let result = self.copy_one(&path, &metadata).await;
                (path, metadata, result)
            })
            .buffer_unordered(PARALLEL);
        let mut failed = None;
        while let Some((path, metadata, result)) = copies.next().await {
            let noted = match result {
                Ok(version) => {
                    copied.insert(path.clone(), metadata);
                    note_copy(note, path, version).await
                }
                Err(error) => Err(error.into()),
            };
            // The other copies are awaited, so that `copied` is complete.
            failed = failed.or_else(|| noted.err());
        }
        failed.map_or(Ok(()), Err)
    }

    /// Copies the keys that listings hide, and reports whether there are any.
    async fn copy_hidden(&self) -> Result<bool, UfsError> {
        let call = ObjectCall::CopyHidden(self.to.clone());
        match self.ufs.object_call(&self.from, &call).await {
            Err(error) if error.kind() == ErrorKind::Unsupported => Ok(false),
            answer => Ok(answer? != ObjectAnswer::Count(0)),
        }
    }

    /// Removes the keys that listings hide from the old directory, if it `has_hidden` ones.
    async fn remove_hidden(&self, has_hidden: bool) -> Result<(), UfsError> {
        match has_hidden {
            true => self.remove_hidden_at(&self.from).await,
            false => Ok(()),
        }
    }

    async fn remove_hidden_at(&self, dir: &str) -> Result<(), UfsError> {
        let call = ObjectCall::RemoveHidden;
        self.ufs.object_call(dir, &call).await.map(drop)
    }

    /// Copies the file or link `path`, and returns the version of the copy. If the outcome of an attempt is unknown, a
    /// file of the same size at the new path counts as the copy, since there was none before.
    async fn copy_one(
        &self,
        path: &str,
        metadata: &Metadata,
    ) -> Result<Option<FileVersion>, UfsError> {
        let (from, to) = (join(&self.from, path), join(&self.to, path));
        let mut tries = 0;
        loop {
            tries += 1;
            let copy = match self
                .ufs
                .copy(&from, Some(metadata), &to, &Condition::Absent)
                .await
            {
                // It was saved again since the listing, which the next one shows.
                Err(error) if error.kind() == ErrorKind::Stale => {
                    self.ufs.copy(&from, None, &to, &Condition::Absent).await
                }
                copy => copy,
            };
            let error = match copy {
                Ok(copy) => {
                    let file =
                        (copy.version.clone()).and_then(|new| renamed_file(metadata, Some(new)));
                    self.copies
                        .lock()
                        .extend(file.map(|file| (path.to_owned(), file)));
                    return Ok(copy.version);
                }
                Err(error) => error,
            };
            let exists = error.refusal() == Some(Refusal::Exists);
            let unsure = may_have_happened(&error);
            if exists && tries > 1 {
                let there = self.ufs.stat(&to).await?;
                return match !there.is_directory() && there.size == metadata.size {
                    true => Ok(there.version),
                    false => Err(error),
                };
            }
            if !unsure || tries == TRIES {
                return Err(error);
            }
        }
    }

    /// Returns the attributes of the old directory for `path`, if the store keeps any.
    async fn old_attributes(&self, path: &str) -> Result<Option<Attributes>, UfsError> {
        if !self.keeps_attributes {
            return Ok(None);
        }
        let (old, seen) = (join(&self.from, path), Metadata::directory());
        self.ufs.attributes(&old, Some(&seen)).await.map(Some)
    }

    /// Creates the new directory for `path`, with the attributes of the old one.
    async fn make_dir(&self, path: &str) -> Result<(), UfsError> {
        let attributes = self.old_attributes(path).await?.unwrap_or_default();
        self.create_dir(&join(&self.to, path), &attributes).await
    }

    /// Gives the new directory for `path`, which exists by its mark, a marker with the attributes of
    /// the old one.
    async fn put_marker(&self, path: &str) -> Result<(), UfsError> {
        let new = join(&self.to, path);
        match self.old_attributes(path).await? {
            Some(old) => (self.ufs.set_attributes(&new, None, &old.to_change()).await).map(drop),
            None => {
                let call = ObjectCall::PutMarker(ObjectHeaders::default());
                self.ufs.object_call(&new, &call).await.map(drop)
            }
        }
    }

    /// Creates the directory `new` with `attributes`, unless it exists.
    async fn create_dir(&self, new: &str, attributes: &Attributes) -> Result<(), UfsError> {
        match self.ufs.create_dir(new, attributes).await {
            Err(error) if error.refusal() == Some(Refusal::Exists) => Ok(()),
            Err(error) if may_have_happened(&error) => self.ufs.stat(new).await.map(drop),
            result => result,
        }
    }

    /// Removes the directory at the new path if it is empty, so that none of its attributes remain.
    async fn remove_empty_top(&self) -> Result<(), UfsError> {
        match remove_surely(|| self.ufs.remove_dir(&self.to)).await {
            Err(error) if error.refusal() == Some(Refusal::NotEmpty) => Ok(()),
            result => result,
        }
    }

    /// Makes the empty directory at the new path again, if one with the attributes `replaced` was there.
    async fn restore_top(&self, replaced: Option<Attributes>) -> Result<(), UfsError> {
        let Some(attributes) = replaced else {
            return Ok(());
        };
        self.remove_empty_top().await?;
        self.create_dir(&self.to, &attributes).await
    }

    /// Removes the copies of the files among `copied`.
    async fn remove_copies(&self, copied: &Members) -> Result<(), UfsError> {
        stream::iter(split(copied).1)
            .map(|(path, _)| async move {
                let at = join(&self.to, &path);
                remove_surely(|| self.ufs.remove(&at, RemoveMode::Member)).await
            })
            .buffer_unordered(PARALLEL)
            .try_collect()
            .await
    }

    /// Removes the marks, the new directories for those among `members`, and with `top_is_new` also
    /// the top one. They have no copies any more.
    async fn remove_new_dirs(&self, members: &Members, top_is_new: bool) -> Result<(), UfsError> {
        if top_is_new {
            // What remains of them makes the removal of its directory fail.
            let _ = self.remove_hidden_at(&self.to).await;
        }
        let marks = self.marks(members);
        marks.remove_below().await?;
        self.remove_dirs(&self.to, members).await?;
        marks.remove_top().await?;
        match top_is_new {
            true => ignore_missing(self.ufs.remove_dir(&self.to).await),
            false => Ok(()),
        }
    }

    /// Removes the old directory. `copied` are its members that have copies; files that were added meanwhile are copied
    /// first. `has_hidden` says whether it has keys that listings hide, which have copies too.
    async fn finish(
        &self,
        mut copied: Members,
        has_hidden: bool,
        note: &mut JournaledRename,
    ) -> Result<(), ClientError> {
        self.remove_marks(&copied).await?;
        self.remove_hidden(has_hidden).await?;
        for _ in 0..ROUNDS {
            let Some(now) = self.list_all(&self.from).await? else {
                return Ok(());
            };
            self.copies.lock().retain(|(path, file)| {
                now.get(path)
                    .is_some_and(|now| now.version.as_ref() == Some(&file.old))
            });
            let is_new = |path: &str, metadata: &Metadata| match copied.get(path) {
                Some(known) => {
                    known.kind != metadata.kind
                        || known.size != metadata.size
                        || known.version != metadata.version
                }
                None => true,
            };
            let fresh: Members = now
                .iter()
                .filter(|(path, metadata)| is_new(path, metadata))
                .map(|(path, metadata)| (path.clone(), metadata.clone()))
                .collect();
            // Otherwise a file was saved meanwhile, which the next round moves.
            if fresh.is_empty() && self.remove_originals(&now, note).await? {
                return Ok(());
            }
            for (path, metadata) in &fresh {
                if metadata.is_directory() {
                    self.make_dir(path).await?;
                } else {
                    let (from, to) = (join(&self.from, path), join(&self.to, path));
                    let copy = self.ufs.copy(&from, None, &to, &Condition::Any).await?;
                    note_copy(note, path.clone(), copy.version).await?;
                }
            }
            copied.extend(fresh);
        }
        Err(ClientError::refused("rename", &self.from, Refusal::InUse))
    }

    /// Removes the old directory, whose `members` all have copies. Returns `false` if it has others.
    async fn remove_originals(
        &self,
        members: &Members,
        note: &mut JournaledRename,
    ) -> Result<bool, ClientError> {
        self.report_copies().await;
        for step in note.progress().steps_to_remove(members) {
            note.record(step).await?;
        }
        self.remove_all_but_last(&self.from, members).await?;
        note.record(Step::RemovingLast).await?;
        let removal = async {
            self.remove_last(&self.from, members).await?;
            ignore_missing(self.ufs.remove_dir(&self.from).await)
        };
        match removal.await {
            Ok(()) => Ok(true),
            Err(error) if error.refusal() == Some(Refusal::NotEmpty) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Removes the files among `members` below `dir`, except the [last one](last_file). A file stays
    /// if it has another version than its member names.
    async fn remove_all_but_last(&self, dir: &str, members: &Members) -> Result<(), UfsError> {
        let last = last_file(members);
        let (_, mut files) = split(members);
        files.retain(|(path, _)| Some(path) != last);
        stream::iter(files)
            .map(|(path, member)| async move {
                let at = join(dir, &path);
                let version = member.version.as_ref();
                let mode = version.map_or(RemoveMode::Member, RemoveMode::BesideCopy);
                let remove = || self.ufs.remove(&at, mode);
                ignore_replaced(remove_surely(remove).await)
            })
            .buffer_unordered(PARALLEL)
            .try_collect()
            .await
    }

    /// Removes the last file of `members` below `dir` in the same way, and then the directories.
    async fn remove_last(&self, dir: &str, members: &Members) -> Result<(), UfsError> {
        // This removal leaves a marker, so that neither the directory nor its parent disappears before its turn.
        if let Some(path) = last_file(members) {
            let at = join(dir, path);
            let version = members[path].version.as_ref();
            let mode = version.map_or(RemoveMode::Any, RemoveMode::Copied);
            let remove = || self.ufs.remove(&at, mode);
            ignore_replaced(remove_surely(remove).await)?;
        }
        self.remove_dirs(dir, members).await
    }

    /// Removes the directories among `members` below `dir`, the deepest first.
    async fn remove_dirs(&self, dir: &str, members: &Members) -> Result<(), UfsError> {
        for (path, _) in members.iter().rev().filter(|(_, it)| it.is_directory()) {
            ignore_missing(self.ufs.remove_dir(&join(dir, path)).await)?;
        }
        Ok(())
    }
}

/// Notes that the file `path` has a copy, if that has a `version`.
async fn note_copy(
    note: &mut JournaledRename,
    path: String,
    version: Option<FileVersion>,
) -> Result<(), ClientError> {
    match version {
        Some(version) => note.record(Step::Copied(path, version)).await,
        None => Ok(()),
    }
}

/// Members in the order of their paths.
type MemberList = Vec<(String, Metadata)>;

/// Separates the directories among `members` from the rest, both in the order of their paths.
fn split(members: &Members) -> (MemberList, MemberList) {
    let owned = members
        .iter()
        .map(|(path, metadata)| (path.clone(), metadata.clone()));
    owned.partition(|(_, metadata)| metadata.is_directory())
}
