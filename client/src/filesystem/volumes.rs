//! Files of formatted volumes, which are found by the numbers of their inodes, too.

use std::sync::Arc;

use futures::future::BoxFuture;
use millpond_proto::MountId;
use millpond_proto::change::is_below;
use millpond_ufs::RenameMode;

use super::FileSystem;
use crate::attr::{Attr, InodeId};
use crate::changing::file_ref::FileRef;
use crate::cluster::namespace::{self, MountedPath};
use crate::cluster::snapshot::is_volume;
use crate::cluster::target::Target;
use crate::data::block_names::BlockNames;
use crate::error::ClientError;
use crate::reading::file::FileHandle;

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

    /// Returns the present attributes of the [inode](Attr::inode) `number`, which has or had the
    /// name `path`. No cache is asked.
    ///
    /// # Errors
    /// `NotFound` if the inode is gone, or `path` is in no volume; errors of the volume.
    pub fn stat_inode<'a>(
        &'a self,
        path: &'a str,
        number: u64,
    ) -> BoxFuture<'a, Result<Attr, ClientError>> {
        Box::pin(async move {
            let target = self.target(path).await?;
            let volume = target.ufs.inodes();
            let volume = volume.ok_or_else(|| ClientError::not_found(path))?;
            Ok(target.attr(volume.stat_inode(number).await?))
        })
    }

    /// Opens the version that [`stat_inode`](Self::stat_inode) finds.
    ///
    /// # Errors
    /// The errors of [`stat_inode`](Self::stat_inode); `Invalid` if it is no file.
    pub fn open_inode<'a>(
        &'a self,
        path: &'a str,
        number: u64,
    ) -> BoxFuture<'a, Result<Arc<FileHandle>, ClientError>> {
        Box::pin(async move {
            let (reading, attr) = (&self.services.reading, self.stat_inode(path, number).await?);
            let file = reading.open_target(&self.target(path).await?, Arc::new(attr))?;
            Ok(Arc::new(file))
        })
    }

    /// Returns a path other than `path` of the inode `number`, which has or had that name.
    ///
    /// # Errors
    /// The errors of [`stat_inode`](Self::stat_inode).
    pub fn other_name<'a>(
        &'a self,
        path: &'a str,
        number: u64,
    ) -> BoxFuture<'a, Result<Option<String>, ClientError>> {
        Box::pin(async move {
            let target = self.target(path).await?;
            let volume = target.ufs.inodes();
            let volume = volume.ok_or_else(|| ClientError::not_found(path))?;
            let other = volume
                .paths_of(number)
                .await?
                .into_iter()
                .find(|below| *below != target.below);
            Ok(other.map(|below| target.path_of(&below)))
        })
    }

    /// Flushes the draft at `from`, if there is one, moves it to `to`, and renews its attributes.
    /// Both are normalized paths of one file, and may be the same.
    ///
    /// # Errors
    /// The errors of [`Draft::flush`](crate::Draft::flush).
    pub fn move_draft<'a>(
        &'a self,
        from: &'a str,
        to: &'a str,
    ) -> BoxFuture<'a, Result<(), ClientError>> {
        Box::pin(async move {
            let changing = &self.services.changing;
            let held = changing.lock_drafts(from).await?;
            changing.drafts.move_paths(from, to);
            changing
                .drafts
                .move_last_paths(from, to, RenameMode::Replace);
            held.rebase_and_unlock().await;
            Ok(())
        })
    }

    async fn target(&self, path: &str) -> Result<Target, ClientError> {
        let path = namespace::normalize(path)?;
        self.services.cluster.mounted_target(path).await
    }
}
