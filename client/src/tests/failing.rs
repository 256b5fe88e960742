//! Requests to a UFS that fails for a while.

use std::ops::Range;

use async_trait::async_trait;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_proto::{ErrorKind, FileVersion, MountId};
use millpond_ufs::ufs::{ByteStream, EntryStream};
use millpond_ufs::{Metadata, Ufs, UfsContext, UfsError, UfsOp};
use tokio::time::Instant;

use super::*;
use crate::cluster::ClusterService;
use crate::cluster::snapshot::Snapshot;
use crate::metrics::ClientMetrics;

/// Fails the next calls with `kind`, as many as `failing` says, and passes the others to `inner`.
#[derive(Debug)]
struct Flaky {
    inner: Arc<dyn Ufs>,
    kind: ErrorKind,
    failing: AtomicU32,
    calls: AtomicU32,
}

impl Flaky {
    /// Counts a call, and returns the error if it has to fail.
    fn check(&self) -> Result<(), UfsError> {
        self.calls.fetch_add(1, Ordering::SeqCst);
        let left = |n: u32| n.checked_sub(1);
        match self
            .failing
            .try_update(Ordering::SeqCst, Ordering::SeqCst, left)
        {
            Ok(_) => Err(UfsError::new(self.kind, UfsOp::Read, "flaky:", "as told")),
            Err(_) => Ok(()),
        }
    }
}

#[async_trait]
impl Ufs for Flaky {
    fn uri(&self) -> &str {
        self.inner.uri()
    }

    fn object_uri(&self, path: &str) -> String {
        self.inner.object_uri(path)
    }

    async fn stat(&self, path: &str) -> Result<Metadata, UfsError> {
        self.check()?;
        self.inner.stat(path).await
    }

    fn list(&self, dir: &str) -> EntryStream {
        match self.check() {
            Ok(()) => self.inner.list(dir),
            Err(error) => stream::iter([Err(error)]).boxed(),
        }
    }

    async fn read(
        &self,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<ByteStream, UfsError> {
        self.check()?;
        self.inner.read(path, version, range).await
    }

    async fn read_link(&self, path: &str) -> Result<String, UfsError> {
        self.inner.read_link(path).await
    }
}

/// Starts a client that mounts `uri` at `/` behind a [`Flaky`] layer.
async fn flaky(uri: &str, kind: ErrorKind) -> (FileSystem, Arc<Flaky>) {
    let options = BTreeMap::new();
    let inner = millpond_ufs::open(uri, &options, UfsContext::detached()).await;
    let flaky = Arc::new(Flaky {
        inner: inner.unwrap(),
        kind,
        failing: AtomicU32::new(0),
        calls: AtomicU32::new(0),
    });
    // No cached metadata expires during a test, however busy the machine is.
    let config = ClientConfig {
        metadata_ttl: Duration::from_secs(3600),
        ..small()
    };
    let snapshot = Snapshot::standalone(uri, options, config.block_size);
    let ufs: Arc<dyn Ufs> = Arc::<Flaky>::clone(&flaky);
    snapshot.store(MountId(0)).unwrap().preset(ufs);
    let metrics = ClientMetrics::new(&mut Registry::default());
    let cluster = ClusterService::new(config, metrics, UfsContext::detached(), None, snapshot);
    (FileSystem::start(cluster).await.unwrap(), flaky)
}

#[tokio::test]
async fn a_read_succeeds_if_the_store_recovers_before_the_deadline() {
    let (store, uri) = fresh_store();
    store.put("f", "content");
    for kind in ErrorKind::ALL
        .into_iter()
        .filter(|kind| kind.try_next_source())
    {
        let (fs, flaky) = flaky(&uri, kind).await;
        let file = fs.open("/f").await.unwrap();
        flaky.failing.store(3, Ordering::SeqCst);
        assert_eq!(file.read(0, 100).await.unwrap(), "content", "{kind}");
        assert_eq!(fs.services.cluster.metrics.retries.get(), 3);
    }
}

#[tokio::test]
async fn a_damaged_object_is_reported_after_few_attempts() {
    let (store, uri) = fresh_store();
    store.put("f", "content");
    let (fs, flaky) = flaky(&uri, ErrorKind::Corrupt).await;
    let file = fs.open("/f").await.unwrap();
    flaky.failing.store(1000, Ordering::SeqCst);
    assert_eq!(
        file.read(0, 100).await.unwrap_err().kind(),
        ErrorKind::Corrupt
    );
    assert_eq!(fs.services.cluster.metrics.retries.get(), 3);
}

#[tokio::test(start_paused = true)]
async fn permanent_errors_are_returned_at_once_and_not_cached() {
    let (store, uri) = fresh_store();
    store.put("f", "content");
    let (fs, flaky) = flaky(&uri, ErrorKind::Denied).await;
    let file = fs.open("/f").await.unwrap();
    flaky.failing.store(1, Ordering::SeqCst);
    let started = Instant::now();
    assert_eq!(
        file.read(0, 100).await.unwrap_err().kind(),
        ErrorKind::Denied
    );
    assert!(started.elapsed().is_zero());
    assert_eq!(
        file.read(0, 100).await.unwrap(),
        "content",
        "the error was cached"
    );
}

#[tokio::test]
async fn metadata_errors_are_not_cached() {
    let (store, uri) = fresh_store();
    store.put("f", "content");
    let (fs, flaky) = flaky(&uri, ErrorKind::Denied).await;
    flaky.failing.store(2, Ordering::SeqCst);
    let error = fs.stat("/f").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Denied);
    assert!(count_entries(&fs).await.is_err());
    assert_eq!(fs.stat("/f").await.unwrap().size, 7);
    assert_eq!(count_entries(&fs).await.unwrap(), 1);
}

