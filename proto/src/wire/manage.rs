//! Calls with which jobs and commands inspect and change a node's cache: the bodies of
//! [`NodeOp::Manage`](super::frame::NodeOp::Manage). Calls and answers are encoded with postcard.

use serde::{Deserialize, Serialize};

use super::frame::{BlockSource, Tier};
use super::query::PathAttr;
use crate::id::{BlockId, MountId, NodeId};
use crate::job::ListId;
use crate::mount::MountPath;

/// Most blocks in one call. Each takes up to 26 bytes of [`MAX_BODY_LEN`](super::frame::MAX_BODY_LEN).
pub const MAX_CALL_BLOCKS: usize = 1800;
/// Most bytes of a list, or of paths with attributes, in one call.
pub const MAX_CALL_BYTES: usize = 40 << 10;

/// A call about a node's cache. Clients may send `Locate` and `PutList`; only nodes may send the others.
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
