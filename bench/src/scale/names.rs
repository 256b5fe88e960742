//! Cases with a million names: the requests, memory and time that look-ups in a dataset cost.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_client::{ClientConfig, FileSystem};
use millpond_process::Size;
use millpond_process::memory::allocator;
use millpond_s3_fixture::S3Fixture;
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use super::growth::limit_name;
use super::{SCENARIO, ScaleArgs};
use crate::cluster::{Cluster, ClusterSpec, READY};
use crate::measure::{CpuMeter, Spread, interrupt};
use crate::record::{Better, Row};
use crate::scenario::Context;

const BUCKET: &str = "names";
const NODES: usize = 3;
/// Number of names in a page of the store's listings, and in each of many directories.
const PAGE: usize = 1000;
/// Number by which the large dataset is a multiple of the small one.
const FACTOR: usize = 10;
/// An epoch is represented by one of so many files.
const SAMPLED: usize = 20;
/// Number of files that a client opens at a time.
const WORKERS: usize = 8;
/// Number of clients that list a directory at the same time.
const HOSTS: usize = 4;
/// Price of a LIST request at S3, in GET or HEAD requests.
pub(super) const LIST_PRICE: f64 = 12.5;

/// The files of a dataset.
#[derive(Debug, Clone, Copy)]
struct DataSet {
    /// Its directory in the bucket.
    dir: &'static str,
    files: usize,
    /// Most files in one subdirectory.
    per_dir: usize,
}

impl DataSet {
    /// Returns a large and a small dataset.
    fn both(context: &Context, per_dir: usize) -> [Self; 2] {
        let files = context.pick(1_000_000, 10_000);
        [("large", files), ("small", files / FACTOR)].map(|(dir, files)| Self {
            dir,
            files,
            per_dir,
        })
    }

    /// Returns the key of file number `n`.
    fn key(&self, n: usize) -> String {
        format!("{}/{:04}/{n:012}.jpg", self.dir, n / self.per_dir)
    }
}

/// A store that counts its requests, and a cluster that mounts it twice: at `/dataset` with
/// `cache_profile=dataset`, and at `/default` without options.
struct NamesFixture<'a> {
    context: &'a Context,
    cluster: Cluster,
    store: S3Fixture,
}

impl<'a> NamesFixture<'a> {
    fn start(context: &'a Context, sets: &[DataSet]) -> Result<Self> {
        context.step("filling the store");
        let store = context.runtime.block_on(S3Fixture::start());
        for set in sets {
            for n in 0..set.files {
                store.put(BUCKET, &set.key(n), n.to_le_bytes().to_vec());
            }
        }
        let spec = ClusterSpec {
            death_timeout: "30s".to_owned(),
            // Names may take more than their goal, and still stay in memory.
            ..ClusterSpec::measured(NODES, Size::gib(1))
        };
        let cluster = Cluster::start_in(context, spec)?;
        let (uri, mut options) = (format!("s3://{BUCKET}"), store.options());
        cluster.add_ufs("/default", &uri, &options)?;
        options.insert("cache_profile".to_owned(), "dataset".to_owned());
        cluster.add_ufs("/dataset", &uri, &options)?;
        Ok(Self {
            context,
            cluster,
            store,
        })
    }

    /// Connects a client that has as much memory for names as a mount of 1 GiB.
    fn client(&self) -> Result<FileSystem> {
        let config = ClientConfig {
            metadata_memory: 512 << 20,
            ..ClientConfig::default()
        };
        self.cluster.client(self.context, config)
    }

    /// Loads the names of `set` into the nodes, and resets the counters of the store.
    fn load(&self, mount: &str, set: DataSet) -> Result<()> {
        let path = format!("{mount}/{}", set.dir);
        self.context.step(format!("loading the names of {path}"));
        self.cluster
            .command_output(&["load", &path, "--metadata-only", "--wait"])?;
        self.store.reset_counters();
        Ok(())
    }

    /// Opens `count` different files of `set`, in a random order that is another one in each `round`.
    fn open(
        &self,
        (client, mount): (&FileSystem, &str),
        set: DataSet,
        count: usize,
        round: usize,
    ) -> Result<()> {
        self.context
            .step(format!("opening files of {mount}/{}", set.dir));
        let mut random = StdRng::seed_from_u64(self.context.seed ^ round as u64);
        let sample = rand::seq::index::sample(&mut random, set.files, count);
        let opens = stream::iter(sample).map(Ok);
        // Workers that wait for the same page of names each ask for it. Among the few pages of a quick
        // run, the count would show how busy the CPUs are.
        let workers = self.context.pick(WORKERS, 1);
        let opens = opens.try_for_each_concurrent(workers, |n| async move {
            client.open(&format!("{mount}/{}", set.key(n))).await?;
            interrupt::check()
        });
        self.context.runtime.block_on(opens)
    }

    /// Returns the sum of a metric over all nodes.
    fn of_nodes(&self, metric: &str) -> Result<f64> {
        let of_node = |node| Ok(self.cluster.node_metrics(node)?.sum(metric, &[]));
        (0..NODES).map(of_node).sum()
    }

    /// Returns the number of requests for names that the store has counted.
    fn store_look_ups(&self) -> f64 {
        let counters = self.store.counters();
        (counters.lists + counters.heads) as f64
    }

