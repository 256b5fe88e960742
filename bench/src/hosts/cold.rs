//! First reads from a store as slow as S3: through an empty node, by a mount alone, by the peers, and by plain GETs.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use millpond_process::Size;
use millpond_s3_fixture::S3Fixture;

use super::loaders::{self, SAMPLE};
use super::model::Model;
use super::peers::{DATA, PeerResult, PeerStore, Peers, Setting};
use super::{FILES, FOUR_DD, SCENARIO, look_up, on_whole_machine, read_files, repeated};
use crate::cluster::{ClusterSpec, StoreMount};
use crate::measure::{Sample, interleave};
use crate::record::{Figure, Row};
use crate::scenario::{Context, Impossible, need_fuse};
use crate::workload::gets::{GetWorkload, open_store};
use crate::workload::{FileInfo, SeededFiles, total_bytes};

const LONG_READS: &str = "cold/long-reads";
const SHUFFLED_FILES: &str = "cold/shuffled-files";
const MODEL: &str = "cold/model";
pub(super) const CASES: [&str; 3] = [LONG_READS, SHUFFLED_FILES, MODEL];

/// The time before each answer of the store, and its bytes per second: those of `s3-same-region`.
const LATENCY: Duration = Duration::from_millis(30);
const BANDWIDTH: u64 = 85_000_000;

/// The number and length of the GETs with which a program reads large files without a mount.
const PARALLEL_GETS: usize = 32;
const GET_LEN: u64 = 8 << 20;

/// The peers do not ask the store at each open either.
pub(super) const LASTING_NAMES: [&str; 2] = ["--metadata-ttl", "10m"];

/// Least memory of a node.
const MIN_MEMORY: Size = Size::mib(64);

/// Measures `case`. Each large file has twice `size` bytes, and the small ones together three quarters of it.
pub(super) fn measure(context: &Context, case: &str, size: u64) -> Result<Vec<Row>> {
    need_fuse()?;
    Peers::check_programs().map_err(Impossible)?;
    let dir = tempfile::tempdir_in(context.dir())?;
    let dir = dir.path().join("data");
    context.step("writing the data");
    match case {
        LONG_READS => {
            let files = FileInfo::numbered("", FILES as u64, 2 * size);
            let data = SeededFiles::write(&dir, files, context.seed)?;
            let read = |root: &Path, _| read_files(root, &data, FOUR_DD);
            compare(context, case, &data, PARALLEL_GETS, &read)
        }
        SHUFFLED_FILES => {
            let files = (0..size / 4 * 3 / SAMPLE)
                .map(loaders::sample_file)
                .collect();
            let data = SeededFiles::write(&dir, files, context.seed)?;
            let read = |root: &Path, round: usize| {
                on_whole_machine(|| loaders::read_shuffled(root, data.files(), round as u64))
            };
            // Each worker of a loader fetches one file at a time.
            compare(context, case, &data, FILES, &read)
        }
        _ => {
            let model = Model::with_layers(context, &dir, context.pick(32, 8))?;
            let read = |root: &Path, _| model.measure(root, false);
            compare(context, case, &model.data, PARALLEL_GETS, &read)
        }
    }
}

/// Calls `read` with a mount of each product in turn, and reads `data` with so many
/// `parallel_gets`. Each way has looked up the files before it is timed.
fn compare(
    context: &Context,
    case: &str,
    data: &SeededFiles,
    parallel_gets: usize,
    read: &dyn Fn(&Path, usize) -> Result<Sample>,
) -> Result<Vec<Row>> {
    let (store, uri) = store_with(context, data)?;
    let peers = Peers::start(context, PeerStore::S3(&store), data)?;
    slow_down(&store);

    context.step(case);
    let options = store.options();
    // A cache that holds all data would mostly measure how fast this machine provides new memory.
    let bytes = total_bytes(data.files());
    let memory = Size((bytes / 4) >> 20 << 20).max(MIN_MEMORY);
    let limit = memory.to_string();
    let flags = [["--memory-limit", &limit], LASTING_NAMES].concat();
    let through = |cluster: Option<ClusterSpec>, round| {
        let mount = StoreMount::start(context, (&uri, &options), cluster, &flags)?;
        look_up(&mount.root, data)?;
        read(&mount.root, round)
    };
    let empty_node = || ClusterSpec::measured(1, memory).with_disk(Size(4 * bytes));
    let client = open_store(&context.runtime, &uri, &options)?;
    let gets = GetWorkload::new(&context.runtime, &client, data.files(), GET_LEN)?;
    let without_mount = |round| {
        if case != MODEL {
            return on_whole_machine(|| Ok(gets.pass(parallel_gets)?.bytes));
        }
        // A loader maps its file, so that must be downloaded first.
        let dir = tempfile::tempdir_in(context.dir())?;
        let download = on_whole_machine(|| Ok(gets.download(parallel_gets, dir.path())?.bytes))?;
        let mut sample = read(dir.path(), round)?;
        sample.elapsed += download.elapsed;
        sample.cpu_seconds += download.cpu_seconds;
        Ok(sample)
    };
    let mut arms = vec![
        repeated(context, "millpond", |round| {
            through(Some(empty_node()), round)
        }),
        repeated(context, "mount-alone", |round| through(None, round)),
        repeated(context, "gets", without_mount),
    ];
    let settings = peer_settings(case);
    arms.extend(peers.arms(context, settings, memory, read));
    let samples = interleave(context.runs, &mut arms)?;

    let figure = Figure::Throughput;
    let limit = format!("{parallel_gets} parallel GETs");
    let row = |way: &str, samples: &[Sample]| {
        Row::measured(SCENARIO, format!("{case}{way}"), figure, samples)
    };
    let mut rows = vec![
        row("", &samples[0]).with_limit(&limit, figure, &samples[2]),
        row("/mount-alone", &samples[1]).with_limit(&limit, figure, &samples[2]),
        row("/gets", &samples[2]),
    ];
    let results = PeerResult::of_each(figure, settings, &samples[3..]);
    rows.extend(results.map(|result| loaders::peer_row(case, result)));
    Ok(rows)
}

/// Starts a store that has `data`, and returns it with the URI of its bucket.
pub(super) fn store_with(context: &Context, data: &SeededFiles) -> Result<(S3Fixture, String)> {
    let store = context.runtime.block_on(S3Fixture::start());
    for file in &**data.files() {
        let bytes = std::fs::read(data.dir().join(&file.path))?;
        store.put(DATA, &file.path, bytes);
    }
    Ok((store, format!("s3://{DATA}")))
}

/// Makes each answer of `store` as slow as one of S3.
pub(super) fn slow_down(store: &S3Fixture) {
    store.faults().set_latency(LATENCY);
    store.faults().set_bandwidth(Some(BANDWIDTH));
}

/// Returns the settings that can suit a peer in `case`.
fn peer_settings(case: &str) -> &'static [Setting] {
    use Setting::{Cache, NoCache, Parallel, ParallelWithCache};

    match case {
        LONG_READS => &[NoCache, Cache, Parallel, ParallelWithCache],
        MODEL => &[Cache, ParallelWithCache],
        _ => Setting::WITH_AND_WITHOUT_CACHE,
    }
}
