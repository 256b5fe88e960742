//! Tests of fills with a fake UFS, which counts its reads and waits or fails when a test says so.

mod merged;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use prometheus_client::registry::Registry;
use proptest::prelude::*;
use tokio::sync::Semaphore;

use millpond_proto::checksum::page_checksums;
use millpond_proto::{FileId, FileVersion, NodeId};
use millpond_store::{Block, Policy, StoreConfig};
use millpond_ufs::ufs::{ByteStream, RangeChooser};
use millpond_ufs::{Metadata, Ufs, UfsEntry, UfsError, UfsOp};

use super::*;

/// A UFS with one endless file, whose bytes follow from their offsets.
#[derive(Debug)]
struct FakeUfs {
    reads: AtomicUsize,
    /// Bytes of the running reads, and the largest value so far.
    open_bytes: AtomicU64,
    most_open_bytes: AtomicU64,
    /// One permit for each chunk that may be sent.
    chunk_permits: Semaphore,
    /// Length of each chunk in bytes.
    chunk: usize,
    /// One permit for each read that may start.
    read_permits: Semaphore,
    ranges: Mutex<Vec<Range<u64>>>,
    /// Faults of the next reads. Without one, a read succeeds.
    faults: Mutex<VecDeque<Fault>>,
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    /// The read is refused.
    Refuse(ErrorKind),
    /// The body ends with an error after this many chunks.
    BreakAfter(usize, ErrorKind),
    /// The read gets no answer.
    Hang,
    /// The body is one chunk too long.
    TooLong,
    /// The body ends after this many chunks.
    CutAfter(usize),
}

impl FakeUfs {
    /// Creates a UFS that sends chunks of this length without waiting.
    fn unlimited(chunk: usize) -> Arc<Self> {
        let ufs = Self::without_chunk_permits(chunk);
        ufs.chunk_permits.add_permits(1 << 20);
        ufs
    }

    /// Creates a UFS that starts reads at once, and waits for a permit before each chunk.
    fn without_chunk_permits(chunk: usize) -> Arc<Self> {
        let ufs = Self::without_permits(chunk);
        ufs.read_permits.add_permits(1 << 20);
        ufs
    }

    /// Creates a UFS that waits for a permit before each read and before each chunk.
    fn without_permits(chunk: usize) -> Arc<Self> {
        Arc::new(Self {
            reads: AtomicUsize::new(0),
            open_bytes: AtomicU64::new(0),
            most_open_bytes: AtomicU64::new(0),
            chunk_permits: Semaphore::new(0),
            chunk,
            read_permits: Semaphore::new(0),
            ranges: Mutex::default(),
            faults: Mutex::default(),
        })
    }

    /// Makes the next read that has no fault yet fail with `fault`.
    fn fail_next(&self, fault: Fault) {
        self.faults.lock().push_back(fault);
    }

    /// Returns the number of reads so far.
    fn reads(&self) -> usize {
        self.reads.load(Ordering::SeqCst)
    }
}

/// Returns the byte at `offset` of the file.
fn byte_at(offset: u64) -> u8 {
    (offset.wrapping_mul(31) >> 3) as u8
}

/// Returns the bytes of `range` of the file.
fn bytes_of(range: Range<u64>) -> Vec<u8> {
    range.map(byte_at).collect()
}

fn ufs_error(kind: ErrorKind) -> UfsError {
    UfsError::new(kind, UfsOp::Read, "fake://file", "injected fault")
}

/// A [`FakeUfs`] behind an `Arc`, which its streams can hold.
#[derive(Debug)]
struct SharedFakeUfs(Arc<FakeUfs>);

#[async_trait]
impl Ufs for SharedFakeUfs {
    fn uri(&self) -> &str {
        "fake://"
    }

    fn object_uri(&self, path: &str) -> String {
        format!("fake://{path}")
    }

    async fn stat(&self, _path: &str) -> Result<Metadata, UfsError> {
        Err(ufs_error(ErrorKind::Unsupported))
    }

