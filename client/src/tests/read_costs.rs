//! The table of what each kind of reader costs, from a store as slow as S3 and in simulated time.
//!
//! Decision 74 names the rules of read-ahead, and the rows that get dearer without them. A test
//! fails if a figure is exceeded by a tenth, and prints its row with `--nocapture`.

mod bound;
pub(super) mod files;
mod foresight;
mod host;
mod loaders;
mod readers;

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::MIB;
use host::Host;

/// Declares a test for each row. Its reader is in `$module`, and runs on what `$host` starts.
macro_rules! costs {
    ($module:ident on $host:expr;
     $($reader:ident: $gets:literal GETs, $mib:literal MiB, $millis:literal ms;)*) => {$(
        #[tokio::test(start_paused = true)]
        async fn $reader() {
            let host = $host.await;
            $module::$reader(&host).await;
            host.check(stringify!($reader), [$gets, $mib, $millis]).await;
        }
    )*};
}

costs! {
    readers on Host::start(&[]);
    dd: 129 GETs, 512 MiB, 382 ms;
    first_two_mib: 30 GETs, 116 MiB, 98 ms;
    safetensors: 138 GETs, 514 MiB, 424 ms;
    from_pretrained: 130 GETs, 390 MiB, 384 ms;
    from_pretrained_beyond_memory: 172 GETs, 393 MiB, 700 ms;
    many_tensors_beyond_memory: 350 GETs, 516 MiB, 945 ms;
    shuffled_tensors: 175 GETs, 461 MiB, 3416 ms;
    shuffled_tensors_without_a_table: 71 GETs, 256 MiB, 353 ms;
    weights_under_another_name: 100 GETs, 386 MiB, 381 ms;
    torch_load: 102 GETs, 393 MiB, 412 ms;
    torch_load_mapped: 182 GETs, 389 MiB, 418 ms;
    one_pipeline_stage: 99 GETs, 362 MiB, 229 ms;
    model_headers: 9 GETs, 2 MiB, 156 ms;
    video_headers: 30 GETs, 59 MiB, 262 ms;
    rows_of_a_table: 375 GETs, 73 MiB, 9514 ms;
    batches_of_a_table: 45 GETs, 46 MiB, 794 ms;
    tar_shards: 52 GETs, 192 MiB, 1086 ms;
    shuffled_tar_shards: 32 GETs, 96 MiB, 1094 ms;
    every_fourth_shard: 42 GETs, 145 MiB, 363 ms;
    parquet_columns: 72 GETs, 52 MiB, 859 ms;
    records_of_one_field: 257 GETs, 17 MiB, 402 ms;
    array_in_threads: 122 GETs, 384 MiB, 333 ms;
    images_in_order: 200 GETs, 22 MiB, 346 ms;
    dense_small_reads: 69 GETs, 9 MiB, 2096 ms;
}

costs! {
    loaders on Host::with_memory(&[], 256 * MIB);
    forty_arrays_in_step: 551 GETs, 246 MiB, 2854 ms;
    checkpoint_beside_slow_readers: 35 GETs, 128 MiB, 1384 ms;
    shards_after_a_pause: 40 GETs, 144 MiB, 83 ms;
    archive_after_its_headers: 226 GETs, 768 MiB, 1106 ms;
    reopened_archive: 101 GETs, 254 MiB, 589 ms;
    one_field_after_a_header: 772 GETs, 71 MiB, 828 ms;
    one_field_after_a_table: 547 GETs, 131 MiB, 892 ms;
    zip_members: 122 GETs, 35 MiB, 1884 ms;
    headers_of_small_files: 200 GETs, 5 MiB, 5880 ms;
}

costs! {
    loaders on Host::start(&[]);
    reopened_shard: 11 GETs, 33 MiB, 225 ms;
    shuffled_shards: 273 GETs, 149 MiB, 5707 ms;
    headers_of_images_in_order: 400 GETs, 7 MiB, 432 ms;
    footers_in_order: 60 GETs, 4 MiB, 2040 ms;
    footers_and_some_tables: 124 GETs, 38 MiB, 3393 ms;
    images_after_a_test_of_access: 200 GETs, 22 MiB, 346 ms;
    rows_after_a_shuffled_index: 60 GETs, 1 MiB, 1890 ms;
    images_beside_captions: 300 GETs, 33 MiB, 698 ms;
    labels_and_headers: 200 GETs, 3 MiB, 12112 ms;
    first_tensor_of_each_checkpoint: 35 GETs, 101 MiB, 725 ms;
    shards_after_a_scan: 134 GETs, 512 MiB, 634 ms;
    model_after_a_scan_and_beside_samples: 141 GETs, 513 MiB, 397 ms;
}

