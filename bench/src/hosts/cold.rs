//! First reads from a store as slow as S3: through an empty node, by the peers, and by plain GETs.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use millpond_s3_fixture::S3Fixture;

use super::loaders::{self, CACHE, SAMPLE};
use super::model::Model;
use super::peers::{DATA, PeerResult, PeerStore, Peers, Setting};
use super::{FILES, SCENARIO, look_up, on_whole_machine, read_files, repeated};
use crate::cluster::{ClusterSpec, StoreMount};
use crate::measure::{Sample, interleave};
use crate::record::{Figure, Row};
use crate::scenario::{Context, Impossible, need_fuse};
use crate::workload::gets::{GetWorkload, open_store};
use crate::workload::{FileInfo, SeededFiles};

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

/// Measures `case`. Each large file has `size` bytes, and the small ones together a quarter of it.
pub(super) fn measure(context: &Context, case: &str, size: u64) -> Result<Vec<Row>> {
    need_fuse()?;
    Peers::check_programs().map_err(Impossible)?;
    let dir = tempfile::tempdir_in(context.dir())?;
    let dir = dir.path().join("data");
    context.step("writing the data");
    match case {
        LONG_READS => {
            let files = FileInfo::numbered("", FILES as u64, size);
            let data = SeededFiles::write(&dir, files, context.seed)?;
            let read = |root: &Path, _| read_files(root, &data, FILES);
            compare(context, case, &data, PARALLEL_GETS, &read)
        }
        SHUFFLED_FILES => {
            let files = (0..size / 4 / SAMPLE).map(loaders::sample_file).collect();
            let data = SeededFiles::write(&dir, files, context.seed)?;
            let read = |root: &Path, round: usize| {
                on_whole_machine(|| loaders::read_shuffled(root, data.files(), round as u64))
            };
            // Each worker of a loader fetches one file at a time.
            compare(context, case, &data, FILES, &read)
        }
        _ => {
            let model = Model::write(context, &dir)?;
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
    let store = context.runtime.block_on(S3Fixture::start());
    for file in &**data.files() {
        store.put(
            DATA,
            &file.path,
            std::fs::read(data.dir().join(&file.path))?,
        );
    }
    let peers = Peers::start(context, PeerStore::S3(&store), data)?;
    store.faults().set_latency(LATENCY);
    store.faults().set_bandwidth(Some(BANDWIDTH));

    context.step(case);
    let uri = format!("s3://{DATA}");
    let options = store.options();
    let through_empty_node = |round| {
        let cluster = ClusterSpec::measured(1, CACHE);
        // The peers do not ask the store at each open either.
        let flags = [
            "--memory-limit",
            &CACHE.to_string(),
            "--metadata-ttl",
            "10m",
        ];
        let mount = StoreMount::start(context, (&uri, &options), Some(cluster), &flags)?;
        look_up(&mount.root, data)?;
        read(&mount.root, round)
    };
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
        repeated(context, "millpond", through_empty_node),
        repeated(context, "gets", without_mount),
    ];
    let settings = peer_settings(case);
    arms.extend(peers.arms(context, settings, CACHE, read));
    let samples = interleave(context.runs, &mut arms)?;

    let figure = Figure::Throughput;
    let limit = format!("{parallel_gets} parallel GETs");
    let mut rows = vec![
        Row::measured(SCENARIO, case, figure, &samples[0]).with_limit(&limit, figure, &samples[1]),
        Row::measured(SCENARIO, format!("{case}/gets"), figure, &samples[1]),
    ];
    let results = PeerResult::of_each(figure, settings, &samples[2..]);
    rows.extend(results.map(|result| loaders::peer_row(case, result)));
    Ok(rows)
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
