//! Reads as data loaders make them: small files in random order, and random rows of mapped files.

use std::fs::File;
use std::path::Path;

use anyhow::{Context as _, Result};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::network::TwoHosts;
use super::others::WebServer;
use super::tier::WarmNode;
use super::{FILES, SCENARIO, on_whole_machine};
use crate::field::products::Product;
use crate::measure::{Arm, interleave};
use crate::record::{Figure, Row};
use crate::scenario::Context;
use crate::workload::pages::{self, Mapping};
use crate::workload::{DataSource, FileInfo, FileOrder, FileTask, FileWork, SeededFiles, verify};

const SHUFFLED_FILES: &str = "loaders/shuffled-files";
const MAPPED_ROWS: &str = "loaders/mapped-rows";
pub(super) const CASES: [&str; 2] = [SHUFFLED_FILES, MAPPED_ROWS];

/// Size in bytes of a small file: an image of ImageNet.
const SAMPLE: u64 = 112 << 10;
const DIRECTORIES: u64 = 30;

/// Number and length in bytes of the rows that each worker takes from its file.
const ROWS: usize = 150;
const ROW: usize = 8 << 10;

/// Measures both cases through Millpond and JuiceFS in turn. Each large file has `size` bytes, and the small ones
/// together three times as many.
pub(super) fn measure(context: &Context, hosts: &TwoHosts, size: u64) -> Result<Vec<Row>> {
    let dir = tempfile::tempdir_in(context.dir())?;
    context.step("writing the data");
    let sample = |number| FileInfo {
        path: format!("small/{}/{number}", number % DIRECTORIES),
        size: SAMPLE,
    };
    let mut files = FileInfo::numbered("", FILES as u64, size).to_vec();
    files.extend((0..3 * size / SAMPLE).map(sample));
    let data = SeededFiles::write(&dir.path().join("data"), files.into(), context.seed)?;
    context.step("starting the node and nginx");
    let (node, web) = (
        WarmNode::start(context, hosts, &data)?,
        WebServer::start(hosts, dir.path())?,
    );
    let (ours, juicefs) = (node.mount(&[])?, web.mount_juicefs(&data)?);
    let roots = [WarmNode::files_in(&ours), juicefs.path().to_owned()];
    let names = ["millpond", Product::JuiceFs.name()];
    let (large, small) = data.files().split_at(FILES);

    let mut rows = Vec::new();
    for case in CASES.into_iter().filter(|case| context.wanted.wants(case)) {
        let arm = |(name, root): (&'static str, &'_ std::path::PathBuf)| {
            let (root, mut seed) = (root.clone(), context.seed);
            Arm::new(name, move |_| {
                context.step(format!("{case}: {name}"));
                seed = seed.wrapping_add(1);
                pages::drop_pages(&root, if case == MAPPED_ROWS { large } else { small })?;
                on_whole_machine(|| match case {
                    MAPPED_ROWS => read_rows(&root, large, seed),
                    _ => read_shuffled(&root, small, seed),
                })
            })
        };
        let mut arms: Vec<_> = names.into_iter().zip(&roots).map(arm).collect();
        let samples = interleave(context.runs, &mut arms)?;
        let row = Row::measured(SCENARIO, case, Figure::Throughput, &samples[0]);
        rows.push(row.with_limit(Product::JuiceFs.title(), Figure::Throughput, &samples[1]));
    }
    context.step("comparing every byte");
    let verified = verify::compare_with_seed(&DataSource::Dir(roots[0].clone()), &data);
    verify::add_to_rows(&verified, &mut rows);
    Ok(rows)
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
