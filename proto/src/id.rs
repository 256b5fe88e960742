//! Identifiers of files, blocks, nodes, mounts and clusters. Each has a type of its own, so that they cannot be mixed
//! up.

use std::fmt;
use std::str::FromStr;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::version::FileVersion;

/// The id of one immutable version of one object: 128 bits of BLAKE3 over the object's canonical UFS URI, its
/// [`FileVersion`] and its size in bytes.
///
/// - A changed object has a new id, so cached blocks never need to be invalidated.
/// - Two mounts of the same bucket derive the same id for the same object, and so share its cached blocks.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[display("{}", hex::encode(_0))]
pub struct FileId(pub [u8; 16]);

impl FileId {
    /// Derives the id of the object at `uri` in `version` with `size` bytes. `uri` must be canonical, as the UFS prints
    /// it.
    // Nodes store the id in the names of block files, so the derivation must never change.
    pub fn derive(uri: &str, version: &FileVersion, size: u64) -> Self {
        let mut hasher = blake3::Hasher::new();
        // Each text is preceded by its length, so that two different inputs never hash the same bytes.
        hasher.update(b"millpond file v1\0");
        hasher.update(&(uri.len() as u64).to_le_bytes());
        hasher.update(uri.as_bytes());
        version.hash_into(&mut hasher);
        hasher.update(&size.to_le_bytes());
        let mut id = [0; 16];
        id.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
        Self(id)
    }
}

impl fmt::Debug for FileId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for FileId {
    type Err = ParseIdError;

    fn from_str(s: &str) -> Result<Self, ParseIdError> {
        parse_hex(s).map(Self)
    }
}

/// Parses 32 hexadecimal digits.
fn parse_hex(s: &str) -> Result<[u8; 16], ParseIdError> {
    let mut id = [0; 16];
    hex::decode_to_slice(s, &mut id).map_err(|_| ParseIdError("32 hexadecimal digits"))?;
    Ok(id)
}

/// The id of a block: a fixed-size piece of one file version. Blocks are the unit of placement, caching and fills.
///
/// Block `index` holds bytes `[index * block_size, (index + 1) * block_size)` of the file; the last block may be short.
/// Prints as `<file id>.<index>`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[display("{file}.{index}")]
pub struct BlockId {
    /// The file version that the block belongs to.
    pub file: FileId,
    /// The number of the block in the file, from 0.
    pub index: u64,
}

impl BlockId {
    /// Returns the id of block number `index` of `file`.
    pub const fn new(file: FileId, index: u64) -> Self {
        Self { file, index }
    }
}

impl fmt::Debug for BlockId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for BlockId {
    type Err = ParseIdError;

    fn from_str(s: &str) -> Result<Self, ParseIdError> {
        let wrong = ParseIdError("<32 hexadecimal digits>.<index>");
        let (file, index) = s.split_once('.').ok_or(wrong)?;
        Ok(Self {
            file: file.parse()?,
            index: index.parse().map_err(|_| wrong)?,
        })
    }
}

/// The error for a malformed identifier; its message gives the expected form.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("malformed identifier, expected {0}")]
pub struct ParseIdError(&'static str);

/// The number of a cache node. The coordinator assigns numbers from 1 in the order of the first join, and the node
/// keeps its number in its data directory. Prints as `node-7`, which is also the node's TLS name.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[display("node-{_0}")]
#[serde(transparent)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodeId(pub u64);

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for NodeId {
    type Err = ParseIdError;

    /// Accepts `node-7` and `7`.
    fn from_str(s: &str) -> Result<Self, ParseIdError> {
        s.strip_prefix("node-")
            .unwrap_or(s)
            .parse()
            .map(Self)
            .map_err(|_| ParseIdError("node-<number>"))
    }
}

/// The number of a mount. The coordinator assigns growing numbers and never reuses one, so a mount that is removed and
/// added again gets a new one. A standalone client has a single mount with number 0.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize, Display,
)]
#[serde(transparent)]
pub struct MountId(pub u64);

/// The version of block placement. Grows with every change of membership or weight.
#[derive(
    Debug, Default, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Epoch(pub u64);

impl Epoch {
    /// Returns the epoch after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The id of a cluster, drawn at random when its coordinator first starts. Data directories store it, so that a node
/// never serves blocks of one cluster to another.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, Display)]
#[display("{}", hex::encode(_0))]
pub struct ClusterId(pub [u8; 16]);

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for ClusterId {
    type Err = ParseIdError;

    fn from_str(s: &str) -> Result<Self, ParseIdError> {
        parse_hex(s).map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares with ids of the first release, because block files are named after them.
    #[test]
    fn file_ids_are_those_of_the_first_release() {
        let etag = FileVersion::ETag("\"9b2cf5\"".into());
        let id = FileId::derive("s3://bucket/a/b.bin", &etag, 4096);
        assert_eq!(id.to_string(), "024fd37f734edf134dd057dfe539e034");
        let local = FileVersion::Local {
            mtime_ns: -1,
            ctime_ns: 7,
            ino: 42,
        };
        assert_eq!(
            FileId::derive("file:///x", &local, 0).to_string(),
            "907e0b8ff63ef96c9ad3315679496c02"
        );
    }

    #[test]
    fn uri_version_and_size_each_change_the_id() {
        let v = |tag: &str| FileVersion::ETag(tag.into());
        let base = FileId::derive("s3://b/k", &v("1"), 1);
        assert_ne!(base, FileId::derive("s3://b/l", &v("1"), 1));
        assert_ne!(base, FileId::derive("s3://b/k", &v("2"), 1));
        assert_ne!(base, FileId::derive("s3://b/k", &v("1"), 2));
        assert_ne!(
            base,
            FileId::derive("s3://b/k", &FileVersion::Id("1".into()), 1)
        );
    }

    #[test]
    fn ids_print_and_parse_back() {
        let block = BlockId::new(FileId([0xab; 16]), 17);
        assert_eq!(block.to_string().parse(), Ok(block));
        assert_eq!("node-12".parse(), Ok(NodeId(12)));
        assert!("nope".parse::<BlockId>().is_err());
        assert!("node-".parse::<NodeId>().is_err());
    }
}
