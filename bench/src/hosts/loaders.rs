//! Reads as loaders make them: small files in random order, random rows of mapped files, long reads
//! with `O_DIRECT`, and a model.

use std::fs::File;
use std::path::Path;

use anyhow::{Context as _, Result};
use millpond_process::Size;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::model::Model;
use super::network::TwoHosts;
use super::peers::{PeerResult, Peers, Setting};
use super::tier::WarmNode;
use super::web_server::WebServer;
use super::{FILES, SCENARIO, look_up, on_whole_machine, repeated};
use crate::cluster::Product;
use crate::measure::{Sample, interleave};
use crate::record::{Figure, Row};
use crate::scenario::Context;
use crate::workload::pages::Mapping;
use crate::workload::{
    DataSource, FileInfo, FileOrder, FileTask, FileWork, SeededFiles, dd, verify,
};

const SHUFFLED_FILES: &str = "loaders/shuffled-files";
/// The same as training should read them: with `cache_profile=dataset` and `--read-only`.
const DATA_SET: &str = "loaders/data-set";
const MAPPED_ROWS: &str = "loaders/mapped-rows";
const DIRECT: &str = "loaders/direct";
pub(super) const SAMPLE_CASES: [&str; 4] = [SHUFFLED_FILES, DATA_SET, MAPPED_ROWS, DIRECT];
pub(super) const MODEL_CASE: &str = "loaders/model";

/// The memory limit of Millpond's mounts, and the size of the peers' caches.
pub(super) const CACHE: Size = Size::gib(2);

/// Size in bytes of a small file: an image of ImageNet.
pub(super) const SAMPLE: u64 = 112 << 10;
const DIRECTORIES: u64 = 30;

/// Number and length in bytes of the rows that each worker takes from its file.
const ROWS: usize = 150;
const ROW: usize = 8 << 10;

/// Measures the reads of training samples. Each large file has `size` bytes, and the small ones
/// together three times as many.
pub(super) fn measure_samples(context: &Context, hosts: &TwoHosts, size: u64) -> Result<Vec<Row>> {
    let dir = tempfile::tempdir_in(context.dir())?;
    context.step("writing the data");
    let mut files = FileInfo::numbered("", FILES as u64, size).to_vec();
    files.extend((0..3 * size / SAMPLE).map(sample_file));
    let data = SeededFiles::write(&dir.path().join("data"), files.into(), context.seed)?;
    let (large, small) = data.files().split_at(FILES);
    with_products(context, hosts, dir.path(), &data, |products| {
        let mut rows = Vec::new();
        let shuffled = |root: &Path, seed| on_whole_machine(|| read_shuffled(root, small, seed));
        if context.wanted.wants_any(SHUFFLED_FILES) {
            rows.extend(products.compare(SHUFFLED_FILES, shuffled)?);
        }
        if context.wanted.wants_any(DATA_SET) {
            products.node.add_data_set(&data)?;
            rows.extend(products.compare(DATA_SET, shuffled)?);
        }
        if context.wanted.wants_any(MAPPED_ROWS) {
            rows.extend(products.compare(MAPPED_ROWS, |root, seed| {
                on_whole_machine(|| read_rows(root, large, seed))
            })?);
        }
        if context.wanted.wants_any(DIRECT) {
            rows.extend(products.compare(DIRECT, |root, _| {
                let paths: Vec<_> = large.iter().map(|file| root.join(&file.path)).collect();
                on_whole_machine(|| dd::dd(&paths, dd::DIRECT))
            })?);
        }
        context.step("comparing every byte");
        let mount = products.node.mount(&[])?;
        let source = DataSource::Dir(WarmNode::files_in(&mount));
        let verified = verify::compare_with_seed(&source, &data);
        for row in rows.iter_mut().filter(|row| row.limit.is_some()) {
            verify::add_to_rows(&verified, std::slice::from_mut(row));
        }
        Ok(rows)
    })
}

pub(super) fn sample_file(number: u64) -> FileInfo {
    FileInfo {
        path: format!("small/{}/{number}", number % DIRECTORIES),
        size: SAMPLE,
    }
}

/// Measures the load of a model.
pub(super) fn measure_model(context: &Context, hosts: &TwoHosts) -> Result<Vec<Row>> {
    let dir = tempfile::tempdir_in(context.dir())?;
    context.step("writing the model");
    let model = Model::write(context, &dir.path().join("data"))?;
    with_products(context, hosts, dir.path(), &model.data, |products| {
        let load = |root: &Path, _| model.measure(root, false);
        products.compare(MODEL_CASE, load)
    })
}

/// A warm node and the mounts of the peers, which all have the same files.
struct Products<'a> {
    context: &'a Context,
    node: &'a WarmNode<'a>,
    peers: &'a Peers<'a>,
    data: &'a SeededFiles,
}

