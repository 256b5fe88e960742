//! Tests of the limits, with stores that hang, refuse and count.

use std::time::Duration;

use async_trait::async_trait;
use prometheus_client::registry::Registry;

use super::*;
use crate::context::{InFlightLimit, UfsContext};
use crate::memory::MemoryStore;
use crate::metadata::Metadata;
use crate::options::tests::text_map;
use crate::ufs::EntryStream;

/// A store that never answers.
#[derive(Debug)]
pub(crate) struct Stuck;

#[async_trait]
impl Ufs for Stuck {
    fn uri(&self) -> &str {
        "stuck:"
    }

    fn object_uri(&self, path: &str) -> String {
        format!("stuck:{path}")
    }

    async fn stat(&self, _: &str) -> Result<Metadata, UfsError> {
        std::future::pending().await
    }

    fn list(&self, _: &str) -> EntryStream {
        futures::stream::pending().boxed()
    }

    async fn read(
        &self,
        _: &str,
        _: &FileVersion,
        range: Range<u64>,
    ) -> Result<ByteStream, UfsError> {
        if range.is_empty() {
            return Ok(futures::stream::pending().boxed());
        }
        std::future::pending().await
    }

    async fn read_link(&self, _: &str) -> Result<String, UfsError> {
        std::future::pending().await
    }
}

const VERSION: FileVersion = FileVersion::Modified(0);

fn metrics() -> Arc<UfsMetrics> {
    Arc::new(UfsMetrics::new(&mut Registry::default()))
}

/// Returns [`Stuck`] with a limit of `slots` within the limit `process`, and its metrics.
fn stuck(slots: u32, process: &InFlightLimit) -> (Limited, Arc<UfsMetrics>) {
    let metrics = metrics();
    let limiter = RequestLimiter::new(slots, process, Arc::clone(&metrics));
    let patience = Duration::from_millis(20);
    let counted = Arc::clone(&metrics);
    let limited = Limited::new(
        Arc::new(Stuck),
        limiter,
        Rates::default(),
        patience,
        counted,
    );
    (limited, metrics)
}

#[tokio::test]
async fn an_open_stream_holds_its_slot_until_dropped() {
    let (ufs, metrics) = stuck(1, &InFlightLimit::default());
    let stream = ufs.read("a", &VERSION, 0..0).await.expect("a slot is free");
    let busy = ufs.read("a", &VERSION, 0..0).await.err();
    assert_eq!(busy.expect("no slot").kind(), ErrorKind::Busy);
    assert_eq!((metrics.in_flight(), metrics.waiting()), (1, 0));
    drop(stream);
    assert!(ufs.read("a", &VERSION, 0..0).await.is_ok());
    assert_eq!(metrics.in_flight(), 0);
}

#[tokio::test]
async fn idle_streams_do_not_block_metadata_calls() {
    let (ufs, metrics) = stuck(8, &InFlightLimit::default());
    let mut streams = Vec::new();
    while let Ok(stream) = ufs.read("a", &VERSION, 0..0).await {
        streams.push(stream);
    }
    assert_eq!(streams.len(), 7);
    let mut stat = ufs.stat("a");
    assert!(futures::poll!(stat.as_mut()).is_pending());
    assert_eq!(metrics.in_flight(), 8, "it is at the store");
}

#[tokio::test]
async fn the_mounts_of_a_process_share_its_limit() {
    let process = InFlightLimit::at_most(2);
    let (first, _) = stuck(8, &process);
    let (second, _) = stuck(8, &process);
    let held = first.read("a", &VERSION, 0..0).await;
    assert!(held.is_ok());
    let busy = second.read("a", &VERSION, 0..0).await.err();
    assert_eq!(busy.expect("no slot").kind(), ErrorKind::Busy);
    drop(held);
    assert!(second.read("a", &VERSION, 0..0).await.is_ok());
}

#[tokio::test]
async fn a_closed_mount_is_not_counted() {
    let (ufs, metrics) = stuck(8, &InFlightLimit::default());
    assert_eq!(metrics.in_flight_limit(), 8);
    drop(ufs);
    assert_eq!(metrics.in_flight_limit(), 0);
}

