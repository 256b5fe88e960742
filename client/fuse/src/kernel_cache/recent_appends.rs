//! The latest appends that other clients have announced.
//!
//! An inode hears of appends only while it is in use, and of those that continue its version. A busy
//! log has got the next one by the time that a program opens it.

use std::collections::VecDeque;

use millpond_proto::{FileId, PathChange};

/// Most appends that are remembered, of all files.
const CAPACITY: usize = 256;

#[derive(Debug, PartialEq, Eq)]
struct Append {
    path: String,
    base: FileId,
    bytes: std::ops::Range<u64>,
}

/// The appends since the last other change of each file, oldest first.
#[derive(Debug, Default)]
pub(crate) struct RecentAppends(VecDeque<Append>);

impl RecentAppends {
    /// Records that `bytes` are appended to the version `base` of `path`.
    pub(crate) fn add(&mut self, path: &str, base: FileId, bytes: std::ops::Range<u64>) {
        let append = Append {
            path: path.to_owned(),
            base,
            bytes,
        };
        if !self.0.contains(&append) {
            if self.0.len() == CAPACITY {
                self.0.pop_front();
            }
            self.0.push_back(append);
        }
    }

    /// Forgets the files of `change`, which is no append.
    pub(crate) fn forget(&mut self, change: &PathChange) {
        self.0.retain(|append| !change.concerns(&append.path));
    }

    /// Reports whether any append was made to `version`.
    pub(crate) fn continue_from(&self, version: FileId) -> bool {
        self.0.iter().any(|append| append.base == version)
    }

    /// Reports whether a chain of appends leads from `version` of `path` to `size` bytes.
    pub(crate) fn lead_to(&self, path: &str, version: FileId, size: u64) -> bool {
        let mut sizes = Vec::new();
        for append in self.0.iter().filter(|append| append.path == path) {
            // The version that an append makes is not known beforehand, but its size is.
            if append.base == version || sizes.contains(&append.bytes.start) {
                sizes.push(append.bytes.end);
            }
        }
        sizes.contains(&size)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chain_ends_at_a_gap_and_at_any_other_change() {
        let version = |n| FileId([n; 16]);
        let mut appends = RecentAppends::default();
        appends.add("/log", version(1), 10..20);
        appends.add("/log", version(2), 20..30);
        appends.add("/other", version(3), 30..40);
        appends.add("/log", version(4), 40..50);
        let reached = [20, 30, 40, 50].map(|size| appends.lead_to("/log", version(1), size));
        assert_eq!(reached, [true, true, false, false]);
        appends.forget(&PathChange::everything());
        appends.add("/log", version(5), 30..40);
        assert!(!appends.lead_to("/log", version(1), 40));
    }
}
