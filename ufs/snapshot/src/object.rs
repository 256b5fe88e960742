//! Reads ranges of a snapshot's object: from memory, else from the cache nodes, else from the store.

use std::fmt::Debug;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use millpond_proto::{FileId, FileVersion, compiled_once};
use millpond_ufs::{Ufs, UfsError, read_to_bytes};
use moka::future::Cache;
use moka::policy::EvictionPolicy;

/// Distance between the beginnings of the long ranges that listings read.
const CHUNK_STEP: u64 = 1 << 20;

/// Bytes by which such a range reaches into the next, so that a frame at its end is whole.
const CHUNK_OVERLAP: u64 = 64 << 10;

/// Fewest and most bytes of a [`RangeCache`].
const CAPACITY: (u64, u64) = (4 << 20, 64 << 20);

/// The cache takes one part in this many of a process's memory for data.
const MEMORY_DIVISOR: u64 = 16;

/// Bytes that an entry of the cache takes beside its data.
const ENTRY_OVERHEAD: usize = 256;

/// One version of the object of a snapshot.
#[derive(Debug, Clone)]
pub struct StoredObject {
    /// Its path in a mount of the snapshot, where it can be read although it is not listed.
    pub path: String,
    /// The store's version of it.
    pub version: FileVersion,
    /// Its length in bytes.
    pub size: u64,
    /// The id under which it is cached.
    pub id: FileId,
}

impl StoredObject {
    /// Returns the object at `path` in `store`.
    pub(crate) fn in_store(store: &dyn Ufs, path: String, version: FileVersion, size: u64) -> Self {
        Self {
            id: store.file_id(&store.object_uri(&path), &version, size),
            path,
            version,
            size,
        }
    }
}

/// The cache nodes, as one mount reads from them.
#[async_trait]
pub trait NodeCache: Debug + Send + Sync {
    /// Returns the bytes `range` of `object`, or `None` if they have to come from the store.
    async fn peek(&self, object: &StoredObject, range: Range<u64>) -> Option<Bytes>;

    /// Returns all of a short `object`, which the nodes then keep; `None` if they do not send it soon.
    async fn read_whole(&self, object: &StoredObject) -> Option<Bytes>;
}

/// The ranges that a process has last read of all its snapshots. Clones share them.
#[derive(Debug, Clone)]
pub struct RangeCache {
    ranges: Cache<(FileId, Range<u64>), Bytes>,
    capacity: u64,
}

impl RangeCache {
    /// Creates the cache of a process that has `memory` bytes for data.
    pub fn for_memory(memory: u64) -> Self {
        let capacity = (memory / MEMORY_DIVISOR).clamp(CAPACITY.0, CAPACITY.1);
        let ranges = Cache::builder()
            .max_capacity(capacity)
            // A policy that may refuse a new range would make a listing fetch it for each frame.
            .eviction_policy(EvictionPolicy::lru())
            .weigher(|_, bytes: &Bytes| (bytes.len() + ENTRY_OVERHEAD) as u32)
            .build();
        Self { ranges, capacity }
    }
}

/// The way in which a reader goes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Random,
    InOrder,
}

/// The places from which the objects of snapshots are read.
#[derive(Debug, Clone)]
pub(crate) struct ObjectReader {
    /// The directory with the snapshots.
    pub(crate) store: Arc<dyn Ufs>,
    pub(crate) cache: RangeCache,
    pub(crate) nodes: Option<Arc<dyn NodeCache>>,
}

impl ObjectReader {
    /// Returns the bytes `range` of `object`.
    #[compiled_once]
    pub(crate) async fn read(
        &self,
        object: &StoredObject,
        range: Range<u64>,
        access: Access,
    ) -> Result<Bytes, UfsError> {
        let start = range.start / CHUNK_STEP * CHUNK_STEP;
        let chunk = start..object.size.min(start + CHUNK_STEP + CHUNK_OVERLAP);
        // Random readers come back to all of an object, so it pays if the whole stays cached.
        let takes_chunk = access == Access::InOrder
            || object.size <= self.cache.capacity / 2
            || self.cache.ranges.contains_key(&(object.id, chunk.clone()));
        let whole = match takes_chunk && range.end <= chunk.end {
            true => chunk,
            false => range.clone(),
        };
        let within = (range.start - whole.start) as usize..(range.end - whole.start) as usize;
        let key = (object.id, whole.clone());
        if let Some(bytes) = self.cache.ranges.get(&key).await {
            return Ok(bytes.slice(within));
        }
        let fetching = Box::pin(self.fetch(object, whole));
        let bytes = Box::pin(self.cache.ranges.try_get_with(key, fetching)).await;
        Ok(bytes.map_err(Arc::unwrap_or_clone)?.slice(within))
    }

    async fn fetch(&self, object: &StoredObject, range: Range<u64>) -> Result<Bytes, UfsError> {
        if let Some(nodes) = &self.nodes
            && let Some(bytes) = nodes.peek(object, range.clone()).await
        {
            return Ok(bytes);
        }
        let bytes = read_to_bytes(&*self.store, &object.path, &object.version, range).await?;
        // They may be part of a much larger buffer, which the cache would not count.
        Ok(Bytes::copy_from_slice(&bytes))
    }
}
