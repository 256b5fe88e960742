//! Cases with a directory for every few files, in a store that is 30 ms away: the cost of a load, of
//! a rolling restart, of a `find`, and of an open.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures::future::try_join_all;
use millpond_client::{ClientConfig, FileSystem};
use millpond_process::Size;
use millpond_s3_fixture::S3Fixture;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::names::{LIST_PRICE, row};
use super::{SCENARIO, ScaleArgs};
use crate::cluster::{Cluster, ClusterSpec, READY};
use crate::measure::{Spread, interrupt};
use crate::record::{Better, Row};
use crate::scenario::Context;

const BUCKET: &str = "samples";
const NODES: usize = 3;
const STORE_DISTANCE: Duration = Duration::from_millis(30);
/// Number of files that are opened at a time.
const WORKERS: u64 = 8;
/// Time for which an epoch goes on before the first restart, and after each.
const CALM: Duration = Duration::from_secs(5);
/// Time after which a `find` that lists each directory is ended. Its rate does not change.
const PEER_TIME: Duration = Duration::from_secs(10);
/// The limit of a `find`.
const EACH_DIRECTORY: &str = "the same with flat_listing=false";

/// Returns the key of a dataset's file by its number.
type Layout = fn(usize) -> String;

/// Three directories for ten files, and a thousand directories in each of the next level.
fn in_groups(file: usize) -> String {
    let sample = file * 3 / 10;
    format!("set/{:03}/{sample:06}/{}.jpg", sample / 1000, file % 10)
}

/// The same samples in one directory, which `find` visits in the order of their inode numbers.
fn side_by_side(file: usize) -> String {
    format!("set/{:06}/{}.jpg", file * 3 / 10, file % 10)
}

/// The chunks of a zarr array with five dimensions.
fn chunks(file: usize) -> String {
    let [a, b, c] = [3, 18, 108].map(|size| file / size % 6);
    format!("set/c/{}/{c}/{b}/{a}/{}", file / 648, file % 3)
}

/// A store that counts its requests, and a cluster that mounts it three times: at `/dataset` with
/// `cache_profile=dataset`, at `/plain` with `flat_listing=false`, and at `/default` without options.
struct SamplesFixture<'a> {
    context: &'a Context,
    cluster: Cluster,
    store: S3Fixture,
}

impl<'a> SamplesFixture<'a> {
    fn start(context: &'a Context, layout: Layout, files: usize) -> Result<Self> {
        context.step("filling the store");
        let store = context.runtime.block_on(S3Fixture::start());
        for file in 0..files {
            store.put(BUCKET, &layout(file), file.to_le_bytes().to_vec());
        }
        let spec = ClusterSpec {
            death_timeout: "30s".to_owned(),
            // Names may take more than their goal, and still stay in memory.
            ..ClusterSpec::measured(NODES, Size::gib(2))
        };
        let cluster = Cluster::start_in(context, spec)?;
        let uri = format!("s3://{BUCKET}");
        // The store stands for AWS.
        let mut options = store.options();
        options.insert("list_from_any_key".to_owned(), "true".to_owned());
        cluster.add_ufs("/default", &uri, &options)?;
        for (path, option, value) in [
            ("/dataset", "cache_profile", "dataset"),
            ("/plain", "flat_listing", "false"),
        ] {
            let mut options = options.clone();
            options.insert(option.to_owned(), value.to_owned());
            cluster.add_ufs(path, &uri, &options)?;
        }
        store.faults().set_latency(STORE_DISTANCE);
        Ok(Self {
            context,
            cluster,
            store,
        })
    }

    /// Loads the names in `tree`, and returns the LIST requests for that.
    fn load(&self, tree: &str) -> Result<f64> {
        self.context.step(format!("loading the names of {tree}"));
        self.store.reset_counters();
        self.cluster
            .command_output(&["load", tree, "--metadata-only", "--wait"])?;
        let lists = self.store.counters().lists;
        self.store.reset_counters();
        Ok(lists as f64)
    }

    fn node_memory(&self) -> Result<f64> {
        let metric = "millpond_process_allocated_bytes";
        let of_node = |node| Ok(self.cluster.node_metrics(node)?.sum(metric, &[]));
        (0..NODES).map(of_node).sum()
    }

    /// Stops and starts each node in turn.
    fn restart_nodes(&mut self) -> Result<()> {
        interrupt::sleep(CALM)?;
        for node in 0..NODES {
            self.context.step(format!("restarting node {node}"));
            self.cluster.node(node).stop_if_running(READY)?;
            self.cluster.node(node).restart()?;
            self.cluster.wait_active_nodes(NODES, READY)?;
            interrupt::sleep(CALM)?;
        }
        Ok(())
    }
}

/// Measures the selected cases.
pub(super) fn measure(context: &Context, _: &ScaleArgs) -> Result<Vec<Row>> {
    let case = "samples/loaded";
    let run = || measure_loaded(context, case);
    let mut rows = context.measure(SCENARIO, [(case, "load-lists")], run)?;
    let layouts: [(&str, Layout); 2] = [("groups", in_groups), ("side-by-side", side_by_side)];
    for (name, layout) in layouts {
        let case = format!("samples/find/{name}");
        let run = || measure_find(context, &case, layout);
        rows.extend(context.measure(SCENARIO, [(&case, "rate")], run)?);
    }
    let case = "samples/open";
    let run = || measure_open(context, case);
    rows.extend(context.measure(SCENARIO, [(case, "price")], run)?);
    Ok(rows)
}

