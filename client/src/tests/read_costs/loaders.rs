//! Loaders of datasets that read a part of what they open, or many things at once.

use std::time::Duration;

use futures::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::sleep;

use super::Host;
use super::files::{self, Weights};
use super::readers::{self, CachedFile, FAULT, PAGE, one_file, read_files, shuffled};
use crate::tests::{KIB, MIB};

/// Length of the kernel's reads for a buffered file.
const BUFFERED: u64 = 128 * KIB;

async fn open_all(host: &Host, paths: &[String]) -> Vec<CachedFile> {
    join_all(paths.iter().map(|path| CachedFile::open(host, path))).await
}

/// Stores a file of `size` bytes, and reads all of it.
async fn read_new_file(host: &Host, path: &str, size: u64) {
    files::put(&host.objects, path, size, &[], &[]);
    read_files(host, [path.to_owned()]).await;
}

/// Reads a little of each array of one file in turn, as with HDF5.
pub(super) async fn forty_arrays_in_step(host: &Host) {
    let file = one_file(host, "h5", 400 * MIB).await;
    for at in (0..4 * MIB).step_by(BUFFERED as usize) {
        for array in 0..40 {
            let start = array * 10 * MIB + (array * array + 1) % 97 * PAGE + at;
            file.read(start..start + BUFFERED, BUFFERED).await;
        }
    }
}

/// Counts a checkpoint of 128 MiB, while eight workers have filled their buffers and read little.
pub(super) async fn checkpoint_beside_slow_readers(host: &Host) {
    let shards = open_all(host, &files::data_set(&host.objects, "tar", 8, 96 * MIB)).await;
    for shard in &shards {
        shard.read(0..2 * MIB, BUFFERED).await;
    }
    sleep(Duration::from_secs(1)).await;
    host.begin_count();
    read_new_file(host, "/last.distcp", 128 * MIB).await;
}

/// Counts the next 16 MiB of four workers, whose read-ahead a validation set has evicted.
pub(super) async fn shards_after_a_pause(host: &Host) {
    let shards = open_all(host, &files::data_set(&host.objects, "tar", 4, 96 * MIB)).await;
    join_all(shards.iter().map(|it| it.read(0..8 * MIB, BUFFERED))).await;
    sleep(Duration::from_secs(6)).await;
    read_new_file(host, "/val/0.tar", 256 * MIB).await;
    host.begin_count();
    join_all(shards.iter().map(|it| it.read(8 * MIB..24 * MIB, BUFFERED))).await;
}

/// Counts a pass over an archive, of which the kernel has kept a page in each 2 MiB from a scan.
pub(super) async fn archive_after_its_headers(host: &Host) {
    let file = one_file(host, "tar", 768 * MIB).await;
    for end in shuffled((1..=384).map(|n| n * 2 * MIB)) {
        file.read(end - PAGE..end, PAGE).await;
    }
    host.fs.services.data.memory.clear();
    host.begin_count();
    file.read(0..768 * MIB, BUFFERED).await;
}

/// Counts a pass over an archive with members of 1 to 3 MiB, whose headers an earlier program has
/// read with a buffer, as Python's `tarfile` does.
pub(super) async fn reopened_archive(host: &Host) {
    let size = 256 * MIB;
    let path = files::data_set(&host.objects, "tar", 1, size).remove(0);
    let file = CachedFile::open(host, &path).await;
    let mut random = StdRng::seed_from_u64(1);
    let mut header = 0;
    while header + MIB < size {
        file.read(header..header + BUFFERED, 2 * BUFFERED).await;
        header += random.random_range(MIB..3 * MIB);
    }
    let file = file.reopen(host, &path, Duration::from_secs(10)).await;
    host.begin_count();
    file.read(0..size, BUFFERED).await;
}

/// Reads a long header, and then a page of each record.
pub(super) async fn one_field_after_a_header(host: &Host) {
    one_field_after(host, 4 * MIB).await;
}

