//! A cache of the headers of objects, for cache nodes and clients.

use std::sync::Arc;

use millpond_proto::{FileId, PathChange};
use moka::ops::compute::Op;
use moka::sync::Cache;
use serde::{Deserialize, Serialize};
use tokio::sync::OnceCell;

use crate::object_call::ObjectInfo;

/// Bytes that an entry takes beside its texts.
const ENTRY_OVERHEAD: usize = 1024;

/// The state of an object for which a cached description is valid.
// New headers leave the ETag as it is, but change the time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectStamp {
    /// The identity of the content.
    pub file: FileId,
    /// The modification time in whole seconds since 1970.
    pub modified: u64,
}

/// Descriptions of objects by their path in the namespace. An entry does not expire: it is valid
/// until the object has another stamp, or a change of its path is announced.
#[derive(Debug)]
pub struct InfoCache {
    entries: Cache<Box<str>, Arc<InfoSlot>>,
}

/// A description, or the place for one that is being requested.
#[derive(Debug)]
struct InfoSlot {
    stamp: ObjectStamp,
    info: OnceCell<Arc<ObjectInfo>>,
}

impl InfoCache {
    /// Creates a cache of about `capacity` bytes.
    pub fn new(capacity: u64) -> Self {
        let entries = Cache::<Box<str>, Arc<InfoSlot>>::builder()
            .max_capacity(capacity)
            .weigher(|path, slot| (path.len() + slot.text_len() + ENTRY_OVERHEAD) as u32)
            .support_invalidation_closures()
            .build();
        Self { entries }
    }

    /// Returns the description of the object at `path` with `stamp`, if it is cached.
    pub fn get(&self, path: &str, stamp: ObjectStamp) -> Option<Arc<ObjectInfo>> {
        let slot = self.entries.get(path).filter(|slot| slot.stamp == stamp)?;
        slot.info.get().cloned()
    }

    /// Returns the description of the object at `path` with `stamp`. If it is not cached, one of
    /// the callers runs `fetch` for all.
    ///
    /// # Errors
    /// The error of `fetch`, which is not cached.
    pub async fn get_or_fetch<E>(
        &self,
        path: &str,
        stamp: ObjectStamp,
        fetch: impl Future<Output = Result<ObjectInfo, E>>,
    ) -> Result<Arc<ObjectInfo>, E> {
        // The slot is inserted before the request, so a change during the request removes it.
        let (slot, is_new) = self.slot(path, stamp);
        let fetch = || async { fetch.await.map(Arc::new) };
        let info = Arc::clone(slot.info.get_or_try_init(fetch).await?);
        if is_new {
            self.weigh_again(path, slot);
        }
        Ok(info)
    }

    /// Returns the slot for `stamp`, and whether it is new.
    fn slot(&self, path: &str, stamp: ObjectStamp) -> (Arc<InfoSlot>, bool) {
        let empty = || {
            let info = OnceCell::new();
            Arc::new(InfoSlot { stamp, info })
        };
        let entry = self.entries.entry(path.into());
        let slot = entry.or_insert_with_if(empty, |slot| slot.stamp != stamp);
        let is_new = slot.is_fresh();
        (slot.into_value(), is_new)
    }

    /// Makes the cache count the texts of `slot`, unless that was removed meanwhile.
    fn weigh_again(&self, path: &str, slot: Arc<InfoSlot>) {
        let entry = self.entries.entry(path.into());
        entry.and_compute_with(|present| match present {
            Some(present) if Arc::ptr_eq(present.value(), &slot) => Op::Put(slot),
            _ => Op::Nop,
        });
    }

    /// Forgets the descriptions that `change` concerns.
    pub fn forget(&self, change: &PathChange) {
        if self.entries.contains_key(&*change.path) {
            // Unlike `invalidate`, this cannot come between the two steps of `weigh_again`.
            let entry = self.entries.entry(change.path.as_str().into());
            entry.and_compute_with(|_| Op::Remove);
        }
        // The cache keeps each condition until it is used again, which in a mount is never.
        if change.recursive && self.entries.iter().next().is_some() {
            let change = change.clone();
            let removed = self
                .entries
                .invalidate_entries_if(move |path, _| change.concerns(path));
            debug_assert!(removed.is_ok(), "the cache was built with support for it");
        }
    }
}

impl InfoSlot {
    /// Returns the bytes of all names and values.
    fn text_len(&self) -> usize {
        let headers = self.info.get().into_iter().map(|info| &info.headers);
        let pairs = headers.flat_map(|headers| headers.standard.iter().chain(&headers.user));
        pairs.map(|(name, value)| name.len() + value.len()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Metadata;

    fn stamp(modified: u64) -> ObjectStamp {
        let file = FileId([1; 16]);
        ObjectStamp { file, modified }
    }

    fn info() -> Result<ObjectInfo, ()> {
        Ok(ObjectInfo {
            metadata: Metadata::file(1, None, None),
            headers: Default::default(),
            version_id: None,
        })
    }

    #[tokio::test]
    async fn a_description_is_valid_for_one_stamp_and_until_a_change() {
        let cache = InfoCache::new(1 << 20);
        let fetched = cache.get_or_fetch("/a/b", stamp(1), async { info() });
        assert_eq!(fetched.await.ok(), cache.get("/a/b", stamp(1)));
        assert_eq!(cache.get("/a/b", stamp(2)), None);
        cache.forget(&PathChange::everything());
        assert_eq!(cache.get("/a/b", stamp(1)), None);
    }

    #[tokio::test]
    async fn an_answer_from_before_a_change_is_not_cached() {
        let cache = InfoCache::new(1 << 20);
        let overtaken = async {
            let (path, recursive) = ("/a".to_owned(), false);
            cache.forget(&PathChange { path, recursive });
            info()
        };
        cache.get_or_fetch("/a", stamp(1), overtaken).await.unwrap();
        assert_eq!(cache.get("/a", stamp(1)), None);
    }
}