#[tokio::test]
async fn the_range_of_a_read_is_chosen_when_it_is_sent() {
    let (ufs, metrics) = stuck(1, &InFlightLimit::default());
    let held = ufs.read("a", &VERSION, 0..0).await.expect("a slot");
    let decided = std::sync::atomic::AtomicBool::new(false);
    let choose = || {
        decided.store(true, std::sync::atomic::Ordering::SeqCst);
        None
    };
    let mut read = ufs.read_chosen("a", &VERSION, Box::new(choose));
    assert!(futures::poll!(read.as_mut()).is_pending());
    assert!(!decided.load(std::sync::atomic::Ordering::SeqCst));
    drop(held);
    assert!(read.await.expect("nothing failed").is_none());
    assert!(decided.load(std::sync::atomic::Ordering::SeqCst));
    assert_eq!(metrics.in_flight(), 0, "it did not go out");
}

/// Opens a memory store with one object of 400 kB, and returns it with the version of the object.
async fn opened(name: &str, options: &[(&str, &str)]) -> (Arc<dyn Ufs>, FileVersion) {
    let version = MemoryStore::named(name).put("f", vec![7; 400_000]);
    let options = text_map(options);
    let uri = format!("memory:///{name}");
    let ufs = crate::open(&uri, &options, UfsContext::detached()).await;
    (ufs.expect("it opens"), version)
}

#[tokio::test]
async fn reads_together_stay_within_the_bandwidth_of_the_mount() {
    let (ufs, version) = opened("limited_bandwidth", &[("ufs_bandwidth", "1MB/s")]).await;
    let start = Instant::now();
    let reads = (0..4).map(|n| {
        let range = n * 100_000..(n + 1) * 100_000;
        crate::read_to_bytes(&*ufs, "f", &version, range)
    });
    for read in futures::future::join_all(reads).await {
        assert_eq!(read.expect("it only waits").len(), 100_000);
    }
    // The first read uses the burst, and the last does not wait for its own bytes.
    assert!(start.elapsed() >= Duration::from_millis(190));
}

#[tokio::test]
async fn bytes_that_were_not_read_are_not_charged() {
    let (ufs, version) = opened("limited_unused", &[("ufs_bandwidth", "10kB/s")]).await;
    for _ in 0..200 {
        // If the bytes were charged, each read would take 40 s.
        drop(ufs.read("f", &version, 0..400_000).await.expect("no wait"));
    }
}

#[tokio::test]
async fn requests_beyond_the_budget_wait() {
    let (ufs, _) = opened("limited_requests", &[("ufs_requests", "20")]).await;
    let start = Instant::now();
    for _ in 0..8 {
        ufs.stat("f").await.expect("it only waits");
    }
    // Two at once, then one every 50 ms.
    assert!(start.elapsed() >= Duration::from_millis(290));
}

#[tokio::test]
async fn a_call_that_waits_too_long_fails_and_names_the_option_to_raise() {
    for (name, option) in [
        ("limited_busy_bytes", ("ufs_bandwidth", "1kB/s")),
        ("limited_busy_requests", ("ufs_requests", "1")),
    ] {
        let (ufs, version) = opened(name, &[option, ("timeout", "20ms")]).await;
        // At these rates each read takes seconds, however fast the machine is.
        let reads = (0..100).map(|_| crate::read_to_bytes(&*ufs, "f", &version, 0..100_000));
        let busy = futures::future::join_all(reads).await;
        let busy: Vec<_> = busy.into_iter().filter_map(Result::err).collect();
        assert!(!busy.is_empty());
        for error in busy {
            assert_eq!(error.kind(), ErrorKind::Busy);
            assert!(error.to_string().contains(option.0), "{error}");
        }
    }
}

/// A store that refuses every request as too many.
#[derive(Debug)]
struct Refusing;

fn refusal() -> UfsError {
    UfsError::new(ErrorKind::Busy, UfsOp::Stat, "refusing:", "slow down")
}

#[async_trait]
impl Ufs for Refusing {
    fn uri(&self) -> &str {
        "refusing:"
    }

    fn object_uri(&self, path: &str) -> String {
        format!("refusing:{path}")
    }

    async fn stat(&self, _: &str) -> Result<Metadata, UfsError> {
        Err(refusal())
    }

    fn list(&self, _: &str) -> EntryStream {
        futures::stream::iter([Err(refusal())]).boxed()
    }