    /// Measures a shuffled epoch over loaded names with `cache_profile=dataset`.
    fn dataset_epoch(&self, case: &str, [large, small]: [DataSet; 2]) -> Result<Vec<Row>> {
        let (mount, opens, names) = ("/dataset", large.files / SAMPLED, large.files as f64);
        let node_memory = || self.of_nodes("millpond_process_allocated_bytes");
        let node_answers = || self.of_nodes("millpond_node_metadata_answers_total");
        let own_memory = || allocator::heap().context("the allocator has no statistics");

        // The small dataset comes first, so that connections and the like do not count as names.
        self.load(mount, small)?;
        let clients = [self.client()?, self.client()?];
        self.open((&clients[0], mount), small, 1, 0)?;
        self.open((&clients[1], mount), small, opens, 0)?;

        let before = node_memory()?;
        self.load(mount, large)?;
        let in_nodes = node_memory()? - before;
        let (answered, before) = (node_answers()?, own_memory()?);
        self.open((&clients[0], mount), large, opens, 0)?;
        let in_client = own_memory()?.saturating_sub(before) as f64;
        let (at_store, at_nodes) = (self.store_look_ups(), node_answers()? - answered);
        ensure!(
            in_nodes > 0.0 && at_nodes > 0.0,
            "the nodes' metrics show no names"
        );

        let mut cpu = [Vec::new(), Vec::new()];
        for round in 1..=self.context.runs {
            for (at, set) in [large, small].into_iter().enumerate() {
                let meter = CpuMeter::start(&self.cluster.pids());
                self.open((&clients[at], mount), set, opens, round)?;
                cpu[at].push(meter.seconds() * 1e6 / opens as f64);
            }
        }
        let [cpu, limit] = cpu.map(|runs| Spread::of(runs).context("there was no run"));
        let cpu = Row::computed(SCENARIO, case, "cpu", "CPU µs/file", Better::Lower, cpu?);
        let per_open = at_nodes / opens as f64;
        Ok(vec![
            row(case, "store-requests", "requests", at_store),
            row(case, "node-requests", "requests/file", per_open),
            row(case, "node-memory", "bytes/name", in_nodes / names),
            row(case, "client-memory", "bytes/name", in_client / names),
            cpu.with_limit_value(&limit_name(FACTOR), limit?),
        ])
    }

    /// Measures the price of the requests of a shuffled epoch whose loaded names have expired.
    fn default_epoch(&self, case: &str, set: DataSet) -> Result<Vec<Row>> {
        let (client, opens) = (self.client()?, set.files / SAMPLED);
        self.load("/default", set)?;
        interrupt::sleep(client.metadata_ttl() + Duration::from_millis(100))?;
        self.open((&client, "/default"), set, opens, 0)?;
        let counters = self.store.counters();
        let (lists, heads) = (counters.lists as f64, counters.heads as f64);
        let price = (LIST_PRICE * lists + heads) / opens as f64;
        let row = row(case, "price", "GETs/file", price);
        Ok(vec![
            row.with_extra("lists", lists).with_extra("heads", heads),
        ])
    }

    /// Has new clients list the one directory of `set`: some at once, and then some more. Returns
    /// the store's requests for each page.
    fn list_by_hosts(&self, set: DataSet) -> Result<f64> {
        let dir = format!("/dataset/{}/0000", set.dir);
        self.context.step(format!("listing {dir}"));
        self.store.reset_counters();
        for _ in 0..2 {
            let clients = (0..HOSTS).map(|_| self.client());
            let clients = clients.collect::<Result<Vec<_>>>()?;
            let count = |client: &FileSystem| {
                let pages = client.list(&dir);
                pages.try_fold(0, |sum, page| async move { Ok(sum + page.len()) })
            };
            let counts = try_join_all(clients.iter().map(count));
            let counts = self.context.runtime.block_on(counts)?;
            ensure!(
                counts == [set.files; HOSTS],
                "{counts:?} files were listed, not {}",
                set.files
            );
            self.cluster.end_clients()?;
        }
        Ok(self.store_look_ups() / set.files.div_ceil(PAGE) as f64)
    }
}

/// Measures the selected cases.
pub(super) fn measure(context: &Context, _: &ScaleArgs) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for (layout, per_dir) in [("one-directory", usize::MAX), ("directories", PAGE)] {
        let sets = DataSet::both(context, per_dir);
        let case = format!("names/dataset/{layout}");
        let run = || NamesFixture::start(context, &sets)?.dataset_epoch(&case, sets);
        rows.extend(context.measure(SCENARIO, [(&case, "cpu")], run)?);
        let case = format!("names/default/{layout}");
        let run = || NamesFixture::start(context, &sets[..1])?.default_epoch(&case, sets[0]);
        rows.extend(context.measure(SCENARIO, [(&case, "price")], run)?);
    }
    let case = "names/hosts";
    let run = || measure_hosts(context, case);
    rows.extend(context.measure(SCENARIO, [(case, "listings")], run)?);
    Ok(rows)
}

/// Counts how often the store lists a directory for many hosts, before and after all nodes restart.
fn measure_hosts(context: &Context, case: &str) -> Result<Vec<Row>> {
    let [_, set] = DataSet::both(context, usize::MAX);
    let mut fixture = NamesFixture::start(context, &[set])?;
    let first = fixture.list_by_hosts(set)?;
    for node in fixture.cluster.nodes() {
        node.restart()?;
    }
    fixture.cluster.wait_active_nodes(NODES, READY)?;
    let again = fixture.list_by_hosts(set)?;
    Ok(vec![
        row(case, "listings", "requests/page", first),
        row(case, "listings-after-restart", "requests/page", again),
    ])
}

/// Returns the row of a cost that was counted once.
pub(super) fn row(case: &str, figure: &str, unit: &str, value: f64) -> Row {
    let value = Spread::once(value);
    Row::computed(SCENARIO, case, figure, unit, Better::Lower, value)
}
