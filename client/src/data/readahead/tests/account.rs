//! The readers of a directory's files set the price of its next guesses.

use super::super::pool::REFILL_INTERVAL;
use super::*;

const SIZE: u64 = 256 * MIB;

/// Reads the first `len` bytes of the file `path`, and closes it. Returns the bytes that were wasted.
fn read_start(records: &FileRecords, path: &str, len: u64) -> u64 {
    let mut reader = Reader::open(records, path, SIZE);
    reader.read_in_steps(0, len, MIB);
    reader.close();
    reader.sent() - len
}

/// Returns the window after the first 8 MiB of the file `path`.
fn early_window(records: &FileRecords, path: &str) -> u64 {
    let mut reader = Reader::open(records, path, SIZE);
    reader.read_in_steps(0, 8 * MIB, MIB);
    let window = reader.ahead_of(8 * MIB);
    reader.read_in_steps(8 * MIB, SIZE - 8 * MIB, MIB);
    reader.close();
    window
}

#[test]
fn readers_are_expected_to_stop_where_those_before_them_have() {
    let records = new_records();
    let wasted = [(); 4].map(|()| read_start(&records, "/set/a", 2 * MIB));
    assert_eq!(wasted, [WINDOW, 0, 0, 0]);
}

/// Has wrong guesses take all of the pool for files such as `path`.
fn empty_pool(records: &FileRecords, path: &str) {
    let pool = &records.of_file(path, SIZE).pool;
    assert!(pool.try_pay(pool.balance()));
}

#[test]
fn with_an_empty_pool_windows_double_until_a_reader_has_refilled_it() {
    let records = new_records();
    empty_pool(&records, "/set/a");
    assert!((6 * MIB..=8 * MIB).contains(&early_window(&records, "/set/b")));
    assert_eq!(early_window(&records, "/set/c"), WINDOW);
}

#[test]
fn a_new_directory_begins_with_the_record_of_its_parent() {
    let records = new_records();
    read_start(&records, "/table/day=1/a", MIB);
    assert_eq!(read_start(&records, "/table/day=2/a", MIB), 0);
}

#[test]
fn a_directory_keeps_what_it_has_learned_beside_other_readers() {
    let records = new_records();
    read_start(&records, "/table/a", MIB);
    (0..20).for_each(|_| assert_eq!(early_window(&records, "/shards/a"), WINDOW));
    assert_eq!(read_start(&records, "/table/b", MIB), 0);
}

#[test]
fn a_dataset_that_wastes_leaves_the_pools_of_weights_and_small_files_alone() {
    let records = new_records();
    empty_pool(&records, "/set/a");
    assert!(early_window(&records, "/set/model.gguf") >= WINDOW);
    assert!(records.of_file("/set/a.jpg", MIB).pool.try_pay(MIB));
}

#[test]
fn files_that_were_read_whole_pay_back_their_loans_although_they_stay_open() {
    let records = new_records();
    let read_whole = |_| {
        let mut reader = Reader::open(&records, "/set/a", 32 * MIB);
        reader.read_in_steps(0, 32 * MIB, MIB);
        reader
    };
    let open: Vec<_> = (0..100).map(read_whole).collect();
    assert_eq!(open[99].host.fetches.len(), 1);
}

#[test]
fn a_short_announced_range_has_no_block_filled_and_a_long_one_all() {
    for (range, from_store) in [
        (3 * MIB..4600 * KIB, 1528 * KIB),
        (3 * MIB..9 * MIB, 3 * BLOCK),
    ] {
        let mut reader = Reader::new(SIZE);
        reader.handle = reader.plan.open_reader(Some(range.clone()));
        reader.read_in_steps(range.start, range.end - range.start, MIB);
        assert_eq!(reader.store_bytes(), from_store);
    }
}

#[test]
fn a_scan_of_short_headers_wastes_nothing_and_costs_no_quick_start() {
    let records = new_records();
    for _ in 0..100 {
        assert_eq!(read_start(&records, "/set/a", 16 * KIB), 0);
    }
    assert_eq!(early_window(&records, "/set/a"), WINDOW);
}

#[test]
fn files_that_stay_open_share_one_pool() {
    let records = new_records();
    let open = |_| {
        let mut reader = Reader::open(&records, "/set/a", SIZE);
        reader.read(0, MIB);
        reader
    };
    let readers: Vec<_> = (0..100).map(open).collect();
    let sent: u64 = readers.iter().map(Reader::sent).sum();
    assert!(sent <= 200 * MIB + MEMORY, "{sent}");
}

#[test]
fn an_announced_range_needs_no_record_and_leaves_none() {
    let records = new_records();
    read_start(&records, "/set/a", MIB);
    let mut reader = Reader::open(&records, "/set/b", SIZE);
    reader.handle = reader.plan.open_reader(Some(10 * MIB..60 * MIB));
    reader.read(10 * MIB, MIB);
    assert_eq!(reader.sent(), 50 * MIB);
    reader.close();
    assert_eq!(read_start(&records, "/set/c", MIB), 0);
}

#[tokio::test(start_paused = true)]
async fn time_refills_a_pool() {
    let records = new_records();
    empty_pool(&records, "/set/a");
    tokio::time::sleep(REFILL_INTERVAL).await;
    assert_eq!(early_window(&records, "/set/b"), WINDOW);
}

#[test]
fn the_records_of_many_directories_are_forgotten_but_not_what_they_have_taught() {
    let records = new_records();
    read_start(&records, "/set/first/a", MIB);
    let first = Arc::downgrade(&records.of_file("/set/first/a", SIZE));
    (0..10_000).for_each(|n| drop(records.of_file(&format!("/set/{n}/a"), SIZE)));
    assert!(first.upgrade().is_none());
    assert_eq!(read_start(&records, "/set/first/b", MIB), 0);
}