    async fn read(
        &self,
        _: &str,
        _: &FileVersion,
        range: Range<u64>,
    ) -> Result<ByteStream, UfsError> {
        match range.is_empty() {
            true => Ok(futures::stream::iter([Err(refusal())]).boxed()),
            false => Err(refusal()),
        }
    }

    async fn read_link(&self, _: &str) -> Result<String, UfsError> {
        Err(refusal())
    }
}

#[tokio::test]
async fn a_store_that_refuses_gets_fewer_requests_at_once() {
    let metrics = metrics();
    let limiter = RequestLimiter::new(16, &InFlightLimit::default(), Arc::clone(&metrics));
    let (patience, counted) = (Duration::from_secs(10), Arc::clone(&metrics));
    let refusing = Arc::new(Refusing);
    let ufs = Limited::new(refusing, limiter, Rates::default(), patience, counted);
    let mut limits = vec![metrics.in_flight_limit()];
    assert!(ufs.stat("a").await.is_err());
    limits.push(metrics.in_flight_limit());
    assert!(ufs.read("a", &VERSION, 0..1).await.is_err());
    limits.push(metrics.in_flight_limit());
    let mut broken = ufs.read("a", &VERSION, 0..0).await.expect("it begins");
    assert!(broken.next().await.expect("an end").is_err());
    limits.push(metrics.in_flight_limit());
    assert!(ufs.list("").next().await.expect("an end").is_err());
    limits.push(metrics.in_flight_limit());
    assert_eq!(limits, [16, 11, 7, 4, 2]);
    assert_eq!(metrics.backoffs(), 4);
}

#[tokio::test]
async fn invalid_rates_are_refused() {
    for (option, value) in [
        ("ufs_bandwidth", "fast"),
        ("ufs_bandwidth", "0"),
        ("ufs_requests", "0"),
        ("ufs_requests", "-3"),
    ] {
        let options = text_map(&[(option, value)]);
        let context = UfsContext::detached();
        let error = crate::open("memory:///limited_wrong", &options, context).await;
        let error = error.expect_err("no meaning");
        assert_eq!(error.kind(), ErrorKind::Invalid);
        let text = error.to_string();
        assert!(
            text.contains(option) && text.contains("unlimited"),
            "{text}"
        );
    }
}

/// A store that serves so many reads at a time, and refuses further ones.
#[derive(Debug)]
struct Narrow(Arc<dyn Ufs>, tokio::sync::Semaphore);

#[async_trait]
impl Ufs for Narrow {
    fn uri(&self) -> &str {
        self.0.uri()
    }

    fn object_uri(&self, path: &str) -> String {
        self.0.object_uri(path)
    }

    async fn stat(&self, path: &str) -> Result<Metadata, UfsError> {
        self.0.stat(path).await
    }

    fn list(&self, dir: &str) -> EntryStream {
        self.0.list(dir)
    }

    async fn read(&self, _: &str, _: &FileVersion, _: Range<u64>) -> Result<ByteStream, UfsError> {
        let slot = self.1.try_acquire();
        tokio::time::sleep(Duration::from_millis(100)).await;
        slot.map(|_| futures::stream::empty().boxed())
            .map_err(|_| refusal())
    }

    async fn read_link(&self, path: &str) -> Result<String, UfsError> {
        self.0.read_link(path).await
    }
}

#[tokio::test(start_paused = true)]
async fn a_head_start_fails_no_read_of_a_store_that_takes_fewer() {
    for (capacity, limit) in [(400, 384), (100, 96), (40, 32)] {
        let metrics = metrics();
        let limiter = RequestLimiter::new(384, &InFlightLimit::default(), Arc::clone(&metrics));
        limiter.start_at(384);
        let store = Arc::new(Narrow(
            Arc::new(Refusing),
            tokio::sync::Semaphore::new(capacity),
        ));
        let patience = Duration::from_secs(30);
        let ufs = Limited::new(
            store,
            limiter,
            Rates::default(),
            patience,
            Arc::clone(&metrics),
        );
        let reads = (0..250).map(|_| async { ufs.read("f", &VERSION, 0..0).await.is_ok() });
        assert!(
            !futures::future::join_all(reads).await.contains(&false),
            "{capacity}"
        );
        assert!(
            (limit..2 * limit).contains(&metrics.in_flight_limit()),
            "{capacity}"
        );
    }
}
