//! Readers, as a mount sees them. Those of models follow what `millpond access-log` has shown of
//! safetensors, transformers and torch.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rangemap::RangeSet;
use tokio::time::sleep;

use super::Host;
use super::files::{self, Weights};
use crate::FileHandle;
use crate::tests::{KIB, MIB};

pub(super) const PAGE: u64 = 4 * KIB;

/// Length of the kernel's reads for a mapping.
pub(super) const FAULT: u64 = 256 * KIB;

/// An open file behind the kernel's page cache, which asks for no page twice.
pub(super) struct CachedFile {
    handle: Arc<FileHandle>,
    pages: Mutex<RangeSet<u64>>,
}

impl CachedFile {
    pub(super) async fn open(host: &Host, path: &str) -> Self {
        Self {
            handle: host.fs.open(path).await.unwrap(),
            pages: Mutex::default(),
        }
    }

    /// Closes the file at `path`, and opens it again after a `pause`. The kernel keeps its pages.
    pub(super) async fn reopen(self, host: &Host, path: &str, pause: Duration) -> Self {
        drop(self.handle);
        sleep(pause).await;
        Self {
            pages: self.pages,
            ..Self::open(host, path).await
        }
    }

    /// Reads the header through one handle and keeps another, as `safe_open` does.
    pub(super) async fn safe_open(host: &Host, path: &str) -> Self {
        let mut file = Self::open(host, path).await;
        file.touch(0).await;
        file.handle = host.fs.open(path).await.unwrap();
        file
    }

    /// Reads the first and the last bytes, as `torch.load` does.
    pub(super) async fn open_zip(host: &Host, weights: &Weights) -> Self {
        let file = Self::open(host, &weights.path).await;
        file.read(0..FAULT, FAULT / 2).await;
        file.read(weights.end()..file.handle.attr().size, FAULT)
            .await;
        file
    }

    /// Reads `bytes` in requests of `step`. Using them takes a millisecond for each 4 MiB.
    pub(super) async fn read(&self, bytes: Range<u64>, step: u64) {
        let pages = bytes.start / PAGE * PAGE..bytes.end.next_multiple_of(PAGE);
        let gaps: Vec<_> = self.pages.lock().gaps(&pages).collect();
        self.pages.lock().insert(pages);
        for gap in gaps {
            for at in gap.clone().step_by(step as usize) {
                let len = step.min(gap.end - at);
                self.handle.read(at, len as u32).await.unwrap();
                if (at + len) % (4 * MIB) < len {
                    sleep(Duration::from_millis(1)).await;
                }
            }
        }
    }

    pub(super) async fn read_all(&self) {
        self.read(0..self.handle.attr().size, MIB).await;
    }

    /// Touches one byte of a mapping.
    async fn touch(&self, offset: u64) {
        let page = offset / PAGE * PAGE;
        if !self.pages.lock().contains(&page) {
            self.read(page.saturating_sub(FAULT / 2)..page + FAULT / 2, FAULT)
                .await;
        }
    }

    async fn visit(&self, tensors: &[Range<u64>]) {
        for tensor in tensors {
            self.touch(tensor.start).await;
        }
    }

    /// Has `threads` copy equal parts of each of the mapped `tensors`.
    pub(super) async fn copy(&self, tensors: &[Range<u64>], threads: u64) {
        for tensor in tensors {
            let len = (tensor.end - tensor.start) / threads;
            let starts = tensor.clone().step_by(len as usize);
            join_all(starts.map(|start| self.read(start..start + len, FAULT))).await;
        }
    }
}

pub(super) fn shuffled<T>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut items = Vec::from_iter(items);
    items.shuffle(&mut StdRng::seed_from_u64(1));
    items
}

pub(super) async fn one_file(host: &Host, extension: &str, size: u64) -> CachedFile {
    CachedFile::open(host, &files::data_set(&host.objects, extension, 1, size)[0]).await
}

