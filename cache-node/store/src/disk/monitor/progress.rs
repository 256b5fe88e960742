//! Tells a disk that hangs from one that is busy. Pure: time is an argument.
//!
//! Only the time counts in which an operation has a thread and the process runs.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use millpond_proto::BlockId;

/// Number of checks within the limit of an operation.
pub(super) const CHECKS_PER_LIMIT: u32 = 8;

/// A stuck operation has taken this many times as long as any that ended meanwhile.
const STUCK_FACTOR: u32 = 16;

/// The operations of one kind on one disk, including those whose callers have given up.
#[derive(Debug)]
pub(super) struct Progress {
    limit: Duration,
    threads: usize,
    /// The running operations, by numbers in the order of their starts.
    running: HashMap<u64, Running>,
    next_number: u64,
    /// The highest number of an operation that has ended.
    latest_ended: u64,
    /// The time for which the process has run. The other times are readings of it.
    clock: Duration,
    clock_read_at: Instant,
    last_end: Duration,
}

#[derive(Debug)]
struct Running {
    started: Duration,
    block: Option<BlockId>,
    /// The duration of the slowest operation that has ended since this one started.
    slowest_other: Duration,
}

impl Progress {
    pub(super) fn new(limit: Duration, threads: usize, now: Instant) -> Self {
        Self {
            limit,
            threads: threads.max(1),
            running: HashMap::new(),
            next_number: 0,
            latest_ended: 0,
            clock: Duration::ZERO,
            clock_read_at: now,
            last_end: Duration::ZERO,
        }
    }

    /// Advances the clock. A gap of more than two checks means that the process stood still.
    pub(super) fn advance(&mut self, now: Instant) {
        let passed = now.saturating_duration_since(self.clock_read_at);
        self.clock_read_at += passed;
        self.clock += passed.min(self.limit / CHECKS_PER_LIMIT * 2);
    }

    /// Records the start of an operation, and returns its number.
    pub(super) fn start(&mut self, block: Option<BlockId>, now: Instant) -> u64 {
        self.advance(now);
        self.next_number += 1;
        let started = self.clock;
        self.running.insert(
            self.next_number,
            Running {
                started,
                block,
                slowest_other: Duration::ZERO,
            },
        );
        self.next_number
    }

    pub(super) fn end(&mut self, number: u64, now: Instant) {
        self.advance(now);
        if let Some(ended) = self.running.remove(&number) {
            for other in self.running.values_mut() {
                other.slowest_other = other.slowest_other.max(self.clock - ended.started);
            }
        }
        self.latest_ended = self.latest_ended.max(number);
        self.last_end = self.clock;
    }

    /// Reports whether an operation has taken `times` the limit.
    pub(super) fn has_late(&self, times: u32) -> bool {
        self.running
            .values()
            .any(|it| (self.clock - it.started) / times >= self.limit)
    }

    /// Reports whether the disk has completed nothing within the limit, or all its threads are stuck.
    pub(super) fn hangs(&self) -> bool {
        self.has_late(1) && self.clock - self.last_end >= self.limit
            || self.stuck().count() >= self.threads
    }

    /// Returns the blocks whose files hang while the disk works.
    pub(super) fn stuck_blocks(&self) -> Vec<BlockId> {
        self.stuck().filter_map(|it| it.block).collect()
    }

    /// Returns the late operations that do not just wait for their turn: the disk has completed one
    /// that began a whole round of the threads later, and is much faster with all others.
    fn stuck(&self) -> impl Iterator<Item = &Running> {
        self.running.iter().filter_map(|(number, it)| {
            let is_passed = number + (self.threads as u64) < self.latest_ended;
            let allowed = self.limit.max(it.slowest_other * STUCK_FACTOR);
            (is_passed && self.clock - it.started >= allowed).then_some(it)
        })
    }
}

#[cfg(test)]
mod tests {
    use millpond_proto::FileId;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(2);
    const BLOCK: BlockId = BlockId {
        file: FileId([1; 16]),
        index: 0,
    };

    /// Lets the time of `checks` pass, and returns its end.
    fn wait(disk: &mut Progress, checks: u32) -> Instant {
        (0..checks).for_each(|_| disk.advance(disk.clock_read_at + LIMIT / CHECKS_PER_LIMIT));
        disk.clock_read_at
    }

    #[test]
    fn a_disk_hangs_once_it_completes_nothing_for_the_limit() {
        let start = Instant::now();
        let mut disk = Progress::new(LIMIT, 16, start);
        let reads = [(); 16].map(|()| disk.start(Some(BLOCK), start));
        for read in &reads[1..] {
            let now = wait(&mut disk, CHECKS_PER_LIMIT - 1);
            assert!(!disk.hangs() && disk.stuck_blocks().is_empty());
            disk.end(*read, now);
        }
        wait(&mut disk, CHECKS_PER_LIMIT);
        assert!(disk.hangs());
    }

    #[test]
    fn a_long_read_is_not_stuck_while_those_that_pass_it_are_slow_too() {
        let mut disk = Progress::new(LIMIT, 2, Instant::now());
        disk.start(Some(BLOCK), disk.clock_read_at);
        for _ in 0..10 {
            let other = disk.start(None, disk.clock_read_at);
            let now = wait(&mut disk, 2);
            disk.end(other, now);
        }
        assert!(disk.has_late(2) && disk.stuck_blocks().is_empty());
    }

    #[test]
    fn neither_idle_time_nor_a_stall_of_the_process_counts() {
        let mut disk = Progress::new(LIMIT, 16, Instant::now());
        let now = wait(&mut disk, 100);
        disk.start(None, now);
        disk.advance(now + 30 * LIMIT);
        assert!(!disk.hangs());
    }

    #[test]
    fn hanging_files_fail_the_disk_only_if_they_take_all_threads() {
        let mut disk = Progress::new(LIMIT, 2, Instant::now());
        for hanging in 1..=2 {
            disk.start(Some(BLOCK), disk.clock_read_at);
            for _ in 0..CHECKS_PER_LIMIT {
                let now = wait(&mut disk, 1);
                let other = disk.start(None, now);
                disk.end(other, now);
            }
            assert_eq!(disk.stuck_blocks(), vec![BLOCK; hanging]);
            assert_eq!(disk.hangs(), hanging == 2);
        }
    }
}
