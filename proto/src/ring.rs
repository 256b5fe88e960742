//! Placement: maps a block to the nodes that own it.
//!
//! This is a consistent-hash ring (Karger et al., STOC 1997) with virtual nodes.

use std::fmt;
use std::hash::{BuildHasher, Hash, Hasher};

use hashring::HashRing;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::cluster::Member;
use crate::id::{BlockId, Epoch, NodeId};

/// Points on the ring of a member of normal weight.
// With this many points the fullest node has less than 1.10 times the mean at 10 nodes, and 1.25 at 100.
// `tests/proto/ring.rs` measures it.
pub(crate) const VNODES: u32 = 512;

/// The weight of an ordinary member. A member of weight 200 owns twice as many blocks.
pub const NORMAL_WEIGHT: u32 = 100;

/// The largest effective weight; a higher one has the same effect.
pub const MAX_WEIGHT: u32 = NORMAL_WEIGHT * 100;

/// The most owners that one call returns.
pub const MAX_OWNERS: usize = 8;

/// The placement of one epoch, as an immutable value.
///
/// - The same members and weights give the same owners on every machine and in every release.
/// - Removing a member moves only the blocks that it owned.
pub struct Ring {
    epoch: Epoch,
    nodes: Vec<RingNode>,
    // `hashring` finds the first point. Its own search for replicas clones the ring and may return one machine twice,
    // so `owners` walks `order` instead.
    lookup: HashRing<Point, FixedXxh3>,
    /// The node (as an index of `nodes`) of each point, sorted by the points' hashes.
    order: Vec<u32>,
    zones: u32,
}

struct RingNode {
    id: NodeId,
    zone: u32,
}

impl Ring {
    /// Builds the ring of `epoch` from those of `members` that own blocks.
    pub fn new(epoch: Epoch, members: &[Member]) -> Self {
        let mut serving: Vec<&Member> = members.iter().filter(|m| m.state.serves()).collect();
        serving.sort_by_key(|m| m.id);
        let mut zones: Vec<&str> = serving.iter().map(|m| m.zone.as_str()).collect();
        zones.sort_unstable();
        zones.dedup();

        let hasher = FixedXxh3;
        let mut hashed: Vec<(u64, Point)> = Vec::new();
        let mut nodes = Vec::with_capacity(serving.len());
        for member in serving {
            let zone = zones.partition_point(|z| *z < member.zone.as_str()) as u32;
            let vnodes = (u64::from(member.weight) * u64::from(VNODES) / u64::from(NORMAL_WEIGHT))
                .clamp(1, u64::from(VNODES * (MAX_WEIGHT / NORMAL_WEIGHT)))
                as u32;
            let node = nodes.len() as u32;
            hashed.extend((0..vnodes).map(|vnode| {
                let point = Point {
                    id: member.id,
                    vnode,
                    node,
                    rank: 0,
                };
                (hasher.hash_one(&point), point)
            }));
            nodes.push(RingNode {
                id: member.id,
                zone,
            });
        }

        // Ties between 64-bit hashes go to the lower node id, on every machine alike.
        hashed.sort_unstable_by_key(|(hash, point)| (*hash, point.id, point.vnode));
        hashed.dedup_by_key(|(hash, _)| *hash);
        let ranked = (0..).zip(hashed);
        let points: Vec<Point> = ranked
            .map(|(rank, (_, point))| Point { rank, ..point })
            .collect();

        let order = points.iter().map(|p| p.node).collect();
        let mut lookup = HashRing::with_hasher(FixedXxh3);
        lookup.batch_add(points);
        Self {
            epoch,
            nodes,
            lookup,
            order,
            zones: zones.len() as u32,
        }
    }

    /// Returns the epoch of the ring.
    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the number of nodes that own blocks.
    pub const fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Reports whether no node owns blocks.
    pub const fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Returns the first owner of `block`; `None` if the ring is empty.
    pub fn owner(&self, block: &BlockId) -> Option<NodeId> {
        let point = self.lookup.get(&KeyHash::of_block(block))?;
        Some(self.nodes[point.node as usize].id)
    }