costs! {
    loaders on Host::with_node(512 * MIB, "dataset");
    first_column: 40 GETs, 80 MiB, 829 ms;
    samples_as_tensors: 49 GETs, 68 MiB, 840 ms;
    mapped_records: 282 GETs, 27 MiB, 6869 ms;
    header_walk: 55 GETs, 193 MiB, 1422 ms;
    short_ranges_warm_a_node: 0 GETs, 0 MiB, 128 ms;
    small_reads_warm_a_node: 0 GETs, 0 MiB, 405 ms;
}

costs! {
    loaders on Host::with_node(64 * MIB, "dataset");
    records_of_the_next_data_set: 0 GETs, 0 MiB, 81 ms;
    long_records_beyond_a_full_node: 90 GETs, 104 MiB, 1449 ms;
    records_beyond_a_full_node: 601 GETs, 21 MiB, 19776 ms;
}

costs! {
    loaders on Host::with_node(64 * MIB, "default");
    records_that_evict_blocks: 627 GETs, 41 MiB, 20580 ms;
    header_walk_beyond_a_full_node: 496 GETs, 6 MiB, 16464 ms;
}

#[tokio::test(start_paused = true)]
async fn without_the_option_a_part_of_a_model_costs_twice_its_bytes_at_most() {
    let host = Host::start(&[("prefetch_models", "false")]).await;
    readers::one_pipeline_stage(&host).await;
    assert!(host.fetched_mib().await <= 2 * 64);
}

#[tokio::test(start_paused = true)]
async fn a_model_that_is_closed_early_holds_no_memory() {
    let host = Host::start(&[]).await;
    readers::one_pipeline_stage(&host).await;
    assert!(host.fetched_mib().await > 2 * 64);
    let data = &host.fs.services.data;
    assert_eq!(
        (
            data.memory.holders(),
            data.memory.reserved(),
            data.fetches.count()
        ),
        (0, 0, 0)
    );
}

#[tokio::test(start_paused = true)]
async fn a_shard_that_is_replaced_after_its_read_ahead_has_its_new_bytes() {
    let host = Host::start(&[]).await;
    readers::one_pipeline_stage(&host).await;
    let path = "/llm/model-00003-of-00004.safetensors";
    host.objects.put(&path[1..], vec![7; 2 * MIB as usize]);
    host.fs.refresh(path, false).await.unwrap();
    let file = host.fs.open(path).await.unwrap();
    assert!(file.read(MIB, 2 * MIB as u32).await.unwrap() == vec![7; MIB as usize]);
}

#[tokio::test(start_paused = true)]
async fn the_next_shards_open_at_once_and_are_looked_up_only_for_a_while() {
    let host = Host::start(&[]).await;
    for (index, shard) in files::model(&host.objects, 3, 1).iter().enumerate() {
        let began = Instant::now();
        let _file = host.fs.open(&shard.path).await.unwrap();
        assert_eq!(began.elapsed().is_zero(), index > 0);
        sleep(Duration::from_millis(1300)).await;
    }
    sleep(Duration::from_secs(5)).await;
    let requests = host.store.requests.load(Ordering::Relaxed);
    sleep(Duration::from_secs(60)).await;
    assert_eq!(host.store.requests.load(Ordering::Relaxed), requests);
}

#[tokio::test(start_paused = true)]
async fn a_model_on_a_narrow_link_leaves_other_readers_half_of_their_deadline() {
    let host = Host::with_memory(&[], 4096 * MIB).await;
    *host.store.link.lock().await = Some(25);
    host.objects.put("other", vec![7]);
    let other = host.fs.open("/other").await.unwrap();
    let path = files::model(&host.objects, 1, 16).remove(0).path;
    let model = host.fs.open(&path).await.unwrap();
    for piece in 0..32 {
        model.read(piece * MIB, MIB as u32).await.unwrap();
    }
    let began = Instant::now();
    other.read(0, 1).await.unwrap();
    assert!(
        began.elapsed() < Duration::from_secs(15),
        "{:?}",
        began.elapsed()
    );
}

#[tokio::test(start_paused = true)]
async fn a_scan_that_reads_beyond_each_header_fetches_no_model() {
    let host = Host::start(&[]).await;
    for shard in files::model(&host.objects, 8, 2) {
        let file = host.fs.open(&shard.path).await.unwrap();
        for step in 0..4 {
            file.read(step << 18, 1 << 18).await.unwrap();
        }
    }
    assert!(host.fetched_mib().await < 48);
}
