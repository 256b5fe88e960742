//! The window of a stream: how far it is expected to go, and what is fetched of that.

use std::collections::BTreeMap;
use std::ops::Range;

use tokio::time::Instant;

use super::Stream;
use crate::data::fetch::FetchMode;
use crate::data::memory::FetchReason;
use crate::data::readahead::file_plan::PlanStep;
use crate::data::readahead::lengths::{Forecast, LengthKind, WHOLE_FILE};
use crate::data::readahead::read_rate::ReadRate;
use crate::data::readahead::{MAX_UNREAD, PAGE, needs_whole_block};
use crate::pieces::TRANSFER;

/// Bytes ahead for each byte that a stream with an initial window has read. The first factor holds up to
/// [`MAX_INITIAL_WINDOW`], since each small window costs a reader the latency of the store.
const QUICK_RAMP: u64 = 64;
const RAMP: u64 = 8;
const MAX_INITIAL_WINDOW: u64 = 256 << 20;

/// One read of this length says as much as two reads do.
const CONVINCING: u64 = 1 << 20;

/// Most bytes before its expected end that a stream has without a share of the memory. It reads
/// them at once.
const MAX_UNHELD: u64 = 16 << 20;

/// Most bytes that are read before the window is considered again.
const REPLAN_BYTES: u64 = 256 << 10;

/// The read-ahead that a stream proposes.
struct Proposal {
    /// Bytes ahead of the reader.
    window: u64,
    /// The position at which the stream is expected to end, if it is.
    until: Option<u64>,
    /// True for an initial window, which is wider than the reads have earned.
    is_initial: bool,
}

impl Stream {
    /// Fetches what the window has grown by, except what the `others` have read.
    pub(super) fn fetch_window(
        &mut self,
        others: &BTreeMap<u64, Box<Self>>,
        step: &mut PlanStep<'_>,
    ) {
        let Some(proposal) = self.propose(step).filter(|it| it.window > 0) else {
            return self.expect_bytes(0, step);
        };
        let last = proposal.until.unwrap_or(step.end).min(step.end);
        let is_long = proposal.until.is_none() || last.saturating_sub(self.end) > MAX_UNHELD;
        let takes_share = is_long && self.end < last;
        let limits = step.host.limits(takes_share.then_some(self.id));
        let mut window = proposal.window.min(limits.window);
        if takes_share {
            let now = Instant::now();
            let len = self.len();
            let rate = self.rate.get_or_insert_with(|| ReadRate::new(now, len));
            window = window.min(rate.widest_window(now, len, limits.rate));
        }
        let wanted = self.requested..self.end.saturating_add(window).min(last);
        let affordable = step.affordable_end(&wanted);
        let is_paid = affordable >= wanted.end;
        if !is_paid {
            window = affordable - self.end;
        }
        // With a wide window, it would be too much work to consider this at every read.
        self.due = self.end + (window / 64).min(REPLAN_BYTES);
        let expected = match is_paid {
            true if proposal.is_initial && proposal.until.is_none() => u64::MAX,
            true => proposal.window,
            false => window,
        };
        self.expect_bytes(expected, step);

        let mut to = self.end.saturating_add(window).min(last);
        if to < last {
            let is_wide = window >= 2 * limits.request_len;
            to -= to % if is_wide { limits.request_len } else { PAGE };
        }
        // Read-ahead grows by a good part of the window at a time, and not with every read.
        let worth = limits.request_len.min(window / 2);
        if to > self.requested && (to == last || to - self.requested >= worth) {
            self.fetch_up_to(to, others, step);
        }
        if takes_share {
            // The nodes double their lead, too, where the memory or the link hold the window back.
            let lead = self.len().min(MAX_UNREAD);
            let start = self.requested.next_multiple_of(step.block_len);
            self.to_fill = self.to_fill.start.max(start)..self.end.saturating_add(lead).min(last);
        }
    }

    /// Returns the manner in which its bytes at `position` are fetched for a reader.
    pub(super) fn mode_at(&self, position: u64) -> FetchMode {
        let needs_block = self.whole_blocks.contains(&position);
        FetchMode {
            isolated: !needs_block,
            holder: (needs_block || self.has_window()).then_some(self.id),
            reason: FetchReason::Read,
        }
    }

