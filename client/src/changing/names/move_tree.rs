//! Renames a directory in a store that cannot do so in one step: copies its members, and removes the originals once all
//! copies exist.
//!
//! The rename is noted on local disk before the first copy, so that the next mount can finish it after a crash. Until
//! the last copy is made the old directory is complete; from then on the new one is.
//!
//! - Of several renames to one name, the one with the [claim](super::claim) goes first.
//! - A failure before the first removal deletes the copies again, so that nothing has changed.
//! - A failure after it leaves the rest of the old directory, and the note, for the next mount.
//! - Files that others add to the old directory meanwhile are moved too, if they are there when the copies are
//!   complete. An original is removed only in the version that was copied.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_proto::path::join;
use millpond_proto::wire::manage::{Rename, RenamedFile};
use millpond_proto::{ErrorKind, MountId, Refusal};
use millpond_ufs::move_file::{ignore_missing, may_have_happened, remove_surely};
use millpond_ufs::object_call::{ObjectAnswer, ObjectCall};
use millpond_ufs::ufs::{ignore_replaced, remove_if_unchanged};
use millpond_ufs::{Attributes, Condition, Metadata, RenameMode, Ufs, UfsError};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::claim::NameClaim;
use super::journal::{JournaledRename, Stage};
use super::rename::renamed_file;
use crate::changing::ChangeService;
use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::metadata::MetadataService;

/// Requests that one rename has in flight.
const PARALLEL: usize = 32;

/// Most listings of the old directory. Each finds the files that were added since the last.
const ROUNDS: usize = 4;

/// Most attempts to copy a file if the outcome is unknown.
const TRIES: usize = 3;

/// Everything below a directory, by relative path; directories included.
type Members = BTreeMap<String, Metadata>;

impl ChangeService {
    /// Moves the directory `source` to `target`, where there must be nothing or an empty directory.
    pub(super) async fn move_tree(
        self: &Arc<Self>,
        source: &Target,
        target: &Target,
        mode: RenameMode,
    ) -> Result<(), ClientError> {
        // Above the limit the caller gets `EXDEV`, as from overlayfs. `mv` then copies the directory by itself.
        let limit = self.cluster.config.rename_limit;
        let members = list_tree(&*source.ufs, &source.below, limit).await?;
        let Some(members) = members else {
            tracing::warn!(
                from = source.path,
                to = target.path,
                limit,
                "refused to rename a directory with more files than --rename-limit: its store would have to copy each of them"
            );
            return Err(ClientError::TooManyToRename {
                path: source.path.clone(),
                limit,
            });
        };
        let id = rand::random();
        let claim = NameClaim::new(target, id);
        let mut note = self.journal.begin(source, target, id).await?;
        let lifetime = self.cluster.timeouts().pending();
        let began = Instant::now();
        let deadline = began + self.cluster.config.deadline.max(lifetime * 2);
        let taken = Box::pin(claim.take(lifetime, deadline)).await;
        let has_claim = matches!(taken, Ok(true));
        let is_fresh = || began.elapsed() < lifetime / 2;
        // A client that has stood still may have been taken for dead.
        let check_claim = async {
            match !has_claim || is_fresh() || claim.is_held().await? {
                true => Ok(()),
                false => Err(target.refusal("rename", Refusal::NotEmpty)),
            }
        };
        let moving = async {
            let stage = if taken? {
                Stage::Claimed
            } else {
                Stage::Unclaimed
            };
            let top_is_new = check_replaceable(target).await?;
            if !top_is_new && mode == RenameMode::NoReplace {
                return Err(target.refusal("rename", Refusal::Exists));
            }
            let moving = TreeMove::new(&self.metadata, source, target);
            let replaced = match top_is_new {
                true => None,
                false => moving.prepare_replacing().await?,
            };
            note.enter(stage).await?;
            moving
                .run(&members, top_is_new, replaced, &mut note, check_claim)
                .await
        };
        let moved = claim.keep_during(lifetime, Box::pin(moving)).await;
        let is_unfinished = moved.is_err() && note.stage() != Stage::Unbegun;
        if is_unfinished {
            note.enter(Stage::Unclaimed).await?;
        }
        let released = match has_claim && is_fresh() {
            true => claim.remove().await,
            false => claim.release().await,
        };
        match released {
            Err(error) if error.kind() != ErrorKind::Denied => {
                tracing::warn!(%error, "a rename may have left its claim, which the next mount removes");
            }
            _ if is_unfinished => {}
            _ => note.end().await,
        }
        moved
    }
}

/// Fails unless there is an empty directory at `target`, or nothing. Returns `true` for nothing.
pub(super) async fn check_replaceable(target: &Target) -> Result<bool, ClientError> {
    match list_tree(&*target.ufs, &target.below, 0).await {
        Ok(Some(_)) => Ok(false),
        Ok(None) => Err(target.refusal("rename", Refusal::NotEmpty)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error.into()),
    }
}

