//! Plans whose fetches arrive at once, under readers with a known pattern and under random ones.

mod account;
mod loads;
mod model_names;
mod streams;

use std::collections::HashSet;
use std::sync::Arc;

use rangemap::RangeSet;

use super::file_plan::{FilePlan, PlanReader, PlanSettings};
use super::record::{DirectoryRecord, FileRecords};
use super::*;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const BLOCK: u64 = 4 * MIB;

/// The widest window, unless a test sets another one.
const WINDOW: u64 = 64 * MIB;

const MEMORY: u64 = 1024 * MIB;

fn new_records() -> FileRecords {
    FileRecords::new(MEMORY)
}

/// Stands for the client. Its ranges are bytes of the plan.
#[derive(Debug, Default)]
struct InstantHost {
    window: u64,
    /// The start of the shard that is read, and of the read.
    base: u64,
    read_at: u64,
    in_memory: RangeSet<u64>,
    /// The bytes that were read or fetched, and the blocks that nodes have filled.
    from_store: RangeSet<u64>,
    /// The fetches ahead, in their order.
    fetches: Vec<Range<u64>>,
    holders: HashSet<StreamId>,
    /// The position from which on there is no memory.
    full_at: Option<u64>,
}

impl InstantHost {
    fn receive(&mut self, range: Range<u64>, mode: FetchMode) {
        self.in_memory.insert(range.clone());
        self.from_store.insert(match mode.isolated {
            true => range,
            false => range.start / BLOCK * BLOCK..range.end.next_multiple_of(BLOCK),
        });
    }
}

impl PlanHost for InstantHost {
    fn limits(&mut self, holder: Option<StreamId>) -> WindowLimits {
        self.holders.extend(holder);
        WindowLimits {
            request_len: MIB,
            window: self.window,
            rate: read_rate::RateLimit::BYTES,
        }
    }

    fn fetch(&mut self, range: Range<u64>, mode: FetchMode) -> u64 {
        assert!(range.start < range.end, "{range:?}");
        let end = self
            .full_at
            .map_or(range.end, |it| it.clamp(range.start, range.end));
        if range.start < end {
            let range = self.base + range.start..self.base + end;
            self.fetches.push(range.clone());
            self.receive(range, mode);
        }
        end
    }

    fn fill_free_room(&mut self, range: Range<u64>) {
        if !range.is_empty() {
            self.from_store.insert(range);
        }
    }

    fn release(&mut self, holder: StreamId) {
        self.holders.remove(&holder);
    }

    fn is_miss(&self) -> bool {
        !self.in_memory.contains(&self.read_at)
    }

    fn peek(&self, _: Range<u64>) -> Option<Bytes> {
        None
    }
}

/// One handle on the files of a plan.
struct Reader {
    plan: FilePlan,
    handle: PlanReader,
    host: InstantHost,
    size: u64,
    /// True if the nodes fill what the plan asks of them.
    has_nodes: bool,
    read: u64,
    /// Number of reads that did not find their bytes in memory.
    misses: u64,
}

impl Reader {
    /// Opens a file of `size` bytes in a directory without a record.
    fn new(size: u64) -> Self {
        Self::open(&new_records(), "/data/a.tar", size)
    }

    fn open(records: &FileRecords, path: &str, size: u64) -> Self {
        Self::of_shards(records.of_file(path, size), path, 1, size)
    }

    fn of_shards(record: Arc<DirectoryRecord>, path: &str, count: u64, size: u64) -> Self {
        let settings = PlanSettings {
            memory: MEMORY,
            block_len: BLOCK,
            may_have_tensors: true,
            may_load: true,
        };
        let mut plan = FilePlan::new(record, settings);
        (0..count).for_each(|shard| plan.add_file(shard, path, size));
        Self {
            handle: plan.open_reader(None),
            plan,
            host: InstantHost {
                window: WINDOW,
                ..InstantHost::default()
            },
            size,
            has_nodes: false,
            read: 0,
            misses: 0,
        }
    }

    /// Reads `len` bytes at `offset` of the plan in one request.
    fn read(&mut self, offset: u64, len: u64) {
        let start = offset % SHARD_SPAN;
        let read = ShardRange {
            shard: offset / SHARD_SPAN,
            bytes: start..self.size.min(start + len),
        };
        let bytes = read.in_plan();
        self.read += bytes.end - bytes.start;
        self.misses += u64::from(self.host.in_memory.gaps(&bytes).next().is_some());
        self.host.base = offset - start;
        self.host.read_at = offset;
        let noted = self
            .plan
            .on_read(&mut self.handle, &read, self.size, &mut self.host);
        let pages = offset / PAGE * PAGE..bytes.end.next_multiple_of(PAGE);
        for gap in Vec::from_iter(self.host.in_memory.gaps(&pages)) {
            self.host.receive(gap, noted.mode);
        }
        if noted.has_moved {
            self.advance();
        }
    }

    /// Reads `len` bytes at `offset` in requests of `step`.
    fn read_in_steps(&mut self, offset: u64, len: u64, step: u64) {
        for at in (offset..offset + len).step_by(step as usize) {
            self.read(at, step.min(offset + len - at));
        }
    }

    /// Does what a load wants in its memory, and what the plan wants of the nodes.
    fn advance(&mut self) {
        let memory = self.host.window;
        while let Some(overdue) = self.plan.take_overdue(memory) {
            self.host.in_memory.remove(overdue.in_plan());
        }
        while let Some(range) = self.plan.next_for_memory(memory, memory, MIB) {
            self.plan.hold(&range);
            self.host.in_memory.insert(range.in_plan());
            self.host.from_store.insert(range.in_plan());
        }
        while self.has_nodes
            && let Some(range) = self.plan.next_for_nodes(u64::MAX)
        {
            self.host.from_store.insert(range.in_plan());
        }
    }

    fn close(&mut self) {
        // The range keeps the stand-in from taking the place of a closed handle.
        let stand_in = self.plan.open_reader(Some(0..0));
        for holder in self
            .plan
            .close_reader(std::mem::replace(&mut self.handle, stand_in))
        {
            self.host.release(holder);
        }
        self.plan.close();
    }

    fn reopen(&mut self) {
        self.close();
        self.plan.reopen();
        self.handle = self.plan.open_reader(None);
    }

    /// Returns the bytes that the client was sent.
    fn sent(&self) -> u64 {
        self.host.in_memory.iter().map(|it| it.end - it.start).sum()
    }

    fn store_bytes(&self) -> u64 {
        self.host
            .from_store
            .iter()
            .map(|it| it.end - it.start)
            .sum()
    }

    /// Returns the bytes from `offset` on that are in memory without a gap.
    fn ahead_of(&self, offset: u64) -> u64 {
        self.host
            .in_memory
            .get(&offset)
            .map_or(0, |it| it.end - offset)
    }
}