    fn list(&self, _dir: &str) -> BoxStream<'static, Result<Vec<UfsEntry>, UfsError>> {
        stream::empty().boxed()
    }

    async fn read(
        &self,
        _path: &str,
        _version: &FileVersion,
        range: Range<u64>,
    ) -> Result<BoxStream<'static, Result<Bytes, UfsError>>, UfsError> {
        let ufs = Arc::clone(&self.0);
        ufs.reads.fetch_add(1, Ordering::SeqCst);
        ufs.ranges.lock().push(range.clone());
        // A real UFS never answers at once.
        tokio::task::yield_now().await;
        let fault = ufs.faults.lock().pop_front();
        if matches!(fault, Some(Fault::Hang)) {
            std::future::pending::<()>().await;
        }
        if let Some(Fault::Refuse(kind)) = fault {
            return Err(ufs_error(kind));
        }
        let mut chunks: VecDeque<Result<Bytes, UfsError>> = bytes_of(range.clone())
            .chunks(ufs.chunk)
            .map(|chunk| Ok(Bytes::copy_from_slice(chunk)))
            .collect();
        match fault {
            Some(Fault::BreakAfter(n, kind)) => {
                chunks.truncate(n);
                chunks.push_back(Err(ufs_error(kind)));
            }
            Some(Fault::CutAfter(n)) => chunks.truncate(n),
            Some(Fault::TooLong) => chunks.push_back(Ok(Bytes::from_static(b"x"))),
            _ => {}
        }
        let len = range.end - range.start;
        let open = ufs.open_bytes.fetch_add(len, Ordering::SeqCst) + len;
        ufs.most_open_bytes.fetch_max(open, Ordering::SeqCst);
        let body = Body { ufs, len, chunks };
        Ok(stream::unfold(body, |mut body| async {
            let chunk = body.chunks.pop_front()?;
            let permit = body
                .ufs
                .chunk_permits
                .acquire()
                .await
                .expect("the semaphore is never closed");
            permit.forget();
            Some((chunk, body))
        })
        .boxed())
    }

    async fn read_chosen(
        &self,
        path: &str,
        version: &FileVersion,
        choose: RangeChooser<'_>,
    ) -> Result<Option<(Range<u64>, ByteStream)>, UfsError> {
        match self.0.read_permits.acquire().await {
            Ok(permit) => permit.forget(),
            Err(_) => return Err(ufs_error(ErrorKind::Busy)),
        }
        let Some(range) = choose() else {
            return Ok(None);
        };
        let stream = self.read(path, version, range.clone()).await?;
        Ok(Some((range, stream)))
    }

    async fn read_link(&self, _path: &str) -> Result<String, UfsError> {
        Err(ufs_error(ErrorKind::Unsupported))
    }
}

/// The rest of a read's body.
struct Body {
    ufs: Arc<FakeUfs>,
    len: u64,
    chunks: VecDeque<Result<Bytes, UfsError>>,
}

impl Drop for Body {
    fn drop(&mut self) {
        self.ufs.open_bytes.fetch_sub(self.len, Ordering::SeqCst);
    }
}

/// The other nodes, which hold some blocks.
#[derive(Debug, Default)]
struct FakePeers {
    held: HashMap<BlockId, Block>,
    asked: AtomicUsize,
}

#[async_trait]
impl Peek for FakePeers {
    async fn peek(
        &self,
        _node: NodeId,
        job: &FillJob,
        _deadline: Instant,
    ) -> Result<Block, ErrorKind> {
        self.asked.fetch_add(1, Ordering::SeqCst);
        let block = self.held.get(&job.block);
        block.cloned().ok_or(ErrorKind::NotFound)
    }
}

const LEN: u32 = 256 << 10;

/// Fills over a store with a memory tier.
struct Rig {
    fills: Fills,
    store: BlockStore,
    metrics: Arc<NodeMetrics>,
}

/// Creates fills with these limits, which ask `peers` first.
async fn rig_with(limits: FillLimits, peers: FakePeers) -> Rig {
    let config = StoreConfig::new(16 << 20, None, None);
    let store = BlockStore::open(config).await.unwrap();
    let metrics = NodeMetrics::new(&mut Registry::default());
    let fills = Fills::new(store.clone(), Arc::new(peers), limits, Arc::clone(&metrics));
    Rig {
        fills,
        store,
        metrics,
    }
}

/// Creates fills with the default limits and no other nodes.
async fn rig() -> Rig {
    rig_with(FillLimits::for_memory(64 << 20), FakePeers::default()).await
}

