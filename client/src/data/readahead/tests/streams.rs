//! Streams, strides and skips.

use std::collections::BTreeSet;
use std::time::Duration;

use proptest::prelude::*;

use super::super::file_plan::STREAM_LIMITS;
use super::*;

/// Returns the number of streams that the plan of `reader` keeps.
fn stream_count(reader: &Reader) -> usize {
    format!("{:?}", reader.plan).matches(" Stream {").count()
}

#[test]
fn only_a_long_read_at_the_start_of_a_file_begins_a_quick_start() {
    for (len, window) in [(4 * KIB, 0), (16 * KIB, 0), (128 * KIB, MIB), (MIB, WINDOW)] {
        let mut reader = Reader::new(1 << 30);
        reader.read(0, len);
        assert_eq!(reader.ahead_of(len), window, "{len}");
    }
}

#[test]
fn single_pages_in_a_row_have_a_window_that_doubles() {
    let mut reader = Reader::new(1 << 30);
    reader.read_in_steps(100 * MIB, 256 * KIB, PAGE);
    assert_eq!(reader.misses, 2);
    assert!(reader.sent() <= 2 * reader.read);
    assert!(reader.host.fetches.len() <= 12, "{:?}", reader.host.fetches);
}

#[test]
fn records_at_random_places_cost_one_wrong_guess_and_a_stream_among_them_is_read_ahead() {
    for len in [2 * MIB, 4 * MIB, 16 * MIB] {
        let mut reader = Reader::new(1 << 40);
        for n in 1..20 {
            reader.read_in_steps(n * n * 100 * MIB, len, MIB);
        }
        assert!(reader.sent() <= reader.read + len);
        assert_eq!(reader.misses, 20, "only the first read of a record waits");
        reader.read_in_steps(1 << 39, 128 * MIB, MIB);
        assert_eq!(reader.ahead_of((1 << 39) + 128 * MIB), WINDOW);
    }
}

#[test]
fn nodes_fill_only_the_blocks_of_which_a_record_has_most() {
    let mut reader = Reader::new(1 << 40);
    reader.read_in_steps(100 * MIB, 6 * MIB, MIB);
    reader.host.from_store.clear();
    reader.read_in_steps(399 * MIB, 6 * MIB, MIB);
    assert_eq!(reader.store_bytes(), 6 * MIB);

    let mut reader = Reader::new(1 << 40);
    for n in 1..20 {
        reader.read_in_steps(n * n * 100 * MIB, 400 * KIB, 16 * KIB);
    }
    assert_eq!(reader.store_bytes(), reader.sent());
}

#[test]
fn what_the_memory_has_declined_is_proposed_again() {
    let mut reader = Reader::new(1 << 30);
    reader.host.full_at = Some(3 * MIB);
    reader.read(0, MIB);
    reader.host.full_at = None;
    reader.read(MIB, MIB);
    assert_eq!(reader.ahead_of(2 * MIB), WINDOW);
}

#[test]
fn a_miss_within_the_window_has_it_requested_again() {
    let mut reader = Reader::new(1 << 30);
    reader.read_in_steps(0, 8 * MIB, 128 * KIB);
    reader.host.in_memory.clear();
    reader.misses = 0;
    reader.read_in_steps(8 * MIB, 8 * MIB, 128 * KIB);
    assert_eq!(reader.misses, 1);
}

#[test]
fn a_window_that_is_evicted_again_and_again_shrinks() {
    let mut reader = Reader::new(1 << 40);
    for round in 0..200 {
        reader.read_in_steps(round * 2 * MIB, 2 * MIB, 128 * KIB);
        reader.host.in_memory.clear();
    }
    let fetched: u64 = reader.host.fetches.iter().map(|it| it.end - it.start).sum();
    assert!(fetched <= 2 * reader.read + 1100 * MIB, "{fetched}");
}

