//! Calls with which jobs and commands inspect and change a node's cache: the bodies of
//! [`NodeOp::Manage`]. Calls and answers are encoded with postcard.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::frame::{BlockSource, NodeOp, Tier};
use super::query::{PathInMount, PathQuery, encode};
use crate::change::PathChange;
use crate::id::{BlockId, Epoch, FileId, MountId, NodeId};
use crate::job::ListId;
use crate::mount::MountPath;
use crate::version::FileVersion;

/// Most blocks in one call. Each takes up to 26 bytes of [`MAX_BODY_LEN`](super::frame::MAX_BODY_LEN).
pub const MAX_CALL_BLOCKS: usize = 1800;
/// Most bytes of a list, or of paths with attributes, in one call.
pub const MAX_CALL_BYTES: usize = 40 << 10;

crate::calls! {
    /// A call about a node's cache, as it travels. Only nodes may change the cache. They act on
    /// jobs, which coordinators accept only from operators.
    enum CacheCall, received as AboutCache, sent by cache_query;

    /// Asks which of these blocks the node has.
    Locate(blocks: Vec<BlockId>) -> Vec<Presence>, from All;
    /// Makes the node cache a block of the object `source`. A `holder` has the block, and is asked
    /// before the store. Answered with the tier that the block came from, once it is stored.
    Fill { block: BlockId, source: BlockSource, file_size: u64, pin: bool, holder: Option<NodeId> }
        -> Tier, from Nodes;
    /// Changes the blocks that the node has. Answered with true for each one that has changed.
    Change { mount: MountId, blocks: Vec<BlockId>, change: BlockChange } -> Vec<bool>, from Nodes;
    /// Changes all blocks that the node knows to be at or below a path, also those of replaced and
    /// deleted files. Answered with the number of bytes that have changed.
    Sweep { path: MountPath, change: BlockChange } -> u64, from Nodes;
    [reserved: Remember]
    /// Stores a piece of a list of paths. Pieces come in order. Answered with true if the node has
    /// the whole list.
    PutList { id: ListId, offset: u64, data: Vec<u8>, last: bool } -> bool, from All;
    /// Asks for a piece of a list, which is empty at its end.
    GetList { id: ListId, offset: u64 } -> Vec<u8>, from Nodes;
    /// Says that the sender has listed these directories, and that they may have changed.
    Listed(dirs: Vec<PathInMount>) -> (), from Nodes;
    /// Asks for the sorted hashes of the entries in the node's last listing of a directory.
    Digest { dir: PathInMount, max_age_ms: u64 } -> Option<Vec<[u8; 4]>>, from Nodes;
    /// Says that a load has found its files, by a listing that began `age_ms` ago. `paths` are the
    /// listed trees, and without `recursive` the directories of other files. Answered when the node
    /// has released the blocks of files that are gone.
    BeginLoad { paths: Vec<PathChange>, age_ms: u64 } -> (), from Nodes;
    /// Asks whether the node knows of a file at or below a path, even a deleted one.
    Knows(path: MountPath) -> bool, from Nodes;
    /// Says that the store has made these renames, whose paths are still pending.
    Renamed { mount: MountId, renames: Vec<Rename> } -> (), from All;
    /// Asks a former owner whether it has a block, and for which owners in the ring of `epoch` it
    /// still has any, if it knows them yet.
    Find { block: BlockId, epoch: Epoch } -> (bool, Option<Vec<NodeId>>), from Nodes;
    /// Says that a file was compared with the hash in its version. The node remembers an intact
    /// file, and drops the blocks of a wrong one. Refused for a version that names no hash.
    Verified { source: BlockSource, file_size: u64, is_intact: bool } -> (), from All;
    /// Asks whether the file of these blocks was found to match its hash.
    IsVerified(blocks: Vec<BlockId>) -> Verification, from All;
    /// Says at which paths a job pins files of which the node has blocks.
    PinnedAt(files: Vec<FileAtPath>) -> (), from Nodes;
}

const fn cache_query(call: CacheCall, _: MountId) -> (NodeOp, PathQuery) {
    (NodeOp::Manage, PathQuery::Manage(call))
}

/// A node's knowledge of whether a file matches the hash in its version.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verification {
    /// True if the node has the blocks, and has fetched none since a client found the file intact.
    pub is_intact: bool,
    /// Time since a client last found the file wrong.
    pub wrong_ago: Option<Duration>,
}

/// A file, and one of its paths.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileAtPath {
    /// The file.
    pub file: FileId,
    /// The path, and its version there.
    pub source: BlockSource,
    /// Its length in bytes.
    pub size: u64,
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