#[tokio::test]
async fn look_ups_and_listings_succeed_if_the_store_recovers() {
    let (store, uri) = fresh_store();
    store.put("f", "content");
    for kind in [ErrorKind::Unavailable, ErrorKind::Timeout, ErrorKind::Busy] {
        let (fs, flaky) = flaky(&uri, kind).await;
        flaky.failing.store(2, Ordering::SeqCst);
        assert_eq!(fs.stat("/f").await.unwrap().size, 7, "{kind}");
        flaky.failing.store(2, Ordering::SeqCst);
        assert_eq!(count_entries(&fs).await.unwrap(), 1, "{kind}");
        assert_eq!(fs.services.cluster.metrics.metadata_retries.get(), 4);
    }
}

/// Returns the number of entries in the root.
async fn count_entries(fs: &FileSystem) -> Result<usize, crate::ClientError> {
    let pages: Vec<_> = fs.list("/").try_collect().await?;
    Ok(pages.iter().map(Vec::len).sum())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_stats_of_one_path_cost_one_request() {
    let (store, uri) = fresh_store();
    store.put("f", "content");
    let (fs, flaky) = flaky(&uri, ErrorKind::Unavailable).await;
    let stats = (0..50).map(|_| {
        let fs = fs.clone();
        async move { fs.stat("/f").await.unwrap().size }
    });
    assert_eq!(futures::future::join_all(stats).await, [7; 50]);
    assert_eq!(flaky.calls.load(Ordering::SeqCst), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_read_counts_as_failed_and_one_of_a_changed_file_does_not() {
    let s3 = millpond_s3_fixture::S3Fixture::start().await;
    s3.create_bucket("lake");
    s3.put_generated("lake", "f", 64 * MIB, 1);
    let fs = standalone_with("s3://lake", s3.options(), small()).await;
    let accounts = &fs.services.cluster.accounts;
    let file = fs.open("/f").await.unwrap();
    s3.faults().fail_all(403);
    file.read(30 * MIB, 1).await.unwrap_err();
    assert_eq!(accounts.failed_reads(), 1);
    s3.faults().clear();
    s3.put_generated("lake", "f", 64 * MIB, 2);
    file.read(50 * MIB, 1).await.unwrap_err();
    assert_eq!(accounts.failed_reads(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_look_ups_and_opens_count_once_and_ordinary_answers_do_not() {
    let s3 = millpond_s3_fixture::S3Fixture::start().await;
    s3.create_bucket("lake");
    let fs = standalone_with("s3://lake", s3.options(), small()).await;
    let accounts = &fs.services.cluster.accounts;
    s3.faults().fail_all(403);
    fs.stat("/a").await.unwrap_err();
    fs.look_up_on_path("/b").await.unwrap_err();
    fs.open("/c").await.unwrap_err();
    assert_eq!(accounts.failed_reads(), 3);
    s3.faults().clear();
    fs.open("/missing").await.unwrap_err();
    fs.open("/").await.unwrap_err();
    assert_eq!(accounts.failed_reads(), 3);
    assert!(accounts.look_up_wait_us() > 0);
    assert_eq!(accounts.wait_us(), 0, "nobody has waited for data");
}
