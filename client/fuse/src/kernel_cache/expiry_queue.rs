//! The names of changed files that the kernel has yet to expire.
//!
//! A file may give way to a directory, and the kernel refuses a path below a file without asking for
//! attributes. So its name has to expire. That takes the lock of its directory, for which writers on
//! other hosts must not wait: two of them would wait for each other. The name is queued before the
//! file is removed, and the directory comes only with a second change.

use std::collections::HashMap;

use super::invalidation::Name;

/// Most directories whose names expire independently. A long rename keeps its directory locked,
/// and each lane that waits for such a lock takes a thread.
const MAX_LANES: usize = 16;

/// The lane of all further directories. No inode has this number.
const SHARED_LANE: u64 = 0;

/// The names that expire in the background, in a lane for each directory. A lane exists while a task
/// works it off. Each name comes with `true` if a kernel that cannot expire names may drop it.
#[derive(Debug, Default)]
pub(crate) struct ExpiryQueue(HashMap<u64, HashMap<Name, bool>>);

impl ExpiryQueue {
    /// Adds `name`. Returns its lane if that is new, so that the caller has to work it off.
    pub(super) fn push(&mut self, name: Name, may_drop: bool) -> Option<u64> {
        let has_own_lane = self.0.len() < MAX_LANES || self.0.contains_key(&name.0);
        let lane = if has_own_lane { name.0 } else { SHARED_LANE };
        let is_new = !self.0.contains_key(&lane);
        *self.0.entry(lane).or_default().entry(name).or_default() |= may_drop;
        is_new.then_some(lane)
    }

    /// Takes all names of `lane`. After `None` the lane has ended.
    pub(super) fn next_batch(&mut self, lane: u64) -> Option<Vec<(Name, bool)>> {
        let names = self.0.remove(&lane).filter(|names| !names.is_empty())?;
        self.0.insert(lane, HashMap::new());
        Some(names.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_do_not_wait_for_each_other_but_take_few_threads() {
        let mut queue = ExpiryQueue::default();
        assert_eq!(queue.push((1, "a".into()), true), Some(1));
        assert_eq!(queue.next_batch(1).unwrap().len(), 1);
        assert_eq!(queue.push((1, "b".into()), true), None);
        let started = (2..1000).filter_map(|dir| queue.push((dir, "a".into()), true));
        assert_eq!(started.count(), MAX_LANES);
        assert!(queue.next_batch(1).is_some() && queue.next_batch(1).is_none());
    }
}
