//! Keeps the sums of the last hour, in steps.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use millpond_proto::history::{History, HistoryStep};

/// Length of a step, in milliseconds.
const STEP_MS: u64 = 10_000;
/// Number of steps in an hour.
const SHOWN_STEPS: usize = 360;
/// Number of steps that are kept. The latest are not shown, because reports still add to them.
const KEPT_STEPS: usize = SHOWN_STEPS + 30;

/// The steps since this coordinator began to lead.
#[derive(Debug, Default)]
pub(super) struct RecentUsage {
    /// The start of step 0; `None` until the coordinator leads.
    began: Option<Instant>,
    /// The number of the oldest step that is kept.
    first: u64,
    steps: VecDeque<HistoryStep>,
}

impl RecentUsage {
    /// Makes the steps reach `now`. Returns the milliseconds from the start of step 0 until then.
    pub(super) fn advance(&mut self, now: Instant) -> u64 {
        let began = *self.began.get_or_insert(now);
        let elapsed_ms = now.saturating_duration_since(began).as_millis() as u64;
        while self.first + (self.steps.len() as u64) <= elapsed_ms / STEP_MS {
            self.steps.push_back(HistoryStep::default());
            if self.steps.len() > KEPT_STEPS {
                self.steps.pop_front();
                self.first += 1;
            }
        }
        elapsed_ms
    }

    /// Spreads `growth` evenly over the `period_ms` before `now`. After a time without a leader,
    /// most of that lies before the first step.
    pub(super) fn add(&mut self, growth: &HistoryStep, period_ms: u64, now: Instant) {
        let end_ms = self.advance(now);
        let period_ms = period_ms.max(1);
        // The part of the growth that lies within the last `ms` of the period.
        let within = |ms: u64| {
            let share = u128::from(ms.min(period_ms));
            let part = |count, _| (u128::from(count) * share / u128::from(period_ms)) as u64;
            growth.zip(growth, part)
        };
        let mut added = HistoryStep::default();
        for (index, step) in self.steps.iter_mut().enumerate().rev() {
            let reach_ms = end_ms.saturating_sub((self.first + index as u64) * STEP_MS);
            let sum = within(reach_ms);
            *step = step.zip(&sum.zip(&added, u64::saturating_sub), u64::saturating_add);
            added = sum;
            if reach_ms >= period_ms {
                break;
            }
        }
    }

    /// Returns the steps that ended at least `delay` before `now`, which is `now_ms` in Unix time.
    pub(super) fn history(&mut self, delay: Duration, now: Instant, now_ms: u64) -> History {
        let elapsed_ms = self.advance(now);
        let ended = elapsed_ms.saturating_sub(delay.as_millis() as u64) / STEP_MS;
        let count = ended.saturating_sub(self.first) as usize;
        let shown = self.steps.range(count.saturating_sub(SHOWN_STEPS)..count);
        History {
            step_ms: STEP_MS,
            end_ms: now_ms.saturating_sub(elapsed_ms - ended * STEP_MS),
            steps: shown.copied().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loaded(bytes: u64) -> HistoryStep {
        HistoryStep {
            loaded_bytes: bytes,
            ..HistoryStep::default()
        }
    }

    fn shown(recent: &mut RecentUsage, now: Instant) -> Vec<u64> {
        let steps = recent.history(Duration::ZERO, now, 0).steps;
        steps.iter().map(|step| step.loaded_bytes).collect()
    }

    #[test]
    fn a_steady_rate_fills_equal_steps_for_an_hour() {
        let mut recent = RecentUsage::default();
        let mut now = Instant::now();
        recent.advance(now);
        for _ in 0..5000 {
            now += Duration::from_millis(1300);
            recent.add(&loaded(1300), 1300, now);
        }
        assert_eq!(shown(&mut recent, now), [STEP_MS; SHOWN_STEPS]);
        let later = now + Duration::from_secs(3610);
        assert_eq!(shown(&mut recent, later), [0; SHOWN_STEPS]);
    }

    #[test]
    fn a_report_after_a_long_time_without_a_leader_makes_no_peak() {
        let mut recent = RecentUsage::default();
        let began = Instant::now();
        recent.advance(began);
        let day_ms = 86_400_000;
        recent.add(&loaded(day_ms), day_ms, began + Duration::from_secs(2));
        assert_eq!(
            shown(&mut recent, began + Duration::from_secs(25)),
            [2000, 0]
        );
    }
}
