//! A block's bytes with their checksums.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use millpond_proto::checksum::{PAGE_SIZE, crc32c, page_checksums, piece_count, pieces};
use millpond_proto::wire::frame::Tier;

use crate::policy::{Demand, Policy};

/// A whole block of a file. Only the last block of a file is shorter than the cluster's block size. Cheap to clone.
#[derive(Clone)]
pub struct Block {
    /// The block's bytes. They should own a buffer of exactly their length: a tier accounts for the length, not for a
    /// larger buffer that they are a part of.
    pub data: Bytes,
    /// One CRC32C per 64 KiB page of `data`.
    pub checksums: Arc<[u32]>,
    /// The treatment of the block by a full tier.
    pub policy: Policy,
    /// The reason for which the block is inserted. It is not stored on disk.
    pub demand: Demand,
    /// Time at which the block is dropped, even if there is room. `None` for no such time.
    pub expires_at: Option<SystemTime>,
}

/// Reports whether `expires_at` has passed. `None` never passes.
pub(crate) fn has_expired(expires_at: Option<SystemTime>) -> bool {
    expires_at.is_some_and(|expires_at| expires_at <= SystemTime::now())
}

impl Block {
    /// Creates a block and computes its checksums.
    pub fn new(data: Bytes) -> Self {
        let checksums = page_checksums(&data).into();
        Self {
            data,
            checksums,
            policy: Policy::default(),
            demand: Demand::default(),
            expires_at: None,
        }
    }

    /// Creates a block whose bytes the caller has verified against `checksums`. Returns `None` unless there is one
    /// checksum per page.
    pub fn verified(data: Bytes, checksums: Vec<u32>) -> Option<Self> {
        let pages = data.len().div_ceil(PAGE_SIZE as usize);
        (checksums.len() == pages).then(|| Self {
            data,
            checksums: checksums.into(),
            policy: Policy::default(),
            demand: Demand::default(),
            expires_at: None,
        })
    }

    /// Returns the block with another eviction policy.
    #[must_use]
    pub const fn with_policy(mut self, policy: Policy) -> Self {
        self.policy = policy;
        self
    }

    /// Returns the block with another reason for its insert.
    #[must_use]
    pub const fn with_demand(mut self, demand: Demand) -> Self {
        self.demand = demand;
        self
    }

    /// Returns the block with an expiry time `ttl` from now, or with none if `ttl` is `None`.
    #[must_use]
    pub fn with_ttl(mut self, ttl: Option<Duration>) -> Self {
        // A time that the clock cannot represent is so far away that it counts as none.
        self.expires_at = ttl.and_then(|ttl| SystemTime::now().checked_add(ttl));
        self
    }

    /// Returns the length in bytes.
    pub const fn len(&self) -> usize {
        self.data.len()
    }

    /// Reports whether the block has no bytes.
    pub const fn is_empty(&self) -> bool {
        self.data.is_empty()
    }

    /// Returns `len` bytes from `offset` with one checksum per page piece. The bytes are shared, not copied. Returns
    /// `None` if the range exceeds the block.
    pub fn range(&self, offset: u32, len: u32, tier: Tier) -> Option<Hit> {
        // In 64 bits, because the sum may exceed 32.
        let end = u64::from(offset) + u64::from(len);
        if end > self.data.len() as u64 {
            return None;
        }
        let data = self.data.slice(offset as usize..end as usize);
        let checksums = piece_checksums(&data, offset, self.data.len(), |page| {
            self.checksums.get(page as usize).copied()
        });
        Some(Hit {
            data,
            checksums,
            tier,
        })
    }
}

impl fmt::Debug for Block {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Block({} bytes)", self.data.len())
    }
}

/// A range of a block, as read from a tier.
#[derive(Clone)]
pub struct Hit {
    /// The bytes of the range, contiguous.
    pub data: Bytes,
    /// One CRC32C per page piece of the range, see [`pieces`].
    pub checksums: Vec<u32>,
    /// The tier that the bytes came from.
    pub tier: Tier,
}

impl fmt::Debug for Hit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Hit({} bytes, {:?})", self.data.len(), self.tier)
    }
}

/// Returns one CRC32C per page piece (see [`pieces`]) of `range`, which begins at `offset` in a block of `block_len`
/// bytes.
///
/// `page_checksum` returns the known checksum of a page by its number. Only the pieces that are no whole page, at
/// either end of the range, and pages without a known checksum are computed.
pub fn piece_checksums(
    range: &[u8],
    offset: u32,
    block_len: usize,
    page_checksum: impl Fn(u32) -> Option<u32>,
) -> Vec<u32> {
    let len = range.len() as u32;
    let mut checksums = Vec::with_capacity(piece_count(offset, len) as usize);
    checksums.extend(pieces(offset, len).map(|piece| {
        let page_start = u64::from(piece.page) * u64::from(PAGE_SIZE);
        let page_len = (block_len as u64 - page_start).min(u64::from(PAGE_SIZE));
        let whole_page = u64::from(piece.len) == page_len;
        let known = whole_page.then(|| page_checksum(piece.page)).flatten();
        known.unwrap_or_else(|| crc32c(&range[piece.start as usize..][..piece.len as usize]))
    }));
    checksums
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_range_carries_the_checksums_of_its_pieces(
            len in 1usize..300_000,
            a in any::<prop::sample::Index>(),
            b in any::<prop::sample::Index>(),
        ) {
            let data: Vec<u8> = (0..len).map(|i| (i * 31 % 251) as u8).collect();
            let block = Block::new(data.clone().into());
            let (a, b) = (a.index(len + 1), b.index(len + 1));
            let (start, end) = (a.min(b), a.max(b));
            let hit = block.range(start as u32, (end - start) as u32, Tier::Memory).unwrap();
            prop_assert_eq!(&hit.data[..], &data[start..end]);
            let expected: Vec<u32> = pieces(start as u32, (end - start) as u32)
                .map(|p| crc32c(&hit.data[p.start as usize..(p.start + p.len) as usize]))
                .collect();
            prop_assert_eq!(hit.checksums, expected);
        }
    }

    #[test]
    fn a_range_past_the_end_of_a_block_is_a_miss() {
        let block = Block::new(Bytes::from_static(b"12345"));
        assert!(block.range(0, 6, Tier::Memory).is_none());
        assert!(block.range(u32::MAX, u32::MAX, Tier::Memory).is_none());
        assert!(block.range(5, 0, Tier::Memory).is_some());
    }
}
