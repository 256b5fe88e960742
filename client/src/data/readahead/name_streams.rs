//! Follows programs that open the files of a directory in order.
//!
//! A directory is treated as a file with a page for each name, so its readers are
//! [streams](super::streams). All directories share one plan, whose idle streams are soon forgotten.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use hashlink::LinkedHashMap;
use tokio::time::Instant;

use super::file_plan::PlanStep;
use super::ledger::Ledger;
use super::pool::Pool;
use super::read_rate::RateLimit;
use super::record::DirectoryRecord;
use super::streams::{StreamLimits, Streams};
use super::{PAGE, PlanHost, WindowLimits};
use crate::data::fetch::FetchMode;
use crate::data::memory::StreamId;

/// Fewest names in a row that are no coincidence.
pub(crate) const MIN_NAMES: u64 = 3;

/// Fewest names of a batch. A stream skips fewer, so the batch of the next worker is another stream.
const BATCH_NAMES: u64 = 8;

/// Each batch lets two further jumps count as the start of one, up to this many.
const MAX_TRUSTED_JUMPS: u32 = 32;

/// Names that may be proposed before opens have paid for them.
const FIRST_NAMES: u64 = 1024;

/// Most names whose last request or open is remembered.
const MAX_REMEMBERED: usize = 4096;

/// A wide window advances by this many names, so that files on one node can share a request.
const NAMES_PER_REQUEST: u64 = 16;

/// A name that is opened again after this time begins a new pass over its directory.
const NEW_PASS: Duration = Duration::from_secs(3);

/// Limits for the names that are fetched ahead of a reader.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NameLimits {
    /// The most that are fetched and not opened.
    pub(crate) window: u32,
    /// The most that are added now.
    pub(crate) more: u32,
    /// The time for which a lookup serves an open.
    pub(crate) lifetime: Duration,
    /// True if a reader of the first name is known to go on in order.
    pub(crate) is_announced: bool,
}

/// The place of a directory in the plan. One rank of four opens every fourth name, so only the names
/// at a distance of `step` have a page.
#[derive(Debug, Default)]
pub(crate) struct NameGrid {
    /// `None` until the first open.
    base: Option<u64>,
    step: u32,
    /// The index of the last name that was opened.
    last: u32,
    opens: u32,
    /// The greatest common divisor of the distances between the latest opens.
    divisor: u32,
}

#[derive(Debug)]
pub(crate) struct NameStreams {
    streams: Streams,
    ledger: Ledger,
    /// By position, the oldest first.
    uses: LinkedHashMap<u64, NameUse>,
    /// The end of the stream of the last open, if that has begun at the start of its directory.
    last_end: Option<u64>,
    /// The step of the last directory.
    last_step: u32,
    passes: u32,
    trusted_jumps: u32,
}

/// The consequences of an open.
#[derive(Debug)]
pub(crate) struct NotedOpen {
    /// The indexes of the names to fetch.
    pub(crate) next: Vec<u32>,
    /// The number of names in its stream.
    pub(crate) run: u64,
    /// True if its own name was proposed before.
    pub(crate) is_foreseen: bool,
}

#[derive(Debug, Clone, Copy)]
enum NameUse {
    Requested,
    Opened(Instant),
}

/// Collects the pages that a stream asks for during one open.
struct NameRequests<'a> {
    uses: &'a mut LinkedHashMap<u64, NameUse>,
    limits: NameLimits,
    base: u64,
    is_miss: bool,
    pages: Vec<u32>,
}

impl NameStreams {
    /// Returns a plan that follows so many `readers` at least. The more they are, the more often
    /// shuffled opens continue a stream by chance.
    pub(crate) fn new(readers: usize) -> Self {
        let pool = Arc::new(Pool::new(FIRST_NAMES * PAGE));
        Self {
            streams: Streams::new(StreamLimits {
                count: 2 * readers,
                min_len: MIN_NAMES * PAGE,
                wide_gap: BATCH_NAMES * PAGE,
            }),
            ledger: Ledger::new(DirectoryRecord::new(pool, None)),
            uses: LinkedHashMap::new(),
            last_end: None,
            last_step: 1,
            passes: 0,
            trusted_jumps: 0,
        }
    }

