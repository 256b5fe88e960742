//! Tests of fills that share a request. Each has its own readers and its own outcome.

use std::collections::BTreeSet;

use super::*;

/// A UFS whose reads wait until a test permits them.
struct ThrottledUfs {
    fake: Arc<FakeUfs>,
    ufs: Arc<dyn Ufs>,
}

impl ThrottledUfs {
    /// Creates a UFS that sends chunks of this length without waiting, once a read has started.
    fn new(chunk: usize) -> Self {
        let fake = FakeUfs::without_permits(chunk);
        fake.chunk_permits.add_permits(1 << 20);
        let ufs = Arc::new(SharedFakeUfs(Arc::clone(&fake)));
        Self { fake, ufs }
    }

    /// Returns the job to fill block `index`.
    fn job(&self, index: u64) -> FillJob {
        FillJob {
            ufs: Arc::clone(&self.ufs),
            ..job(&self.fake, index)
        }
    }

    /// Starts fills of `indexes` in this order, and waits until all of them are queued.
    async fn queue(&self, rig: &Rig, indexes: &[u64]) -> Vec<(u64, FillReader)> {
        let mut readers = Vec::new();
        for (n, &index) in indexes.iter().enumerate() {
            readers.push((index, rig.join(self.job(index))));
            while rig.fills.inner.queue.len() <= n {
                tokio::task::yield_now().await;
            }
        }
        readers
    }

    /// Permits this many reads.
    fn permit_reads(&self, reads: usize) {
        self.fake.read_permits.add_permits(reads);
    }

    /// Returns the ranges that were read, in file order. The unit is half a block.
    fn ranges(&self) -> Vec<(u64, u64)> {
        let half = u64::from(LEN) / 2;
        let ranges = self.fake.ranges.lock();
        let mut ranges: Vec<_> = ranges
            .iter()
            .map(|range| (range.start / half, range.end / half))
            .collect();
        ranges.sort_unstable();
        ranges
    }
}

/// Reads each block completely. Returns the outcomes in the order of `readers`.
async fn read_all(readers: Vec<(u64, FillReader)>) -> Vec<Result<Tier, RequestRefusal>> {
    let readers = readers
        .into_iter()
        .map(|(index, reader)| read(reader, index, 0..LEN));
    futures::future::join_all(readers).await
}

#[tokio::test]
async fn one_request_fills_all_adjacent_blocks_that_wait() {
    for permits in [2, 5] {
        let rig = rig().await;
        let ufs = ThrottledUfs::new(100_000);
        let readers = ufs.queue(&rig, &[4, 6, 3, 9, 5]).await;
        ufs.permit_reads(permits);
        assert!(read_all(readers).await.iter().all(Result::is_ok));
        assert_eq!(ufs.ranges(), [(6, 14), (18, 20)]);
        rig.wait_until_idle().await;
        assert_eq!(rig.metrics.ufs_reads.get(), 2);
        assert_eq!(rig.metrics.joined_fills.get(), 3);
        assert_eq!(rig.metrics.ufs_bytes.get(), 5 * u64::from(LEN));
        for index in [3, 4, 5, 6, 9] {
            let block = ufs.job(index).block;
            let hit = rig.store.read_memory(&block, 0, LEN).unwrap();
            assert!(hit.data == bytes_of(ufs.job(index).range));
        }
        assert_eq!(rig.fills.inner.queue.len(), 0);
    }
}

#[tokio::test]
async fn a_fill_that_may_read_at_once_waits_for_no_other() {
    let rig = rig().await;
    let ufs = ThrottledUfs::new(100_000);
    ufs.permit_reads(100);
    for index in 0..4 {
        let reader = rig.join(ufs.job(index));
        read(reader, index, 0..LEN).await.unwrap();
    }
    assert_eq!(ufs.fake.reads(), 4);
}

#[tokio::test]
async fn merged_requests_have_a_largest_length() {
    let rig = rig().await;
    let ufs = ThrottledUfs::new(1 << 20);
    let indexes: Vec<u64> = (0..70).collect();
    let readers = ufs.queue(&rig, &indexes).await;
    ufs.permit_reads(2);
    assert!(read_all(readers).await.iter().all(Result::is_ok));
    assert_eq!(ufs.ranges(), [(0, 128), (128, 140)]);
}

