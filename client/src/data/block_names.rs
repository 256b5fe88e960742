//! The names under which cache nodes keep the blocks of a file.
//!
//! Usually these follow from the file's version. A block of a volume belongs to the version that
//! last changed it, so that a small write leaves the other blocks cached.

use millpond_proto::{BlockId, BlockSize, FileId, FileVersion};
use millpond_ufs::Ufs;
use millpond_ufs::inodes::{BlockMap, SizedVersion};
use serde::{Deserialize, Serialize};

use crate::data::fetch::OpenFile;

/// The names of the blocks of one version of a file.
#[derive(Debug, Serialize, Deserialize)]
pub struct BlockNames {
    id: FileId,
    version: FileVersion,
    size: u64,
    /// The URI of the volume and the map, if earlier versions have some of the blocks.
    earlier: Option<Box<(String, BlockMap)>>,
}

/// A block as a node is asked for it.
#[derive(Debug, Clone, Copy)]
pub struct BlockName<'a> {
    /// Its id.
    pub id: BlockId,
    /// The version from which the id follows.
    pub version: &'a FileVersion,
    /// The size of that version.
    pub file_size: u64,
}

impl BlockNames {
    /// Returns the names of a version that has all its blocks to itself.
    pub const fn own(id: FileId, version: FileVersion, size: u64) -> Self {
        Self {
            id,
            version,
            size,
            earlier: None,
        }
    }

    /// Names the unchanged blocks after earlier versions, if `ufs` is a volume. Without its map,
    /// they keep the file's own version. That is right too, but not cached.
    pub(crate) async fn with_earlier(mut self, ufs: &dyn Ufs) -> Self {
        if let Some((volume, (number, _))) = ufs.inodes().zip(self.version.inode()) {
            match volume.block_map(number).await {
                Ok(map) => self.earlier = Some(Box::new((ufs.uri().to_owned(), map))),
                Err(error) => tracing::debug!(inode = number, %error, "no map of the blocks"),
            }
        }
        self
    }

    /// Returns the name of the block `index`.
    pub fn get(&self, block_size: BlockSize, index: u64) -> BlockName<'_> {
        let earlier = self.earlier.as_deref().and_then(|(volume, map)| {
            let SizedVersion { version, size } =
                map.origin(&self.version, &block_size.range(index, self.size))?;
            Some((FileId::derive(volume, version, *size), version, *size))
        });
        let (file, version, file_size) = earlier.unwrap_or((self.id, &self.version, self.size));
        BlockName {
            id: BlockId::new(file, index),
            version,
            file_size,
        }
    }
}

impl OpenFile {
    /// Returns the name that the block `index` has in this very version.
    pub(crate) fn own_block_name(&self, index: u64) -> BlockName<'_> {
        BlockName {
            id: BlockId::new(self.id, index),
            version: &self.version,
            file_size: self.size,
        }
    }

    /// Returns the name of the block `index`. Only a patched file of a volume may have to wait.
    pub(crate) async fn block_name(&self, block_size: BlockSize, index: u64) -> BlockName<'_> {
        if !shares_blocks(&self.version, self.size, block_size) {
            return self.own_block_name(index);
        }
        let ask =
            || BlockNames::own(self.id, self.version.clone(), self.size).with_earlier(&*self.ufs);
        Box::pin(self.block_names.get_or_init(ask))
            .await
            .get(block_size, index)
    }
}

/// Reports whether blocks of `version` may be cached under earlier versions.
pub(crate) fn shares_blocks(version: &FileVersion, size: u64, block_size: BlockSize) -> bool {
    matches!(
        version,
        FileVersion::Inode {
            is_patched: true,
            ..
        }
    ) && size > block_size.bytes()
}