/// Serves `data`, which lies in `dir`, by all products while `measure` runs.
fn with_products(
    context: &Context,
    hosts: &TwoHosts,
    dir: &Path,
    data: &SeededFiles,
    measure: impl FnOnce(&Products<'_>) -> Result<Vec<Row>>,
) -> Result<Vec<Row>> {
    context.step("starting the node and nginx");
    let node = WarmNode::start(context, hosts, data)?;
    let web = WebServer::start(hosts, dir)?;
    let peers = Peers::start(context, web.for_peers(), data)?;
    measure(&Products {
        context,
        node: &node,
        peers: &peers,
        data,
    })
}

impl Products<'_> {
    /// Calls `read` with the directory of each product in turn, and with a seed for the round.
    /// Returns Millpond's row, which is compared with the faster peer, and a row for each peer.
    ///
    /// Each product has looked up the files before it is timed, and has none of their bytes on the
    /// reading host.
    fn compare(&self, case: &str, read: impl Fn(&Path, u64) -> Result<Sample>) -> Result<Vec<Row>> {
        let context = self.context;
        context.step(case);
        let read = &|root: &Path, round: usize| read(root, context.seed.wrapping_add(round as u64));
        let mut arms = vec![repeated(context, "millpond", |round| {
            // A mount that is used again would answer from its memory.
            let memory = CACHE.to_string();
            let mut flags = vec!["--memory-limit", &memory];
            flags.extend((case == DATA_SET).then_some("--read-only"));
            let mount = self.node.mount_with_default_memory(&flags)?;
            let root = match case {
                DATA_SET => WarmNode::data_set_in(&mount),
                _ => WarmNode::files_in(&mount),
            };
            look_up(&root, self.data)?;
            read(&root, round)
        })];
        let settings = match case {
            // Without a cache, the peers load a mapped model several times more slowly.
            MODEL_CASE => &[Setting::Cache][..],
            DATA_SET => &[Setting::DataSet, Setting::DataSetWithCache],
            _ => Setting::WITH_AND_WITHOUT_CACHE,
        };
        arms.extend(self.peers.arms(context, settings, CACHE, read));
        // The other arms of the peers trust names for minutes.
        let is_fresh = |(peer, _): &_| case == SHUFFLED_FILES && matches!(peer, Product::Rclone);
        let fresh = self.peers.roots().find(is_fresh);
        let setting = Setting::FreshNames;
        arms.extend(fresh.map(|peer| self.peers.arm(context, peer, (setting, CACHE), read)));
        let samples = interleave(context.runs, &mut arms)?;
        let figure = Figure::Throughput;
        let results = PeerResult::of_each(figure, settings, &samples[1..]);
        let best = results[0].better(results[1], figure);
        let ours = Row::measured(SCENARIO, case, figure, &samples[0]);
        let mut rows = vec![ours.with_limit(best.peer.title(), figure, best.samples)];
        rows.extend(results.map(|result| peer_row(case, result)));
        if let Some(samples) = samples.last().filter(|_| fresh.is_some()) {
            let row = Row::measured(SCENARIO, format!("{case}/rclone-1s"), figure, samples);
            rows.push(row.with_note(setting.description()));
        }
        Ok(rows)
    }
}

/// Returns the row with a peer's throughput in `case`.
pub(super) fn peer_row(case: &str, result: PeerResult<'_>) -> Row {
    let case = format!("{case}/{}", result.peer.name());
    Row::measured(SCENARIO, case, Figure::Throughput, result.samples).with_note(result.setting)
}

/// Reads each of `files` once, in random order. Returns their bytes.
pub(super) fn read_shuffled(root: &Path, files: &[FileInfo], seed: u64) -> Result<u64> {
    let work = FileWork::new(FileTask::Read, &DataSource::Dir(root.into()), files);
    let work = work.workers(FILES).order(FileOrder::Shuffled(seed));
    Ok(work.pass(&[])?.bytes)
}

/// Has a worker for each of `files` map it and copy rows from random places. Returns their bytes.
fn read_rows(root: &Path, files: &[FileInfo], seed: u64) -> Result<u64> {
    let read = |file: &FileInfo| -> Result<u64> {
        let len = usize::try_from(file.size)?;
        let mapping = Mapping::new(&File::open(root.join(&file.path))?, len)?;
        let (mut random, mut row) = (StdRng::seed_from_u64(seed), [0; ROW]);
        for _ in 0..ROWS {
            mapping.copy(random.random_range(0..len - ROW), &mut row);
            std::hint::black_box(&row);
        }
        Ok((ROWS * ROW) as u64)
    };
    std::thread::scope(|scope| {
        let workers: Vec<_> = files
            .iter()
            .map(|file| scope.spawn(move || read(file)))
            .collect();
        let ends = workers.into_iter().map(|worker| worker.join().ok());
        ends.map(|end| end.context("a worker panicked")?).sum()
    })
}
