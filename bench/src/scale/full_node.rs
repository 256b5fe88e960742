//! The restart of a node whose disk has a million small files: its memory for each, the time until
//! it serves, and the share of an epoch that then comes from the store.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_client::{ClientConfig, FileSystem};
use millpond_process::Size;
use millpond_s3_fixture::S3Fixture;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use super::names::row;
use super::{SCENARIO, ScaleArgs};
use crate::cluster::{Cluster, ClusterSpec, READY, rss, wait_until};
use crate::measure::interrupt;
use crate::record::Row;
use crate::scenario::Context;

const CASE: &str = "full-node/restart";
const BUCKET: &str = "full";
/// Number of files that one command loads, so that each ends within its time limit.
const FILES_PER_LOAD: usize = 20_000;
/// Bytes of disk for a file: twice the block that most file systems give it.
const DISK_PER_FILE: u64 = 8 << 10;
/// Number of files that are read at a time.
const WORKERS: usize = 32;
/// Most files that are read. The beginning of an epoch is the part that meets the scan.
const MAX_READS: usize = 100_000;
/// Longest wait for a node to write or find all its blocks.
const DISK_TIMEOUT: Duration = Duration::from_secs(600);
/// Seconds for which the memory is sampled. The passes over all blocks that follow a start take
/// more for a moment, so the median counts.
const MEMORY_SAMPLES: usize = 40;

fn key(file: usize) -> String {
    let load = file / FILES_PER_LOAD;
    format!("train-{load}/n{:08}/image_{file:08}.jpeg", file / 1000)
}

/// Measures the case, if it is selected.
pub(super) fn measure(context: &Context, args: &ScaleArgs) -> Result<Vec<Row>> {
    let files = args.files.map(|files| files * args.factor);
    let files = files.unwrap_or_else(|| context.pick(1_000_000, 10_000));
    context.measure(SCENARIO, [(CASE, "node-memory")], || {
        measure_restarts(context, files)
    })
}

fn measure_restarts(context: &Context, files: usize) -> Result<Vec<Row>> {
    context.step("filling the store");
    let store = context.runtime.block_on(S3Fixture::start());
    for file in 0..files {
        store.put(BUCKET, &key(file), file.to_le_bytes().to_vec());
    }
    let disk = Size::mib(256 + ((DISK_PER_FILE * files as u64) >> 20));
    let spec = ClusterSpec::measured(1, Size::gib(2)).with_disk(disk);
    let mut cluster = Cluster::start_in(context, spec)?;
    let mut options = store.options();
    options.insert("cache_profile".to_owned(), "dataset".to_owned());
    cluster.add_ufs("/data", &format!("s3://{BUCKET}"), &options)?;
    let when_empty = rss(cluster.node(0).pid())?;
    for load in 0..files.div_ceil(FILES_PER_LOAD) {
        context.step(format!("loading from file {} on", load * FILES_PER_LOAD));
        cluster.command_output(&["load", &format!("/data/train-{load}"), "--wait"])?;
    }
    wait_for_blocks(&cluster, files)?;

    // Nothing is read after this restart, so the memory holds no data.
    context.step("restarting the node");
    let began = restart(&mut cluster)?;
    wait_for_blocks(&cluster, files)?;
    let scan = began.elapsed();
    let mut memory = Vec::new();
    for _ in 0..MEMORY_SAMPLES {
        interrupt::sleep(Duration::from_secs(1))?;
        let bytes = rss(cluster.node(0).pid())?.saturating_sub(when_empty);
        memory.push(bytes as f64 / files as f64);
    }
    memory.sort_by(f64::total_cmp);

    context.step("reading during a restart");
    let mut order = Vec::from_iter(0..files);
    order.shuffle(&mut StdRng::seed_from_u64(context.seed));
    order.truncate(MAX_READS);
    let began = restart(&mut cluster)?;
    store.reset_counters();
    let client = cluster.client(context, ClientConfig::default())?;
    context.runtime.block_on(read(&client, order[0]))?;
    let until_served = began.elapsed();
    ensure!(
        store.counters().get_bytes == 0,
        "the node is active, but the first file came from the store"
    );
    let reads = stream::iter(&order).map(Ok);
    let epoch = reads.try_for_each_concurrent(WORKERS, |file| read(&client, *file));
    context.runtime.block_on(epoch)?;
    let counters = store.counters();
    let from_store = counters.get_bytes as f64 / size_of_val(order.as_slice()) as f64;
    Ok(vec![
        row(
            CASE,
            "node-memory",
            "bytes/file",
            memory[MEMORY_SAMPLES / 2],
        )
        .with_extra("peak", memory[MEMORY_SAMPLES - 1]),
        row(CASE, "until-served", "s", until_served.as_secs_f64())
            .with_extra("scan seconds", scan.as_secs_f64()),
        row(CASE, "from-store", "%", 100.0 * from_store)
            .with_extra("lists", counters.lists as f64)
            .with_extra("heads", counters.heads as f64),
    ])
}

/// Stops the node, and starts it again until it is active. Returns the time of its start.
fn restart(cluster: &mut Cluster) -> Result<Instant> {
    cluster.node(0).stop_if_running(DISK_TIMEOUT)?;
    let began = Instant::now();
    cluster.node(0).restart()?;
    cluster.wait_active_nodes(1, READY)?;
    Ok(began)
}

/// Waits until the node knows of `count` blocks on its disk, and scans no more.
fn wait_for_blocks(cluster: &Cluster, count: usize) -> Result<()> {
    wait_until(DISK_TIMEOUT, || {
        cluster.node_metrics(0).is_ok_and(|metrics| {
            metrics.sum("millpond_node_cached_blocks", &["tier=\"disk\""]) >= count as f64
                && metrics.sum("millpond_node_disks_scanning", &[]) < 1.0
        })
    })
    .with_context(|| format!("the node's disk should have {count} blocks"))
}

async fn read(client: &FileSystem, file: usize) -> Result<()> {
    let handle = client.open(&format!("/data/{}", key(file))).await?;
    let data = handle.read(0, 64).await?;
    ensure!(
        data == file.to_le_bytes().to_vec(),
        "file {file} has wrong bytes"
    );
    interrupt::check()
}
