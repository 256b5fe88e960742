//! The plan for loaders of a whole model, and for readers of a part.

use proptest::prelude::*;

use super::*;

const MIB: u64 = 1 << 20;

/// Length of the kernel's reads for a mapping.
const READ: u64 = 256 << 10;

/// A plan whose fetches arrive at once.
struct Reader {
    plan: FilePlan,
    memory: u64,
    in_memory: RangeSet<u64>,
    /// All bytes that were read, fetched or filled.
    from_store: RangeSet<u64>,
    read: u64,
    missed: u64,
    /// True if the plan has ever seen random order. A new pass makes it forget that.
    was_shuffled: bool,
}

impl Reader {
    fn new(size: u64, memory: u64) -> Self {
        Self {
            plan: FilePlan::new(size, 0),
            memory,
            in_memory: RangeSet::new(),
            from_store: RangeSet::new(),
            read: 0,
            missed: 0,
            was_shuffled: false,
        }
    }

    /// Has `threads` copy equal parts of the `len` bytes at `start`.
    fn copy(&mut self, start: u64, len: u64, threads: u64) {
        let part = len / threads;
        for at in (start..start + part).step_by(READ as usize) {
            (0..threads).for_each(|thread| self.read(at + thread * part));
        }
    }

    fn read(&mut self, offset: u64) {
        self.read += READ;
        self.missed += if self.in_memory.contains(&offset) {
            0
        } else {
            READ
        };
        self.from_store.insert(offset..offset + READ);
        self.plan.note(&(offset..offset + READ));
        self.was_shuffled |= self.plan.spread.is_shuffled();
        while let Some(overdue) = self.plan.take_overdue(self.memory) {
            self.in_memory.remove(overdue);
        }
        while self.plan.wants_memory()
            && let Some(bytes) = self.plan.next_for_memory(self.memory, MIB)
        {
            self.plan.hold(&bytes);
            self.in_memory.insert(bytes.clone());
            self.from_store.insert(bytes);
        }
        self.from_store
            .extend(std::iter::from_fn(|| self.plan.take_for_nodes(4 * MIB)));
        assert!(self.plan.held.len() as u64 * MIB <= self.memory);
    }

    fn store_bytes(&self) -> u64 {
        self.from_store.iter().map(|it| it.end - it.start).sum()
    }
}

#[test]
fn a_loader_finds_its_tensors_in_memory_and_nodes_fill_beyond_that() {
    for threads in [1, 16] {
        let mut loader = Reader::new(1024 * MIB, 128 * MIB);
        for layer in 0..16 {
            for tensor in [3, 1, 2, 0] {
                loader.copy((4 * layer + tensor) * 16 * MIB, 16 * MIB, threads);
            }
            assert!(layer < 8 || loader.store_bytes() == 1024 * MIB);
        }
        assert!(loader.missed < loader.read / 10, "{} bytes", loader.missed);
        assert_eq!(loader.plan.spare_bytes(), 1024 * MIB);
    }
}

#[test]
fn scattered_rows_and_a_few_records_of_a_large_file_earn_nothing() {
    for (count, len) in [(500, READ), (8, 4 * MIB)] {
        let mut reader = Reader::new(4096 * MIB, 256 * MIB);
        (0..count).for_each(|n| reader.copy(n * 1237 % 4000 * MIB, len, 1));
        assert_eq!(reader.store_bytes(), reader.read);
    }
}

#[test]
fn one_stream_takes_no_memory_beside_its_own_window_and_a_second_pass_begins_anew() {
    let mut reader = Reader::new(64 * MIB, 256 * MIB);
    reader.copy(0, 64 * MIB, 1);
    assert!(reader.in_memory.is_empty());
    let rest = 8 * MIB..64 * MIB;
    assert!(reader.plan.unread_parts(&rest).is_empty());
    reader.copy(0, 4 * MIB, 1);
    assert_eq!(reader.plan.unread_parts(&rest), std::slice::from_ref(&rest));
}

#[test]
fn only_a_reader_in_random_order_all_over_the_file_earns_more() {
    let store_mib = |starts: [u64; 9]| {
        let mut reader = Reader::new(512 * MIB, 128 * MIB);
        starts
            .iter()
            .for_each(|start| reader.copy(start * MIB, 8 * MIB, 1));
        reader.store_bytes() / MIB
    };
    let mut starts = [240, 48, 432, 144, 336, 0, 192, 384, 96];
    assert!((2 * 72 + 2 * NEAR + 1..3 * 72).contains(&store_mib(starts)));
    assert!(
        store_mib(starts.map(|start| start / 3)) <= 2 * 72 + 2 * NEAR,
        "one stage"
    );
    starts.sort_unstable();
    assert!(store_mib(starts) <= 2 * 72 + 2 * NEAR, "one column");
}

#[test]
fn a_mapped_tensor_is_fetched_whole_when_its_copy_begins_but_not_for_rows() {
    let tensor = 100 * MIB..132 * MIB;
    for (start, is_mapped, is_fetched) in
        [(100, true, true), (110, true, false), (100, false, false)]
    {
        let mut reader = Reader::new(512 * MIB, 128 * MIB);
        reader.plan.expect_jumps();
        reader.copy(start * MIB, 2 * READ, 1);
        reader.plan.note_tensor(&tensor, is_mapped);
        reader.read(start * MIB + 2 * READ);
        assert_eq!(reader.in_memory.gaps(&tensor).next().is_none(), is_fetched);
        assert!(reader.store_bytes() <= 65 * MIB);
    }
}

proptest! {
    #[test]
    fn any_reader_costs_a_small_multiple_of_its_bytes(
        runs in proptest::collection::vec((0_u64..1900, 1_u64..100, any::<bool>()), 1..20),
    ) {
        let mut reader = Reader::new(2000 * READ + 17, 32 * MIB);
        for (start, reads, is_closed) in runs {
            reader.copy(start * READ, reads * READ, 1);
            let factor = if reader.was_shuffled { 3 } else { 2 };
            prop_assert!(reader.store_bytes() <= factor * reader.read + 2 * NEAR * MIB);
            if is_closed {
                reader.plan.close();
            }
        }
    }
}
