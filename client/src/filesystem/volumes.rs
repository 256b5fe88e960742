//! Files of formatted volumes, which are found by the numbers of their inodes, too.

use futures::future::BoxFuture;
use millpond_proto::MountId;
use millpond_proto::change::is_below;

use super::FileSystem;
use crate::attr::{Attr, InodeId};
use crate::changing::file_ref::FileRef;
use crate::cluster::namespace::MountedPath;
use crate::cluster::snapshot::is_volume;
use crate::data::block_names::BlockNames;

impl FileSystem {
    /// Reports whether `path` and all that is below it are in one formatted volume.
    pub fn is_volume(&self, path: &str) -> bool {
        self.volume_at(path).is_some() && self.view().mounts.children(path).is_empty()
    }

    /// Reports whether `path` or anything below it is in a formatted volume.
    pub fn has_volume(&self, path: &str) -> bool {
        let view = self.view();
        let mut volumes = view.mounts.iter().filter(|mount| is_volume(mount));
        self.volume_at(path).is_some() || volumes.any(|mount| is_below(mount.path.as_str(), path))
    }

    /// Reports whether the namespace has any formatted volume. Allocates nothing.
    pub fn has_volumes(&self) -> bool {
        self.services.cluster.snapshot().has_volume
    }

    /// Returns the mount that holds the normalized `path`, if that is a formatted volume.
    pub fn volume_at(&self, path: &str) -> Option<MountId> {
        let snapshot = self.services.cluster.snapshot();
        let (mount, _) = snapshot.view().mounts.resolve(path)?;
        is_volume(mount).then_some(mount.id)
    }

    /// Reports whether the normalized `path` is a name in a formatted volume, and no directory that
    /// exists because of a mount.
    pub fn is_volume_entry(&self, path: &str) -> bool {
        self.volume_at(path).is_some()
            && !MountedPath::of(&self.view().mounts, path).is_fixed_directory()
    }

    /// Returns the file `inode` of a formatted volume, which was last seen at the normalized `path`.
    /// Without an inode, it is whichever directory has that path.
    pub fn file_ref(&self, path: String, inode: Option<InodeId>) -> FileRef {
        FileRef::new(&self.services.changing, path, inode)
    }

    /// Returns the names under which cache nodes keep the blocks of the file `attr` at the normalized
    /// `path`; `None` if it has no version.
    pub fn block_names<'a>(
        &'a self,
        path: &'a str,
        attr: &'a Attr,
    ) -> BoxFuture<'a, Option<BlockNames>> {
        Box::pin(self.services.reading.block_names(|| path.to_owned(), attr))
    }
}
