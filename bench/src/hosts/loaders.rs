//! Reads as loaders make them: small files in random order, random rows of mapped files, and a model.

use std::fs::{self, File};
use std::path::Path;

use anyhow::{Context as _, Result};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::model::Model;
use super::network::TwoHosts;
use super::others::WebServer;
use super::tier::WarmNode;
use super::{FILES, PEERS, SCENARIO, on_whole_machine};
use crate::measure::{Arm, Sample, interleave};
use crate::record::{Figure, Row};
use crate::scenario::Context;
use crate::workload::pages::{self, Mapping};
use crate::workload::{DataSource, FileInfo, FileOrder, FileTask, FileWork, SeededFiles, verify};

const SHUFFLED_FILES: &str = "loaders/shuffled-files";
const MAPPED_ROWS: &str = "loaders/mapped-rows";
pub(super) const SAMPLE_CASES: [&str; 2] = [SHUFFLED_FILES, MAPPED_ROWS];
pub(super) const MODEL_CASE: &str = "loaders/model";

/// Size in bytes of a small file: an image of ImageNet.
const SAMPLE: u64 = 112 << 10;
const DIRECTORIES: u64 = 30;

/// Number and length in bytes of the rows that each worker takes from its file.
const ROWS: usize = 150;
const ROW: usize = 8 << 10;

/// Measures the reads of training samples. Each large file has `size` bytes, and the small ones
/// together three times as many.
pub(super) fn measure_samples(context: &Context, hosts: &TwoHosts, size: u64) -> Result<Vec<Row>> {
    let dir = tempfile::tempdir_in(context.dir())?;
    context.step("writing the data");
    let sample = |number| FileInfo {
        path: format!("small/{}/{number}", number % DIRECTORIES),
        size: SAMPLE,
    };
    let mut files = FileInfo::numbered("", FILES as u64, size).to_vec();
    files.extend((0..3 * size / SAMPLE).map(sample));
    let data = SeededFiles::write(&dir.path().join("data"), files.into(), context.seed)?;
    let (large, small) = data.files().split_at(FILES);
    with_products(context, hosts, dir.path(), &data, |products| {
        let mut rows = Vec::new();
        if context.wanted.wants_any(SHUFFLED_FILES) {
            rows.extend(products.compare(SHUFFLED_FILES, small, |root, seed| {
                on_whole_machine(|| read_shuffled(root, small, seed))
            })?);
        }
        if context.wanted.wants_any(MAPPED_ROWS) {
            rows.extend(products.compare(MAPPED_ROWS, large, |root, seed| {
                on_whole_machine(|| read_rows(root, large, seed))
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

/// Measures the load of a model.
pub(super) fn measure_model(context: &Context, hosts: &TwoHosts) -> Result<Vec<Row>> {
    let dir = tempfile::tempdir_in(context.dir())?;
    context.step("writing the model");
    let model = Model::write(context, &dir.path().join("data"))?;
    with_products(context, hosts, dir.path(), &model.data, |products| {
        let load = |root: &Path, _| model.measure(root, false);
        products.compare(MODEL_CASE, model.data.files(), load)
    })
}

/// A warm node and the mounts of the peers, which all have the same files.
struct Products<'a> {
    context: &'a Context,
    node: &'a WarmNode<'a>,
    /// The mount points, in the order of [`PEERS`].
    peers: [&'a Path; 2],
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
    let juicefs = web.mount_juicefs(data)?;
    let rclone = web.mount_rclone()?;
    measure(&Products {
        context,
        node: &node,
        peers: [juicefs.path(), rclone.path()],
    })
}

impl Products<'_> {
    /// Calls `read` with the directory of each product in turn, and with a seed for the round.
    /// Returns Millpond's row, which is compared with the first peer, and a row for each peer.
    ///
    /// Each product has looked up `files` before it is timed, and has none of their bytes on the
    /// reading host.
    fn compare(
        &self,
        case: &str,
        files: &[FileInfo],
        read: impl Fn(&Path, u64) -> Result<Sample>,
    ) -> Result<Vec<Row>> {
        let timed = &|name: &str, root: &Path, round: usize| {
            self.context.step(format!("{case}: {name}"));
            read(root, self.context.seed.wrapping_add(round as u64))
        };
        let mut arms = vec![Arm::new("millpond", |round| {
            // A mount that is used again would answer from its memory, and the peers have no cache.
            let mount = self.node.mount_with_default_memory(&[])?;
            let root = WarmNode::files_in(&mount);
            for file in files {
                fs::metadata(root.join(&file.path))?;
            }
            timed("millpond", &root, round)
        })];
        arms.extend(PEERS.into_iter().zip(self.peers).map(|(peer, root)| {
            Arm::new(peer.name(), move |round| {
                pages::drop_pages(root, files)?;
                timed(peer.name(), root, round)
            })
        }));
        let samples = interleave(self.context.runs, &mut arms)?;
        let figure = Figure::Throughput;
        let ours = Row::measured(SCENARIO, case, figure, &samples[0]);
        let mut rows = vec![ours.with_limit(PEERS[0].title(), figure, &samples[1])];
        rows.extend(PEERS.iter().zip(&samples[1..]).map(|(peer, samples)| {
            Row::measured(SCENARIO, format!("{case}/{}", peer.name()), figure, samples)
        }));
        Ok(rows)
    }
}

/// Reads each of `files` once, in random order. Returns their bytes.
fn read_shuffled(root: &Path, files: &[FileInfo], seed: u64) -> Result<u64> {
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
