//! Files and directories of formatted volumes, by their inodes.
//!
//! Every call reaches its transaction by the inode, or by a directory's inode and a name. The path
//! only says under which name caches may know the file, so an outdated one costs time and nothing
//! else.
//!
//! | module | holds |
//! |---|---|
//! | `reading` | attributes, look-ups, listings, opening |
//! | `changing` | names, attributes and locks |

mod changing;
mod reading;

use std::sync::Arc;

use millpond_proto::path::join;
use millpond_ufs::inodes::{InodeStore, inode_path};
use millpond_ufs::{Metadata, UfsError};
use tokio::time::timeout;

use crate::attr::{Attr, InodeId};
use crate::changing::ChangeService;
use crate::cluster::namespace;
use crate::cluster::target::Target;
use crate::error::ClientError;

pub use changing::NewEntry;

/// A file or directory of a formatted volume. It stays the same one whatever happens to its names.
///
/// All calls fail with `Stale` if the volume is not mounted at its path any more, with `NotFound`
/// if the inode is gone, and with the errors of the volume.
#[derive(Clone)]
pub struct FileRef {
    service: Arc<ChangeService>,
    /// The normalized path that it had when it was last seen.
    path: String,
    /// `None` for a directory that is known by its path, as the root of a mount is.
    inode: Option<InodeId>,
}

/// A file or a name in its open volume.
struct Place {
    target: Target,
    /// The path for calls of the volume.
    address: String,
    /// True if `target` is known to lead here, so that answers may be cached under its path.
    is_confirmed: bool,
    /// True if it is known to be a directory.
    is_dir: bool,
}

impl FileRef {
    pub(crate) fn new(service: &Arc<ChangeService>, path: String, inode: Option<InodeId>) -> Self {
        let service = Arc::clone(service);
        Self {
            service,
            path,
            inode,
        }
    }

    /// Returns the path that the file had when it was last seen.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Reports whether others may change the file unnoticed while answers about it are believed.
    pub fn misses_changes(&self) -> bool {
        self.service.reading.misses_changes(&self.path)
    }

    async fn place(&self) -> Result<Place, ClientError> {
        self.place_in(self.service.cluster.find_target(&self.path).await?)
    }

    /// Returns the place of the file, whose path leads to `target`.
    fn place_in(&self, target: Option<Target>) -> Result<Place, ClientError> {
        // The same number means another file in another volume.
        let is_its = |target: &Target| self.inode.is_none_or(|(mount, _)| mount == target.mount);
        let target = target
            .filter(is_its)
            .ok_or_else(|| ClientError::stale(&self.path))?;
        Ok(Place {
            address: match self.inode {
                Some((_, number)) => inode_path(number),
                None => target.below.clone(),
            },
            target,
            is_confirmed: self.inode.is_none(),
            is_dir: self.inode.is_none(),
        })
    }

    /// Returns the number of the inode, for calls that need one.
    fn number(&self) -> Result<u64, ClientError> {
        let not_a_file = || ClientError::not_a_file(&self.path);
        Ok(self.inode.ok_or_else(not_a_file)?.1)
    }

    /// Runs `call` within the client's deadline.
    async fn ask<T>(
        &self,
        call: impl Future<Output = Result<T, UfsError>>,
    ) -> Result<T, ClientError> {
        let cluster = &self.service.cluster;
        match timeout(cluster.config.deadline, call).await {
            Ok(answer) => Ok(answer?),
            Err(_) => Err(cluster.timeout_error("asking the volume for", &self.path)),
        }
    }
}

impl Place {
    fn volume(&self) -> Result<&dyn InodeStore, ClientError> {
        let Target { ufs, path, .. } = &self.target;
        ufs.inodes().ok_or_else(|| ClientError::stale(path))
    }

    /// Returns the place that `names` lead to from this directory.
    fn child(&self, names: &str) -> Result<Self, ClientError> {
        let path = join(&self.target.path, names);
        namespace::normalize(&path)?;
        Ok(Self {
            target: Target {
                path,
                below: join(&self.target.below, names),
                ufs: Arc::clone(&self.target.ufs),
                is_fixed: false,
                window: Arc::clone(&self.target.window),
                ..self.target
            },
            address: join(&self.address, names),
            is_confirmed: self.is_confirmed,
            is_dir: false,
        })
    }

    fn attr(&self, metadata: Metadata) -> Arc<Attr> {
        Arc::new(self.target.attr(metadata))
    }
}

millpond_proto::debug_fields!(FileRef { path, inode });
