//! Loaders of a whole model, and readers of a part.

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use super::*;

/// Length of the kernel's reads for a mapping.
const READ: u64 = 256 * KIB;

/// Opens `count` shards of a model in a cluster, with `memory` bytes for its load.
fn open_in(records: &FileRecords, path: &str, count: u64, size: u64, memory: u64) -> Reader {
    let mut loader = Reader::of_shards(records.of_file(path, size), path, count, size);
    loader.host.window = memory;
    loader.has_nodes = true;
    loader
}

fn open(path: &str, count: u64, size: u64, memory: u64) -> Reader {
    open_in(&new_records(), path, count, size, memory)
}

impl Reader {
    /// Has `threads` copy equal parts of the `len` bytes at `start`.
    fn copy(&mut self, start: u64, len: u64, threads: u64) {
        let part = len / threads;
        for at in (start..start + part).step_by(READ as usize) {
            (0..threads).for_each(|thread| self.read(at + thread * part, READ));
        }
    }
}

#[test]
fn a_loader_finds_its_tensors_in_memory_and_nodes_fill_beyond_that() {
    for threads in [1, 16] {
        let mut loader = open("/model.safetensors", 1, 1024 * MIB, 128 * MIB);
        for layer in 0..16 {
            for tensor in [3, 1, 2, 0] {
                loader.copy((4 * layer + tensor) * 16 * MIB, 16 * MIB, threads);
            }
            assert_eq!(loader.store_bytes(), 1024 * MIB);
        }
        assert!(loader.misses * READ < loader.read / 10, "{}", loader.misses);
    }
}

/// A mount keeps no bytes that the kernel has, so such a fetch would cross the link again.
#[test]
fn streams_beside_a_load_fetch_no_tensor_that_was_read() {
    let mut tensors = Vec::new();
    let mut size = 0;
    let layer = [8, 8192, 8192, 8192, 8, 1024, 3072, 3072, 1024];
    for len in layer.repeat(12) {
        tensors.push(size..size + len * KIB);
        size += len * KIB;
    }
    tensors.shuffle(&mut StdRng::seed_from_u64(1));
    let mut loader = open("/model.safetensors", 1, size, 16 * MIB);
    let mut read = RangeSet::new();
    let mut fetched_again = 0;
    for tensor in tensors {
        // The kernel cuts its requests at the ends of pieces.
        let mut at = tensor.start;
        while at < tensor.end {
            let end = (at + 1).next_multiple_of(MIB).min(tensor.end);
            loader.read(at, end - at);
            at = end;
        }
        for fetch in loader.host.fetches.drain(..) {
            let new: u64 = read.gaps(&fetch).map(|it| it.end - it.start).sum();
            fetched_again += fetch.end - fetch.start - new;
        }
        read.insert(tensor);
    }
    assert!(loader.plan.is_loading());
    assert!(fetched_again < size / 50, "{} MiB", fetched_again / MIB);
}

#[test]
fn a_reader_in_order_seldom_waits_after_one_that_has_read_every_second_part() {
    let mut loader = open("/model.gguf", 1, 256 * MIB, 64 * MIB);
    (0..64).for_each(|n| loader.read_in_steps(4 * n * MIB, 2 * MIB, MIB));
    loader.reopen();
    loader.host.in_memory.clear();
    loader.misses = 0;
    loader.read_in_steps(0, 256 * MIB, 128 * KIB);
    assert!(loader.misses < 64, "{}", loader.misses);
}

#[test]
fn scattered_rows_start_no_load() {
    let mut reader = open("/model.safetensors", 1, 4096 * MIB, 256 * MIB);
    (1..500).for_each(|n| reader.copy(n * n * 1237 % 3989 * MIB, READ, 1));
    assert!(!reader.plan.is_loading());
    assert!(reader.store_bytes() <= reader.read + 16 * MIB);
}

#[test]
fn a_model_is_fetched_into_its_next_shards_up_to_the_bound_but_not_into_earlier_ones() {
    let mut loader = open("/model.gguf", 30, 5000 * MIB, 128 * MIB);
    loader.copy(3 * SHARD_SPAN, 12 * MIB, 1);
    assert!(!loader.plan.is_loading(), "this may be its header");
    loader.copy(3 * SHARD_SPAN + 12 * MIB, 20 * MIB, 1);
    let shards = loader
        .host
        .from_store
        .iter()
        .map(|it| it.start / SHARD_SPAN);
    assert_eq!(Vec::from_iter(shards), [3, 4]);
    let unread = loader.store_bytes() - loader.read;
    assert!(
        (MAX_UNREAD - 32 * MIB..=MAX_UNREAD).contains(&unread),
        "{unread}"
    );
}

