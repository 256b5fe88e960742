//! The attributes of files and directories.

use std::time::SystemTime;

use millpond_proto::FileVersion;
use millpond_proto::wire::query::PathAttr;
use serde::{Deserialize, Serialize};

use crate::remote::packed_time;

pub use millpond_proto::wire::query::EntryKind;

/// The attributes of a file or directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Metadata {
    /// Type of the entry.
    pub kind: EntryKind,
    /// Length in bytes: of the content for a file, of the target's text for a link, 0 for other
    /// types, except for a [flagged](Self::is_flagged) directory.
    pub size: u64,
    /// Version of the content, for files only. [`Ufs::stat`](crate::Ufs::stat) always returns it. A
    /// listing returns `None` if the store does not list it, or if the file changed just now; the
    /// caller then stats the file. Both return the same version.
    pub version: Option<FileVersion>,
    /// Time of the last modification, if the store keeps it.
    #[serde(with = "packed_time")]
    pub mtime: Option<SystemTime>,
    /// Time of the last access, if the store keeps it. Cache nodes do not pass it on.
    #[serde(with = "packed_time")]
    pub atime: Option<SystemTime>,
    /// Time of the last change of content or attributes, if the store keeps it. Cache nodes do not
    /// pass it on.
    #[serde(with = "packed_time")]
    pub ctime: Option<SystemTime>,
    /// Permission bits (the low 12), if the store keeps them.
    pub mode: Option<u32>,
    /// User id of the owner, if the store keeps it.
    pub uid: Option<u32>,
    /// Group id, if the store keeps it.
    pub gid: Option<u32>,
    /// Number of hard links, if the store counts them.
    pub nlink: Option<u32>,
}

impl Metadata {
    /// Creates the attributes of a file of which only size, version and modification time are
    /// known.
    pub fn file(size: u64, version: Option<FileVersion>, mtime: Option<SystemTime>) -> Self {
        Self {
            kind: EntryKind::File,
            size,
            version,
            mtime,
            atime: None,
            ctime: None,
            mode: None,
            uid: None,
            gid: None,
            nlink: None,
        }
    }

    /// Creates the attributes of a directory of which nothing else is known.
    pub fn directory() -> Self {
        Self {
            kind: EntryKind::Directory,
            ..Self::file(0, None, None)
        }
    }

    /// Records that this directory has a [flag](crate::name::flagged_directory).
    // As a size, it passes the pages and messages of all releases.
    pub const fn set_flagged(&mut self) {
        self.size = 1;
    }

    /// Reports whether the entry is a directory with a [flag](crate::name::flagged_directory).
    pub fn is_flagged(&self) -> bool {
        self.is_directory() && self.size == 1
    }

    /// Reports whether the entry is a directory.
    pub fn is_directory(&self) -> bool {
        self.kind == EntryKind::Directory
    }
}

impl From<Metadata> for PathAttr {
    fn from(metadata: Metadata) -> Self {
        Self {
            kind: metadata.kind,
            size: metadata.size,
            version: metadata.version,
            mtime: metadata.mtime.map(Self::pack_time),
            mode: metadata.mode,
            uid: metadata.uid,
            gid: metadata.gid,
            nlink: metadata.nlink,
        }
    }
}

impl From<PathAttr> for Metadata {
    fn from(attr: PathAttr) -> Self {
        Self {
            kind: attr.kind,
            size: attr.size,
            version: attr.version,
            mtime: attr.mtime.and_then(PathAttr::unpack_time),
            // Cache nodes send neither time of access nor time of change, which keeps the wire
            // format as it is.
            atime: None,
            ctime: None,
            mode: attr.mode,
            uid: attr.uid,
            gid: attr.gid,
            nlink: attr.nlink,
        }
    }
}

/// The names in a directory that begin with the same text.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamePage {
    /// The names, in no particular order.
    pub names: Vec<String>,
    /// True if there are no others.
    pub is_complete: bool,
}

/// Some keys of a tree, as [`Ufs::sorted_keys`](crate::Ufs::sorted_keys) returns them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SortedKeys {
    /// The objects. Each name is a whole key relative to the tree, so it may have slashes, and
    /// parts that no file can have.
    pub entries: Vec<UfsEntry>,
    /// The token of the next page; `None` on the last one.
    pub next: Option<String>,
}

impl SortedKeys {
    /// Returns the page with `entries`, after which the token `next` goes on.
    pub const fn new(entries: Vec<UfsEntry>, next: Option<String>) -> Self {
        Self { entries, next }
    }
}

/// One entry of a directory listing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UfsEntry {
    /// Name of 1 to 255 bytes, without `/`, and never `.` or `..`.
    pub name: String,
    /// Attributes of the entry.
    pub metadata: Metadata,
}

impl UfsEntry {
    /// Returns the name as object stores sort it: that of a directory ends in a slash.
    pub fn sort_key(&self) -> String {
        match self.metadata.is_directory() {
            true => format!("{}/", self.name),
            false => self.name.clone(),
        }
    }
}
