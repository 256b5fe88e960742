//! Remembers which changes of a draft were reported as lost, or copied to the unsent files. Pure.

use std::time::SystemTime;

/// The reports about a draft. Each names the changes by the time of the last one.
#[derive(Debug, Default)]
pub(super) struct Losses {
    lost: Option<SystemTime>,
    rescued: Option<SystemTime>,
}

impl Losses {
    /// Records that the changes are lost. Returns `false` if that was reported before.
    pub(super) fn on_lost(&mut self, modified: SystemTime) -> bool {
        self.lost.replace(modified) != Some(modified)
    }

    /// Records the loss of a change that never reached the draft, and so has no time.
    pub(super) const fn on_refused_change(&mut self) {
        self.lost = None;
    }

    /// Records that the unsent files have a copy with the changes.
    pub(super) const fn on_rescued(&mut self, modified: SystemTime) {
        self.rescued = Some(modified);
    }

    pub(super) fn is_rescued(&self, modified: SystemTime) -> bool {
        self.rescued == Some(modified)
    }
}
