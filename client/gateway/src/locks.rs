//! Locks by name, which exist while somebody uses them.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::RwLock;

#[derive(Debug, Default)]
pub(crate) struct NamedLocks(Mutex<BTreeMap<String, Weak<RwLock<()>>>>);

impl NamedLocks {
    /// Returns the lock that all callers with `name` share.
    pub(crate) fn get(&self, name: &str) -> Arc<RwLock<()>> {
        let mut locks = self.0.lock();
        if let Some(lock) = locks.get(name).and_then(Weak::upgrade) {
            return lock;
        }
        let lock = Arc::default();
        locks.retain(|_, lock| lock.strong_count() > 0);
        locks.insert(name.to_owned(), Arc::downgrade(&lock));
        lock
    }
}
