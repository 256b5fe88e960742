//! The end of readahead with its reader, and the memory limit for all fetches.

use std::ops::Range;
use std::sync::atomic::AtomicU64;

use async_trait::async_trait;
use futures::{StreamExt as _, stream};
use millpond_proto::{FileVersion, MountId};
use millpond_ufs::ufs::{ByteStream, EntryStream};
use millpond_ufs::{Metadata, Ufs, UfsContext, UfsError, read_to_bytes};
use tokio::sync::watch;

use super::node::{client_with, mounts};
use super::*;
use crate::HintList;

/// A UFS that sends the bytes of files up to a limit, and counts them.
#[derive(Debug)]
struct Gated {
    inner: Arc<dyn Ufs>,
    limit: watch::Sender<u64>,
    /// Pause before each chunk.
    pause: Duration,
    /// Bytes that were requested.
    asked: AtomicU64,
    /// Bytes that were sent.
    sent: Arc<AtomicU64>,
    in_flight: Arc<InFlightBytes>,
}

/// Bytes of the requests in flight, for all UFS of one client.
#[derive(Debug, Default)]
struct InFlightBytes {
    now: AtomicU64,
    most: AtomicU64,
}

/// A request in flight.
struct Request {
    all: Arc<InFlightBytes>,
    len: u64,
}

impl Request {
    fn new(all: &Arc<InFlightBytes>, len: u64) -> Self {
        let now = all.now.fetch_add(len, Ordering::SeqCst) + len;
        all.most.fetch_max(now, Ordering::SeqCst);
        Self {
            all: Arc::clone(all),
            len,
        }
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        self.all.now.fetch_sub(self.len, Ordering::SeqCst);
    }
}

const CHUNK: usize = 64 << 10;

#[async_trait]
impl Ufs for Gated {
    fn uri(&self) -> &str {
        self.inner.uri()
    }

    fn object_uri(&self, path: &str) -> String {
        self.inner.object_uri(path)
    }

    async fn stat(&self, path: &str) -> Result<Metadata, UfsError> {
        self.inner.stat(path).await
    }

    fn list(&self, dir: &str) -> EntryStream {
        self.inner.list(dir)
    }

    async fn read(
        &self,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<ByteStream, UfsError> {
        let len = range.end - range.start;
        self.asked.fetch_add(len, Ordering::SeqCst);
        let request = Request::new(&self.in_flight, len);
        let data = read_to_bytes(&*self.inner, path, version, range.clone()).await?;
        let state = (data, range.start, self.limit.subscribe(), request);
        let (sent, pause) = (Arc::clone(&self.sent), self.pause);
        let chunks = stream::unfold(state, move |(mut rest, at, mut limit, request)| {
            let sent = Arc::clone(&sent);
            async move {
                if rest.is_empty() {
                    return None;
                }
                let chunk = rest.split_to(rest.len().min(CHUNK));
                let end = at + chunk.len() as u64;
                limit.wait_for(|limit| end <= *limit).await.unwrap();
                tokio::time::sleep(pause).await;
                sent.fetch_add(chunk.len() as u64, Ordering::SeqCst);
                Some((Ok(chunk), (rest, end, limit, request)))
            }
        });
        Ok(chunks.boxed())
    }

    async fn read_link(&self, path: &str) -> Result<String, UfsError> {
        self.inner.read_link(path).await
    }
}

impl Gated {
    fn sent(&self) -> u64 {
        self.sent.load(Ordering::SeqCst)
    }

    fn asked(&self) -> u64 {
        self.asked.load(Ordering::SeqCst)
    }

