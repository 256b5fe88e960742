//! The names of changed files that the kernel has yet to expire.
//!
//! A file may give way to a directory, and the kernel refuses a path below a file without asking for
//! attributes. So its name has to expire. That takes the lock of its directory, for which writers on
//! other hosts must not wait: two of them would wait for each other. The name is queued before the
//! file is removed, and the directory comes only with a second change.

use std::collections::HashMap;

use super::invalidation::Name;

/// The names that expire in the background. Each comes with `true` if a kernel that cannot expire
/// names may drop it.
#[derive(Debug, Default)]
pub(crate) struct ExpiryQueue {
    waiting: HashMap<Name, bool>,
    /// True while a task works the queue off.
    is_busy: bool,
}

impl ExpiryQueue {
    /// Adds `name`. Returns true if the queue was idle, so that the caller has to work it off.
    pub(super) fn push(&mut self, name: Name, may_drop: bool) -> bool {
        *self.waiting.entry(name).or_default() |= may_drop;
        !std::mem::replace(&mut self.is_busy, true)
    }

    /// Takes all waiting names. After `None` the queue is idle.
    pub(super) fn next_batch(&mut self) -> Option<Vec<(Name, bool)>> {
        self.is_busy = !self.waiting.is_empty();
        self.is_busy
            .then(|| std::mem::take(&mut self.waiting).into_iter().collect())
    }
}
