//! Cached targets of symbolic links. A target is valid as long as the attributes of the link.
//!
//! The kernel could cache targets too, but drops them only when it is told that a link has changed,
//! and no store reports that.

use std::collections::HashMap;
use std::sync::Arc;

use millpond_client::Attr;
use parking_lot::Mutex;

/// The most cached targets; the cache is cleared when it is full.
const CAPACITY: usize = 4096;

/// Targets by inode number.
#[derive(Debug, Default)]
pub(crate) struct LinkTargets {
    targets: Mutex<HashMap<u64, CachedTarget>>,
}

/// A target and the attributes that the link had when it was read.
#[derive(Debug)]
struct CachedTarget {
    /// The client's answer for the link. It is compared by address: each answer of the store is a
    /// new object. `None` in a volume, where another target means another inode.
    attr: Option<Arc<Attr>>,
    target: Arc<str>,
}

impl LinkTargets {
    /// Returns the cached target of the link `ino`, if it was read under the same `attr`.
    pub(crate) fn get(&self, ino: u64, attr: Option<&Arc<Attr>>) -> Option<Arc<str>> {
        let targets = self.targets.lock();
        let link = targets.get(&ino)?;
        (link.attr.as_ref().map(Arc::as_ptr) == attr.map(Arc::as_ptr))
            .then(|| Arc::clone(&link.target))
    }

    /// Caches a target that was read after the store had answered with `attr`.
    pub(crate) fn insert(&self, ino: u64, attr: Option<Arc<Attr>>, target: Arc<str>) {
        let mut targets = self.targets.lock();
        if targets.len() >= CAPACITY {
            targets.clear();
        }
        targets.insert(ino, CachedTarget { attr, target });
    }
}