    /// Raises the limit: the bytes before `limit` of each file are sent from now on.
    fn let_through(&self, limit: u64) {
        self.limit.send_replace(limit);
    }
}

const SIZE: u64 = 32 * MIB;

/// Starts a client with `memory` bytes. Its mounts `/a` and `/b` are behind [`Gated`] layers, and each has a file `f`
/// of [`SIZE`] bytes.
async fn gated(memory: u64, pause: Duration) -> (FileSystem, [Arc<Gated>; 2], Arc<Vec<u8>>) {
    let data = Arc::new(pattern(5, SIZE));
    let stores = [fresh_store(), fresh_store()];
    let uris = stores.each_ref().map(|(store, uri)| {
        store.put("f", data.to_vec());
        uri.as_str()
    });
    let config = ClientConfig { memory, ..small() };
    let fs = client_with(mounts(&[("/a", uris[0]), ("/b", uris[1])]), config).await;
    let in_flight = Arc::default();
    let mut gates = Vec::new();
    for (i, uri) in uris.into_iter().enumerate() {
        let inner = millpond_ufs::open(uri, &BTreeMap::new(), UfsContext::detached()).await;
        let gated = Arc::new(Gated {
            inner: inner.unwrap(),
            limit: watch::Sender::new(0),
            pause,
            asked: AtomicU64::new(0),
            sent: Arc::default(),
            in_flight: Arc::clone(&in_flight),
        });
        let ufs: Arc<dyn Ufs> = Arc::<Gated>::clone(&gated);
        let store = fs
            .services
            .cluster
            .snapshot()
            .store(MountId(i as u64 + 1))
            .unwrap();
        store.preset(ufs);
        gates.push(gated);
    }
    (fs, gates.try_into().unwrap(), data)
}

#[tokio::test]
async fn closing_a_file_ends_its_readahead() {
    let (fs, [ufs, _], data) = gated(64 * MIB, Duration::ZERO).await;
    let file = fs.open("/a/f").await.unwrap();
    let read = file.read(0, MIB as u32);
    ufs.let_through(MIB);
    assert!(read.await.unwrap() == data[..MIB as usize]);
    wait_for("reading ahead", || ufs.asked() >= 4 * MIB).await;
    assert!(fs.services.data.fetches.count() > 0);
    drop(file);
    assert_eq!(fs.services.data.fetches.count(), 0);
    assert!(fs.services.cluster.metrics.recalled_bytes.get() > 0);
    let sent = ufs.sent();
    // The requests themselves are dropped, and not only their answers.
    let whole = || {
        fs.services
            .data
            .memory
            .reserve(fs.services.data.memory.most_held())
    };
    wait_for("giving back the memory", || whole().is_some()).await;
    ufs.let_through(SIZE);
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert_eq!(ufs.sent(), sent);
}

#[tokio::test]
async fn closing_a_file_does_not_cancel_fetches_for_another_reader() {
    let (fs, [ufs, _], data) = gated(256 * MIB, Duration::ZERO).await;
    let (one, two) = (fs.open("/a/f").await, fs.open("/a/f").await);
    let (one, two) = (one.unwrap(), two.unwrap());
    ufs.let_through(MIB);
    let first = one.read(0, MIB as u32).await.unwrap();
    // The second reader uses fetches that were started for the first.
    assert!(two.read(0, MIB as u32).await.unwrap() == first);
    drop(one);
    assert_eq!(fs.services.cluster.metrics.recalled_bytes.get(), 0);
    ufs.let_through(SIZE);
    for at in (MIB..SIZE).step_by(MIB as usize) {
        let got = two.read(at, MIB as u32).await.unwrap();
        assert!(got == data[at as usize..][..MIB as usize], "at {at}");
    }
    // Each byte is requested once, except for hedged requests.
    let twice = fs.services.cluster.metrics.hedges.get() * 8 * MIB;
    assert!(ufs.asked() <= SIZE + twice, "{}", ufs.asked());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fetches_of_all_mounts_share_one_memory_limit() {
    const MEMORY: u64 = 16 * MIB;
    let (fs, gates, data) = gated(MEMORY, Duration::from_millis(1)).await;
    let list = HintList::parse_mounted("b/f\t0\t33554432\na/f\t0\t33554432\n", "/", "");
    assert_eq!((list.len(), list.bad_lines()), (2, 0));
    fs.reading().start_list(list);
    let tasks = tokio_util::task::TaskTracker::new();
    let readers: Vec<_> = (0..16u64)
        .map(|i| {
            let path = if i % 2 == 0 { "/a/f" } else { "/b/f" };
            let (fs, data) = (fs.clone(), Arc::clone(&data));
            tasks.spawn(async move {
                let file = fs.open(path).await.unwrap();
                for n in 0..2 {
                    let at = (2 * i + n) * MIB;
                    let got = file.read(at, MIB as u32).await.unwrap();
                    assert!(got == data[at as usize..][..MIB as usize], "at {at}");
                }
            })
        })
        .collect();
    gates.iter().for_each(|gate| gate.let_through(SIZE));
    for reader in readers {
        reader.await.unwrap();
    }
    let most = gates[0].in_flight.most.load(Ordering::SeqCst);
    assert!((MIB..=MEMORY).contains(&most), "{most} bytes in flight");
}
