//! Lends the memory for fills to other holders of bytes, and tells how much of it is free.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::OwnedSemaphorePermit;

use super::Fills;

impl Fills {
    /// Reserves memory for a block of `len` bytes that is handed over to this node. Returns `None` if fills use all of
    /// it for longer than `patience`.
    ///
    /// # Cancel safety
    /// Safe. A cancelled call reserves nothing.
    pub async fn reserve_memory(
        &self,
        len: u32,
        patience: Duration,
    ) -> Option<OwnedSemaphorePermit> {
        self.inner.budget.reserve(len, patience).await
    }

    /// Reports whether no memory for fills is free, as is the case while a fill waits for it.
    pub(crate) fn lacks_memory(&self) -> bool {
        self.inner.budget.used() >= self.inner.limits.bytes
    }

    /// Reports whether `len` bytes are free.
    pub(crate) fn has_memory(&self, len: u32) -> bool {
        self.inner.budget.has_room(len)
    }

    /// Reports whether half of the memory would stay free if `len` more bytes were reserved.
    pub(crate) fn is_half_free(&self, len: u32) -> bool {
        self.inner.budget.used() + u64::from(len) <= self.inner.limits.bytes / 2
    }

    /// Returns the longest time that a fill waits for memory.
    pub(crate) fn patience(&self) -> Duration {
        self.inner.limits.patience
    }

    /// Does the same as [`reserve_memory`](Self::reserve_memory) for an upload to a write-back mount.
    /// Such uploads leave half of the memory: they end only when their shards have got some too.
    pub(crate) async fn reserve_for_write_back(
        &self,
        len: u32,
        patience: Duration,
    ) -> Option<Vec<OwnedSemaphorePermit>> {
        let place = self.inner.uploads.reserve(len, patience).await?;
        let memory = self.reserve_memory(place.num_permits() as u32, patience);
        Some(vec![place, memory.await?])
    }

    /// Returns the bytes to send for `part` of a block of `block_len` bytes in the memory tier. A part
    /// keeps its whole block, also after an eviction. So that counts here, or the part is copied.
    pub(crate) fn part_to_send(&self, part: Bytes, block_len: u32) -> Bytes {
        if part.len() >= block_len as usize {
            return part;
        }
        let spare = self.is_half_free(block_len);
        match spare.then(|| self.inner.budget.try_reserve(block_len)) {
            Some(Some(permit)) => with_memory(part, permit),
            _ => Bytes::copy_from_slice(&part),
        }
    }
}

/// Returns `data`, which holds `memory` for as long as any of it is kept.
pub(super) fn with_memory(data: Bytes, memory: impl Send + 'static) -> Bytes {
    struct Counted<M> {
        data: Bytes,
        _memory: M,
    }

    impl<M> AsRef<[u8]> for Counted<M> {
        fn as_ref(&self) -> &[u8] {
            &self.data
        }
    }

    Bytes::from_owner(Counted {
        data,
        _memory: memory,
    })
}
