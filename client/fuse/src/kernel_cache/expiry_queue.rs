//! The names of changed files that the kernel has yet to expire.
//!
//! A file may give way to a directory, and the kernel refuses a path below a file without asking for
//! attributes. So its name has to expire. That takes the lock of its directory, for which writers on
//! other hosts should not wait. They need not, because the directory comes with a second change:
//! only a change of a name that is still in this queue waits.

use std::collections::HashMap;

use super::invalidation::Name;

/// The names that expire in the background. Each comes with `true` if a kernel that cannot expire
/// names may drop it.
#[derive(Debug, Default)]
pub(crate) struct ExpiryQueue {
    waiting: HashMap<Name, bool>,
    /// The names that the kernel is being told.
    in_flight: HashMap<Name, bool>,
}

impl ExpiryQueue {
    /// Adds `name`. Returns true if the queue was idle, so that the caller has to work it off.
    pub(super) fn push(&mut self, name: Name, may_drop: bool) -> bool {
        let was_idle = self.waiting.is_empty() && self.in_flight.is_empty();
        *self.waiting.entry(name).or_default() |= may_drop;
        was_idle
    }

    /// Reports whether `name` was added, and may not have expired yet.
    pub(super) fn contains(&self, name: &Name) -> bool {
        self.waiting.contains_key(name) || self.in_flight.contains_key(name)
    }

    /// Counts the last batch as expired, and returns the next. After `None` the queue is idle.
    pub(super) fn next_batch(&mut self) -> Option<Vec<(Name, bool)>> {
        self.in_flight = std::mem::take(&mut self.waiting);
        (!self.in_flight.is_empty()).then(|| self.in_flight.clone().into_iter().collect())
    }
}