#[tokio::test(start_paused = true)]
async fn a_slow_reader_comes_to_have_a_small_window_and_one_in_bursts_finds_its_burst() {
    for (burst, window) in [(MIB, 4 * MIB..=9 * MIB), (16 * MIB, 32 * MIB..=WINDOW)] {
        let mut reader = Reader::new(1 << 40);
        for round in 0..100 {
            reader.read_in_steps(round * burst, burst, 128 * KIB);
            tokio::time::sleep(Duration::from_secs(10)).await;
        }
        let ahead = reader.ahead_of(100 * burst);
        assert!(window.contains(&ahead), "{ahead} after bursts of {burst}");
        assert_eq!(reader.misses, 1);
    }
}

#[test]
fn no_window_means_no_read_ahead() {
    let mut reader = Reader::new(1 << 30);
    reader.host.window = 0;
    reader.read_in_steps(0, 10 * MIB, MIB);
    assert_eq!(reader.host.fetches, []);
}

#[test]
fn a_stream_gives_up_its_share_at_the_end_of_the_file() {
    let mut reader = Reader::new(8 * MIB);
    reader.read(0, MIB);
    assert_eq!(reader.host.holders.len(), 1);
    reader.read_in_steps(MIB, 7 * MIB, MIB);
    assert_eq!(reader.host.holders.len(), 0);
}

#[test]
fn a_stream_and_a_stride_go_on_although_each_sample_has_a_handle_of_its_own() {
    for distance in [128 * KIB, 512 * KIB] {
        let mut reader = Reader::new(1 << 30);
        for n in 0..300 {
            reader.read(n * distance, 128 * KIB);
            reader.reopen();
        }
        assert!(reader.misses <= 5, "{} with {distance}", reader.misses);
        reader.close();
        assert_eq!(
            HashSet::from_iter(reader.plan.holders()),
            reader.host.holders
        );
    }
}

#[test]
fn random_reads_do_not_end_a_stream_beside_them_and_are_forgotten() {
    let mut reader = Reader::new(1 << 44);
    for n in 0..10_000 {
        reader.read((1 << 40) + n * n * 8 * PAGE, PAGE);
        if n % 100 == 0 {
            reader.read(n / 100 * MIB, MIB);
        }
    }
    assert_eq!(reader.misses, 10_000 + 1);
    assert!(stream_count(&reader) <= STREAM_LIMITS.count);
}

#[test]
fn threads_that_each_copy_a_part_become_one_stream() {
    let mut reader = Reader::new(1 << 30);
    for tensor in 1..32 {
        for step in 0..8 {
            for thread in 0..8 {
                reader.read(
                    (tensor * 16 + thread * 2) * MIB + step * 256 * KIB,
                    256 * KIB,
                );
            }
        }
    }
    assert_eq!(stream_count(&reader), 1);
    assert!(reader.misses <= 16, "{}", reader.misses);
}

#[test]
fn a_window_leaves_out_what_the_next_thread_has_read() {
    let mut reader = Reader::new(1 << 30);
    reader.read_in_steps(132 * MIB, 30 * MIB, MIB);
    reader.host.fetches.clear();
    reader.read_in_steps(100 * MIB, 31 * MIB, MIB);
    let is_outside = |it: &Range<u64>| it.end <= 132 * MIB || it.start >= 162 * MIB;
    assert!(reader.host.fetches.iter().all(is_outside));
}

#[test]
fn nodes_fill_beyond_the_window_as_much_as_was_read() {
    let mut reader = Reader::new(1 << 30);
    reader.has_nodes = true;
    reader.read_in_steps(0, 200 * MIB, MIB);
    assert_eq!(reader.sent(), 200 * MIB + WINDOW);
    assert_eq!(reader.store_bytes(), 400 * MIB);
}

#[test]
fn nodes_fill_ahead_of_a_walk_over_headers_unless_these_lie_far_apart() {
    for (member, fills) in [(300 * KIB, true), (3 * MIB, false)] {
        let mut reader = Reader::new(1 << 30);
        for n in 0..100 {
            reader.read(n * member + n * n % 17 * PAGE, 512);
        }
        assert_eq!(reader.host.from_store.contains(&(101 * member)), fills);
        assert!(reader.sent() <= 200 * PAGE);
    }
}

