//! A model in the format safetensors, and reads of it as its library makes them.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use serde_json::json;

use super::on_whole_machine;
use crate::measure::Sample;
use crate::scenario::Context;
use crate::workload::dd;
use crate::workload::pages::Mapping;
use crate::workload::{FileInfo, SeededFiles};

const FILE: &str = "model.safetensors";

/// Sizes of the tensors of one layer, in MiB.
const LAYER: [usize; 7] = [8, 8, 8, 1, 3, 3, 1];

/// Bytes before the first tensor.
const HEADER_LEN: usize = 32 << 10;

/// A safetensors file.
pub(super) struct Model {
    pub(super) data: SeededFiles,
    /// The bytes of the tensors in the order in which they are copied: shuffled within each layer.
    tensors: Vec<Range<usize>>,
    pub(super) size: usize,
}

impl Model {
    /// Writes a model of 384 MiB into `dir`, or one of 128 MiB with `--quick`.
    pub(super) fn write(context: &Context, dir: &Path) -> Result<Self> {
        Self::with_layers(context, dir, context.pick(12, 4))
    }

    /// Writes a model with `layers` of 32 MiB each into `dir`.
    pub(super) fn with_layers(context: &Context, dir: &Path, layers: usize) -> Result<Self> {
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
        let mut random = StdRng::seed_from_u64(context.seed);
        tensors
            .chunks_mut(LAYER.len())
            .for_each(|layer| layer.shuffle(&mut random));
        let data = SeededFiles::write(dir, FileInfo::single(FILE, size as u64), context.seed)?;
        let mut start = (HEADER_LEN as u64 - 8).to_le_bytes().to_vec();
        serde_json::to_writer(&mut start, &header)?;
        ensure!(
            start.len() <= HEADER_LEN,
            "the header lacks room for {layers} layers"
        );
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
    pub(super) fn measure(&self, dir: &Path, is_stream: bool) -> Result<Sample> {
        let path = dir.join(FILE);
        let sample = on_whole_machine(|| match is_stream {
            true => dd::dd(std::slice::from_ref(&path), dd::PLAIN),
            false => self.load(&path),
        })?;
        self.check(dir)?;
        Ok(sample)
    }

    /// Starts a loader in each of `dirs` at once. The sample ends with the last.
    pub(super) fn load_together(&self, dirs: &[PathBuf]) -> Result<Sample> {
        on_whole_machine(|| {
            std::thread::scope(|scope| {
                let start = |dir: &PathBuf| {
                    let path = dir.join(FILE);
                    scope.spawn(move || self.load(&path))
                };
                let loaders: Vec<_> = dirs.iter().map(start).collect();
                let ends = loaders.into_iter().map(|loader| loader.join().ok());
                ends.map(|end| end.context("a loader panicked")?).sum()
            })
        })
    }

    /// Compares the bytes of the file in `dir` with those that were written.
    pub(super) fn check(&self, dir: &Path) -> Result<()> {
        let path = dir.join(FILE);
        let is_right = fs::read(&path)? == fs::read(self.data.dir().join(FILE))?;
        ensure!(is_right, "{} has wrong bytes", path.display());
        Ok(())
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
