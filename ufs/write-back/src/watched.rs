//! A value whose changes tasks wait for.
//!
//! They wake in the order in which they began to wait. Tokio's `watch` wakes them in a random one,
//! which no seed of a simulation can fix.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{RwLock, RwLockReadGuard};
use tokio::sync::Notify;
use tokio::task::coop::cooperative;

#[derive(Debug, Default)]
pub(crate) struct Watched<T> {
    value: RwLock<T>,
    changes: AtomicU64,
    changed: Notify,
}

/// One task's place in the changes of a [`Watched`].
#[derive(Debug)]
pub(crate) struct Changes<'a, T> {
    of: &'a Watched<T>,
    seen: u64,
}

impl<T> Watched<T> {
    /// Returns the value, which cannot change meanwhile.
    pub(crate) fn borrow(&self) -> RwLockReadGuard<'_, T> {
        self.value.read()
    }

    /// Runs `change`, which reports whether it has changed the value, and returns that.
    pub(crate) fn change(&self, change: impl FnOnce(&mut T) -> bool) -> bool {
        let is_changed = change(&mut self.value.write());
        if is_changed {
            self.changes.fetch_add(1, Ordering::SeqCst);
            self.changed.notify_waiters();
        }
        is_changed
    }

    /// Returns the changes from now on.
    pub(crate) fn subscribe(&self) -> Changes<'_, T> {
        let seen = self.changes.load(Ordering::SeqCst);
        Changes { of: self, seen }
    }

    /// Waits until `test` accepts the value.
    pub(crate) async fn wait_for(&self, mut test: impl FnMut(&T) -> bool) {
        let mut changes = self.subscribe();
        while !test(&self.borrow()) {
            changes.next().await;
        }
    }
}

impl<T> Changes<'_, T> {
    /// Waits until the value has changed since the last call. Cancel safe.
    pub(crate) async fn next(&mut self) {
        let wait = async {
            loop {
                // Made first, so that it hears of a change right after the look.
                let changed = self.of.changed.notified();
                let now = self.of.changes.load(Ordering::SeqCst);
                if std::mem::replace(&mut self.seen, now) != now {
                    return;
                }
                changed.await;
            }
        };
        // A value that changes all the time must not keep other tasks from running.
        cooperative(wait).await;
    }
}
