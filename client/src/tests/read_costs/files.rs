//! Files for the readers. Only their tables are written, so they take next to no memory.

use std::ops::Range;

use millpond_ufs::memory::MemoryStore;
use serde_json::json;

use crate::tests::MIB;

/// Sizes of the tensors of one layer, in MiB.
const LAYER: [u64; 7] = [16, 16, 16, 2, 6, 6, 2];

/// Bytes before the first tensor.
const HEADER_LEN: u64 = 10_000;

/// A file of tensors.
pub(in crate::tests) struct Weights {
    pub(in crate::tests) path: String,
    pub(in crate::tests) tensors: Vec<Range<u64>>,
}

impl Weights {
    fn new(path: String, sizes_mib: &[u64]) -> Self {
        let place = |end: &mut u64, mib: &u64| Some(std::mem::replace(end, *end + mib * MIB)..*end);
        let tensors = sizes_mib.iter().scan(HEADER_LEN, place).collect();
        Self { path, tensors }
    }

    pub(super) fn end(&self) -> u64 {
        self.tensors.last().unwrap().end
    }
}

/// Stores a file of `size` bytes with zeros between `head` and `tail`.
pub(super) fn put(store: &MemoryStore, path: &str, size: u64, head: &[u8], tail: &[u8]) {
    let mut bytes = vec![0; size as usize];
    bytes[..head.len()].copy_from_slice(head);
    bytes[size as usize - tail.len()..].copy_from_slice(tail);
    store.put(&path[1..], bytes);
}

/// Stores `count` shards of a dataset, and returns their paths.
pub(super) fn data_set(store: &MemoryStore, extension: &str, count: u32, size: u64) -> Vec<String> {
    let paths = (0..count).map(|n| format!("/set/train-{n:05}-of-{count:05}.{extension}"));
    paths
        .inspect(|path| put(store, path, size, &[], &[]))
        .collect()
}

pub(in crate::tests) fn safetensors(
    store: &MemoryStore,
    path: String,
    sizes_mib: &[u64],
) -> Weights {
    let weights = Weights::new(path, sizes_mib);
    let entry = |it: &Range<u64>| {
        let offsets = [it.start - HEADER_LEN, it.end - HEADER_LEN];
        (it.start.to_string(), json!({"data_offsets": offsets}))
    };
    let table: serde_json::Map<_, _> = weights.tensors.iter().map(entry).collect();
    let mut header = (HEADER_LEN - 8).to_le_bytes().to_vec();
    serde_json::to_writer(&mut header, &table).unwrap();
    header.resize(HEADER_LEN as usize, b' ');
    put(store, &weights.path, weights.end(), &header, &[]);
    weights
}

/// Stores a model of `count` shards, each with so many `layers` of 64 MiB.
pub(super) fn model(store: &MemoryStore, count: u32, layers: usize) -> Vec<Weights> {
    let paths = (1..=count).map(|n| format!("/llm/model-{n:05}-of-{count:05}.safetensors"));
    paths
        .map(|path| safetensors(store, path, &LAYER.repeat(layers)))
        .collect()
}

/// Stores a ZIP archive of 384 MiB, as `torch.save` writes it.
pub(super) fn checkpoint(store: &MemoryStore) -> Weights {
    zip(
        store,
        Weights::new("/run/last.pt".to_owned(), &LAYER.repeat(6)),
    )
}

/// Stores a ZIP archive whose members are the tensors of `weights`.
pub(super) fn zip(store: &MemoryStore, weights: Weights) -> Weights {
    let number = |value: u64| (value as u32).to_le_bytes();
    let entry = |it: &Range<u64>| [&b"PK\x01\x02"[..], &[0; 38], &number(it.start)].concat();
    let directory: Vec<u8> = weights.tensors.iter().flat_map(entry).collect();
    let len = number(directory.len() as u64);
    let tail = [
        &directory[..],
        b"PK\x05\x06",
        &[0; 8],
        &len,
        &number(weights.end()),
        &[0; 2],
    ]
    .concat();
    put(
        store,
        &weights.path,
        weights.end() + tail.len() as u64,
        &[],
        &tail,
    );
    weights
}
