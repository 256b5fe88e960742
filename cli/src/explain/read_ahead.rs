//! The bytes that a mount has fetched ahead, and those of them that programs have then read.

use std::fmt;

use serde::Serialize;

use super::counters::Counters;
use crate::output::human;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(super) struct ReadAheadUse {
    fetched_bytes: u64,
    used_bytes: u64,
}

impl ReadAheadUse {
    /// Returns the counts since the mount has started; `None` if it is of a release without them.
    pub(super) fn of_mount(counters: &Counters) -> Option<Self> {
        Some(Self {
            fetched_bytes: counters.get("readahead_bytes_total")?,
            used_bytes: counters.get("readahead_used_bytes_total")?,
        })
    }

    /// Returns the counts since `before`; `None` if both are 0.
    pub(super) fn since(self, before: Self) -> Option<Self> {
        (self != before).then(|| Self {
            fetched_bytes: self.fetched_bytes.saturating_sub(before.fetched_bytes),
            used_bytes: self.used_bytes.saturating_sub(before.used_bytes),
        })
    }
}

impl fmt::Display for ReadAheadUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Programs also read what was fetched before the period.
        let percent = 100 * self.used_bytes / self.fetched_bytes.max(self.used_bytes).max(1);
        let fetched = human(self.fetched_bytes);
        write!(
            f,
            "{fetched} fetched, {} used ({percent} %)",
            human(self.used_bytes)
        )
    }
}