/// Returns the job to fill block `index` from `ufs`.
fn job(ufs: &Arc<FakeUfs>, index: u64) -> FillJob {
    let start = index * u64::from(LEN);
    FillJob {
        block: BlockId::new(FileId([7; 16]), index),
        range: start..start + u64::from(LEN),
        file_size: 1 << 40,
        ufs: Arc::new(SharedFakeUfs(Arc::clone(ufs))),
        path: "file".to_owned(),
        version: FileVersion::Modified(1),
        policy: Policy::default(),
        ttl: None,
        allowance: None,
        demand: millpond_store::Demand::Read,
        former: Vec::new(),
        holders: Vec::new(),
    }
}

impl Rig {
    /// Joins the fill of a block that is not in the store yet.
    fn join(&self, job: FillJob) -> FillReader {
        match self.fills.join(job).unwrap() {
            JoinedFill::Filling(reader) => reader,
            JoinedFill::Present => panic!("the block is in the store already"),
        }
    }

    /// Waits until no fill is running.
    async fn wait_until_idle(&self) {
        while !self.fills.inner.in_flight.lock().is_empty() {
            tokio::task::yield_now().await;
        }
    }
}

/// Reads `range` of a block and checks the bytes and checksums of every chunk.
async fn read(
    mut reader: FillReader,
    index: u64,
    range: Range<u32>,
) -> Result<Tier, RequestRefusal> {
    let mut at = range.start;
    let mut tier = Tier::None;
    while at < range.end {
        let chunk = reader.next(at, range.end).await?;
        let start = index * u64::from(LEN) + u64::from(at);
        let expected = bytes_of(start..start + chunk.data.len() as u64);
        assert!(chunk.data == expected, "wrong bytes at {at}");
        let sums: Vec<u32> = millpond_proto::checksum::pieces(at, chunk.data.len() as u32)
            .map(|p| {
                let piece = &chunk.data[p.start as usize..][..p.len as usize];
                millpond_proto::checksum::crc32c(piece)
            })
            .collect();
        assert_eq!(chunk.checksums, sums);
        at += chunk.data.len() as u32;
        tier = chunk.tier;
    }
    Ok(tier)
}

#[tokio::test]
async fn many_readers_of_a_block_cost_one_read_from_the_ufs() {
    let rig = rig().await;
    let ufs = FakeUfs::unlimited(10_000);
    let readers = (0..64u32).map(|i| {
        let reader = rig.join(job(&ufs, 3));
        read(reader, 3, i * 1000..LEN - i * 777)
    });
    let tiers = futures::future::join_all(readers.collect::<Vec<_>>()).await;
    assert!(tiers.iter().all(|t| matches!(t, Ok(Tier::Ufs))));
    assert_eq!(ufs.reads(), 1);
    rig.wait_until_idle().await;
    let hit = rig.store.read_memory(&job(&ufs, 3).block, 0, LEN).unwrap();
    let expected = bytes_of(job(&ufs, 3).range);
    assert!(hit.data == expected);
    assert_eq!(&hit.checksums[..], &page_checksums(&expected)[..]);
    assert_eq!(rig.metrics.ufs_bytes.get(), u64::from(LEN));
}

#[tokio::test]
async fn a_filled_block_is_read_from_the_store() {
    let rig = rig().await;
    let ufs = FakeUfs::unlimited(10_000);
    rig.join(job(&ufs, 0)).finished().await.unwrap();
    assert!(matches!(
        rig.fills.join(job(&ufs, 0)),
        Ok(JoinedFill::Present)
    ));
    assert_eq!(ufs.reads(), 1);
}

#[tokio::test]
async fn a_cancelled_reader_does_not_cancel_the_fill_for_the_others() {
    let rig = rig().await;
    let ufs = FakeUfs::without_chunk_permits(50_000);
    let first = rig.join(job(&ufs, 0));
    let second = rig.join(job(&ufs, 0));
    tokio::task::yield_now().await;
    drop(first);
    ufs.chunk_permits.add_permits(100);
    assert_eq!(read(second, 0, 0..LEN).await.unwrap(), Tier::Ufs);
    assert_eq!(ufs.reads(), 1);
}

