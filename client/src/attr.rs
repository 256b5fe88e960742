//! Attributes of files and directories.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use millpond_proto::{FileId, MountId};
use millpond_ufs::{EntryKind, Metadata, Ufs, UfsEntry};
use serde::Serialize;

/// The mount of a formatted volume, and the number of an inode in it.
pub type InodeId = (MountId, u64);

/// The attributes of a file, directory or link.
///
/// - `version` and `file_id` are set for files whenever `stat` answers. Entries of a listing lack them if the store's
///   listing does not tell the version.
/// - `mode`, `uid`, `gid` and `nlink` are absent where the store has none. The program that shows them chooses
///   defaults.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attr {
    /// The attributes that the store has told. Their fields can be named directly.
    pub metadata: Metadata,
    /// The identity of the content: equal ids mean equal bytes.
    pub file_id: Option<FileId>,
    /// The mount that holds it; `None` for directories above all mounts.
    pub mount: Option<MountId>,
    /// The object's canonical URI in its store; empty for directories above all mounts.
    pub ufs_uri: Arc<str>,
}

impl Deref for Attr {
    type Target = Metadata;

    fn deref(&self) -> &Metadata {
        &self.metadata
    }
}

impl DerefMut for Attr {
    fn deref_mut(&mut self) -> &mut Metadata {
        &mut self.metadata
    }
}

impl Attr {
    /// Returns the attributes of something that lies in no mount.
    pub fn unmounted(metadata: Metadata) -> Self {
        Self {
            metadata,
            file_id: None,
            mount: None,
            ufs_uri: Arc::from(""),
        }
    }

    /// Returns the attributes of a directory above a mount, which no store knows.
    pub(crate) fn virtual_directory() -> Self {
        Self::unmounted(Metadata::directory())
    }

    /// Returns the attributes of a mount's root whose store has none for it, or is down.
    pub(crate) fn mount_root(mount: MountId, ufs_uri: &str) -> Self {
        Self {
            mount: Some(mount),
            ufs_uri: Arc::from(ufs_uri),
            ..Self::virtual_directory()
        }
    }

    /// Returns the attributes of the path `below` under `mount`, for which its store `ufs` returned `metadata`.
    pub(crate) fn from_metadata(
        metadata: Metadata,
        mount: MountId,
        ufs: &dyn Ufs,
        below: &str,
    ) -> Self {
        let ufs_uri = ufs.object_uri(below);
        let file_id = metadata
            .version
            .as_ref()
            .filter(|version| version.inode().is_none() || metadata.kind == EntryKind::File)
            .map(|version| ufs.file_id(&ufs_uri, version, metadata.size));
        Self {
            metadata,
            file_id,
            mount: Some(mount),
            ufs_uri: Arc::from(ufs_uri),
        }
    }

    /// Returns the number of its inode, if it is in a formatted volume.
    pub fn inode(&self) -> Option<u64> {
        Some(self.version.as_ref()?.inode()?.0)
    }

    /// Returns its identity under all names, if it is in a formatted volume.
    pub fn inode_id(&self) -> Option<InodeId> {
        self.mount.zip(self.inode())
    }

    /// Reports whether it is a directory.
    pub fn is_dir(&self) -> bool {
        self.kind == EntryKind::Directory
    }

    /// Reports whether this is a file with hard links. A change through another name gives it a new version, which the
    /// cached attributes of this name do not show.
    pub(crate) fn has_other_names(&self) -> bool {
        self.is_file() && self.nlink.is_some_and(|names| names > 1)
    }

    /// Reports whether it is a file.
    pub fn is_file(&self) -> bool {
        self.kind == EntryKind::File
    }
}

/// A name in a directory. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirEntry {
    /// One path component.
    pub name: Arc<str>,
    /// The attributes of the file.
    pub attr: Arc<Attr>,
}

impl DirEntry {
    /// Converts an entry of the directory `dir` under `mount`, whose store is `ufs`.
    pub(crate) fn from_listed(entry: UfsEntry, mount: MountId, ufs: &dyn Ufs, dir: &str) -> Self {
        let below = match dir.is_empty() {
            true => entry.name.clone(),
            false => format!("{dir}/{}", entry.name),
        };
        Self {
            name: entry.name.into(),
            attr: Arc::new(Attr::from_metadata(entry.metadata, mount, ufs, &below)),
        }
    }
}

/// The figures for `statfs`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct StatFs {
    /// The cluster's block size in bytes.
    pub block_size: u32,
    /// Bytes that the cache nodes in service can hold together; the local tiers' capacity
    /// when there is no node.
    pub capacity: u64,
    /// Number of cache nodes in service.
    pub nodes: usize,
    /// Number of mounts.
    pub mounts: usize,
}