pub(super) async fn read_files(host: &Host, paths: impl IntoIterator<Item = String>) {
    for path in paths {
        CachedFile::open(host, &path).await.read_all().await;
    }
}

pub(super) async fn dd(host: &Host) {
    one_file(host, "tar", 512 * MIB).await.read_all().await;
}

pub(super) async fn first_two_mib(host: &Host) {
    one_file(host, "tar", 512 * MIB)
        .await
        .read(0..2 * MIB, MIB)
        .await;
}

/// Reads one shard after the other, and closes each before it opens the next.
pub(super) async fn safetensors(host: &Host) {
    for shard in files::model(&host.objects, 4, 2) {
        CachedFile::safe_open(host, &shard.path)
            .await
            .copy(&shard.tensors, 1)
            .await;
    }
}

/// Opens all shards, visits all tensors, and copies those of each layer in an order of its own.
pub(super) async fn from_pretrained(host: &Host) {
    let mut shards = Vec::new();
    for shard in files::model(&host.objects, 3, 2) {
        shards.push((
            CachedFile::safe_open(host, &shard.path).await,
            shard.tensors,
        ));
    }
    for (file, tensors) in &shards {
        file.visit(tensors).await;
    }
    for (file, tensors) in &shards {
        for layer in tensors.chunks(7) {
            file.copy(&shuffled(layer.to_vec()), 2).await;
        }
    }
}

pub(super) async fn from_pretrained_beyond_memory(host: &Host) {
    host.fs.services.data.memory.set_capacity(128 * MIB);
    from_pretrained(host).await;
}

/// Has more tensors than pieces in memory. After a visit, the kernel has the end of the piece before it.
pub(super) async fn many_tensors_beyond_memory(host: &Host) {
    host.fs.services.data.memory.set_capacity(128 * MIB);
    let path = "/model.safetensors".to_owned();
    let weights = files::safetensors(&host.objects, path, &[3; 160]);
    let file = CachedFile::safe_open(host, &weights.path).await;
    file.visit(&weights.tensors).await;
    file.copy(&weights.tensors, 1).await;
}

/// Copies the tensors of a file in no order, with memory for a third of them.
pub(super) async fn shuffled_tensors(host: &Host) {
    host.fs.services.data.memory.set_capacity(128 * MIB);
    let shard = files::model(&host.objects, 1, 6).remove(0);
    CachedFile::safe_open(host, &shard.path)
        .await
        .copy(&shuffled(shard.tensors), 1)
        .await;
}

/// Copies short tensors in no order, from weights whose table is not understood.
pub(super) async fn shuffled_tensors_without_a_table(host: &Host) {
    files::put(&host.objects, "/model.gguf", 256 * MIB, &[], &[]);
    let tensors = (0..128).map(|n| 2 * n * MIB..2 * (n + 1) * MIB);
    let file = CachedFile::open(host, "/model.gguf").await;
    file.copy(&shuffled(tensors), 1).await;
}

/// Copies the tensors of each layer in an order of its own, from a file that is not named like weights.
pub(super) async fn weights_under_another_name(host: &Host) {
    let path = "/flux.safetensors".to_owned();
    let weights = files::safetensors(&host.objects, path, &[4; 96]);
    let file = CachedFile::safe_open(host, &weights.path).await;
    for layer in weights.tensors.chunks(12) {
        file.copy(&shuffled(layer.to_vec()), 1).await;
    }
}

pub(super) async fn torch_load(host: &Host) {
    CachedFile::open_zip(host, &files::checkpoint(&host.objects))
        .await
        .read_all()
        .await;
}

pub(super) async fn torch_load_mapped(host: &Host) {
    let weights = files::checkpoint(&host.objects);
    let file = CachedFile::open_zip(host, &weights).await;
    file.visit(&weights.tensors).await;
    file.copy(&weights.tensors, 2).await;
}

/// Copies 64 MiB from the second of four shards.
pub(super) async fn one_pipeline_stage(host: &Host) {
    let shard = files::model(&host.objects, 4, 2).remove(1);
    CachedFile::safe_open(host, &shard.path)
        .await
        .copy(&shard.tensors[7..], 1)
        .await;
}

