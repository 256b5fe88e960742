//! Finishes a directory rename whose client has died or stalled.

use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_proto::Refusal;
use millpond_proto::path::join;
use millpond_ufs::{EntryKind, Metadata, UfsError, read_to_bytes};

use super::{PARALLEL, ROUNDS, TreeMove, note_copy};
use crate::changing::ChangeService;
use crate::changing::names::claim::NameClaim;
use crate::changing::names::journal::JournaledRename;
use crate::changing::names::progress::{Members, Obstacle, Step};
use crate::cluster::target::Target;
use crate::error::ClientError;

/// Bytes of an original and of its possible copy that are compared at a time.
const COMPARED_BYTES: u64 = 4 << 20;

/// Finishes the rename in `note`, whose client has died, if it still has the `claim` that it needs.
/// Returns the reason if both paths have to stay as they are.
pub(in crate::changing::names) async fn resume(
    service: &Arc<ChangeService>,
    source: &Target,
    target: &Target,
    note: &mut JournaledRename,
    claim: Option<&NameClaim<'_>>,
) -> Result<Option<Obstacle>, ClientError> {
    let moving = TreeMove::new(service, source, target);
    let mut is_copied = !note.progress().is_copying();
    let mut has_hidden = false;
    for _ in 0..ROUNDS {
        let Some(old) = moving.list_all(&source.below).await? else {
            let lacks_files = note.progress().is_copying() && note.progress().knows_members();
            return Ok(lacks_files.then_some(Obstacle::OldPathChanged));
        };
        if let Some(claim) = claim {
            if !claim.is_held().await? {
                return Ok(Some(Obstacle::ClaimLost));
            }
            if !note.progress().knows_members()
                && let Some(renewed) = claim.renewed().await?
                && let Some(step) = Step::inferred(&old, renewed)
            {
                note.record(step).await?;
            }
        }
        let new = moving.list_copies().await?;
        let rest = match note.progress().rest(&old, new.as_ref()) {
            Ok(rest) => rest,
            Err(obstacle) => return Ok(Some(obstacle)),
        };
        let new = new.unwrap_or_default();
        if !moving.are_copies(rest.to_compare, &old, &new, note).await? {
            return Ok(Some(Obstacle::NewPathChanged));
        }
        // After the copies, both paths are examined again.
        if is_copied && rest.uncopied.is_empty() {
            if note.progress().is_copying() {
                moving.remove_marks(&old).await?;
            }
            moving.remove_hidden(has_hidden).await?;
            if moving.remove_originals(&old, note).await? {
                return Ok(None);
            }
            continue;
        }
        if moving.keeps_attributes {
            moving.remove_empty_top().await?;
        }
        moving.make_dirs(&old).await?;
        match moving.copy(&rest.uncopied, &mut Members::new(), note).await {
            // A copy that the dead client has asked for can still arrive.
            Err(error) if error.refusal() == Some(Refusal::Exists) => continue,
            copied => copied?,
        }
        has_hidden = moving.copy_hidden().await?;
        is_copied = true;
    }
    Err(source.refusal("rename", Refusal::InUse))
}

impl TreeMove {
    /// Reports whether all `paths` have the same content in `new` as in `old`. Reads them in full,
    /// and notes those that have.
    async fn are_copies(
        &self,
        paths: Vec<String>,
        old: &Members,
        new: &Members,
        note: &mut JournaledRename,
    ) -> Result<bool, ClientError> {
        let mut comparisons = stream::iter(paths)
            .map(|path| async move {
                let is_copy = self.is_copy(&path, &old[&path], &new[&path]).await?;
                Ok::<_, UfsError>((path, is_copy))
            })
            .buffer_unordered(PARALLEL);
        while let Some((path, is_copy)) = comparisons.try_next().await? {
            if !is_copy {
                return Ok(false);
            }
            let version = new[&path].version.clone();
            note_copy(note, path, version).await?;
        }
        Ok(true)
    }

    /// Compares the `original` of the file or link `path` with what is `there`, of the same size.
    async fn is_copy(
        &self,
        path: &str,
        original: &Metadata,
        there: &Metadata,
    ) -> Result<bool, UfsError> {
        let from = join(&self.from, path);
        let to = join(&self.to, path);
        if original.kind == EntryKind::Symlink {
            return Ok(self.ufs.read_link(&from).await? == self.ufs.read_link(&to).await?);
        }
        let (Some(old), Some(new)) = (&original.version, &there.version) else {
            return Ok(false);
        };
        for start in (0..original.size).step_by(COMPARED_BYTES as usize) {
            let range = start..original.size.min(start + COMPARED_BYTES);
            let expected = read_to_bytes(&*self.ufs, &from, old, range.clone()).await?;
            if read_to_bytes(&*self.ufs, &to, new, range).await? != expected {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
