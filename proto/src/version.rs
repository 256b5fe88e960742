//! Versions of files: they identify the content of an object.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The strongest validator that a UFS gives for an object. Two reads with the same version return the same content, or
/// fail with [`Stale`](crate::ErrorKind::Stale).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum FileVersion {
    /// The version id of an object store with versioning. Old versions stay readable.
    Id(Arc<str>),
    /// An ETag as the store sent it, with its quotes. Reads send it as `If-Match`.
    ETag(Arc<str>),
    /// Times and inode of a file in a local directory, compared before and after each read.
    Local {
        /// Modification time in nanoseconds since the Unix epoch.
        mtime_ns: i64,
        /// Inode change time in nanoseconds since the Unix epoch.
        // Programs can set a modification time back, but not this one.
        ctime_ns: i64,
        /// Inode number.
        ino: u64,
    },
    /// A modification time in nanoseconds since the Unix epoch, from an HTTP server that sends no ETag. It does not
    /// detect two changes within the resolution of the server's clock.
    Modified(i64),
    /// One state of an inode of a formatted volume. It is the same under all names of the inode.
    Inode {
        /// Number of the inode, which the volume never uses again.
        number: u64,
        /// Counts the changes of the content.
        generation: u64,
        /// Random, so that a database that was set back repeats no version.
        stamp: i64,
        /// True if it may share blocks with earlier versions, under which caches then have them.
        is_patched: bool,
    },
}

impl FileVersion {
    /// Returns the version with the store's version id `id` and the ETag `etag`.
    // S3 gives the id `null` to every version that is written while versioning is off, so that id alone does not identify
    // the content.
    pub fn of_id(id: &str, etag: Option<&Self>) -> Self {
        match (id, etag) {
            ("null", Some(Self::ETag(etag))) => Self::Id(format!("null {etag}").into()),
            _ => Self::Id(id.into()),
        }
    }

    /// Returns the version id to send to the store; `None` for other kinds of version.
    pub fn store_id(&self) -> Option<&str> {
        match self {
            Self::Id(id) if id.starts_with("null ") => Some("null"),
            Self::Id(id) => Some(id),
            _ => None,
        }
    }

    /// Returns the number and the generation of an inode of a volume; `None` for other versions.
    pub const fn inode(&self) -> Option<(u64, u64)> {
        match *self {
            Self::Inode {
                number, generation, ..
            } => Some((number, generation)),
            _ => None,
        }
    }

    /// Adds an unambiguous encoding of the version to `hasher`.
    pub(crate) fn hash_into(&self, hasher: &mut blake3::Hasher) {
        // The tags keep a version id and an ETag with the same text apart.
        let mut text = |tag: u8, s: &str| {
            hasher.update(&[tag]);
            hasher.update(&(s.len() as u64).to_le_bytes());
            hasher.update(s.as_bytes());
        };
        match self {
            Self::Id(id) => text(1, id),
            Self::ETag(tag) => text(2, tag),
            Self::Local {
                mtime_ns,
                ctime_ns,
                ino,
            } => {
                hasher.update(&[3]);
                hasher.update(&mtime_ns.to_le_bytes());
                hasher.update(&ctime_ns.to_le_bytes());
                hasher.update(&ino.to_le_bytes());
            }
            Self::Modified(mtime_ns) => {
                hasher.update(&[4]);
                hasher.update(&mtime_ns.to_le_bytes());
            }
            Self::Inode {
                number,
                generation,
                stamp,
                ..
            } => {
                hasher.update(&[5]);
                hasher.update(&number.to_le_bytes());
                hasher.update(&generation.to_le_bytes());
                hasher.update(&stamp.to_le_bytes());
            }
        }
    }
}

impl fmt::Display for FileVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id(id) => write!(f, "version:{id}"),
            Self::ETag(tag) => write!(f, "etag:{tag}"),
            Self::Local {
                mtime_ns,
                ctime_ns,
                ino,
            } => {
                write!(f, "local:mtime={mtime_ns},ctime={ctime_ns},ino={ino}")
            }
            Self::Modified(mtime_ns) => write!(f, "modified:{mtime_ns}"),
            Self::Inode {
                number,
                generation,
                stamp,
                ..
            } => write!(f, "inode:{number}.{generation}.{stamp:016x}"),
        }
    }
}