    fn propose(&mut self, step: &mut PlanStep<'_>) -> Option<Proposal> {
        let len = self.len();
        let is_from_start = self.begun_at == LengthKind::FileStart;
        step.ledger.save_for(len);
        if step.is_announced {
            return Some(self.initial_window(true));
        }
        if !is_from_start && !self.has_begun() {
            return None;
        }
        if matches!(self.forecast, Forecast::Reaches(expected) if expected <= len) {
            self.forecast = step.ledger.record.forecast(self.begun_at, len);
        }
        let ahead = self.forecast.ahead_of(len);
        let doubling = |window, until| Proposal {
            window,
            until,
            is_initial: false,
        };
        match self.forecast {
            Forecast::Reaches(expected) => Some(Proposal {
                window: ahead.min(quick_window(len)),
                until: (expected != WHOLE_FILE).then(|| self.start + expected),
                is_initial: is_from_start,
            }),
            _ if ahead < u64::MAX => Some(doubling(ahead, Some(self.end + ahead))),
            _ if is_from_start => self.has_begun().then(|| self.initial_window(false)),
            _ => self.was_continued.then(|| doubling(len, None)),
        }
    }

    fn initial_window(&self, is_announced: bool) -> Proposal {
        let is_convincing = is_announced || self.was_continued || self.len() >= CONVINCING;
        Proposal {
            window: match is_convincing {
                true => quick_window(self.len()),
                false => self.len() * RAMP,
            },
            until: None,
            is_initial: true,
        }
    }

    /// Works out the blocks that nodes are to fill whole if `bytes` more are read.
    fn expect_bytes(&mut self, bytes: u64, step: &PlanStep<'_>) {
        let bytes = if step.is_announced { u64::MAX } else { bytes };
        let expected = self.start..self.end.saturating_add(bytes).min(step.end);
        // The blocks at the ends of a long range are usually shared with the ranges beside it.
        let takes_ends = step.is_announced && expected.end - expected.start >= step.block_len;
        let block_at = |position: u64| {
            let start = position - position % step.block_len;
            start..start.saturating_add(step.block_len).min(step.file_end)
        };
        let is_needed = |block: &Range<u64>| {
            let part = block.end.min(expected.end) - block.start.max(expected.start);
            takes_ends || needs_whole_block(part, block.end - block.start)
        };
        let first = block_at(expected.start);
        let last = block_at(expected.end - 1);
        let start = if is_needed(&first) {
            first.start
        } else {
            first.end
        };
        let end = if is_needed(&last) {
            last.end
        } else {
            last.start
        };
        self.whole_blocks = start..end.max(self.whole_blocks.end);
    }

    /// Fetches from `requested` on. The kernel has the pages that `others` have read further ahead,
    /// and will not ask for them again. A short run is not worth a further request.
    fn fetch_up_to(&mut self, to: u64, others: &BTreeMap<u64, Box<Self>>, step: &mut PlanStep<'_>) {
        let end = self.end;
        let further = others
            .range(self.requested + 1..)
            .map(|(_, it)| it.start..it.end);
        let read = further
            .take_while(|it| it.start < to)
            .filter(|it| it.start > end && it.end - it.start >= TRANSFER);
        for skipped in read.chain(std::iter::once(to..to)) {
            if !self.fetch(self.requested..skipped.start, step) {
                // There is no memory. The rest is proposed again at the next read.
                self.due = self.end;
                return;
            }
            self.requested = self.requested.max(skipped.end);
        }
    }

    /// Fetches `range`, which begins at `requested`. Returns false if it has stopped early.
    fn fetch(&mut self, range: Range<u64>, step: &mut PlanStep<'_>) -> bool {
        for cut in [self.whole_blocks.start, self.whole_blocks.end, range.end] {
            let part = self.requested..cut.min(range.end);
            if part.is_empty() {
                continue;
            }
            let mode = FetchMode {
                isolated: !self.whole_blocks.contains(&part.start),
                holder: Some(self.id),
                reason: FetchReason::Plan,
            };
            self.requested = step.fetch(part.clone(), mode);
            if self.requested < part.end {
                return false;
            }
        }
        true
    }
}

/// Returns the initial window after `len` bytes.
fn quick_window(len: u64) -> u64 {
    let times = |factor: u64| len.saturating_mul(factor);
    times(QUICK_RAMP).min(MAX_INITIAL_WINDOW).max(times(RAMP))
}