#[tokio::test]
async fn fills_of_different_mounts_are_not_merged() {
    let rig = rig().await;
    let (ufs, other) = (ThrottledUfs::new(100_000), ThrottledUfs::new(100_000));
    let first = ufs.queue(&rig, &[0]).await;
    let second = (1, rig.join(other.job(1)));
    while rig.fills.inner.queue.len() < 2 {
        tokio::task::yield_now().await;
    }
    ufs.permit_reads(1);
    other.permit_reads(1);
    assert!(read_all(first).await.iter().all(Result::is_ok));
    assert!(read_all(vec![second]).await.iter().all(Result::is_ok));
    assert_eq!((ufs.fake.reads(), other.fake.reads()), (1, 1));
}

#[tokio::test]
async fn cancelled_readers_change_nothing_for_the_others() {
    let rig = rig().await;
    let ufs = ThrottledUfs::new(100_000);
    let mut readers = ufs.queue(&rig, &[0, 1, 2]).await;
    let second_of_2 = rig.join(ufs.job(2));
    // One of them sends the request, and the other is merged into it.
    readers.truncate(2);
    drop(readers.remove(0));
    ufs.permit_reads(1);
    read(second_of_2, 2, 0..LEN).await.unwrap();
    drop(readers);
    rig.wait_until_idle().await;
    assert_eq!(ufs.fake.reads(), 1);
    for index in 0..3 {
        assert_eq!(rig.store.locate(&ufs.job(index).block), Tier::Memory);
    }
}

#[tokio::test]
async fn blocks_that_a_broken_request_left_incomplete_are_read_alone() {
    let rig = rig().await;
    let ufs = ThrottledUfs::new(LEN as usize / 2);
    let readers = ufs.queue(&rig, &[0, 1, 2, 3]).await;
    ufs.fake
        .fail_next(Fault::BreakAfter(3, ErrorKind::Unavailable));
    ufs.permit_reads(1);
    // The first block arrives completely, the second one to its half.
    assert!(read_all(readers).await.iter().all(Result::is_ok));
    let expected = [(0, 8), (3, 4), (4, 6), (6, 8)];
    assert_eq!(ufs.ranges(), expected);
}

#[tokio::test]
async fn only_the_fill_that_sent_a_broken_request_fails() {
    let rig = rig().await;
    let ufs = ThrottledUfs::new(LEN as usize / 2);
    for fault in [
        Fault::BreakAfter(3, ErrorKind::Timeout),
        Fault::CutAfter(3),
        Fault::Refuse(ErrorKind::Busy),
    ] {
        let readers = ufs.queue(&rig, &[1, 0, 2]).await;
        ufs.fake.fail_next(fault);
        ufs.permit_reads(1);
        let outcomes = read_all(readers).await;
        let failed: Vec<_> = outcomes.iter().map(Result::is_err).collect();
        assert_eq!(failed, [true, false, false], "{fault:?}");
        rig.wait_until_idle().await;
        // The next attempt starts a new fill.
        ufs.permit_reads(1);
        read(rig.join(ufs.job(1)), 1, 0..LEN).await.unwrap();
        rig.wait_until_idle().await;
        for index in 0..3 {
            rig.store.remove(&ufs.job(index).block).await;
        }
    }
}

#[tokio::test]
async fn a_permanent_failure_fails_all_fills_of_the_request_and_stores_nothing() {
    let rig = rig().await;
    let ufs = ThrottledUfs::new(LEN as usize / 2);
    for (fault, kind) in [
        (Fault::BreakAfter(3, ErrorKind::Stale), ErrorKind::Stale),
        // The store reports an error after the last byte.
        (
            Fault::BreakAfter(6, ErrorKind::Unavailable),
            ErrorKind::Unavailable,
        ),
        (Fault::TooLong, ErrorKind::Unavailable),
        (Fault::Refuse(ErrorKind::Denied), ErrorKind::Denied),
    ] {
        let before = ufs.fake.reads();
        let mut readers = ufs.queue(&rig, &[0, 1, 2]).await;
        ufs.fake.fail_next(fault);
        ufs.permit_reads(1);
        for (_, reader) in &mut readers {
            let error = reader.finished().await.unwrap_err();
            assert_eq!(error.kind, kind, "{fault:?}");
        }
        rig.wait_until_idle().await;
        assert_eq!(ufs.fake.reads(), before + 1, "{fault:?}");
        for index in 0..3 {
            assert_eq!(rig.store.locate(&ufs.job(index).block), Tier::None);
        }
    }
}