    /// Returns up to `n` (at most [`MAX_OWNERS`]) distinct nodes for `block`, the owner first. Nodes of zones that have
    /// no copy yet come before others. Does not allocate.
    pub fn owners(&self, block: &BlockId, n: usize) -> RingOwners {
        let mut owners = RingOwners::default();
        let want = n.min(MAX_OWNERS).min(self.nodes.len());
        let Some(first) = self.lookup.get(&KeyHash::of_block(block)) else {
            return owners;
        };
        let walk = || {
            let at = first.rank as usize;
            self.order[at..]
                .iter()
                .chain(&self.order[..at])
                .map(|&node| &self.nodes[node as usize])
        };

        let mut zones = [u32::MAX; MAX_OWNERS];
        let distinct_zones = want.min(self.zones as usize);
        for node in walk() {
            if owners.len == distinct_zones {
                break;
            }
            if !zones[..owners.len].contains(&node.zone) {
                zones[owners.len] = node.zone;
                owners.push(node.id);
            }
        }
        for node in walk() {
            if owners.len == want {
                break;
            }
            if !owners.as_slice().contains(&node.id) {
                owners.push(node.id);
            }
        }
        owners
    }
}

crate::debug_fields!(Ring as it { epoch, nodes: it.nodes.len(), points: it.order.len() });

/// The owners of a block in order of preference: at most [`MAX_OWNERS`], all distinct.
#[derive(Clone, Copy)]
pub struct RingOwners {
    nodes: [NodeId; MAX_OWNERS],
    len: usize,
}

impl RingOwners {
    fn push(&mut self, node: NodeId) {
        self.nodes[self.len] = node;
        self.len += 1;
    }

    /// Returns the owners, the most preferred first.
    pub fn as_slice(&self) -> &[NodeId] {
        &self.nodes[..self.len]
    }
}

impl Default for RingOwners {
    fn default() -> Self {
        Self {
            nodes: [NodeId(0); MAX_OWNERS],
            len: 0,
        }
    }
}

impl fmt::Debug for RingOwners {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_slice().fmt(f)
    }
}

/// A point of a node on the ring. Only `id` and `vnode` are hashed; `node` and `rank` locate it in the ring's tables.
#[derive(Debug, Clone)]
struct Point {
    id: NodeId,
    vnode: u32,
    node: u32,
    rank: u32,
}

impl Hash for Point {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write(&self.id.0.to_le_bytes());
        state.write(&self.vnode.to_le_bytes());
    }
}

impl PartialEq for Point {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id && self.vnode == other.vnode
    }
}

/// The hash of a block's id, which the ring hashes once more to find its point.
#[derive(Debug, Clone, Copy)]
struct KeyHash(u64);

impl KeyHash {
    /// Returns the hash of the file's id and the block's index.
    fn of_block(block: &BlockId) -> Self {
        let mut key = [0; 24];
        key[..16].copy_from_slice(&block.file.0);
        key[16..].copy_from_slice(&block.index.to_le_bytes());
        Self(xxh3_64_with_seed(&key, SEED_BLOCK))
    }
}

impl Hash for KeyHash {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write(&self.0.to_le_bytes());
    }
}

// The seeds spell "millpond" and "block". Another value would move every block to other nodes.
const SEED_POINT: u64 = 0x6d69_6c6c_706f_6e64;
const SEED_BLOCK: u64 = 0x626c_6f63_6b00_0001;

/// Builds hashers that use XXH3 with a fixed seed.
#[derive(Debug, Clone, Copy)]
struct FixedXxh3;

impl BuildHasher for FixedXxh3 {
    type Hasher = ShortXxh3;

    fn build_hasher(&self) -> ShortXxh3 {
        // The hasher of the standard library may change with a release or a random seed. Then two processes would look
        // for one block at different nodes. The golden vectors in `tests/proto/ring.rs` pin this one.
        ShortXxh3::default()
    }
}

/// Computes XXH3 of up to 16 bytes: a [`Point`] has 12, a [`KeyHash`] 8.
// The hasher of `xxhash_rust` first fills buffers for input of any length, which takes longer than the hash.
#[derive(Debug, Default)]
struct ShortXxh3 {
    bytes: [u8; 16],
    len: usize,
}

impl Hasher for ShortXxh3 {
    fn write(&mut self, bytes: &[u8]) {
        let end = self.len + bytes.len();
        self.bytes[self.len..end].copy_from_slice(bytes);
        self.len = end;
    }

    fn finish(&self) -> u64 {
        xxh3_64_with_seed(&self.bytes[..self.len], SEED_POINT)
    }
}
