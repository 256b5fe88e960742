//! The table of what each kind of reader costs, from a store as slow as S3 and in simulated time.
//!
//! Decision 67 names the rules of read-ahead, and the rows that get dearer without them. A test
//! fails if a figure is exceeded by a tenth, and prints its row with `--nocapture`.

pub(super) mod files;
mod readers;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use millpond_proto::ErrorKind;
use millpond_ufs::UfsOp;
use millpond_ufs::memory::{MemoryStore, RequestGate};
use tokio::time::{Instant, sleep};

use super::{MIB, fresh_store, standalone_with};
use crate::{ClientConfig, FileSystem};

/// Declares a test for each row.
macro_rules! costs {
    ($($reader:ident: $gets:literal GETs, $mib:literal MiB, $millis:literal ms;)*) => {$(
        #[tokio::test(start_paused = true)]
        async fn $reader() {
            let host = Host::start(&[]).await;
            let began = Instant::now();
            readers::$reader(&host).await;
            host.check(stringify!($reader), began, [$gets, $mib, $millis]).await;
        }
    )*};
}

costs! {
    dd: 129 GETs, 512 MiB, 369 ms;
    first_two_mib: 32 GETs, 124 MiB, 98 ms;
    safetensors: 140 GETs, 514 MiB, 463 ms;
    from_pretrained: 130 GETs, 390 MiB, 340 ms;
    from_pretrained_beyond_memory: 183 GETs, 393 MiB, 1115 ms;
    shuffled_tensors: 199 GETs, 458 MiB, 3942 ms;
    torch_load: 100 GETs, 385 MiB, 384 ms;
    torch_load_mapped: 184 GETs, 393 MiB, 399 ms;
    one_pipeline_stage: 98 GETs, 358 MiB, 235 ms;
    model_headers: 14 GETs, 7 MiB, 220 ms;
    video_headers: 30 GETs, 59 MiB, 305 ms;
    rows_of_a_table: 356 GETs, 77 MiB, 9577 ms;
    batches_of_a_table: 104 GETs, 82 MiB, 1841 ms;
    tar_shards: 52 GETs, 192 MiB, 1086 ms;
    shuffled_tar_shards: 37 GETs, 96 MiB, 1094 ms;
    every_fourth_shard: 42 GETs, 145 MiB, 363 ms;
    parquet_columns: 97 GETs, 81 MiB, 2101 ms;
    records_of_one_field: 256 GETs, 16 MiB, 371 ms;
    array_in_threads: 222 GETs, 408 MiB, 1426 ms;
    images_in_order: 201 GETs, 22 MiB, 378 ms;
    dense_small_reads: 757 GETs, 11 MiB, 23595 ms;
}

#[tokio::test(start_paused = true)]
async fn without_the_option_a_part_of_a_model_costs_twice_its_bytes_at_most() {
    let host = Host::start(&[("prefetch_models", "false")]).await;
    readers::one_pipeline_stage(&host).await;
    assert!(host.fetched_mib().await <= 2 * 64);
}

#[tokio::test(start_paused = true)]
async fn a_model_that_is_closed_early_holds_no_memory() {
    let host = Host::start(&[]).await;
    readers::one_pipeline_stage(&host).await;
    assert!(host.fetched_mib().await > 2 * 64);
    let data = &host.fs.services.data;
    assert_eq!(
        (
            data.memory.holders(),
            data.memory.reserved(),
            data.fetches.count()
        ),
        (0, 0, 0)
    );
}

#[tokio::test(start_paused = true)]
async fn a_shard_that_is_replaced_after_its_read_ahead_has_its_new_bytes() {
    let host = Host::start(&[]).await;
    readers::one_pipeline_stage(&host).await;
    let path = "/llm/model-00003-of-00004.safetensors";
    host.objects.put(&path[1..], vec![7; 2 * MIB as usize]);
    host.fs.refresh(path, false).await.unwrap();
    let file = host.fs.open(path).await.unwrap();
    assert!(file.read(MIB, 2 * MIB as u32).await.unwrap() == vec![7; MIB as usize]);
}

