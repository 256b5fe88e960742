//! Files of formatted volumes, which are found by the numbers of their inodes, too.

use std::sync::Arc;

use futures::future::BoxFuture;
use millpond_ufs::inodes::VOLUME_PREFIX;

use super::FileSystem;
use crate::attr::Attr;
use crate::cluster::namespace::{self, MountedPath};
use crate::data::block_names::BlockNames;

use crate::cluster::target::Target;
use crate::error::ClientError;
use crate::reading::file::FileHandle;

impl FileSystem {
    /// Reports whether `path` and all that is below it are in one formatted volume.
    pub fn is_volume(&self, path: &str) -> bool {
        let view = self.view();
        let is_volume = view
            .mounts
            .resolve(path)
            .is_some_and(|(mount, _)| mount.ufs.starts_with(VOLUME_PREFIX));
        is_volume && MountedPath::of(&view.mounts, path).children.is_empty()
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
            let Target {
                ufs, mount, below, ..
            } = self.target(path).await?;
            let metadata = ufs
                .inodes()
                .ok_or_else(|| not_found(path))?
                .stat_inode(number)
                .await?;
            Ok(Attr::from_metadata(metadata, mount, &*ufs, &below))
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
            let file = reading.file_at_target(&self.target(path).await?, &attr)?;
            Ok(Arc::new(reading.handle(file, Arc::new(attr))))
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
            let volume = target.ufs.inodes().ok_or_else(|| not_found(path))?;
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
            held.rebase_and_unlock(changing).await;
            Ok(())
        })
    }

    async fn target(&self, path: &str) -> Result<Target, ClientError> {
        let target = self
            .services
            .cluster
            .find_target(namespace::normalize(path)?);
        target.await?.ok_or_else(|| not_found(path))
    }
}

fn not_found(path: &str) -> ClientError {
    ClientError::NotFound {
        path: path.to_owned(),
    }
}