/// Reads a table whole, and then a page of each record.
pub(super) async fn one_field_after_a_table(host: &Host) {
    host.fs.services.data.memory.set_capacity(64 * MIB);
    one_field_after(host, 96 * MIB).await;
}

async fn one_field_after(host: &Host, dense: u64) {
    let file = one_file(host, "bin", 256 * MIB).await;
    file.read(0..dense, BUFFERED).await;
    for start in (dense..256 * MIB).step_by(256 << 10) {
        file.read(start..start + PAGE, PAGE).await;
    }
}

/// Reads 60 images from an archive. The kernel's requests for one reach into the next ones.
pub(super) async fn zip_members(host: &Host) {
    let images = Weights {
        path: "/set/train.zip".to_owned(),
        tensors: (0..1000)
            .map(|n| n * 100 * KIB..(n + 1) * 100 * KIB)
            .collect(),
    };
    let images = files::zip(&host.objects, images);
    let file = CachedFile::open_zip(host, &images).await;
    for image in &shuffled(&images.tensors[10..990])[..60] {
        file.read(image.start..image.start + 3 * BUFFERED, BUFFERED)
            .await;
    }
}

pub(super) async fn headers_of_small_files(host: &Host) {
    for path in shuffled(files::data_set(&host.objects, "png", 200, 900 * KIB)) {
        CachedFile::open(host, &path)
            .await
            .read(0..4 * PAGE, MIB)
            .await;
    }
}

/// Opens its shard for each sample, as MosaicML Streaming does.
pub(super) async fn reopened_shard(host: &Host) {
    let path = files::data_set(&host.objects, "mds", 1, 32 * MIB).remove(0);
    let mut file = CachedFile::open(host, &path).await;
    for start in (0..32 * MIB).step_by(100_000) {
        file.read(start..start + 100_000, BUFFERED).await;
        file = file.reopen(host, &path, Duration::ZERO).await;
    }
}

/// Reads all samples of one shard in no order, and then those of the next, as litdata does.
pub(super) async fn shuffled_shards(host: &Host) {
    for path in files::data_set(&host.objects, "bin", 4, 300 * 110_000) {
        let file = CachedFile::open(host, &path).await;
        for n in shuffled(0..300) {
            file.read(n * 110_000..(n + 1) * 110_000, BUFFERED).await;
        }
    }
}

async fn read_header(host: &Host, path: &str) {
    let file = CachedFile::open(host, path).await;
    file.read(0..4 * PAGE, MIB).await;
}

pub(super) async fn headers_of_images_in_order(host: &Host) {
    for path in files::data_set(&host.objects, "jpg", 400, 160 * KIB) {
        read_header(host, &path).await;
    }
}

/// Reads only the end of each file, as for the footers of Parquet files.
pub(super) async fn footers_in_order(host: &Host) {
    let size = 8 * MIB;
    for path in files::data_set(&host.objects, "parquet", 60, size) {
        let file = CachedFile::open(host, &path).await;
        file.read(size - 64 * KIB..size, MIB).await;
    }
}

/// Reads every twentieth file whole, and only the end of the others.
pub(super) async fn footers_and_some_tables(host: &Host) {
    let size = 4 * MIB;
    let paths = files::data_set(&host.objects, "parquet", 100, size);
    for (number, path) in paths.iter().enumerate() {
        let start = if number % 20 == 19 {
            0
        } else {
            size - 64 * KIB
        };
        let file = CachedFile::open(host, path).await;
        file.read(start..size, MIB).await;
    }
}

/// Opens each image twice, and reads it only the second time.
pub(super) async fn images_after_a_test_of_access(host: &Host) {
    for path in files::data_set(&host.objects, "jpg", 200, 112 * KIB) {
        drop(host.fs.open(&path).await.unwrap());
        read_files(host, vec![path]).await;
    }
}

