//! One acknowledged change of one path.

use std::fmt;
use std::num::ParseIntError;
use std::ops::{Not, Range};
use std::str::FromStr;

use millpond_proto::{FileVersion, NodeId};
use serde::{Deserialize, Serialize};

use crate::Layout;

/// A change in the log. It holds no data. Times are Unix milliseconds of the leading coordinator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Position in the log, from 1.
    pub number: u64,
    /// The log's revision at which this record last changed.
    pub revision: u64,
    /// The commit that brought it.
    pub commit: u64,
    /// It reaches the store only after all records up to this number.
    pub after: u64,
    /// The time at which it began to wait; once it no longer does, the time of that.
    pub since_ms: u64,
    /// Path below the mount, as the store has it.
    pub path: String,
    /// The change.
    pub change: Change,
    /// Attributes and headers, in a form that only clients and nodes read.
    pub details: String,
    /// The state of the path that the change replaces.
    pub replaces: Expected,
    /// The progress of shipping.
    pub state: RecordState,
    /// The exceptions from `after`: records of other writers that it need not follow.
    #[serde(default, skip_serializing_if = "Range::is_empty")]
    pub concurrent: Range<u64>,
    /// The first record that its commit made needless. Whoever follows that one follows this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stands_for: Option<u64>,
    /// The time of its commit; `None` in format 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub written_ms: Option<u64>,
    /// True if it was never pending: it notes a change that was made in the store itself.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_direct: bool,
    /// True if an earlier record of its path, or of a directory above, has ended in a conflict.
    /// Stored logs have it, but no shipper acts on it.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_contested: bool,
    /// The number that it got at its commit, if a refusal has moved it to the end of the log since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deferred_from: Option<u64>,
}

/// The effect of a record on its path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// Creates or replaces a file or link.
    Put(Content),
    /// Removes a file or link.
    Remove,
    /// Removes a file or link, and leaves no marker for a directory that becomes empty.
    RemoveMember,
    /// Creates a directory.
    MakeDir,
    /// Removes an empty directory.
    RemoveDir,
    /// Changes attributes or tags, as the details say.
    SetAttributes,
}

/// The bytes of a file, and the places that have them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    /// Names these bytes, under any path.
    pub id: WriteId,
    /// Length in bytes.
    pub size: u64,
    /// `None` for empty files, links, and content that is only in the store.
    pub shards: Option<Shards>,
    /// The file of which this is a copy or the new name.
    pub source: Option<Source>,
}

/// The shards of one content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shards {
    /// The numbers of data and parity shards.
    pub layout: Layout,
    /// The node of each shard.
    pub nodes: Vec<NodeId>,
    /// The parts in which the file was written: their length, and how many in a row have it.
    pub parts: Vec<(u64, u32)>,
}

/// An object from which the store can copy a content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// Path below the mount.
    pub path: String,
    /// The object's version; [`Expected::Earlier`] until it is shipped itself.
    pub version: Expected,
    /// True if a later record of the same commit removes it.
    pub is_moved: bool,
}

/// The state that a path has in the store, unless another program has changed it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Expected {
    /// There is nothing.
    Absent,
    /// There is this version of a file.
    Version(FileVersion),
    /// There is a directory or link, which has no version.
    Unversioned,
    /// There is nothing, or an object from before this time. Old records have it if their
    /// writer did not ask the store. With the time 0 it stands for an unknown state.
    OlderThan(u64),
    /// The state that the path's earlier records leave.
    Earlier,
}

/// The progress of a record towards the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecordState {
    /// No node has begun to ship it.
    Waiting,
    /// A node has begun, so the store may have it.
    Claimed(Claim),
    /// The store has it, and was left in this state.
    Shipped(Expected),
    /// It never reaches its path: a later record made it needless, an operator discarded it, or
    /// another program had changed the object.
    Skipped,
}

/// The lease of a node on the shipping of a record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The shipper.
    pub node: NodeId,
    /// No other node takes over before this time.
    pub until_ms: u64,
    /// The store's id of the shipper's upload, which a successor aborts.
    pub upload: Option<String>,
}

impl Record {
    /// Reports whether the record has yet to be shipped.
    pub const fn is_pending(&self) -> bool {
        matches!(self.state, RecordState::Waiting | RecordState::Claimed(_))
    }

    /// Returns the number that the record got at its commit.
    pub fn first_number(&self) -> u64 {
        self.deferred_from.unwrap_or(self.number)
    }

    /// Reports whether the record reaches the store only after the record `number`.
    pub fn follows(&self, number: u64) -> bool {
        number <= self.after && !self.concurrent.contains(&number)
    }

    /// Reports whether the record says only that the store has changed, and not how.
    pub const fn is_unknown(&self) -> bool {
        self.is_direct && matches!(self.state, RecordState::Shipped(Expected::OlderThan(_)))
    }

    /// Returns the content, if the record puts a file.
    pub const fn content(&self) -> Option<&Content> {
        self.change.content()
    }

    /// Returns the shards of the content, if it has any.
    pub fn shards(&self) -> Option<&Shards> {
        self.content()?.shards.as_ref()
    }

    /// Returns the latest claim of a pending record, which may have expired.
    pub const fn claim(&self) -> Option<&Claim> {
        match &self.state {
            RecordState::Claimed(claim) => Some(claim),
            _ => None,
        }
    }

    /// Reports whether this is a part of a gateway's unfinished upload. Most parts are removed
    /// soon, so they are shipped late, and other records do not wait for them. A copy within the
    /// store keeps the ordinary order, since its source may change.
    pub fn is_upload_part(&self) -> bool {
        self.path.split('/').next() == Some(".millpond-uploads") && self.change.source().is_none()
    }

    /// Returns about the bytes that the record takes in a message.
    pub(crate) fn weight(&self) -> usize {
        let source = self.change.source();
        let parts = self.shards().map_or(0, |shards| 16 * shards.parts.len());
        400 + self.path.len() + self.details.len() + parts + source.map_or(0, |it| it.path.len())
    }
}

impl Change {
    /// Returns the content, if the change puts a file.
    pub const fn content(&self) -> Option<&Content> {
        match self {
            Self::Put(content) => Some(content),
            _ => None,
        }
    }

    /// Returns the file from which the change copies.
    pub(crate) fn source(&self) -> Option<&Source> {
        self.content()?.source.as_ref()
    }

    /// Reports whether nothing is at the path afterwards.
    pub const fn is_removal(&self) -> bool {
        matches!(self, Self::Remove | Self::RemoveMember | Self::RemoveDir)
    }
}

/// The random name of one content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct WriteId(pub u128);

impl WriteId {
    /// Returns the version that a file with this content has until it is shipped.
    // The hyphen keeps S3 programs from taking the ETag for an MD5.
    pub fn version(self) -> FileVersion {
        FileVersion::ETag(format!("\"wb{self}-1\"").into())
    }

    /// Returns the content that `version` names; `None` for versions of the store.
    pub fn of_version(version: &FileVersion) -> Option<Self> {
        let FileVersion::ETag(tag) = version else {
            return None;
        };
        tag.strip_prefix("\"wb")?.strip_suffix("-1\"")?.parse().ok()
    }
}

impl fmt::Display for WriteId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for WriteId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        u128::from_str_radix(text, 16).map(Self)
    }
}

impl TryFrom<String> for WriteId {
    type Error = ParseIntError;

    fn try_from(text: String) -> Result<Self, ParseIntError> {
        text.parse()
    }
}

impl From<WriteId> for String {
    fn from(id: WriteId) -> Self {
        id.to_string()
    }
}
