//! The plan for loaders of a whole model, and for readers of a part.

use proptest::prelude::*;

use rangemap::RangeSet;

use super::super::allowance::MAX_UNREAD;
use super::super::{Streams, WindowLimits};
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
    /// `None` to see the plan alone.
    streams: Option<Streams>,
}

impl Reader {
    fn new(size: u64, memory: u64) -> Self {
        Self::of_shards("/array.npy", 1, size, memory)
    }

    fn of_shards(path: &str, count: u64, size: u64, memory: u64) -> Self {
        let mut plan = FilePlan::new(size, 0, true);
        (0..count).for_each(|shard| plan.add_file(shard, path, size));
        Self {
            plan,
            memory,
            in_memory: RangeSet::new(),
            from_store: RangeSet::new(),
            read: 0,
            missed: 0,
            streams: None,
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
        let start = offset % SHARD_SPAN;
        let read = ShardRange {
            shard: offset / SHARD_SPAN,
            bytes: start..start + READ,
        };
        let limits = |_| WindowLimits {
            request_len: MIB,
            window: u64::MAX / 2,
        };
        let size = self.plan.files[&0].place.end;
        let advice = self
            .streams
            .as_mut()
            .map(|it| it.note(start, READ, size, limits));
        let mut ahead = advice.unwrap_or_default().ahead;
        self.plan.on_read(&read, &mut ahead, |_| None);
        self.from_store.extend(ahead);
        let in_plan = |it: &ShardRange| {
            it.shard * SHARD_SPAN + it.bytes.start..it.shard * SHARD_SPAN + it.bytes.end
        };
        while let Some(overdue) = self.plan.take_overdue(self.memory) {
            self.in_memory.remove(in_plan(&overdue));
        }
        while self.plan.wants_memory()
            && let Some(range) = self.plan.next_for_memory(self.memory, self.memory, MIB)
        {
            self.plan.hold(&range);
            self.in_memory.insert(in_plan(&range));
            self.from_store.insert(in_plan(&range));
        }
        while let Some(range) = self.plan.next_for_nodes(4 * MIB, u64::MAX) {
            self.plan.request(&range);
            self.from_store.insert(in_plan(&range));
        }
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
    let rest = 8..64;
    assert!(reader.plan.read.unread(&rest).is_empty());
    reader.copy(0, 4 * MIB, 1);
    assert_eq!(reader.plan.read.unread(&rest), std::slice::from_ref(&rest));
}

#[test]
fn a_model_is_fetched_into_its_next_shards_up_to_the_bound_but_not_into_earlier_ones() {
    let mut loader = Reader::of_shards("/model.gguf", 30, 5000 * MIB, 128 * MIB);
    loader.copy(3 * SHARD_SPAN, 12 * MIB, 1);
    assert_eq!(loader.store_bytes(), loader.read, "this may be its header");
    loader.copy(3 * SHARD_SPAN + 12 * MIB, 20 * MIB, 1);
    let shards: Vec<_> = loader
        .from_store
        .iter()
        .map(|it| it.start / SHARD_SPAN)
        .collect();
    assert_eq!(shards, [3, 4]);
    let unread = loader.store_bytes() - loader.read;
    assert!(
        (MAX_UNREAD - 32 * MIB..=MAX_UNREAD).contains(&unread),
        "{unread}"
    );
}

#[test]
fn a_loader_that_skips_most_of_each_shard_still_has_the_next_one_filled() {
    let mut loader = Reader::of_shards("/model.gguf", 8, 5000 * MIB, 128 * MIB);
    for shard in 0..7 {
        loader.copy(shard * SHARD_SPAN, 32 * MIB, 1);
        assert!(
            loader.from_store.contains(&((shard + 1) * SHARD_SPAN)),
            "{shard}"
        );
    }
}

#[test]
fn a_look_at_the_header_of_a_loaded_model_does_not_load_it_again() {
    let mut loader = Reader::of_shards("/model.gguf", 1, 64 * MIB, 128 * MIB);
    loader.copy(0, 64 * MIB, 1);
    assert!(loader.plan.is_loading());
    loader.copy(0, 6 * MIB, 1);
    assert!(!loader.plan.is_loading());
}

#[test]
fn a_tensor_that_is_copied_backwards_shows_a_load_and_adjacent_rows_do_not() {
    let is_loading = |places: &[u64]| {
        let mut reader = Reader::of_shards("/model.safetensors", 1, 512 * MIB, 128 * MIB);
        places.iter().for_each(|place| reader.read(place * READ));
        reader.plan.is_loading()
    };
    assert!(is_loading(&[0, 32, 31, 30]));
    assert!(!is_loading(&[0, 32, 700, 31, 90, 30]));
}

#[test]
fn a_block_that_a_node_declines_is_asked_for_again_before_farther_ones() {
    let mut loader = Reader::of_shards("/model.gguf", 3, 5000 * MIB, 32 * MIB);
    loader.copy(0, 20 * MIB, 1);
    let block = |mib| ShardRange {
        shard: 0,
        bytes: mib * MIB..(mib + 4) * MIB,
    };
    assert!(!loader.plan.decline(&block(24)), "it is in memory");
    assert!(loader.plan.decline(&block(400)));
    assert_eq!(
        loader.plan.next_for_nodes(4 * MIB, u64::MAX),
        Some(block(400))
    );
}

proptest! {
    /// `docs/use/models.md` states this bound.
    #[test]
    fn streams_and_plan_together_keep_to_the_bound_of_the_manual(
        runs in proptest::collection::vec((prop_oneof![Just(0), 0_u64..15_000], 1_u64..200), 1..10),
    ) {
        let mut reader = Reader::new(4096 * MIB, 1024 * MIB);
        reader.streams = Some(Streams::new(1));
        for (start, reads) in runs {
            reader.copy(start * READ, reads * READ, 1);
            let unread = reader.store_bytes().saturating_sub(reader.read);
            prop_assert!(unread <= (64 * reader.read).min(256 * MIB + 8 * reader.read));
        }
    }

    #[test]
    fn the_plan_of_a_file_that_is_no_model_fetches_twice_the_bytes_read(
        runs in proptest::collection::vec((0_u64..1900, 1_u64..100, any::<bool>()), 1..20),
    ) {
        let mut reader = Reader::new(2000 * READ + 17, 32 * MIB);
        for (start, reads, is_closed) in runs {
            reader.copy(start * READ, reads * READ, 1);
            prop_assert!(reader.store_bytes() <= 2 * reader.read + 2 * NEAR * MIB);
            if is_closed {
                reader.plan.drop_held();
            }
        }
    }
}