#[tokio::test(start_paused = true)]
async fn the_next_shards_open_at_once_and_are_looked_up_only_for_a_while() {
    let host = Host::start(&[]).await;
    for (index, shard) in files::model(&host.objects, 3, 1).iter().enumerate() {
        let began = Instant::now();
        let _file = host.fs.open(&shard.path).await.unwrap();
        assert_eq!(began.elapsed().is_zero(), index > 0);
        sleep(Duration::from_millis(1300)).await;
    }
    sleep(Duration::from_secs(5)).await;
    let requests = host.store.requests.load(Ordering::Relaxed);
    sleep(Duration::from_secs(60)).await;
    assert_eq!(host.store.requests.load(Ordering::Relaxed), requests);
}

#[tokio::test(start_paused = true)]
async fn a_model_on_a_narrow_link_leaves_other_readers_half_of_their_deadline() {
    let host = Host::with_memory(&[], 4096 * MIB).await;
    *host.store.link.lock().await = Some(25);
    host.objects.put("other", vec![7]);
    let other = host.fs.open("/other").await.unwrap();
    let path = files::model(&host.objects, 1, 16).remove(0).path;
    let model = host.fs.open(&path).await.unwrap();
    for piece in 0..32 {
        model.read(piece * MIB, MIB as u32).await.unwrap();
    }
    let began = Instant::now();
    other.read(0, 1).await.unwrap();
    assert!(
        began.elapsed() < Duration::from_secs(15),
        "{:?}",
        began.elapsed()
    );
}

/// A store that answers after 30 ms, and then sends 85 MB/s for each request.
#[derive(Debug, Default)]
struct SlowStore {
    requests: AtomicU64,
    gets: AtomicU64,
    /// The bytes that were asked for, also by requests that were cancelled.
    bytes: AtomicU64,
    /// The link that all answers cross in turn, with its bytes per microsecond if it is narrow.
    link: tokio::sync::Mutex<Option<u64>>,
}

#[async_trait]
impl RequestGate for SlowStore {
    async fn before(&self, op: UfsOp, len: u64) -> Result<(), ErrorKind> {
        self.gets
            .fetch_add((op == UfsOp::Read).into(), Ordering::Relaxed);
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(len, Ordering::Relaxed);
        sleep(Duration::from_micros(30_000 + len / 85)).await;
        let link = self.link.lock().await;
        if let Some(rate) = *link {
            sleep(Duration::from_micros(len / rate)).await;
        }
        Ok(())
    }

    async fn after(&self, _: UfsOp) -> Result<(), ErrorKind> {
        Ok(())
    }
}

/// A client without nodes that usually has 1 GiB of memory, and its store.
struct Host {
    fs: FileSystem,
    objects: Arc<MemoryStore>,
    store: Arc<SlowStore>,
}

impl Host {
    async fn start(options: &[(&str, &str)]) -> Self {
        Self::with_memory(options, 1024 * MIB).await
    }

    async fn with_memory(options: &[(&str, &str)], memory: u64) -> Self {
        let (objects, uri) = fresh_store();
        let store = Arc::new(SlowStore::default());
        objects.set_gate(Arc::<SlowStore>::clone(&store));
        let config = ClientConfig {
            memory,
            readahead: memory / 4,
            ..ClientConfig::default()
        };
        let options = options
            .iter()
            .map(|&(key, value)| (key.into(), value.into()));
        let fs = standalone_with(&uri, options.collect(), config).await;
        Self { fs, objects, store }
    }

    /// Returns the MiB that the store was asked for, once all read-ahead has ended.
    async fn fetched_mib(&self) -> u64 {
        sleep(Duration::from_secs(10)).await;
        self.store.bytes.load(Ordering::Relaxed).div_ceil(MIB)
    }

    /// Compares the costs of `reader`, which `began` then, with its `row`.
    async fn check(&self, reader: &str, began: Instant, row: [u64; 3]) {
        let millis = began.elapsed().as_millis() as u64;
        let mib = self.fetched_mib().await;
        let gets = self.store.gets.load(Ordering::Relaxed);
        println!("{reader}: {gets} GETs, {mib} MiB, {millis} ms;");
        let mut costs = [gets, mib, millis].into_iter().zip(row);
        assert!(
            costs.all(|(cost, usual)| cost <= usual + usual / 10),
            "the table has {row:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_scan_that_reads_beyond_each_header_fetches_no_model() {
    let host = Host::start(&[]).await;
    for shard in files::model(&host.objects, 8, 2) {
        let file = host.fs.open(&shard.path).await.unwrap();
        for step in 0..4 {
            file.read(step << 18, 1 << 18).await.unwrap();
        }
    }
    assert!(host.fetched_mib().await < 48);
}