/// Finishes a rename that stopped at an unknown point. A file at the new path is replaced only by a
/// newer original.
pub(super) async fn resume(
    metadata: &Arc<MetadataService>,
    source: &Target,
    target: &Target,
) -> Result<(), ClientError> {
    let members = match list_tree(&*source.ufs, &source.below, u64::MAX).await {
        Ok(members) => members.unwrap_or_default(),
        // Everything was moved already.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    let moving = TreeMove::new(metadata, source, target);
    if moving.keeps_attributes {
        moving.remove_empty_top().await?;
    }
    let mut copied = Members::new();
    moving.copy(&members, &mut copied, true).await?;
    moving.finish(copied, moving.copy_hidden().await?).await
}

/// Lists everything below `dir`; `None` if there are more than `limit` entries.
async fn list_tree(ufs: &dyn Ufs, dir: &str, limit: u64) -> Result<Option<Members>, UfsError> {
    let mut members = Members::new();
    let mut dirs = vec![String::new()];
    while let Some(below) = dirs.pop() {
        let at = join(dir, &below);
        let mut pages = ufs.list(&at);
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
struct TreeMove {
    metadata: Arc<MetadataService>,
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
    fn new(metadata: &Arc<MetadataService>, source: &Target, target: &Target) -> Self {
        Self {
            metadata: Arc::clone(metadata),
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
    async fn prepare_replacing(&self) -> Result<Option<Attributes>, UfsError> {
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
            true => self.ufs.attributes(&self.to).await.map(Some),
            false => Ok(None),
        }
    }

    /// Moves `members`, over an empty directory with the attributes `replaced` unless `top_is_new`.
    /// No original is removed before `check_claim` has succeeded.
    async fn run(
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
            self.copy(members, &mut copied, false).await?;
            self.copy_hidden().await
        };
        let outcome = copying.await;
        let (error, is_undone) = match (outcome, check_claim.await) {
            (Ok(has_hidden), Ok(())) => return self.finish(copied, has_hidden).await,
            // The directory is another rename's now.
            (_, Err(lost)) if lost.refusal().is_some() => {
                self.remove_copies(&copied, false).await;
                (lost, true)
            }
            (Ok(_), Err(error)) => (error, self.undo(&copied, top_is_new, replaced).await),
            (Err(error), _) => (error.into(), self.undo(&copied, top_is_new, replaced).await),
        };
        // Otherwise the next mount continues the rename.
        if is_undone {
            note.enter(Stage::Unbegun).await?;
        }
        Err(error)
    }

    /// Makes the new path what it was. Reports whether that has succeeded.
    async fn undo(&self, copied: &Members, top_is_new: bool, replaced: Option<Attributes>) -> bool {
        self.remove_copies(copied, top_is_new).await && self.restore_top(replaced).await.is_ok()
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
        self.metadata.report_renames(self.mount, renames).await;
    }

    /// Copies `members` to the new directory, and adds each copy that exists to `copied`, also if the call fails. With
    /// `may_be_there`, copies from an earlier attempt count.
    async fn copy(
        &self,
        members: &Members,
        copied: &mut Members,
        may_be_there: bool,
    ) -> Result<(), UfsError> {
        self.make_dir("").await?;
        let (dirs, files) = split(members);
        // The paths are sorted, so parents come before their children.
        for (path, metadata) in dirs {
            let below = format!("{path}/");
            let next = members.range(below.clone()..).next();
            let is_empty = next.is_none_or(|(next, _)| !next.starts_with(&below));
            if is_empty || self.keeps_attributes {
                self.make_dir(&path).await?;
            }
            copied.insert(path, metadata);
        }
        let mut copies = stream::iter(files)
            .map(|(path, metadata)| async move {
                let result = self.copy_one(&path, &metadata, may_be_there).await;
                (path, metadata, result)
            })
            .buffer_unordered(PARALLEL);
        let mut failed = None;
        while let Some((path, metadata, result)) = copies.next().await {
            match result {
                Ok(()) => {
                    copied.insert(path, metadata);
                }
                // The other copies are awaited, so that `copied` is complete.
                Err(error) => failed = failed.or(Some(error)),
            }
        }
        match failed {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    /// Copies the keys that listings hide, and reports whether there are any.
    async fn copy_hidden(&self) -> Result<bool, UfsError> {
        let call = ObjectCall::CopyHidden(self.to.clone());
        match self.ufs.object_call(&self.from, &call).await {
            Err(error) if error.kind() == ErrorKind::Unsupported => Ok(false),
            answer => Ok(answer? != ObjectAnswer::Count(0)),
        }
    }

    /// Copies the file or link `path`. If the outcome of an attempt is unknown, a file of the same size at the new path
    /// counts as the copy, since the new directory was empty. With `may_be_there`, it always does.
    async fn copy_one(
        &self,
        path: &str,
        metadata: &Metadata,
        may_be_there: bool,
    ) -> Result<(), UfsError> {
        let (from, to) = (join(&self.from, path), join(&self.to, path));
        let mut tries = 0;
        loop {
            tries += 1;
            let error = match self.ufs.copy(&from, &to, &Condition::Absent).await {
                Ok(copy) => {
                    let file = copy
                        .version
                        .and_then(|new| renamed_file(metadata, Some(new)));
                    self.copies
                        .lock()
                        .extend(file.map(|file| (path.to_owned(), file)));
                    return Ok(());
                }
                Err(error) => error,
            };
            let exists = error.refusal() == Some(Refusal::Exists);
            let unsure = may_have_happened(&error);
            if exists && (may_be_there || tries > 1) {
                let there = self.ufs.stat(&to).await?;
                // The original was saved again after an earlier process had copied it.
                if may_be_there && metadata.mtime > there.mtime {
                    let condition = there.version.map_or(Condition::Any, Condition::Version);
                    return self.ufs.copy(&from, &to, &condition).await.map(drop);
                }
                return match there.kind == metadata.kind && there.size == metadata.size {
                    true => Ok(()),
                    false => Err(error),
                };
            }
            if !unsure || tries == TRIES {
                return Err(error);
            }
        }
    }

    /// Creates the new directory for `path`, with the attributes of the old one if the store keeps any.
    async fn make_dir(&self, path: &str) -> Result<(), UfsError> {
        let attributes = match self.keeps_attributes {
            true => self.ufs.attributes(&join(&self.from, path)).await?,
            false => Attributes::default(),
        };
        self.create_dir(&join(&self.to, path), &attributes).await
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

    /// Removes the copies, and with `top_is_new` also the new directory. Returns whether everything is gone.
    async fn remove_copies(&self, copied: &Members, top_is_new: bool) -> bool {
        if top_is_new {
            // What remains of them makes the removal of its directory fail.
            let _ = self
                .ufs
                .object_call(&self.to, &ObjectCall::RemoveHidden)
                .await;
        }
        // The copies need not have the versions of their originals.
        let mut copies = copied.clone();
        copies.values_mut().for_each(|copy| copy.version = None);
        if self.remove_members(&self.to, &copies).await.is_err() {
            return false;
        }
        if !top_is_new {
            return true;
        }
        match self.ufs.remove_dir(&self.to).await {
            Ok(()) => true,
            Err(error) => error.kind() == ErrorKind::NotFound,
        }
    }

    /// Removes the old directory. `copied` are its members that have copies; files that were added meanwhile are copied
    /// first. `has_hidden` says whether it has keys that listings hide, which have copies too.
    async fn finish(&self, mut copied: Members, has_hidden: bool) -> Result<(), ClientError> {
        if has_hidden {
            self.ufs
                .object_call(&self.from, &ObjectCall::RemoveHidden)
                .await?;
        }
        for _ in 0..ROUNDS {
            let now = match list_tree(&*self.ufs, &self.from, u64::MAX).await {
                Ok(now) => now.unwrap_or_default(),
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
                Err(error) => return Err(error.into()),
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
            if fresh.is_empty() {
                self.report_copies().await;
                let removal = async {
                    self.remove_members(&self.from, &now).await?;
                    self.ufs.remove_dir(&self.from).await
                };
                return match removal.await {
                    // A file was saved meanwhile, which the next round moves.
                    Err(error) if error.refusal() == Some(Refusal::NotEmpty) => continue,
                    Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
                    Ok(()) | Err(_) => Ok(()),
                };
            }
            for (path, metadata) in &fresh {
                if metadata.is_directory() {
                    self.make_dir(path).await?;
                } else {
                    let (from, to) = (join(&self.from, path), join(&self.to, path));
                    self.ufs.copy(&from, &to, &Condition::Any).await?;
                }
            }
            copied.extend(fresh);
        }
        Err(ClientError::refused("rename", &self.from, Refusal::InUse))
    }

    /// Removes `members` below `dir`: files before directories, and the deepest directories first.
    /// A file stays if it has another version than its member names.
    async fn remove_members(&self, dir: &str, members: &Members) -> Result<(), UfsError> {
        let (dirs, mut files) = split(members);
        let last = files.pop();
        stream::iter(files)
            .map(|(path, member)| async move {
                let at = join(dir, &path);
                let remove = || async {
                    let plain = self.ufs.remove_member(&at);
                    match &member.version {
                        Some(version) => remove_if_unchanged(&*self.ufs, &at, version, plain).await,
                        None => plain.await,
                    }
                };
                ignore_replaced(remove_surely(remove).await)
            })
            .buffer_unordered(PARALLEL)
            .try_collect::<Vec<()>>()
            .await?;
        // This removal leaves a marker, so that neither the directory nor its parent disappears before its turn.
        if let Some((path, member)) = last {
            let at = join(dir, &path);
            let remove = || match &member.version {
                Some(version) => self.ufs.remove_copied(&at, version),
                None => self.ufs.remove(&at),
            };
            ignore_replaced(remove_surely(remove).await)?;
        }
        for (path, _) in dirs.into_iter().rev() {
            ignore_missing(self.ufs.remove_dir(&join(dir, &path)).await)?;
        }
        Ok(())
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
