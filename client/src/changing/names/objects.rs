//! Changes that treat files as objects: a directory then exists only as long as keys begin with it.

use std::sync::Arc;

use millpond_proto::{ErrorKind, PathChange, change, compiled_once};
use millpond_ufs::RemoveMode;
use millpond_ufs::object_call::{KeyBatch, ObjectAnswer, ObjectCall};
use millpond_ufs::uri::is_on_own_disks;

use super::entry_changes;
use super::remove::Removed;
use crate::changing::ChangeService;
use crate::cluster::namespace;
use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::metadata::change_of;

impl ChangeService {
    /// Reads or changes the tags, versions or directory marker of `path` in its store. Answers are not cached.
    ///
    /// # Errors
    /// `NotFound`; `Unsupported` for what the store does not keep; refused as `ReadOnly`; an error of the store.
    #[compiled_once]
    pub async fn object_call(
        self: &Arc<Self>,
        path: &str,
        call: &ObjectCall,
    ) -> Result<ObjectAnswer, ClientError> {
        let path = namespace::normalize(path)?;
        if !call.op().changes() {
            let target = self.cluster.mounted_target(path).await?;
            return Ok(target.ufs.object_call(&target.below, call).await?);
        }
        let target = self.existing_target("change", path).await?;
        let change = target.ufs.object_call(&target.below, call);
        let answer = match call {
            ObjectCall::RemoveIf(_) => self.make_removal(&target, Removed::File, change).await?,
            _ => {
                let changes = entry_changes(&target);
                (self.make_change("changing", &target, &changes, change)).await?
            }
        };
        match call {
            ObjectCall::RemoveMarker => {
                self.metadata.marked.remove(path);
                self.announce_parents(&target, true).await;
            }
            ObjectCall::RemoveIf(_) => drop(self.announce_parents(&target, true).await),
            // The removal of a delete marker brings directories back.
            ObjectCall::RemoveVersion(_) => drop(self.announce_parents(&target, false).await),
            _ => {}
        }
        Ok(answer)
    }

    /// Returns the paths of the objects with data below `dir` that no listing shows, or the first
    /// thousands of them. Lists all keys there.
    ///
    /// # Errors
    /// An error of a store.
    #[compiled_once]
    pub async fn hidden_objects(&self, dir: &str) -> Result<Vec<String>, ClientError> {
        let dir = namespace::normalize(dir)?;
        let view = Arc::clone(self.cluster.snapshot().view());
        let mut tops = vec![dir];
        let mounts = view.mounts.iter().map(|mount| mount.path.as_str());
        tops.extend(mounts.filter(|path| change::is_below(path, dir)));
        let mut paths = Vec::new();
        for top in tops {
            let Some(target) = self.cluster.find_target(top).await? else {
                continue;
            };
            let call = ObjectCall::ListHidden;
            let keys = match target.ufs.object_call(&target.below, &call).await {
                // A policy may allow only listings of directories, and those of a data set outlast
                // an outage. They report their own failures.
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::Unsupported
                            | ErrorKind::Denied
                            | ErrorKind::Unavailable
                            | ErrorKind::Timeout
                    ) =>
                {
                    tracing::info!(path = top, %error, "cannot look for objects that no listing shows");
                    continue;
                }
                answer => KeyBatch::try_from(answer?)?.keys,
            };
            let top = top.trim_end_matches('/');
            paths.extend(keys.into_iter().map(|(key, _)| format!("{top}/{key}")));
        }
        Ok(paths)
    }

    /// Removes the file `path` as S3 does: in an object store, a directory without a marker goes with its last file.
    ///
    /// # Errors
    /// The errors of [`unlink`](crate::FileSystem::unlink). In an object store, a missing file is no error.
    #[compiled_once]
    pub async fn remove_object(self: &Arc<Self>, path: &str) -> Result<(), ClientError> {
        let path = namespace::normalize(path)?;
        let target = self.existing_target("remove", path).await?;
        let call = target.ufs.remove(&target.below, RemoveMode::Member);
        let removal = self.make_removal(&target, Removed::File, call);
        self.remove_with_draft(path, removal).await?;
        self.announce_parents(&target, true).await;
        Ok(())
    }

    /// Announces a change of the directories above `target` in its mount; with `only_vanished`, of those that are gone.
    /// Returns these changes.
    pub(super) async fn announce_parents(
        &self,
        target: &Target,
        only_vanished: bool,
    ) -> Vec<PathChange> {
        let mut announced = Vec::new();
        let (mut path, mut below) = (&*target.path, &*target.below);
        // To learn that a prefix is empty, `ec://` reads the tombstones of all its former keys.
        let only_vanished =
            only_vanished && (target.is_file_system() || !is_on_own_disks(target.ufs.uri()));
        while let (Some(parent), Some((dir, _))) = (change::parent(path), below.rsplit_once('/')) {
            (path, below) = (parent, dir);
            if only_vanished
                && !target
                    .ufs
                    .stat(dir)
                    .await
                    .is_err_and(|error| error.kind() == ErrorKind::NotFound)
            {
                break;
            }
            self.metadata.announce(&[change_of(path)]).await;
            announced.push(change_of(path));
        }
        announced
    }
}
