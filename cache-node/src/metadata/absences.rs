//! Notices when this node may have missed changes, because it stood still or was cut off. Pure: time is an argument.

use millpond_net::clock::BootTime;
use millpond_proto::lease::QUARANTINE;
use millpond_proto::timeouts::Timeouts;

/// The latest times at which this node was present in the cluster, and the changes that it may have missed.
#[derive(Debug, Default)]
pub(super) struct Absences {
    timeouts: Timeouts,
    last_present: Option<BootTime>,
    gap: Option<Gap>,
    /// The time from which writers have told this node of all changes; `None` while it is not in service.
    told_from: Option<BootTime>,
}

/// A time whose changes this node has yet to learn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Gap {
    pub(super) start: BootTime,
    /// By then, all writers have noticed that the node is back.
    pub(super) end: BootTime,
}

impl Absences {
    pub(super) fn new(timeouts: Timeouts) -> Self {
        Self {
            timeouts,
            ..Self::default()
        }
    }

    /// Records that the node runs and can be reached. Returns true if it comes back from an absence.
    pub(super) fn record_presence(&mut self, now: BootTime) -> bool {
        let left_at = self.last_present.filter(|_| self.is_absent(now));
        self.last_present = Some(now);
        if let Some(left_at) = left_at {
            self.gap = Some(Gap {
                start: self.gap.map_or(left_at, |gap| gap.start),
                end: now + QUARANTINE,
            });
        }
        left_at.is_some()
    }

    /// Records that the node has entered or left service. A gap lasts until it has entered.
    pub(super) fn set_in_service(&mut self, is_in_service: bool, now: BootTime) {
        self.told_from = is_in_service.then_some(now);
        if let Some(gap) = &mut self.gap {
            gap.end = gap.end.max(now);
        }
    }

    /// Returns the gap that is to be closed, unless it still grows.
    pub(super) fn gap(&self, now: BootTime) -> Option<Gap> {
        self.gap
            .filter(|_| self.told_from.is_some() && !self.is_absent(now))
    }

    /// Records that the changes in `gap` are dealt with. Does nothing if it has grown since.
    pub(super) fn close(&mut self, gap: Gap, now: BootTime) {
        if self.gap(now) == Some(gap) && gap.end <= now {
            self.gap = None;
            self.told_from = Some(gap.end);
        }
    }

    /// Reports whether writers may be going on without this node, or have done so.
    pub(super) fn may_miss_changes(&self, now: BootTime) -> bool {
        self.is_absent(now) || self.gap.is_some()
    }

    /// Reports whether this node was told of all changes from `since` on.
    pub(super) fn was_present(&self, since: BootTime, now: BootTime) -> bool {
        !self.may_miss_changes(now) && self.told_from.is_some_and(|from| from <= since)
    }

    fn is_absent(&self, now: BootTime) -> bool {
        self.last_present
            .is_some_and(|at| now > at + self.timeouts.longest_absence())
    }
}

#[cfg(test)]
mod tests {
    use millpond_proto::lease::LONGEST_ABSENCE;

    use std::time::Duration;

    use super::*;

    #[test]
    fn a_node_distrusts_itself_during_a_long_absence_and_for_a_while_after_it() {
        let (mut absences, start) = (Absences::default(), BootTime::now());
        absences.set_in_service(true, start);
        assert!(!absences.record_presence(start));
        let short = start + LONGEST_ABSENCE;
        assert!(!absences.may_miss_changes(short) && !absences.record_presence(short));
        let long = short + LONGEST_ABSENCE + Duration::from_millis(1);
        assert!(
            absences.may_miss_changes(long),
            "also before the timer has run"
        );
        assert!(absences.record_presence(long));
        assert!(!absences.record_presence(long + QUARANTINE / 2));
        let gap = absences.gap(long).unwrap();
        absences.close(gap, long + QUARANTINE / 2);
        assert!(absences.may_miss_changes(long + QUARANTINE));
        absences.close(gap, long + QUARANTINE);
        assert!(!absences.may_miss_changes(long + QUARANTINE));
        assert!(!absences.was_present(start, long + QUARANTINE));
    }

    #[test]
    fn a_gap_stays_open_if_the_node_is_absent_again_while_it_catches_up() {
        let at = |seconds| BootTime(Duration::from_secs(seconds));
        let mut absences = Absences::default();
        absences.set_in_service(true, at(0));
        absences.record_presence(at(1));
        absences.record_presence(at(5));
        let first = absences.gap(at(5)).unwrap();
        absences.record_presence(at(9));
        absences.close(first, at(9));
        assert_eq!(absences.gap(at(9)).unwrap().start, at(1));
    }
}
