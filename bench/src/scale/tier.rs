//! Cases of a tier as a whole: the reads of the store while it grows, its packets while it is idle, and
//! its requests for a new file.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_client::{Attributes, ClientConfig, FileSystem};
use millpond_process::Size;
use millpond_proto::lease::RENEWAL;
use millpond_s3_fixture::S3Fixture;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use super::growth::limit_name;
use super::{SCENARIO, ScaleArgs};
use crate::cluster::{Cluster, ClusterSpec, READY, ScrapedMetrics};
use crate::measure::{Spread, interrupt};
use crate::record::{Better, Row};
use crate::scenario::Context;

const BUCKET: &str = "tier";
const SERVED_REQUESTS: &str = "millpond_node_served_requests_total";
const FILE_LEN: u32 = 16 << 10;
/// Number of files that a client reads at a time.
const WORKERS: usize = 8;
/// Numbers of nodes before and after the growth.
const GROWTH: [usize; 2] = [3, 9];
/// Number of nodes of the smaller idle cluster. It has twice as many clients.
const IDLE_NODES: usize = 2;
/// Number of files for each node of an idle cluster: so many that each node owns one.
const FILES_PER_NODE: usize = 8;
/// Time without reads after which a cluster counts as idle.
const IDLE_AFTER: Duration = Duration::from_secs(13);
/// Time for which packets are counted in each run.
const COUNTED: Duration = Duration::from_secs(3);

/// Starts a store with `files` files, and a cluster that mounts it at `/data`.
fn start(context: &Context, nodes: usize, files: usize) -> Result<(Cluster, S3Fixture)> {
    let store = context.runtime.block_on(S3Fixture::start());
    for n in 0..files {
        store.put(BUCKET, &n.to_string(), vec![n as u8; FILE_LEN as usize]);
    }
    let spec = ClusterSpec {
        death_timeout: "30s".to_owned(),
        ..ClusterSpec::measured(nodes, Size::mib(256))
    };
    let (cluster, mut options) = (Cluster::start_in(context, spec)?, store.options());
    options.insert("cache_profile".to_owned(), "dataset".to_owned());
    cluster.add_ufs("/data", &format!("s3://{BUCKET}"), &options)?;
    cluster.command_output(&["load", "/data", "--wait"])?;
    store.reset_counters();
    Ok((cluster, store))
}

/// Reads the files with these numbers.
async fn read(client: FileSystem, files: Vec<usize>) -> Result<()> {
    let client = &client;
    let reads = stream::iter(files).map(Ok);
    reads
        .try_for_each_concurrent(WORKERS, |n| async move {
            let data = client
                .open(&format!("/data/{n}"))
                .await?
                .read(0, FILE_LEN)
                .await?;
            ensure!(
                data == vec![n as u8; FILE_LEN as usize],
                "file {n} has wrong bytes"
            );
            interrupt::check()
        })
        .await
}

/// Measures the selected cases.
pub(super) fn measure(context: &Context, args: &ScaleArgs) -> Result<Vec<Row>> {
    let grow = || measure_growth(context, "tier/grow");
    let mut rows = context.measure(SCENARIO, [("tier/grow", "from-store")], grow)?;
    let idle = || measure_idle(context, args, "tier/idle");
    rows.extend(context.measure(SCENARIO, [("tier/idle", "packets")], idle)?);
    let create = || measure_creates(context, args, "tier/create");
    rows.extend(context.measure(SCENARIO, [("tier/create", "requests")], create)?);
    Ok(rows)
}

/// Measures the share of a loaded dataset that an epoch reads from the store while nodes join.
fn measure_growth(context: &Context, case: &str) -> Result<Vec<Row>> {
    let ([before, after], files) = (GROWTH, context.pick(7000, 1400));
    let (mut cluster, store) = start(context, before, files)?;
    let client = cluster.client(context, ClientConfig::default())?;
    let mut order = Vec::from_iter(0..files);
    order.shuffle(&mut StdRng::seed_from_u64(context.seed));
    context.step("reading while nodes join");
    // A node joins during each part of the epoch but the last.
    for part in order.chunks(files / (after - before + 1)) {
        let reading = context.runtime.spawn(read(client.clone(), part.to_vec()));
        if cluster.nodes().len() < after {
            cluster.add_node()?;
        }
        context.runtime.block_on(reading)??;
    }
    cluster.wait_active_nodes(after, READY)?;
    let share = store.counters().get_bytes as f64 / f64::from(FILE_LEN) / files as f64;
    let percent = Spread::once(100.0 * share);
    Ok(vec![Row::computed(
        SCENARIO,
        case,
        "from-store",
        "%",
        Better::Lower,
        percent,
    )])
}