#[tokio::test]
async fn a_fill_without_readers_still_stores_the_block() {
    let rig = rig().await;
    let ufs = FakeUfs::without_chunk_permits(50_000);
    drop(rig.join(job(&ufs, 0)));
    tokio::task::yield_now().await;
    ufs.chunk_permits.add_permits(100);
    rig.wait_until_idle().await;
    assert_eq!(rig.store.locate(&job(&ufs, 0).block), Tier::Memory);
}

#[tokio::test]
async fn readers_get_bytes_before_the_block_is_complete() {
    let rig = rig().await;
    let ufs = FakeUfs::without_chunk_permits(64 << 10);
    let mut reader = rig.join(job(&ufs, 0));
    ufs.chunk_permits.add_permits(1);
    let first = reader.next(100, LEN).await.unwrap();
    assert_eq!(first.data.len(), (64 << 10) - 100);
    assert_eq!(rig.store.locate(&job(&ufs, 0).block), Tier::None);
    // The bytes behind the first chunk have not arrived yet.
    let mut ahead = rig.join(job(&ufs, 0));
    let waiting = tokio::time::timeout(Duration::from_millis(20), ahead.next(LEN - 5, LEN));
    assert!(waiting.await.is_err());
    ufs.chunk_permits.add_permits(100);
    assert_eq!(ahead.next(LEN - 5, LEN).await.unwrap().data.len(), 5);
    read(reader, 0, 64 << 10..LEN).await.unwrap();
}

#[tokio::test]
async fn a_failure_reaches_all_readers_and_the_next_one_starts_a_new_fill() {
    let rig = rig().await;
    let ufs = FakeUfs::unlimited(50_000);
    ufs.fail_next(Fault::Refuse(ErrorKind::Unavailable));
    let readers = (0..8).map(|_| read(rig.join(job(&ufs, 0)), 0, 0..LEN));
    for outcome in futures::future::join_all(readers.collect::<Vec<_>>()).await {
        let error = outcome.unwrap_err();
        assert_eq!(error.kind, ErrorKind::Unavailable);
        assert!(error.message.contains("injected fault"));
    }
    assert_eq!(ufs.reads(), 1);
    read(rig.join(job(&ufs, 0)), 0, 0..LEN).await.unwrap();
    assert_eq!(ufs.reads(), 2);
}

#[tokio::test]
async fn a_changed_object_is_stale_and_none_of_its_bytes_are_stored() {
    let rig = rig().await;
    let ufs = FakeUfs::unlimited(64 << 10);
    for fault in [
        Fault::Refuse(ErrorKind::Stale),
        Fault::BreakAfter(3, ErrorKind::Stale),
        // The store says only after the last byte that the bytes are of another version.
        Fault::BreakAfter(4, ErrorKind::Stale),
    ] {
        ufs.fail_next(fault);
        let error = rig.join(job(&ufs, 0)).finished().await.unwrap_err();
        assert_eq!(error.kind, ErrorKind::Stale, "{fault:?}");
        assert_eq!(rig.store.locate(&job(&ufs, 0).block), Tier::None);
    }
}

#[tokio::test]
async fn a_body_of_the_wrong_length_is_never_stored() {
    let rig = rig().await;
    let ufs = FakeUfs::unlimited(64 << 10);
    for fault in [Fault::CutAfter(2), Fault::CutAfter(0), Fault::TooLong] {
        ufs.fail_next(fault);
        let error = rig.join(job(&ufs, 0)).finished().await.unwrap_err();
        assert!(
            error.message.contains("were asked for"),
            "{fault:?}: {error}"
        );
        assert!(error.kind.try_next_source());
        assert_eq!(rig.store.locate(&job(&ufs, 0).block), Tier::None);
    }
}

#[tokio::test]
async fn a_fill_fails_when_the_ufs_sends_nothing() {
    let limits = FillLimits {
        stall: Duration::from_millis(50),
        ..FillLimits::for_memory(64 << 20)
    };
    let rig = rig_with(limits, FakePeers::default()).await;
    let ufs = FakeUfs::without_chunk_permits(64 << 10);
    ufs.chunk_permits.add_permits(1);
    let error = rig.join(job(&ufs, 0)).finished().await.unwrap_err();
    assert!(error.message.contains("(65536 of "), "{error}");
    assert_eq!(error.kind, ErrorKind::Timeout);
}

