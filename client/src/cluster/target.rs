//! Finds the store in which a path is changed, and whether the change is allowed there.

use std::sync::Arc;

use millpond_proto::{MountId, Refusal, StoreKind, compiled_once};
use millpond_ufs::error::if_found;
use millpond_ufs::inodes::inode_path;
use millpond_ufs::window::TransferWindow;
use millpond_ufs::{Abilities, Attributes, Metadata, Space, Ufs, UfsError};
use tokio::time::timeout;

use crate::attr::Attr;
use crate::cluster::ClusterService;
use crate::cluster::namespace::{self, MountedPath};
use crate::error::ClientError;

/// A path, and the store that holds it.
#[derive(Debug, Clone)]
pub(crate) struct Target {
    /// The normalized path in the namespace.
    pub(crate) path: String,
    /// The mount that holds it.
    pub(crate) mount: MountId,
    /// The path below the mount; empty for its root.
    pub(crate) below: String,
    /// The store behind the mount.
    pub(crate) ufs: Arc<dyn Ufs>,
    /// The MiB of parts that all uploads have in flight at the store.
    pub(crate) window: Arc<TransferWindow>,
    /// The operations that the store supports.
    pub(crate) abilities: Abilities,
    /// True if the path is a directory because of the mount table: a mount's root, or a directory above one. It cannot
    /// be renamed or removed.
    pub(crate) is_fixed: bool,
}

impl Target {
    /// Returns the path in the namespace of `below`, another path in the same mount.
    pub(crate) fn path_of(&self, below: &str) -> String {
        format!("{}/{below}", self.mount_path())
    }

    /// Undoes [`path_of`](Self::path_of).
    pub(crate) fn below_of<'a>(&self, path: &'a str) -> Option<&'a str> {
        Some(
            path.strip_prefix(self.mount_path())?
                .trim_start_matches('/'),
        )
    }

    fn mount_path(&self) -> &str {
        self.path[..self.path.len() - self.below.len()].trim_end_matches('/')
    }

    /// Returns the attributes of the file, for which its store has given `metadata`.
    pub(crate) fn attr(&self, metadata: Metadata) -> Attr {
        Attr::from_metadata(metadata, self.mount, &*self.ufs, &self.below)
    }

    /// Asks the store for this path, or for the file `inode` in a volume, past all caches. Returns
    /// `None` if it does not exist.
    pub(crate) async fn stat(&self, inode: Option<u64>) -> Result<Option<Metadata>, ClientError> {
        let at = inode.map_or_else(|| self.below.clone(), inode_path);
        Ok(if_found(self.ufs.stat(&at).await)?)
    }

    /// Reports whether the file has hard links, under which it lives on without this name.
    pub(crate) async fn has_other_names(&self) -> bool {
        self.abilities.hard_links
            && matches!(Box::pin(self.stat(None)).await, Ok(Some(file)) if file.nlink > Some(1))
    }

    /// Returns all attributes that the store keeps for this path. The caller may have just `seen` it.
    pub(crate) async fn attributes(&self, seen: Option<&Metadata>) -> Result<Attributes, UfsError> {
        self.ufs.attributes(&self.below, seen).await
    }

    /// Returns the error for a change of this path that is refused. `action` is a verb.
    pub(crate) fn refusal(&self, action: &'static str, refusal: Refusal) -> ClientError {
        ClientError::refused(action, &self.path, refusal)
    }

    /// Reports whether the store is a local directory or a volume. Their directories have times,
    /// and their changes survive a power failure only after a sync.
    pub(crate) fn is_file_system(&self) -> bool {
        self.abilities.local_files || self.ufs.inodes().is_some()
    }
}

impl ClusterService {
    /// Returns the normalized `path` with the store that holds it, if that may be changed. `action` is a verb for error
    /// messages, as in "rename".
    ///
    /// # Errors
    /// Refused as `ReadOnly`, before anything is asked of a store, if this client, the mount or its store is read-only,
    /// or the path lies above all mounts. The error by which the store could not be opened;
    /// `Internal` if this host has another directory at the path of the store than the nodes.
    pub(crate) async fn writable_target(
        &self,
        action: &'static str,
        path: &str,
    ) -> Result<Target, ClientError> {
        // This is the one place that refuses changes of read-only mounts, so that no call can forget the check.
        let read_only = || ClientError::refused(action, path, Refusal::ReadOnly);
        if self.config.read_only {
            return Err(read_only());
        }
        let target = self.find_target(path).await?;
        // An earlier release may have mounted a memory store, whose files no other process would see.
        let is_shared = |target: &Target| {
            self.config.coordinators.is_empty()
                || StoreKind::of(target.ufs.uri()) != StoreKind::Memory
        };
        let is_writable = |target: &Target| target.abilities.write && is_shared(target);
        let target = target.filter(is_writable).ok_or_else(read_only)?;
        if self.peers.is_some() && target.abilities.local_files {
            Box::pin(self.check_same_directory(&target)).await?;
        }
        Ok(target)
    }

    /// Returns the normalized `path` with the store that holds it, writable or not; `None` above all mounts.
    ///
    /// # Errors
    /// The error by which the store could not be opened.
    #[compiled_once]
    pub(crate) async fn find_target(&self, path: &str) -> Result<Option<Target>, ClientError> {
        let snapshot = self.snapshot();
        let place = MountedPath::of(&snapshot.view().mounts, path);
        let is_fixed = place.is_fixed_directory();
        let Some((mount, below)) = place.mount else {
            return Ok(None);
        };
        let ufs = self.open_store(&snapshot, mount).await?;
        Ok(snapshot.store(mount).map(|store| Target {
            window: store.upload_window(self.config.memory),
            path: path.to_owned(),
            mount,
            below,
            abilities: ufs.abilities(),
            ufs,
            is_fixed,
        }))
    }

    /// Does the same as [`find_target`](Self::find_target), but finds no path above all mounts.
    pub(crate) async fn mounted_target(&self, path: &str) -> Result<Target, ClientError> {
        let target = self.find_target(path).await?;
        target.ok_or_else(|| ClientError::not_found(path))
    }

    /// Returns the total and free space of the store that holds `path`; `None` if the store has no limit or does not
    /// tell it.
    pub(crate) async fn space(&self, path: &str) -> Result<Option<Space>, ClientError> {
        let Some(target) = self.find_target(namespace::normalize(path)?).await? else {
            return Ok(None);
        };
        match timeout(self.config.deadline, target.ufs.space()).await {
            Ok(space) => Ok(space?),
            Err(_) => Err(self.timeout_error("asking for the room of", path)),
        }
    }

    /// Returns the operations that the store behind `path` supports; none above all mounts.
    pub(crate) async fn abilities(&self, path: &str) -> Result<Abilities, ClientError> {
        let target = self.find_target(namespace::normalize(path)?).await?;
        Ok(target.map(|target| target.abilities).unwrap_or_default())
    }

    /// Reports whether anything in the namespace can be written, as far as is known: `false` if this client or all
    /// mounts are read-only. Opens the stores.
    #[compiled_once]
    pub async fn can_be_written(&self) -> bool {
        // A store that cannot be opened now counts as writable, and so does a namespace without mounts: both may
        // change.
        if self.config.read_only {
            return false;
        }
        let snapshot = self.snapshot();
        let mut is_empty = true;
        for mount in snapshot.view().mounts.iter() {
            is_empty = false;
            match self.open_store(&snapshot, mount.id).await {
                Ok(ufs) if !ufs.abilities().write => {}
                Ok(_) | Err(_) => return true,
            }
        }
        is_empty
    }
}
