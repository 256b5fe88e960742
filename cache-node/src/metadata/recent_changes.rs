//! The changes of the last seconds. Attributes from another node's listing may be from before them.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use millpond_proto::PathChange;

/// Time for which a change counts as recent: longer than its announcement to all nodes, and the way of a listing here.
const RECENT: Duration = Duration::from_secs(20);
/// Most changes that are kept. With more, every path counts as changed.
const MAX_CHANGES: usize = 256;

/// The changes that clients announced lately, oldest first.
#[derive(Debug, Default)]
pub(super) struct RecentChanges(VecDeque<(Instant, PathChange)>);

impl RecentChanges {
    /// Records a change at `now`.
    pub(super) fn record(&mut self, change: &PathChange, now: Instant) {
        if self.0.len() == MAX_CHANGES {
            self.0.pop_front();
        }
        self.0.push_back((now, change.clone()));
    }

    /// Reports whether `path` may have changed shortly before `now`.
    pub(super) fn concern(&mut self, path: &str, now: Instant) -> bool {
        while self
            .0
            .pop_front_if(|(at, _)| now.saturating_duration_since(*at) > RECENT)
            .is_some()
        {}
        self.0.len() == MAX_CHANGES || self.0.iter().any(|(_, change)| change.concerns(path))
    }
}