#[tokio::test]
async fn bytes_in_flight_never_exceed_the_budget() {
    let budget = u64::from(LEN) * 3;
    let rig = rig_with(FillLimits::for_memory(budget), FakePeers::default()).await;
    let ufs = FakeUfs::unlimited(20_000);
    let readers: Vec<_> = (0..40)
        .map(|i| read(rig.join(job(&ufs, i)), i, 0..LEN))
        .collect();
    for outcome in futures::future::join_all(readers).await {
        outcome.unwrap();
    }
    assert_eq!(ufs.reads(), 40);
    let most = ufs.most_open_bytes.load(Ordering::SeqCst);
    assert!(most <= budget, "{most} bytes were in flight");
    rig.wait_until_idle().await;
    assert_eq!(rig.fills.inner.budget.used(), 0);
}

#[tokio::test]
async fn fills_fail_as_busy_when_there_are_too_many_or_they_wait_too_long() {
    let limits = FillLimits {
        queued: 2,
        patience: Duration::from_millis(20),
        ..FillLimits::for_memory(u64::from(LEN))
    };
    let rig = rig_with(limits, FakePeers::default()).await;
    let ufs = FakeUfs::without_chunk_permits(64 << 10);
    let _running = rig.join(job(&ufs, 0));
    let mut waiting = rig.join(job(&ufs, 1));
    let refused = rig.fills.join(job(&ufs, 2)).unwrap_err();
    assert_eq!(refused.kind, ErrorKind::Busy);
    let error = waiting.finished().await.unwrap_err();
    assert_eq!(error.kind, ErrorKind::Busy);
}

#[tokio::test]
async fn a_block_that_another_node_holds_is_not_read_from_the_ufs() {
    let ufs = FakeUfs::unlimited(50_000);
    let held = Block::new(Bytes::from(bytes_of(job(&ufs, 0).range)));
    let peers = FakePeers {
        held: HashMap::from([(job(&ufs, 0).block, held)]),
        ..FakePeers::default()
    };
    let rig = rig_with(FillLimits::for_memory(64 << 20), peers).await;
    let with_holder = |index| FillJob {
        holders: vec![NodeId(9)],
        ..job(&ufs, index)
    };
    let tier = read(rig.join(with_holder(0)), 0, 10..LEN).await.unwrap();
    assert_eq!((tier, ufs.reads()), (Tier::Peer, 0));
    let tier = read(rig.join(with_holder(1)), 1, 10..LEN).await.unwrap();
    assert_eq!((tier, ufs.reads()), (Tier::Ufs, 1));
    assert_eq!(rig.metrics.peer_bytes.get(), u64::from(LEN));
}

#[tokio::test]
async fn a_block_of_the_wrong_length_from_another_node_is_ignored() {
    let ufs = FakeUfs::unlimited(50_000);
    let short = Block::new(Bytes::from_static(b"short"));
    let peers = FakePeers {
        held: HashMap::from([(job(&ufs, 0).block, short)]),
        ..FakePeers::default()
    };
    let rig = rig_with(FillLimits::for_memory(64 << 20), peers).await;
    let job = FillJob {
        holders: vec![NodeId(9)],
        ..job(&ufs, 0)
    };
    let tier = read(rig.join(job), 0, 0..LEN).await.unwrap();
    assert_eq!((tier, ufs.reads()), (Tier::Ufs, 1));
}

#[tokio::test]
async fn a_peek_joins_only_fills_that_read_the_ufs() {
    let rig = rig().await;
    let ufs = FakeUfs::without_chunk_permits(64 << 10);
    let block = job(&ufs, 0).block;
    assert!(rig.fills.join_ufs_read(&block).is_none());
    let mut first = rig.join(job(&ufs, 0));
    // The fill has not started to read from the UFS. It might still ask the very node that peeks.
    assert!(rig.fills.join_ufs_read(&block).is_none());
    ufs.chunk_permits.add_permits(1);
    first.next(0, 1).await.unwrap();
    let joined = rig.fills.join_ufs_read(&block).unwrap();
    ufs.chunk_permits.add_permits(100);
    read(joined, 0, 0..LEN).await.unwrap();
    assert_eq!(ufs.reads(), 1);
}

