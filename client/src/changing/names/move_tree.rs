//! Renames a directory in a store that cannot do so in one step: copies its members, and removes the originals once all
//! copies exist.
//!
//! The rename is noted on local disk before the first copy, so that the next mount can finish it after a crash, if
//! its [progress](super::progress) allows. Until the last copy is made the old directory is complete; from then on the
//! new one is.
//!
//! - Of several renames to one name, the one with the [claim](super::claim) goes first.
//! - The new directories have [marks](super::marks) until the last copy is made.
//! - A failure before the first removal deletes the copies again, so that nothing has changed.
//! - A failure after it leaves the rest of the old directory. No mount finishes a call that has returned.
//! - Files that others add to the old directory meanwhile are moved too, if they are there when the copies are
//!   complete. An original is removed only in the version that was copied.

use std::sync::Arc;

use millpond_proto::path::join;
use millpond_proto::{ErrorKind, PathChange, Refusal, compiled_once};
use millpond_ufs::name::is_rename_mark;
use millpond_ufs::{RenameMode, UfsError};
use tokio::time::Instant;

use super::claim::{NameClaim, Takeover, claim_path};
use super::journal::{JournaledRename, Stage};
use super::marks::is_marked;
use super::progress::{Obstacle, Step};
use super::tree_move::{TreeMove, list_tree, resume};
use crate::changing::ChangeService;
use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::metadata::change_of;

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
        if let Some(mark) = members.keys().find(|path| is_rename_mark(path)) {
            let path = join(
                &source.path,
                mark.rsplit_once('/').map_or("", |(dir, _)| dir),
            );
            return Err(ClientError::UnfinishedRename { path });
        }
        let id = rand::random();
        let claim = NameClaim::new(target, id);
        let mut note = self.journal.begin(source, target, id).await?;
        let lifetime = self.cluster.timeouts().pending();
        let began = Instant::now();
        let deadline = began + self.cluster.config.deadline.max(lifetime * 2);
        let taken = Box::pin(claim.take(lifetime, deadline, Takeover::IfEmpty)).await;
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
            let moving = TreeMove::new(self, source, target);
            let replaced = match top_is_new {
                true => None,
                false => moving.prepare_replacing().await?,
            };
            note.record(Step::listed(&members)).await?;
            note.enter(stage).await?;
            let running = moving.run(&members, top_is_new, replaced, &mut note, check_claim);
            if let Some(moved) = self.metadata.unless_turn_lapses(Box::pin(running)).await {
                return moved;
            }
            let needed = has_claim.then_some(&claim);
            Box::pin(self.resume_lapsed(source, target, &mut note, needed)).await
        };
        let moved = claim.keep_during(lifetime, Box::pin(moving)).await;
        let released = match has_claim && is_fresh() {
            true => claim.remove().await,
            false => claim.release().await,
        };
        match released {
            Err(error) if error.kind() != ErrorKind::Denied => {
                tracing::warn!(%error, "a rename may have left its claim, which the next mount removes");
                if note.enter(Stage::Unbegun).await.is_err() {
                    note.end().await;
                }
            }
            _ => note.end().await,
        }
        moved
    }

    /// Removes the directory `target` if this client has seen that its rename is unfinished, and
    /// nobody goes on with that. The rename has removed no original then. Reports whether it did.
    #[compiled_once]
    pub(super) async fn discard_unfinished(
        self: &Arc<Self>,
        target: &Target,
    ) -> Result<bool, ClientError> {
        let ufs = &*target.ufs;
        if !self.metadata.suspects.contains(&target.path) || !is_marked(ufs, &target.below).await? {
            return Ok(false);
        }
        // Only the top directory has a claim, which tells whether the rename is alive.
        if let Some((parent, _)) = target.below.rsplit_once('/')
            && is_marked(ufs, parent).await?
        {
            let path = target.path_of(parent);
            return Err(ClientError::UnfinishedRename { path });
        }
        let claim = NameClaim::new(target, rand::random());
        let lifetime = self.cluster.timeouts().pending();
        let removing = async {
            if !is_marked(ufs, &target.below).await? {
                return Ok(false);
            }
            TreeMove::new(self, target, target).discard().await?;
            Ok::<_, UfsError>(true)
        };
        let discarding = async {
            let deadline = Instant::now() + self.cluster.config.deadline.max(lifetime * 2);
            claim.take(lifetime, deadline, Takeover::Always).await?;
            let removed = claim.keep_during(lifetime, Box::pin(removing)).await;
            claim.release().await?;
            Ok(removed?)
        };
        let tree = PathChange {
            path: target.path.clone(),
            recursive: true,
        };
        let changes = [tree, change_of(&claim_path(&target.path))];
        let is_removed = self.make_long_change(&changes, discarding).await?;
        self.metadata.suspects.remove(&target.path);
        Ok(is_removed)
    }

    /// Continues a rename whose turn may have ended, as the next mount would after a crash: what the
    /// old path has by now may be another run's.
    async fn resume_lapsed(
        self: &Arc<Self>,
        source: &Target,
        target: &Target,
        note: &mut JournaledRename,
        claim: Option<&NameClaim<'_>>,
    ) -> Result<(), ClientError> {
        let Some(obstacle) = resume(self, source, target, note, claim).await? else {
            return Ok(());
        };
        let old = list_tree(&*source.ufs, &source.below, u64::MAX).await?;
        if note.progress().has_moved_all(&old.unwrap_or_default()) {
            return Ok(());
        }
        tracing::warn!(
            from = source.path,
            to = target.path,
            "a directory rename has stalled for too long, and is not finished: {obstacle}"
        );
        Err(match obstacle {
            Obstacle::ClaimLost => target.refusal("rename", Refusal::NotEmpty),
            _ => source.refusal("rename", Refusal::InUse),
        })
    }
}

/// Fails unless there is an empty directory at `target`, or nothing. Returns `true` for nothing.
pub(super) async fn check_replaceable(target: &Target) -> Result<bool, ClientError> {
    match list_tree(&*target.ufs, &target.below, 1).await {
        // A rename that has died before its first copy may have left its mark.
        Ok(Some(members)) if members.keys().all(|path| is_rename_mark(path)) => Ok(false),
        Ok(_) => Err(target.refusal("rename", Refusal::NotEmpty)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error.into()),
    }
}