/// Measures a load of names, and an epoch during which all nodes restart.
fn measure_loaded(context: &Context, case: &str) -> Result<Vec<Row>> {
    let files = context.pick(1_000_000, 10_000);
    let mut fixture = SamplesFixture::start(context, in_groups, files)?;
    // A small tree comes first, so that connections and the like do not count as names.
    for file in 0..1000 {
        let key = format!("small/{}", in_groups(file));
        fixture.store.put(BUCKET, &key, Vec::new());
    }
    fixture.load("/dataset/small")?;
    let before = fixture.node_memory()?;
    let load_lists = fixture.load("/dataset/set")?;
    let memory = (fixture.node_memory()? - before) / files as f64;

    let client = fixture.cluster.client(context, ClientConfig::default())?;
    let has_ended = AtomicBool::new(false);
    let open = |worker| keep_opening(&client, files, context.seed ^ worker, &has_ended);
    let opens = std::thread::scope(|scope| {
        let epoch = scope.spawn(|| {
            context
                .runtime
                .block_on(try_join_all((0..WORKERS).map(open)))
        });
        let restarted = fixture.restart_nodes();
        has_ended.store(true, Relaxed);
        let opens = epoch.join().ok().context("the epoch has panicked")?;
        restarted.and(opens)
    })?;
    let restart_lists = fixture.store.counters().lists as f64;
    Ok(vec![
        row(case, "load-lists", "requests", load_lists),
        row(case, "node-memory", "bytes/name", memory),
        row(case, "restart-lists", "requests", restart_lists)
            .with_extra("opens", opens.iter().sum()),
    ])
}

/// Opens random files of the dataset until it `has_ended`, and returns their number.
async fn keep_opening(
    client: &FileSystem,
    files: usize,
    seed: u64,
    has_ended: &AtomicBool,
) -> Result<f64> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut opens = 0.0;
    while !has_ended.load(Relaxed) {
        let key = in_groups(random.random_range(0..files));
        client.open(&format!("/dataset/{key}")).await?;
        opens += 1.0;
        // A cached file is opened without a wait, and would keep the other workers from running.
        tokio::task::yield_now().await;
    }
    Ok(opens)
}

/// Measures a cold `find` through a mount, beside one that lists each directory.
fn measure_find(context: &Context, case: &str, layout: Layout) -> Result<Vec<Row>> {
    let files = context.pick(100_000, 3_000);
    let fixture = SamplesFixture::start(context, layout, files)?;
    let mount = fixture.cluster.new_mount(&[])?;
    context.step("finding all files");
    let (found, rate) = find(&mount.path().join("default/set"), Duration::MAX)?;
    ensure!(found == files, "{found} files were found, not {files}");
    let lists = fixture.store.counters().lists as f64;
    context.step("finding files directory by directory");
    let (_, limit) = find(&mount.path().join("plain/set"), PEER_TIME)?;
    let rate = Spread::once(rate);
    let row = Row::computed(SCENARIO, case, "rate", "files/s", Better::Higher, rate);
    let row = row.with_limit_value(EACH_DIRECTORY, Spread::once(limit));
    Ok(vec![row.with_extra("lists", lists)])
}

/// Runs `find` in `dir`. Returns the number of files that it has found, and their rate. With a
/// `limit` it is ended after so long, and both count from its first file.
fn find(dir: &Path, limit: Duration) -> Result<(usize, f64)> {
    // A `find` that is ended must print each file at once. That would slow a fast one down.
    let buffer = if limit < Duration::MAX { "-oL" } else { "-o4K" };
    let mut command = Command::new("stdbuf");
    command.args([buffer, "find"]).arg(dir).args(["-type", "f"]);
    let mut began = Instant::now();
    let child = command.stdout(Stdio::piped()).spawn();
    let mut child = child.context("cannot run find")?;
    let lines = BufReader::new(child.stdout.take().context("find has no output")?).lines();
    let mut found = 0;
    for _ in lines.map_while(Result::ok) {
        if found == 0 && limit < Duration::MAX {
            began = Instant::now();
        }
        found += 1;
        if began.elapsed() > limit || interrupt::check().is_err() {
            break;
        }
    }
    let rate = found as f64 / began.elapsed().as_secs_f64();
    let _ = child.kill();
    child.wait()?;
    interrupt::check().map(|()| (found, rate))
}

/// Measures the price of opening loaded files through a mount, after their names have expired.
fn measure_open(context: &Context, case: &str) -> Result<Vec<Row>> {
    let files = context.pick(100_000, 6_480);
    let opens = context.pick(4000, 1000);
    let fixture = SamplesFixture::start(context, chunks, files)?;
    let mount = fixture.cluster.new_mount(&[])?;
    fixture.load("/default/set")?;
    interrupt::sleep(ClientConfig::default().metadata_ttl + Duration::from_millis(100))?;
    context.step("opening files");
    let mut random = StdRng::seed_from_u64(context.seed);
    let sample = rand::seq::index::sample(&mut random, files, opens).into_vec();
    let root = &mount.path().join("default");
    std::thread::scope(|scope| {
        let open_all = |part: &[usize]| {
            let open = |file: &usize| std::fs::File::open(root.join(chunks(*file))).map(drop);
            part.iter().try_for_each(open)
        };
        let parts = sample.chunks(opens / WORKERS as usize);
        let workers: Vec<_> = parts
            .map(|part| scope.spawn(move || open_all(part)))
            .collect();
        workers.into_iter().try_for_each(|worker| {
            anyhow::Ok(worker.join().ok().context("a worker has panicked")??)
        })
    })?;
    let counters = fixture.store.counters();
    let (lists, heads) = (counters.lists as f64, counters.heads as f64);
    let price = (LIST_PRICE * lists + heads) / opens as f64;
    let row = row(case, "price", "GETs/file", price);
    Ok(vec![
        row.with_extra("lists", lists).with_extra("heads", heads),
    ])
}
