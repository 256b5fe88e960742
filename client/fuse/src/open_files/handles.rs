//! Open handles by number.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;

/// The handles that the kernel holds open. A number is never reused.
#[derive(Debug)]
pub(crate) struct Handles<T> {
    first: u64,
    next: AtomicU64,
    open: RwLock<HashMap<u64, Arc<T>>>,
}

impl<T> Handles<T> {
    /// Returns an empty table. Numbers below `first` belong to earlier processes of the mount.
    pub(crate) fn new(first: u64) -> Self {
        Self {
            first,
            next: AtomicU64::new(first),
            open: RwLock::new(HashMap::new()),
        }
    }

    /// Stores `handle` and returns its number.
    pub(crate) fn insert(&self, handle: T) -> u64 {
        let number = self.new_number();
        self.insert_at(number, handle);
        number
    }

    /// Returns a number for [`insert_at`](Self::insert_at).
    pub(crate) fn new_number(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// Stores `handle` under a new number, or under the one that an earlier process gave it.
    pub(crate) fn insert_at(&self, number: u64, handle: T) -> Arc<T> {
        let handle = Arc::new(handle);
        self.open.write().insert(number, Arc::clone(&handle));
        handle
    }

    /// Reports whether an earlier process of the mount has issued `number`.
    pub(crate) fn is_inherited(&self, number: u64) -> bool {
        (1..self.first).contains(&number)
    }

    /// Returns the handle with this number.
    pub(crate) fn get(&self, number: u64) -> Option<Arc<T>> {
        self.open.read().get(&number).map(Arc::clone)
    }

    /// Returns all open handles.
    pub(crate) fn all(&self) -> Vec<Arc<T>> {
        self.open.read().values().map(Arc::clone).collect()
    }

    /// Reports whether `test` accepts any open handle. It must not use this table.
    pub(crate) fn any(&self, test: impl Fn(&T) -> bool) -> bool {
        self.open.read().values().any(|handle| test(handle))
    }

    /// Removes the handle with this number and returns it.
    pub(crate) fn remove(&self, number: u64) -> Option<Arc<T>> {
        self.open.write().remove(&number)
    }

    pub(crate) fn len(&self) -> usize {
        self.open.read().len()
    }
}