#[tokio::test]
async fn fills_that_may_not_read_fail_and_leave_the_queue() {
    let rig = rig().await;
    let ufs = ThrottledUfs::new(100_000);
    let readers = ufs.queue(&rig, &[0, 1]).await;
    ufs.fake.read_permits.close();
    for outcome in read_all(readers).await {
        assert_eq!(outcome.unwrap_err().kind, ErrorKind::Busy);
    }
    assert_eq!((rig.fills.inner.queue.len(), ufs.fake.reads()), (0, 0));
    assert_eq!(rig.metrics.ufs_reads.get(), 0);
}

#[tokio::test]
async fn a_shutdown_fails_merged_fills_too() {
    let rig = rig().await;
    let fake = FakeUfs::without_permits(LEN as usize);
    let ufs = Arc::new(SharedFakeUfs(Arc::clone(&fake)));
    let ufs = ThrottledUfs { fake, ufs };
    let mut readers = ufs.queue(&rig, &[0, 1, 2]).await;
    ufs.permit_reads(1);
    // The first block arrives, the others do not.
    ufs.fake.chunk_permits.add_permits(1);
    readers[0].1.next(0, LEN).await.unwrap();
    rig.fills.shutdown().await;
    for (_, mut reader) in readers {
        let error = reader.finished().await.unwrap_err();
        assert!(error.message.contains("shutting down"), "{error}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// With any queued blocks, any chunks and any break of the first request, each reader gets the correct bytes of its
    /// block or an error. Only blocks whose fills succeeded are stored, and no block is requested more than twice.
    #[test]
    fn readers_of_merged_fills_get_the_right_bytes_or_an_error(
        indexes in proptest::collection::btree_set(0u64..12, 1..12),
        first in any::<proptest::sample::Index>(),
        chunk in 20_000usize..600_000,
        broken in proptest::option::of((0usize..40, any::<bool>())),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async {
            let rig = rig().await;
            let ufs = ThrottledUfs::new(chunk);
            let mut order: Vec<u64> = indexes.iter().copied().collect();
            let len = order.len();
            order.rotate_left(first.index(len));
            if let Some((after, for_good)) = broken {
                let kind = if for_good { ErrorKind::Stale } else { ErrorKind::Timeout };
                ufs.fake.fail_next(Fault::BreakAfter(after, kind));
            }
            let readers = ufs.queue(&rig, &order).await;
            let ends: Vec<_> = order.iter().map(|&index| rig.join(ufs.job(index))).collect();
            ufs.permit_reads(order.len());
            let ends = readers.into_iter().zip(ends).map(|((index, reader), mut end)| async move {
                let bytes = read(reader, index, 0..LEN).await;
                (index, bytes, end.finished().await)
            });
            let mut failed = BTreeSet::new();
            for (index, bytes, end) in futures::future::join_all(ends.collect::<Vec<_>>()).await {
                // Bytes that have arrived are correct even if the fill fails later.
                assert!(bytes.is_ok() || end.is_err());
                if end.is_err() {
                    failed.insert(index);
                }
            }
            assert!(broken.is_some() || failed.is_empty());
            rig.wait_until_idle().await;
            for index in indexes {
                let tier = rig.store.locate(&ufs.job(index).block);
                assert_eq!(tier == Tier::None, failed.contains(&index));
                let range = ufs.job(index).range;
                let asked = ufs.fake.ranges.lock();
                let asked = asked.iter().filter(|r| r.start < range.end && range.start < r.end);
                assert!(asked.count() <= 2);
            }
        });
    }
}