#[tokio::test]
async fn a_shutdown_ends_fills_and_fails_their_readers() {
    let rig = rig().await;
    let ufs = FakeUfs::without_chunk_permits(64 << 10);
    let mut reader = rig.join(job(&ufs, 0));
    tokio::task::yield_now().await;
    rig.fills.shutdown().await;
    let error = reader.finished().await.unwrap_err();
    assert!(error.message.contains("shutting down"), "{error}");
    assert!(rig.fills.join(job(&ufs, 1)).is_err());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// With any chunks, ranges and failures, a reader gets the correct bytes or an error, and each successful round
    /// costs one read.
    #[test]
    fn readers_get_the_right_bytes_or_an_error(
        chunk in 1_000usize..200_000,
        ranges in proptest::collection::vec((0..LEN, 1..LEN), 1..12),
        broken in proptest::option::of(0usize..6),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async {
            let rig = rig().await;
            let ufs = FakeUfs::unlimited(chunk);
            if let Some(after) = broken {
                ufs.fail_next(Fault::BreakAfter(after, ErrorKind::Timeout));
            }
            let readers = ranges.iter().map(|&(start, len)| {
                read(rig.join(job(&ufs, 5)), 5, start..LEN.min(start + len))
            });
            for outcome in futures::future::join_all(readers.collect::<Vec<_>>()).await {
                match outcome {
                    Ok(tier) => assert_eq!(tier, Tier::Ufs),
                    Err(error) => assert_eq!((error.kind, broken.is_some()), (ErrorKind::Timeout, true)),
                }
            }
            assert_eq!(ufs.reads(), 1);
            rig.wait_until_idle().await;
            let kept = rig.store.locate(&job(&ufs, 5).block) == Tier::Memory;
            assert_eq!(kept, broken.is_none());
        });
    }
}

/// Begins as many of 100 fills behind readers as are admitted, and cancels all their callers.
async fn begin_in_background(rig: &Rig, ufs: &Arc<FakeUfs>) -> usize {
    let joins = (0..100).map(|index| {
        rig.fills
            .join_behind_readers(MountId(0), job(ufs, 2 * index))
    });
    let _ = tokio::time::timeout(Duration::from_secs(1), futures::future::join_all(joins)).await;
    // The paused clock moves on when the fills have got as far as they can.
    tokio::time::sleep(Duration::from_secs(1)).await;
    rig.fills.inner.in_flight.lock().len()
}

#[tokio::test(start_paused = true)]
async fn background_fills_take_all_free_requests_but_few_places_in_the_queue() {
    for (free, begun) in [(0, 48), (30, 78), (100, 100)] {
        let ufs = FakeUfs::without_permits(64 << 10);
        ufs.read_permits.add_permits(free);
        ufs.faults.lock().extend([Fault::Hang; 100]);
        assert_eq!(begin_in_background(&rig().await, &ufs).await, begun);
        assert_eq!(ufs.reads(), free);
    }
}

#[tokio::test(start_paused = true)]
async fn background_fills_leave_memory_for_readers() {
    let rig = rig_with(
        FillLimits::for_memory(8 * u64::from(LEN)),
        FakePeers::default(),
    )
    .await;
    let stuck = FakeUfs::without_chunk_permits(64 << 10);
    assert_eq!(begin_in_background(&rig, &stuck).await, 6);
    let reader = rig.join(job(&FakeUfs::unlimited(64 << 10), 100));
    assert_eq!(read(reader, 100, 0..LEN).await.unwrap(), Tier::Ufs);
}

#[tokio::test]
async fn parts_that_are_being_sent_keep_only_the_blocks_that_count_as_fills() {
    let limits = FillLimits::for_memory(4 * u64::from(LEN));
    let fills = rig_with(limits, FakePeers::default()).await.fills;
    let blocks: Vec<_> = (0..8)
        .map(|it| Bytes::from(vec![it; LEN as usize]))
        .collect();
    let send = |block: &Bytes| fills.part_to_send(block.slice(10..20), LEN);
    let parts: Vec<_> = blocks.iter().map(send).collect();
    assert!(parts.iter().zip(&blocks).all(|(it, of)| *it == of[10..20]));
    assert_eq!(blocks.iter().filter(|it| !it.is_unique()).count(), 2);
    assert!(fills.has_memory(2 * LEN) && !fills.has_memory(2 * LEN + 1));
    drop(parts);
    assert!(fills.has_memory(4 * LEN));
}
