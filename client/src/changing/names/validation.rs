//! Checks a change before a store is asked to make it.

use std::sync::Arc;

use millpond_proto::{ErrorKind, Refusal, change};
use millpond_ufs::{Attributes, Metadata};

use super::entry_changes;
use crate::attr::Attr;
use crate::changing::ChangeService;
use crate::cluster::namespace;
use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::metadata::cache::PathState;

/// The mode bit by which a directory passes its group on to new entries.
const SET_GID: u32 = 0o2000;

impl ChangeService {
    /// Returns the store path for a new entry, and the attributes of its parent. The parent must exist, as far as this
    /// client knows, and the store must accept the name.
    ///
    /// # Errors
    /// The errors of [`ClusterService::writable_target`](crate::cluster::ClusterService::writable_target); `NotFound`
    /// or refused as `NotADirectory` for the parent; refused as `Exists` for a mount; `Invalid` for a name that the
    /// store cannot hold.
    pub(crate) async fn new_target(
        self: &Arc<Self>,
        action: &'static str,
        path: &str,
    ) -> Result<(Target, Arc<Attr>), ClientError> {
        let target = self.cluster.writable_target(action, path).await?;
        if target.is_fixed {
            return Err(ClientError::refused(action, path, Refusal::Exists));
        }
        check_name(&target).await?;
        let parent = self.parent_of(path).await?;
        Ok((target, parent))
    }

    /// Returns the attributes of the directory that holds `path`.
    pub(crate) async fn parent_of(self: &Arc<Self>, path: &str) -> Result<Arc<Attr>, ClientError> {
        let parent = change::parent(path).unwrap_or("/");
        match self.metadata.find(parent).await?.known {
            PathState::Present(attr) if attr.is_dir() => {
                self.metadata.check_renames_above(path).await?;
                Ok(attr)
            }
            PathState::Present(_) => Err(ClientError::NotADirectory {
                path: parent.to_owned(),
            }),
            PathState::Absent => self
                .emptied
                .get(parent)
                .ok_or_else(|| ClientError::not_found(parent)),
        }
    }

    /// Checks that the directory of the new name `target` is still there. The call may have waited for
    /// the turn of one that has renamed it, and an object store would bring it back.
    pub(super) async fn check_parent_in_turn(
        self: &Arc<Self>,
        target: &Target,
    ) -> Result<(), ClientError> {
        if self.metadata.hears_others() && !target.is_file_system() {
            self.parent_of(&target.path).await?;
        }
        Ok(())
    }

    /// Returns the store path of an existing entry that is to be changed or removed.
    ///
    /// # Errors
    /// The errors of [`ClusterService::writable_target`](crate::cluster::ClusterService::writable_target); refused as
    /// `InUse` for a mount.
    pub(crate) async fn existing_target(
        &self,
        action: &'static str,
        path: &str,
    ) -> Result<Target, ClientError> {
        let target = self.cluster.writable_target(action, path).await?;
        match target.is_fixed {
            true => Err(ClientError::refused(action, path, Refusal::InUse)),
            false => Ok(target),
        }
    }

    /// Refuses new content for `path` if that is one of several names of a file in a local directory.
    /// The content would go into a new file, which the other names do not get. A gateway's PUT means that.
    pub(crate) async fn check_one_name(&self, path: &str) -> Result<(), ClientError> {
        if let Some(target) = self
            .cluster
            .find_target(namespace::normalize(path)?)
            .await?
            && !self.cluster.serves_objects()
            && target.ufs.inodes().is_none()
            && target.abilities.hard_links
            && let Ok(Some(found)) = Box::pin(target.stat(None)).await
            && target.attr(found).has_other_names()
        {
            return Err(ClientError::WouldSplitLinks { path: target.path });
        }
        Ok(())
    }

    /// Makes all caches forget `target`, unless they show what the store was `found` to have there.
    /// A call that fails because of `found` must not be contradicted by the next look-up.
    pub(crate) async fn forget_if_outdated(&self, target: &Target, found: Option<Metadata>) {
        let found = found.map(|it| target.attr(it));
        let shown = self.metadata.look_up(&target.path).await;
        // Programs wait for a lock file by trying again and again, which must not cost a notice each.
        let is_current = match (shown, found) {
            (Ok(shown), Some(found)) => {
                (shown.kind, &shown.version) == (found.kind, &found.version)
            }
            (Err(error), None) => error.kind() == ErrorKind::NotFound,
            _ => false,
        };
        if !is_current {
            let changes = entry_changes(target);
            self.metadata.announce(&changes).await;
            self.metadata.forget_here(&changes);
        }
    }
}

/// Refuses a name that the store of `target` cannot hold.
pub(crate) async fn check_name(target: &Target) -> Result<(), ClientError> {
    // Object stores list their keys in XML, which cannot hold most control characters. Some stores take a backslash for
    // a slash, so they are asked.
    let is_key = !target.abilities.atomic_rename;
    if is_key && target.below.bytes().any(|byte| byte.is_ascii_control()) {
        return Err(ClientError::BadPath {
            path: target.path.clone(),
            why: "a name in an object store must have no control character",
        });
    }
    if is_key && target.below.contains('\\') {
        target.ufs.check_name(&target.below).await?;
    }
    Ok(())
}

/// Adds to `attributes` what a new entry inherits from `parent`: the group of a directory with the set-group-id bit,
/// and for directories that bit itself.
pub(crate) fn inherit(parent: &Attr, attributes: &Attributes, is_dir: bool) -> Attributes {
    let mut attributes = attributes.clone();
    if parent.mode.is_some_and(|mode| mode & SET_GID != 0) {
        attributes.gid = parent.gid.or(attributes.gid);
        if is_dir {
            attributes.mode = attributes.mode.map(|mode| mode | SET_GID);
        }
    }
    attributes
}