/// Counts a few rows of large tables, after a small index was read whole in no order.
pub(super) async fn rows_after_a_shuffled_index(host: &Host) {
    let mut random = StdRng::seed_from_u64(1);
    let mut read_pages = async |path: &str, size: u64, count: u32| {
        files::put(&host.objects, path, size, &[], &[]);
        let file = host.fs.open(path).await.unwrap();
        for _ in 0..count {
            let page = random.random_range(0..size / PAGE);
            file.read(page * PAGE, PAGE as u32).await.unwrap();
        }
    };
    read_pages("/index/keys", 2 * MIB, 1000).await;
    host.fetched_mib().await;
    host.begin_count();
    read_pages("/tables/rows", 100 * MIB, 60).await;
}

/// Reads only the images, and so every second file.
pub(super) async fn images_beside_captions(host: &Host) {
    let images = files::data_set(&host.objects, "jpg", 300, 112 * KIB);
    files::data_set(&host.objects, "txt", 300, 100 * KIB);
    read_files(host, images).await;
}

/// Reads a label, and the header of an image, in each of many directories.
pub(super) async fn labels_and_headers(host: &Host) {
    for sample in 0..100 {
        read_new_file(host, &format!("/set/{sample}/label.json"), 12).await;
        let image = format!("/set/{sample}/image.jpg");
        files::put(&host.objects, &image, 1000 * KIB, &[], &[]);
        read_header(host, &image).await;
    }
}

/// Counts the last five of six checkpoints, of which 20 MiB each are read.
pub(super) async fn first_tensor_of_each_checkpoint(host: &Host) {
    for step in 0..6 {
        let path = format!("/run/step-{step}/model.safetensors");
        let weights = files::safetensors(&host.objects, path, &[20; 10]);
        let file = CachedFile::open(host, &weights.path).await;
        file.read(0..weights.tensors[0].end, FAULT).await;
        if step == 0 {
            host.fetched_mib().await;
            host.begin_count();
        }
    }
}

/// Counts an epoch over shards whose first MiB was scanned.
pub(super) async fn shards_after_a_scan(host: &Host) {
    let paths = files::data_set(&host.objects, "tar", 4, 128 * MIB);
    for path in &paths {
        CachedFile::open(host, path).await.read(0..MIB, MIB).await;
    }
    host.fs.services.data.memory.clear();
    host.begin_count();
    read_files(host, paths).await;
}

/// Counts the row `safetensors` after readers that have each made a wrong start.
pub(super) async fn model_after_a_scan_and_beside_samples(host: &Host) {
    let samples = files::safetensors(
        &host.objects,
        "/llm/latents.safetensors".to_owned(),
        &[8; 32],
    );
    let file = CachedFile::safe_open(host, &samples.path).await;
    file.copy(&samples.tensors[4..7], 1).await;
    drop(file);
    for shard in files::model(&host.objects, 4, 2) {
        CachedFile::open(host, &shard.path)
            .await
            .read(0..MIB, FAULT)
            .await;
    }
    sleep(Duration::from_secs(5)).await;
    host.fs.services.data.memory.clear();
    host.begin_count();
    readers::safetensors(host).await;
}

/// Opens each file for its footer, and again for a column of 2 MiB, as pyarrow does.
pub(super) async fn first_column(host: &Host) {
    for path in files::data_set(&host.objects, "parquet", 12, 24 * MIB) {
        let footer = 24 * MIB - 64 * KIB..24 * MIB;
        CachedFile::open(host, &path).await.read(footer, MIB).await;
        CachedFile::open(host, &path)
            .await
            .read(0..2 * MIB, MIB)
            .await;
    }
}

/// Opens a file for each of 16 shuffled samples of 1 MiB.
pub(super) async fn samples_as_tensors(host: &Host) {
    let store = |n| files::safetensors(&host.objects, format!("/set/{n}.safetensors"), &[1; 64]);
    let shards: Vec<_> = (0..4).map(store).collect();
    for sample in &shuffled(0..4 * 64)[..16] {
        let shard = &shards[sample / 64];
        let file = CachedFile::safe_open(host, &shard.path).await;
        file.copy(&shard.tensors[sample % 64..][..1], 1).await;
    }
}

