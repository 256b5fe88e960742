//! Reads that wait for delay and not for CPUs: from a node behind a slow link, and from a store.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use serde_json::json;

use super::network::TwoHosts;
use super::tier::WarmNode;
use super::{SCENARIO, on_whole_machine, slow_link};
use crate::cluster::StoreMount;
use crate::field::tools;
use crate::measure::{Arm, Sample, interleave};
use crate::record::{Figure, Row};
use crate::scenario::{Context, Impossible, need_fuse};
use crate::workload::pages::Mapping;
use crate::workload::{FileInfo, SeededFiles};

const LINK_STREAM: &str = "far/link/stream";
const STORE_MODEL: &str = "far/store/model";
pub(super) const CASES: [&str; 3] = [LINK_STREAM, "far/link/model", STORE_MODEL];

const FILE: &str = "model.safetensors";

/// Sizes of the tensors of one layer, in MiB.
const LAYER: [usize; 7] = [8, 8, 8, 1, 3, 3, 1];

/// Bytes before the first tensor.
const HEADER_LEN: usize = 16 << 10;

/// Measures `case`. Each run has a new mount.
pub(super) fn measure(context: &Context, case: &str) -> Result<Vec<Row>> {
    need_fuse()?;
    let dir = tempfile::tempdir_in(context.dir())?;
    context.step("writing the model");
    let model = Model::write(&dir.path().join("data"), context.pick(12, 4), context.seed)?;
    context.step(case);
    Ok(vec![match case {
        STORE_MODEL => measure_store(context, &model)?,
        _ => measure_link(context, case, &model)?,
    }])
}

fn measure_store(context: &Context, model: &Model) -> Result<Row> {
    let options = BTreeMap::from([("shape".to_owned(), "s3-same-region".to_owned())]);
    let through_new_mount = |is_stream| {
        let mount = StoreMount::start(context, (&model.data.uri(), &options), None, &[])?;
        model.measure(&mount.root, is_stream)
    };
    let mut arms = [
        Arm::new("loader", |_| through_new_mount(false)),
        Arm::new("dd", |_| through_new_mount(true)),
    ];
    let samples = interleave(context.runs, &mut arms)?;
    let row = Row::measured(SCENARIO, STORE_MODEL, Figure::Throughput, &samples[0]);
    Ok(row.with_limit("dd of the same file", Figure::Throughput, &samples[1]))
}

fn measure_link(context: &Context, case: &str, model: &Model) -> Result<Row> {
    let hosts = TwoHosts::far_apart().map_err(|error| Impossible(format!("{error:#}")))?;
    let node = WarmNode::start(context, &hosts, &model.data)?;
    let mut arms = [Arm::new("millpond", |_| {
        let mount = node.mount_with_default_memory(&[])?;
        model.measure(&WarmNode::files_in(&mount), case == LINK_STREAM)
    })];
    let samples = interleave(context.runs, &mut arms)?;
    let second = Sample {
        elapsed: Duration::from_secs(1),
        bytes: slow_link::RATE as u64,
        ..Sample::default()
    };
    let row = Row::measured(SCENARIO, case, Figure::Throughput, &samples[0]);
    Ok(row.with_limit(
        "the rate of the link",
        Figure::Throughput,
        &vec![second; samples[0].len()],
    ))
}

/// A safetensors file.
struct Model {
    data: SeededFiles,
    /// The bytes of the tensors in the order in which they are copied: shuffled within each layer.
    tensors: Vec<Range<usize>>,
    size: usize,
}

impl Model {
    fn write(dir: &Path, layers: usize, seed: u64) -> Result<Self> {
        let mut tensors = Vec::new();
        let mut header = BTreeMap::new();
        let mut size = HEADER_LEN;
        for len in LAYER.repeat(layers).into_iter().map(|mib| mib << 20) {
            let offsets = [size - HEADER_LEN, size - HEADER_LEN + len];
            let entry = json!({"dtype": "U8", "shape": [len], "data_offsets": offsets});
            header.insert(tensors.len().to_string(), entry);
            tensors.push(size..size + len);
            size += len;
        }
        let mut random = StdRng::seed_from_u64(seed);
        tensors
            .chunks_mut(LAYER.len())
            .for_each(|layer| layer.shuffle(&mut random));
        let data = SeededFiles::write(dir, FileInfo::single(FILE, size as u64), seed)?;
        let mut start = (HEADER_LEN as u64 - 8).to_le_bytes().to_vec();
        serde_json::to_writer(&mut start, &header)?;
        start.resize(HEADER_LEN, b' ');
        File::options()
            .write(true)
            .open(dir.join(FILE))?
            .write_all_at(&start, 0)?;
        Ok(Self {
            data,
            tensors,
            size,
        })
    }

    /// Reads the file in `dir` with dd if it `is_stream`, and else as a loader. Then compares its bytes.
    fn measure(&self, dir: &Path, is_stream: bool) -> Result<Sample> {
        let path = dir.join(FILE);
        let sample = on_whole_machine(|| match is_stream {
            true => Ok(tools::dd(std::slice::from_ref(&path), &[])?.bytes),
            false => self.load(&path),
        })?;
        let is_right = fs::read(&path)? == fs::read(self.data.dir().join(FILE))?;
        ensure!(is_right, "{} has wrong bytes", path.display());
        Ok(sample)
    }

    /// Maps the file and touches each tensor, as the library does. Then two threads copy a half of each.
    fn load(&self, path: &Path) -> Result<u64> {
        let mapping = &Mapping::new(&File::open(path)?, self.size)?;
        let mut copy = vec![0; LAYER[0] << 20];
        mapping.copy(0, &mut copy[..HEADER_LEN]);
        let mut starts: Vec<_> = self.tensors.iter().map(|tensor| tensor.start).collect();
        starts.sort_unstable();
        for start in starts {
            mapping.copy(start, std::hint::black_box(&mut copy[..1]));
        }
        for tensor in &self.tensors {
            let (first, second) = copy[..tensor.len()].split_at_mut(tensor.len() / 2);
            std::thread::scope(|scope| {
                scope.spawn(|| mapping.copy(tensor.start, first));
                mapping.copy(tensor.end - second.len(), second);
            });
            std::hint::black_box(&copy);
        }
        Ok(self.size as u64)
    }
}