/// Measures the packets of an idle cluster in which each client has used each node, at both sizes.
fn measure_idle(context: &Context, args: &ScaleArgs, case: &str) -> Result<Vec<Row>> {
    let [small, large] = args.both(IDLE_NODES).map(|nodes| {
        let (files, clients) = (FILES_PER_NODE * nodes, 2 * nodes);
        let (cluster, _store) = start(context, nodes, files)?;
        for _ in 0..clients {
            let client = cluster.client(context, ClientConfig::default())?;
            context
                .runtime
                .block_on(read(client, (0..files).collect()))?;
        }
        context.step(format!("counting the packets of {nodes} idle nodes"));
        interrupt::sleep(IDLE_AFTER)?;
        let run = |_| Ok(packet_rate()? / (nodes + clients) as f64);
        let runs = (0..context.runs).map(run).collect::<Result<Vec<_>>>()?;
        cluster.end_clients()?;
        Spread::of(runs).context("there was no run")
    });
    let row = Row::computed(
        SCENARIO,
        case,
        "packets",
        "packets/s/member",
        Better::Lower,
        large?,
    );
    Ok(vec![row.with_limit_value(&limit_name(args.factor), small?)])
}

/// Measures the requests to nodes for a new file, beside both numbers of clients that have looked only at the directory
/// above it.
fn measure_creates(context: &Context, args: &ScaleArgs, case: &str) -> Result<Vec<Row>> {
    let [small, large] = args.both(args.clients).map(|idle| {
        let (cluster, _store) = start(context, GROWTH[0], 1)?;
        let writer = cluster.client(context, ClientConfig::default())?;
        context
            .runtime
            .block_on(writer.mkdir("/data/out", &Attributes::default()))?;
        for _ in 0..idle {
            let client = cluster.client(context, ClientConfig::default())?;
            context.runtime.block_on(read(client, vec![0]))?;
        }
        context.step(format!("creating files beside {idle} clients"));
        let (files, admins) = (context.pick(300, 100), cluster.node_admins());
        let served = |labels: &[&str]| -> Result<f64> {
            let count = |admin| Ok(ScrapedMetrics::scrape(admin)?.sum(SERVED_REQUESTS, labels));
            admins.iter().map(String::as_str).map(count).sum()
        };
        let counts = || anyhow::Ok((served(&[])?, served(&["op=\"watch\""])?));
        let run = |run| {
            let (began, before) = (Instant::now(), counts()?);
            for n in 0..files {
                let path = format!("/data/out/{run}-{n}");
                context.runtime.block_on(async {
                    let file = writer.create(&path, Attributes::default(), true).await?;
                    anyhow::Ok(file.close().await?)
                })?;
            }
            let after = counts()?;
            // A client that nothing wakes renews its lease at most this often, with or without a writer.
            let renewals = (idle + 1) as f64 * (began.elapsed().div_duration_f64(RENEWAL) + 1.0);
            let caused = after.0 - before.0 - renewals.min(after.1 - before.1);
            Ok(caused / f64::from(files))
        };
        let runs = (0..context.runs).map(run).collect::<Result<Vec<_>>>()?;
        cluster.end_clients()?;
        Spread::of(runs).context("there was no run")
    });
    let row = Row::computed(
        SCENARIO,
        case,
        "requests",
        "requests/file",
        Better::Lower,
        large?,
    );
    Ok(vec![row.with_limit_value(&limit_name(args.factor), small?)])
}

/// Returns the packets per second on the loopback interface. Those of other programs count, too.
fn packet_rate() -> Result<f64> {
    let count = || -> Result<f64> {
        let table = std::fs::read_to_string("/proc/self/net/dev")?;
        let counts = table
            .lines()
            .find_map(|line| line.trim_start().strip_prefix("lo:"));
        let packets = counts.and_then(|counts| counts.split_whitespace().nth(1));
        Ok(packets.context("there is no loopback interface")?.parse()?)
    };
    let (before, began) = (count()?, Instant::now());
    interrupt::sleep(COUNTED)?;
    Ok((count()? - before) / began.elapsed().as_secs_f64())
}
