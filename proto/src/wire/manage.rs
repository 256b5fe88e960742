//! Calls with which jobs and commands inspect and change a node's cache: the bodies of
//! [`NodeOp::Manage`](super::frame::NodeOp::Manage). Calls and answers are encoded with postcard.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::frame::{BlockSource, Tier};
use super::query::{PathAttr, PathInMount, encode};
use crate::change::PathChange;
use crate::id::{BlockId, Epoch, MountId, NodeId};
use crate::job::ListId;
use crate::mount::MountPath;
use crate::version::FileVersion;

/// Most blocks in one call. Each takes up to 26 bytes of [`MAX_BODY_LEN`](super::frame::MAX_BODY_LEN).
pub const MAX_CALL_BLOCKS: usize = 1800;
/// Most bytes of a list, or of paths with attributes, in one call.
pub const MAX_CALL_BYTES: usize = 40 << 10;

/// A call about a node's cache, as it travels. `millpond-names` declares who may send each one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CacheCall {
    /// Asks which of these blocks the node has. Answered with a [`Presence`] for each.
    Locate(Vec<BlockId>),
    /// Makes the node cache a block. Answered with the [`Tier`] that it came from, once it is stored.
    Fill {
        /// The block.
        block: BlockId,
        /// The object that it is read from.
        source: BlockSource,
        /// Size of that object in bytes.
        file_size: u64,
        /// True if the block is to be pinned.
        pin: bool,
        /// A node that has the block, and is asked before the store.
        holder: Option<NodeId>,
    },
    /// Changes those of these blocks that the node has. Answered with a `bool` for each: true if it changed.
    Change {
        /// The mount of the blocks' files.
        mount: MountId,
        /// The blocks.
        blocks: Vec<BlockId>,
        /// The change.
        change: BlockChange,
    },
    /// Changes all blocks that the node knows to be at or below a path, also those of replaced and deleted files. Answered
    /// with the number of bytes that changed.
    Sweep {
        /// The file or directory.
        path: MountPath,
        /// The change.
        change: BlockChange,
    },
    /// Gives the node attributes from a listing that has just been made, for paths whose metadata it owns.
    Remember {
        /// The mount of the paths.
        mount: MountId,
        /// Milliseconds since the store was asked.
        age_ms: u64,
        /// Paths below the mount, with their attributes.
        entries: Vec<(String, PathAttr)>,
    },
    /// Stores a piece of a list of paths. Pieces come in order. Answered with true if the node has the whole list.
    PutList {
        /// The list.
        id: ListId,
        /// Position of the piece.
        offset: u64,
        /// Its bytes.
        data: Vec<u8>,
        /// True for the last piece.
        last: bool,
    },
    /// Asks for a piece of a list. Answered with its bytes, which are none at the end.
    GetList {
        /// The list.
        id: ListId,
        /// Position of the piece.
        offset: u64,
    },
    /// Says that the sender has listed these directories, and that they may have changed.
    Listed(Vec<PathInMount>),
    /// Asks for the node's last listing of a directory. Answered with a sorted list of four bytes
    /// for each entry, or with `None` if there is no such listing.
    Digest {
        /// The directory.
        dir: PathInMount,
        /// The greatest acceptable age of the listing.
        max_age_ms: u64,
    },
    /// Says that a load has found its files. Answered when the node has released the blocks of
    /// those that no longer exist.
    BeginLoad {
        /// The trees that were listed, and without `recursive` the directories of other files.
        paths: Vec<PathChange>,
        /// Milliseconds since the listing began.
        age_ms: u64,
    },
    /// Asks whether the node knows of a file at or below a path, even a deleted one. Answered with a `bool`.
    Knows(MountPath),
    /// Says that the store has made these renames, whose paths are still pending.
    Renamed {
        /// The mount of all paths.
        mount: MountId,
        /// The renames.
        renames: Vec<Rename>,
    },
    /// Asks a former owner for a block. Answered with a `(bool, Option<Vec<NodeId>>)`: true if the
    /// node has it, and the owners for which it still has any blocks, if it knows them yet.
    Find {
        /// The block.
        block: BlockId,
        /// The epoch of the ring that decides the owners.
        epoch: Epoch,
    },
    /// Says that a file was compared with the hash in its version. The node remembers an intact
    /// file, and drops the blocks of a wrong one. Refused for a version that names no hash.
    Verified {
        /// The object.
        source: BlockSource,
        /// Its size in bytes.
        file_size: u64,
        /// True if it has that hash.
        is_intact: bool,
    },
    /// Asks about the file that these blocks belong to. Answered with a [`Verification`].
    IsVerified(Vec<BlockId>),
}

/// A node's knowledge of whether a file matches the hash in its version.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verification {
    /// True if the node has the blocks, and has fetched none since a client found the file intact.
    pub is_intact: bool,
    /// Time since a client last found the file wrong.
    pub wrong_ago: Option<Duration>,
}

/// The rename of a file or directory within a mount.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rename {
    /// The old path below the mount.
    pub from: String,
    /// The new one.
    pub to: String,
    /// `None` for a directory whose files keep their versions.
    pub file: Option<RenamedFile>,
}

/// The versions that one content has before and after a [`Rename`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenamedFile {
    /// Its length in bytes.
    pub size: u64,
    /// The version at the old path.
    pub old: FileVersion,
    /// The version at the new path; `None` if the store has moved the file without naming one.
    pub new: Option<FileVersion>,
}

/// Splits `items` into lists that each fit into a call.
pub fn split_for_calls<T: Serialize>(items: impl IntoIterator<Item = T>) -> Vec<Vec<T>> {
    let (mut parts, mut room) = (Vec::<Vec<T>>::new(), 0);
    for item in items {
        let bytes = encode(&item).map_or(MAX_CALL_BYTES, |encoded| encoded.len());
        match parts.last_mut() {
            Some(part) if bytes <= room => part.push(item),
            _ => {
                parts.push(vec![item]);
                room = MAX_CALL_BYTES;
            }
        }
        room = room.saturating_sub(bytes);
    }
    parts
}

/// A change of a cached block.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlockChange {
    /// Removes it.
    Free,
    /// Protects it from eviction.
    Pin,
    /// Gives it the eviction policy of its mount again.
    Unpin,
    /// Counts it as read, so that it is not evicted as idle.
    Renew,
}

/// The state of a block at one node.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Presence {
    /// The fastest tier that has it; `None` if it is not cached.
    pub tier: Tier,
    /// True if it is pinned.
    pub pinned: bool,
}