pub(super) async fn model_headers(host: &Host) {
    for shard in files::model(&host.objects, 8, 1) {
        CachedFile::safe_open(host, &shard.path).await;
    }
}

pub(super) async fn video_headers(host: &Host) {
    for path in files::data_set(&host.objects, "mp4", 20, 40 * MIB) {
        CachedFile::open(host, &path).await.read(0..MIB, MIB).await;
    }
}

/// Maps all tensors of a file whose first one is a table of 512 MiB.
async fn open_table(host: &Host) -> CachedFile {
    let weights = files::safetensors(
        &host.objects,
        "/model.safetensors".to_owned(),
        &[512, 2, 2, 2],
    );
    let file = CachedFile::safe_open(host, &weights.path).await;
    file.visit(&weights.tensors).await;
    file
}

pub(super) async fn rows_of_a_table(host: &Host) {
    let file = open_table(host).await;
    for row in &shuffled(0..512 * MIB / PAGE)[..300] {
        file.touch(row * PAGE).await;
    }
}

pub(super) async fn batches_of_a_table(host: &Host) {
    let file = open_table(host).await;
    for batch in &shuffled(1..128)[..10] {
        file.read(batch * 4 * MIB..(batch + 1) * 4 * MIB, FAULT)
            .await;
    }
}

pub(super) async fn tar_shards(host: &Host) {
    read_files(host, files::data_set(&host.objects, "tar", 12, 16 * MIB)).await;
}

/// Reads in the short requests of a buffered file.
pub(super) async fn shuffled_tar_shards(host: &Host) {
    for path in shuffled(files::data_set(&host.objects, "tar", 12, 8 * MIB)) {
        CachedFile::open(host, &path)
            .await
            .read(0..8 * MIB, 128 * KIB)
            .await;
    }
}

/// Reads a dataset that has the format of a model.
pub(super) async fn every_fourth_shard(host: &Host) {
    let paths = (0..12).map(|n| format!("/set/train-{n:05}-of-00012.safetensors"));
    let paths: Vec<_> = paths
        .map(|path| files::safetensors(&host.objects, path, &[8; 6]).path)
        .collect();
    read_files(host, paths.into_iter().step_by(4)).await;
}

/// Reads the footer, and a column of 3 MiB from each of 16 groups of rows.
pub(super) async fn parquet_columns(host: &Host) {
    let file = one_file(host, "parquet", 512 * MIB).await;
    file.read(512 * MIB - 64 * KIB..512 * MIB, MIB).await;
    for group in 0..16 {
        let start = (5 + 30 * group) * MIB + group * group * 20 * KIB;
        file.read(start..start + 3 * MIB, MIB).await;
    }
}

pub(super) async fn records_of_one_field(host: &Host) {
    let file = one_file(host, "h5", 512 * MIB).await;
    for start in (MIB..512 * MIB).step_by(2 * MIB as usize) {
        file.read(start..start + 64 * KIB, MIB).await;
    }
}

/// Copies a mapped file that is no model, 16 MiB at a time in eight threads.
pub(super) async fn array_in_threads(host: &Host) {
    let parts: Vec<_> = (0..24).map(|n| n * 16 * MIB..(n + 1) * 16 * MIB).collect();
    one_file(host, "npy", 384 * MIB).await.copy(&parts, 8).await;
}

/// Reads the header of each file first, and then its rest.
pub(super) async fn images_in_order(host: &Host) {
    for path in files::data_set(&host.objects, "jpg", 200, 112 * KIB) {
        let file = CachedFile::open(host, &path).await;
        file.read(0..PAGE, MIB).await;
        file.read_all().await;
    }
}

pub(super) async fn dense_small_reads(host: &Host) {
    let file = one_file(host, "db", 8 * MIB).await;
    for page in shuffled(0..8 * MIB / PAGE) {
        file.read(page * PAGE..(page + 1) * PAGE, PAGE).await;
    }
}
