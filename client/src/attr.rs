//! Attributes of files and directories.

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use millpond_proto::{FileId, FileVersion, MountId, SpecialFile};
use millpond_ufs::{EntryKind, Metadata, Ufs, UfsEntry};
use serde::Serialize;

/// The mount of a formatted volume, and the number of an inode in it.
pub type InodeId = (MountId, u64);

/// The kind of file that a path names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize)]
#[serde(into = "String")]
pub enum FileKind {
    /// A file with bytes.
    File,
    /// A directory.
    Directory,
    /// A symbolic link.
    Symlink,
    /// A pipe, socket or device (local directories only). It has a name and attributes, but no bytes here.
    Special(SpecialFile),
}

impl fmt::Display for FileKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File => f.write_str("file"),
            Self::Directory => f.write_str("directory"),
            Self::Symlink => f.write_str("symlink"),
            Self::Special(special) => special.fmt(f),
        }
    }
}

impl From<FileKind> for String {
    fn from(kind: FileKind) -> Self {
        kind.to_string()
    }
}

impl From<EntryKind> for FileKind {
    fn from(kind: EntryKind) -> Self {
        match kind {
            EntryKind::File => Self::File,
            EntryKind::Directory => Self::Directory,
            EntryKind::Symlink => Self::Symlink,
            EntryKind::Special(special) => Self::Special(special),
        }
    }
}

/// The attributes of a file, directory or link.
///
/// - `version` and `file_id` are set for files whenever `stat` answers. Entries of a listing lack them if the store's
///   listing does not tell the version.
/// - `mode`, `uid`, `gid` and `nlink` are absent where the store has none. The program that shows them chooses
///   defaults.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attr {
    /// The kind of file.
    pub kind: FileKind,
    /// Length in bytes; for links that of the target, and 0 for everything else that is no file.
    pub size: u64,
    /// Time of the last change of the content.
    pub mtime: Option<SystemTime>,
    /// Time of the last access, where the store has that.
    pub atime: Option<SystemTime>,
    /// Time of the last change of content or attributes, where the store has that.
    pub ctime: Option<SystemTime>,
    /// Permission bits (the lower 12 of `st_mode`).
    pub mode: Option<u32>,
    /// Owner.
    pub uid: Option<u32>,
    /// Group.
    pub gid: Option<u32>,
    /// Number of hard links.
    pub nlink: Option<u32>,
    /// The version of the object, as its store names it.
    pub version: Option<FileVersion>,
    /// The identity of the content: equal ids mean equal bytes.
    pub file_id: Option<FileId>,
    /// The mount that holds it; `None` for directories above all mounts.
    pub mount: Option<MountId>,
    /// The object's canonical URI in its store; empty for directories above all mounts.
    pub ufs_uri: Arc<str>,
}

impl Attr {
    /// Returns the attributes of a directory above a mount, which no store knows.
    pub(crate) fn virtual_directory() -> Self {
        Self {
            kind: FileKind::Directory,
            size: 0,
            mtime: None,
            atime: None,
            ctime: None,
            mode: None,
            uid: None,
            gid: None,
            nlink: None,
            version: None,
            file_id: None,
            mount: None,
            ufs_uri: Arc::from(""),
        }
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
            kind: metadata.kind.into(),
            size: metadata.size,
            mtime: metadata.mtime,
            atime: metadata.atime,
            ctime: metadata.ctime,
            mode: metadata.mode,
            uid: metadata.uid,
            gid: metadata.gid,
            nlink: metadata.nlink,
            version: metadata.version,
            file_id,
            mount: Some(mount),
            ufs_uri: Arc::from(ufs_uri),
        }
    }

    /// Returns the attributes as the store has told them.
    pub(crate) fn to_metadata(&self) -> Metadata {
        Metadata {
            kind: match self.kind {
                FileKind::File => EntryKind::File,
                FileKind::Directory => EntryKind::Directory,
                FileKind::Symlink => EntryKind::Symlink,
                FileKind::Special(special) => EntryKind::Special(special),
            },
            size: self.size,
            version: self.version.clone(),
            mtime: self.mtime,
            atime: self.atime,
            ctime: self.ctime,
            mode: self.mode,
            uid: self.uid,
            gid: self.gid,
            nlink: self.nlink,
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
        self.kind == FileKind::Directory
    }

    /// Reports whether it is a directory whose rename may be unfinished.
    pub(crate) fn is_flagged(&self) -> bool {
        self.is_dir() && self.to_metadata().is_flagged()
    }

    /// Reports whether this is a file with hard links. A change through another name gives it a new version, which the
    /// cached attributes of this name do not show.
    pub(crate) fn has_other_names(&self) -> bool {
        self.is_file() && self.nlink.is_some_and(|names| names > 1)
    }

    /// Reports whether it is a file.
    pub fn is_file(&self) -> bool {
        self.kind == FileKind::File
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
