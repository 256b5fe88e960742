//! Calls about cached blocks and lists of jobs. [`CacheCall`] describes their fields.
//!
//! Only nodes may change the cache. They act on jobs, which coordinators accept only from operators.

use millpond_proto::job::ListId;
use millpond_proto::wire::frame::{BlockSource, Tier};
use millpond_proto::wire::manage::{BlockChange, CacheCall, Presence, Rename, Verification};
use millpond_proto::wire::query::{PathAttr, PathInMount};
use millpond_proto::{BlockId, Epoch, MountId, MountPath, NodeId, PathChange};

calls! {
    /// A received call about the cache.
    enum AboutCache travels as CacheCall, by super::cache_query;

    /// Asks which of these blocks the node has.
    Locate { blocks: Vec<BlockId> } -> Vec<Presence>,
        from All, as [CacheCall::Locate(blocks)];
    /// Asks a former owner whether it has a block, and for which owners it still has any.
    Find { block: BlockId, epoch: Epoch } -> (bool, Option<Vec<NodeId>>),
        from Nodes, as [CacheCall::Find { block, epoch }];
    /// Makes the node cache a block. Answered with the tier that it came from.
    Fill { block: BlockId, source: BlockSource, file_size: u64, pin: bool, holder: Option<NodeId> }
        -> Tier,
        from Nodes, as [CacheCall::Fill { block, source, file_size, pin, holder }];
    /// Changes blocks. Answered with true for each one that has changed.
    Change { mount: MountId, blocks: Vec<BlockId>, change: BlockChange } -> Vec<bool>,
        from Nodes, as [CacheCall::Change { mount, blocks, change }];
    /// Changes all blocks at or below a path. Answered with their bytes.
    Sweep { path: MountPath, change: BlockChange } -> u64,
        from Nodes, as [CacheCall::Sweep { path, change }];
    /// Asks whether the node knows of a file at or below a path.
    Knows { path: MountPath } -> bool,
        from Nodes, as [CacheCall::Knows(path)];
    /// Gives the node attributes from a listing, as jobs of earlier releases do.
    Remember { mount: MountId, age_ms: u64, entries: Vec<(String, PathAttr)> } -> (),
        from Nodes, as [CacheCall::Remember { mount, age_ms, entries }];
    /// Stores a piece of a list of paths. Answered with true if the node has the whole list.
    PutList { id: ListId, offset: u64, data: Vec<u8>, last: bool } -> bool,
        from All, as [CacheCall::PutList { id, offset, data, last }];
    /// Asks for a piece of a list, which is empty at its end.
    GetList { id: ListId, offset: u64 } -> Vec<u8>,
        from Nodes, as [CacheCall::GetList { id, offset }];
    /// Says that the sender has listed these directories.
    Listed { dirs: Vec<PathInMount> } -> (),
        from Nodes, as [CacheCall::Listed(dirs)];
    /// Asks for the sorted hashes of the entries in the node's last listing of a directory.
    Digest { dir: PathInMount, max_age_ms: u64 } -> Option<Vec<[u8; 4]>>,
        from Nodes, as [CacheCall::Digest { dir, max_age_ms }];
    /// Says that a load has found its files.
    BeginLoad { paths: Vec<PathChange>, age_ms: u64 } -> (),
        from Nodes, as [CacheCall::BeginLoad { paths, age_ms }];
    /// Says that the store has made these renames.
    Renamed { mount: MountId, renames: Vec<Rename> } -> (),
        from All, as [CacheCall::Renamed { mount, renames }];
    /// Says that a file was compared with the hash in its version.
    Verified { source: BlockSource, file_size: u64, is_intact: bool } -> (),
        from All, as [CacheCall::Verified { source, file_size, is_intact }];
    /// Asks whether the file of these blocks was found to match its hash.
    IsVerified { blocks: Vec<BlockId> } -> Verification,
        from All, as [CacheCall::IsVerified(blocks)];
}