#[test]
fn a_loader_that_skips_most_of_each_shard_costs_one_wrong_start() {
    let mut loader = open("/model.gguf", 8, 5000 * MIB, 128 * MIB);
    (0..8).for_each(|shard| loader.copy(shard * SHARD_SPAN, 64 * MIB, 1));
    assert!(loader.store_bytes() <= 2 * loader.read + MAX_UNREAD + 64 * MIB);
    assert!(loader.misses * READ < loader.read / 10, "{}", loader.misses);
}

#[test]
fn a_load_is_expected_to_stop_where_the_last_ones_have_and_may_prove_that_wrong() {
    let records = new_records();
    // Reads up to `len`, and returns the MiB that were fetched in vain.
    let load = |path: &str, len: u64| {
        let mut loader = open_in(&records, path, 1, 2048 * MIB, 128 * MIB);
        loader.copy(0, len, 1);
        loader.close();
        assert!(loader.plan.is_loading());
        (loader.store_bytes() - len) / MIB
    };
    assert_eq!(load("/a/model.gguf", 64 * MIB), 2048 - 64);
    assert!(load("/b/model.gguf", 64 * MIB) <= 16);
    assert_eq!(load("/c/model.gguf", 160 * MIB), 2048 - 160);
}

#[test]
fn a_model_is_loaded_after_a_scan_of_its_header_and_through_several_opens() {
    let records = new_records();
    let mut scan = open_in(&records, "/model.gguf", 1, 5000 * MIB, 128 * MIB);
    scan.copy(0, 8 * MIB, 1);
    scan.close();
    let mut loader = open_in(&records, "/model.gguf", 4, 5000 * MIB, 128 * MIB);
    for part in 0..4 {
        loader.copy(part * 32 * MIB, 32 * MIB, 1);
        assert!(loader.store_bytes() - loader.read >= MAX_UNREAD - 256 * MIB);
        loader.reopen();
    }
}

#[test]
fn a_load_fetches_again_what_was_evicted() {
    let mut loader = open("/model.gguf", 1, 512 * MIB, 128 * MIB);
    loader.copy(0, 32 * MIB, 1);
    loader.host.in_memory.clear();
    loader.misses = 0;
    loader.copy(32 * MIB, 32 * MIB, 1);
    assert_eq!(loader.misses, 1);
}

#[test]
fn a_look_at_the_header_of_a_loaded_model_does_not_load_it_again() {
    let mut loader = open("/model.gguf", 1, 64 * MIB, 128 * MIB);
    loader.copy(0, 64 * MIB, 1);
    assert!(loader.plan.is_loading());
    loader.copy(0, 6 * MIB, 1);
    assert!(!loader.plan.is_loading());
}

#[test]
fn a_shuffled_shard_is_loaded_from_its_half_on_and_the_next_one_at_once() {
    let records = new_records();
    // Reads so many of the 256 samples of a shard. Returns the waits, and whether it was loaded.
    let read = |path: &str, samples: u64| {
        let mut reader = open_in(&records, path, 1, 256 * READ, 128 * MIB);
        let mut order = Vec::from_iter(0..256);
        order.shuffle(&mut StdRng::seed_from_u64(1));
        (order.iter().take(samples as usize)).for_each(|n| reader.read(n * READ, READ));
        reader.close();
        (reader.misses, reader.plan.is_loading())
    };
    assert!(matches!(read("/set/0.bin", 256), (100..=132, true)));
    assert!(matches!(read("/set/1.bin", 256), (..=12, true)));
    // Readers of a few samples are soon known as such.
    let loads = (0..10).filter(|_| read("/other/0.bin", 30).1).count();
    assert_eq!(loads, 1);
}

#[test]
fn a_block_that_a_node_declines_is_asked_for_again_before_farther_ones() {
    for path in ["/model.gguf", "/shard.tar"] {
        let mut reader = open(path, 1, 5000 * MIB, 32 * MIB);
        reader.copy(0, 200 * MIB, 1);
        let block = |mib| ShardRange {
            shard: 0,
            bytes: mib * MIB..(mib + 4) * MIB,
        };
        assert!(!reader.plan.decline(&block(204)), "it is in memory");
        assert!(reader.plan.decline(&block(300)));
        assert_eq!(reader.plan.next_for_nodes(u64::MAX), Some(block(300)));
    }
}