proptest! {
    #[test]
    fn sequential_reads_are_read_ahead_once(
        step in 4 * KIB..2 * MIB,
        start in prop_oneof![Just(0), 0..50 * MIB],
        len in 1..100 * MIB,
    ) {
        let mut reader = Reader::new(start + len);
        reader.read_in_steps(start, len, step);
        prop_assert!(reader.misses <= 3, "{} reads had to wait", reader.misses);
        let fetches = &reader.host.fetches;
        prop_assert!(fetches.windows(2).all(|it| it[0].end <= it[1].start));
        prop_assert!(fetches.last().is_none_or(|it| it.end <= start + len));
    }

    // The kernel's threads send the reads of a stream out of order.
    #[test]
    fn many_streams_in_turn_and_out_of_order_are_each_read_ahead(
        count in 1_u64..100,
        len in prop_oneof![Just(128 * KIB), Just(256 * KIB), Just(MIB)],
        disorder in proptest::collection::vec(0_usize..4, 64),
    ) {
        let mut order: Vec<u64> = (0..64).collect();
        for (at, with) in disorder.iter().enumerate() {
            order.swap(at, at / 4 * 4 + with);
        }
        let mut reader = Reader::new(1 << 45);
        for (round, step) in order.into_iter().enumerate() {
            if round == 32 {
                reader.misses = 0;
            }
            (0..count).for_each(|n| reader.read(((n * n + 1) << 30) + step * len, len));
        }
        prop_assert!(reader.misses <= count, "{} of {} had to wait", reader.misses, 32 * count);
        prop_assert!(reader.sent() <= 2 * reader.read + 16 * MIB);
    }

    #[test]
    fn of_records_at_equal_distances_only_those_are_fetched(
        len in prop_oneof![Just(4 * KIB), Just(100 * KIB), Just(MIB)],
        gap in 1_u64..50,
        backward: bool,
    ) {
        let stride = len + gap * 64 * KIB;
        let size = 260 * stride;
        let mut reader = Reader::new(size);
        let place = |n: u64| if backward { (259 - n) * stride } else { n * stride } + PAGE;
        (0..60).for_each(|n| reader.read(place(n), len));
        prop_assert!(reader.misses <= 5, "{} had to wait", reader.misses);
        for range in &reader.host.fetches {
            prop_assert_eq!((range.start % stride, range.end - range.start), (PAGE, len));
        }
    }

    #[test]
    fn backward_reads_are_read_ahead_in_long_requests(
        len in prop_oneof![Just(16 * KIB), Just(128 * KIB), Just(MIB)],
    ) {
        let mut reader = Reader::new(100 * len);
        (0..100).rev().for_each(|n| reader.read(n * len, len));
        prop_assert!(reader.misses <= 5, "{} had to wait", reader.misses);
        prop_assert!(reader.host.fetches.len() <= 30, "{:?}", reader.host.fetches);
    }

    #[test]
    fn random_reads_are_not_read_ahead(
        slots in proptest::collection::vec(1_u64..1_000_000, 1..200),
        len in prop_oneof![Just(4 * KIB), Just(114_660), Just(256 * KIB)],
    ) {
        let mut reader = Reader::new(1_000_001 * MIB);
        let mut seen = BTreeSet::new();
        for slot in slots {
            // Reads that are equally spaced are not random.
            let continues = |&other: &u64| {
                seen.contains(&(2 * slot).abs_diff(other))
                    || seen.contains(&(2 * other).abs_diff(slot))
                    || seen.contains(&((slot + other) / 2))
            };
            if !seen.iter().any(continues) && seen.insert(slot) {
                reader.read(slot * MIB, len);
            }
        }
        prop_assert_eq!(reader.host.fetches, []);
    }

    #[test]
    fn read_ahead_stays_within_the_file_and_ends_with_its_handle(
        reads in proptest::collection::vec((0_u64..300, 1_u64..300_000, any::<bool>()), 1..400),
        size in 1..80 * MIB,
        window in 0..20 * MIB,
    ) {
        let mut reader = Reader::new(size);
        reader.host.window = window;
        reader.has_nodes = true;
        for (at, len, is_full) in reads {
            reader.host.full_at = is_full.then_some(0);
            reader.read(at * 64 * KIB % size, len);
        }
        prop_assert!(reader.host.fetches.iter().all(|it| it.end <= size));
        reader.close();
        prop_assert!(reader.host.holders.is_empty());
    }
}