    /// Records that the name `index` of `count` was opened in the directory with this `grid`.
    pub(crate) fn opened(
        &mut self,
        grid: &mut NameGrid,
        index: u32,
        count: u32,
        mut limits: NameLimits,
    ) -> NotedOpen {
        let now = Instant::now();
        grid.note(index, self.last_step);
        self.last_step = grid.step;
        let offset = grid.offset_of(index);
        let is_old = |it: &NameUse| matches!(it, NameUse::Opened(at) if now - *at > NEW_PASS);
        let base = (grid.base).filter(|base| !self.uses.get(&(base + offset)).is_some_and(is_old));
        let base = *grid.base.insert(base.unwrap_or_else(|| {
            self.passes = self.passes.wrapping_add(1);
            u64::from(self.passes) << u32::BITS
        }));
        let page = base + offset..base + offset + PAGE;
        let is_foreseen = self.ledger.note_read(&page);
        limits.is_announced &= offset == 0;
        if !is_foreseen && self.streams.is_jump(&page) {
            // Workers leave streams all the time. Only how far a directory is read says something.
            if let Some(end) = self.last_end {
                self.streams.note_left(end, &self.ledger.record);
            }
            if offset > 0 && self.trusted_jumps > 0 {
                self.trusted_jumps -= 1;
                limits.is_announced = true;
                limits.window = limits.window.min(BATCH_NAMES as u32);
            }
        }
        let before = self.uses.insert(page.start, NameUse::Opened(now));
        let requests = &mut NameRequests {
            uses: &mut self.uses,
            limits,
            base,
            is_miss: before.is_none(),
            pages: Vec::new(),
        };
        let first = index % grid.step;
        let end = base + u64::from((count - first).div_ceil(grid.step)) * PAGE;
        let step = &mut PlanStep {
            is_foreseen,
            ledger: &mut self.ledger,
            host: requests,
            base,
            file_end: end,
            end,
            block_len: PAGE,
            is_announced: limits.is_announced,
        };
        let stream = self.streams.note(&page, StreamId(0), step);
        self.last_end = (stream.end - stream.len == base).then_some(stream.end);
        if stream.len == BATCH_NAMES * PAGE {
            self.trusted_jumps = (self.trusted_jumps + 2).min(MAX_TRUSTED_JUMPS);
        }
        let indexes = requests.pages.iter().map(|page| first + page * grid.step);
        let indexes = indexes.collect();
        while self.uses.len() > MAX_REMEMBERED {
            self.uses.pop_front();
        }
        NotedOpen {
            next: indexes,
            run: stream.len / PAGE,
            is_foreseen,
        }
    }

    /// Reports whether the name `index` of the directory with this `grid` was requested, and not
    /// opened. If its request then `has_expired`, it can be made again.
    pub(crate) fn is_awaited(&mut self, grid: &NameGrid, index: u32, has_expired: bool) -> bool {
        let Some(place) = grid.base.map(|base| base + grid.offset_of(index)) else {
            return false;
        };
        let is_awaited = matches!(self.uses.get(&place), Some(NameUse::Requested));
        if is_awaited && has_expired {
            self.uses.remove(&place);
        }
        is_awaited
    }
}

impl NameGrid {
    fn offset_of(&self, index: u32) -> u64 {
        u64::from(index / self.step) * PAGE
    }

    /// Records an open of the name `index`. A new directory begins with the `usual_step`.
    fn note(&mut self, index: u32, usual_step: u32) {
        let distance = index.abs_diff(std::mem::replace(&mut self.last, index));
        self.opens = self.opens.wrapping_add(1);
        if self.step == 0 {
            self.step = usual_step;
            return;
        }
        self.divisor = common_divisor(self.divisor, distance);
        let mut step = common_divisor(self.step, distance);
        // A step widens only after several opens, and a stray one narrows it only for a while.
        if self.opens >= 4 && (self.opens.is_power_of_two() || self.opens.is_multiple_of(64)) {
            step = step.max(std::mem::take(&mut self.divisor));
        }
        if std::mem::replace(&mut self.step, step) != step {
            self.base = None;
        }
    }
}

impl PlanHost for NameRequests<'_> {
    fn limits(&mut self, _: Option<StreamId>) -> WindowLimits {
        let window = u64::from(self.limits.window);
        WindowLimits {
            request_len: (window / NAMES_PER_REQUEST).clamp(1, NAMES_PER_REQUEST) * PAGE,
            window: window * PAGE,
            rate: RateLimit::within(self.limits.lifetime, 2 * PAGE),
        }
    }

    fn fetch(&mut self, range: Range<u64>, _: FetchMode) -> u64 {
        for offset in range.clone().step_by(PAGE as usize) {
            if self.uses.contains_key(&(self.base + offset)) {
                continue;
            }
            if self.pages.len() >= self.limits.more as usize {
                return offset;
            }
            (self.uses).insert(self.base + offset, NameUse::Requested);
            self.pages.push((offset / PAGE) as u32);
        }
        range.end
    }

    fn is_miss(&self) -> bool {
        self.is_miss
    }
}

const fn common_divisor(mut a: u32, mut b: u32) -> u32 {
    while b > 0 {
        (a, b) = (b, a % b);
    }
    a
}
