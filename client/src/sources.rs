//! Counts where the bytes that readers got came from.

use std::ops::AddAssign;

use millpond_proto::wire::frame::Tier;
use serde::{Deserialize, Serialize};

/// Bytes handed to readers, by origin. Every byte handed out counts once, so the sum is the number of bytes read.
///
/// Bytes count under the source that they were fetched from when they are first handed out, and as `memory` each time
/// they are read again from the local memory tier.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceBytes {
    /// The client's own memory tier.
    pub memory: u64,
    /// The client's own disk tier.
    pub disk: u64,
    /// A cache node that already held them, or had them from another node.
    pub peer: u64,
    /// The UFS: read by this client, or by a cache node for a request like this client's.
    pub ufs: u64,
}

impl SourceBytes {
    /// Returns all bytes handed out.
    pub const fn total(&self) -> u64 {
        self.memory + self.disk + self.peer + self.ufs
    }
}

impl AddAssign for SourceBytes {
    fn add_assign(&mut self, other: Self) {
        self.memory += other.memory;
        self.disk += other.disk;
        self.peer += other.peer;
        self.ufs += other.ufs;
    }
}

/// The origin of data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Origin {
    /// The local memory tier.
    Memory,
    /// The local disk tier.
    Disk,
    /// The memory of a cache node.
    NodeMemory,
    /// The disk of a cache node.
    NodeDisk,
    /// The UFS, directly or through a cache node that filled a block for this request.
    Ufs,
}

/// The bytes of one read, by their [`Origin`].
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct OriginBytes {
    pub(crate) by_origin: [u64; 5],
    /// Bytes that were fetched ahead, and are read for the first time.
    pub(crate) ahead: u64,
    /// The part of `ahead` that the record of their directory has paid for.
    pub(crate) guessed: u64,
}

impl Origin {
    /// Returns the origin of bytes that a node took from `tier`.
    pub(crate) const fn of_node(tier: Tier) -> Self {
        match tier {
            Tier::Ufs => Self::Ufs,
            Tier::Disk => Self::NodeDisk,
            Tier::Memory | Tier::Peer | Tier::None => Self::NodeMemory,
        }
    }
}

impl OriginBytes {
    /// Counts `bytes` that came from `origin`.
    pub(crate) const fn add(&mut self, origin: Origin, bytes: u64) {
        self.by_origin[origin as usize] += bytes;
    }

    /// Returns the bytes that came from `origin`.
    pub(crate) const fn of(&self, origin: Origin) -> u64 {
        self.by_origin[origin as usize]
    }

    /// Returns all bytes.
    pub(crate) fn total(&self) -> u64 {
        self.by_origin.iter().sum()
    }
}