/// Reads 60 images of 60 to 160 KiB page by page, as LMDB does without the kernel's read-ahead.
pub(super) async fn mapped_records(host: &Host) {
    let file = one_file(host, "mdb", 256 * MIB).await;
    for n in &shuffled(1..1600)[..60] {
        let start = n * 160 * KIB;
        file.read(start..start + (60 + n % 100) * KIB, PAGE).await;
    }
}

/// Reads each header of an archive, and skips 200 to 600 KiB to the next.
pub(super) async fn header_walk(host: &Host) {
    let file = one_file(host, "tar", 192 * MIB).await;
    let mut rng = StdRng::seed_from_u64(1);
    let mut at = 0;
    while at < 192 * MIB {
        file.read(at..at + 512, PAGE).await;
        at += rng.random_range(200..600) * KIB;
    }
}

/// Counts a second epoch of 200 random pages, none of which the first one has read.
pub(super) async fn small_reads_warm_a_node(host: &Host) {
    let file = one_file(host, "bin", 64 * MIB).await;
    for epoch in shuffled(0..64 * MIB / PAGE)[..400].chunks(200) {
        host.begin_count();
        for page in epoch {
            file.read(page * PAGE..(page + 1) * PAGE, PAGE).await;
        }
    }
}

/// Counts the second of two passes in which each 256 KiB have a request of their own, as at a gateway.
pub(super) async fn short_ranges_warm_a_node(host: &Host) {
    let path = files::data_set(&host.objects, "bin", 1, 16 * MIB).remove(0);
    for _ in 0..2 {
        host.fs.services.data.memory.clear();
        host.begin_count();
        for at in (0..16 * MIB).step_by(FAULT as usize) {
            let file = host.fs.open(&path).await.unwrap();
            file.will_read(at..at + FAULT);
            file.read(at, FAULT as u32).await.unwrap();
        }
    }
}

/// Fills the node with the start of a file of 256 MiB, and begins to count.
async fn file_in_full_node(host: &Host, path: &str) -> CachedFile {
    files::put(&host.objects, path, 256 * MIB, &[], &[]);
    // The load fails for what does not fit.
    let _ = host.fs.services.reading.load(path, &|_| {}).await;
    host.begin_count();
    CachedFile::open(host, path).await
}

/// Reads 400 shuffled records of 64 KiB, which are 25 MiB, in two requests each.
pub(super) async fn records_beyond_a_full_node(host: &Host) {
    let file = file_in_full_node(host, "/set/train.rec").await;
    for n in &shuffled(0..4096)[..400] {
        file.read(n * 64 * KIB..(n + 1) * 64 * KIB, 32 * KIB).await;
    }
}

/// Counts the sixth epoch over shuffled records of 16 MiB, after a dataset that nobody reads any more.
pub(super) async fn records_of_the_next_data_set(host: &Host) {
    file_in_full_node(host, "/set/old.rec").await;
    let path = files::data_set(&host.objects, "rec", 1, 16 * MIB).remove(0);
    for _ in 0..6 {
        host.fs.services.data.memory.clear();
        host.begin_count();
        let file = CachedFile::open(host, &path).await;
        for n in shuffled(0..64) {
            file.read(n * FAULT..(n + 1) * FAULT, FAULT).await;
        }
    }
}

/// Reads 40 shuffled records of 2.5 MiB, which are 100 MiB.
pub(super) async fn long_records_beyond_a_full_node(host: &Host) {
    let file = file_in_full_node(host, "/set/train.rec").await;
    for n in &shuffled(0..50)[..40] {
        file.read(n * 5 * MIB..n * 5 * MIB + 2560 * KIB, MIB).await;
    }
}

pub(super) async fn records_that_evict_blocks(host: &Host) {
    records_beyond_a_full_node(host).await;
}

pub(super) async fn header_walk_beyond_a_full_node(host: &Host) {
    file_in_full_node(host, "/set/other").await;
    header_walk(host).await;
}
