//! Eight hosts load one model at once, from a store whose bandwidth they share.

use std::path::PathBuf;

use anyhow::Result;
use millpond_process::Size;

use super::cold::{LASTING_NAMES, slow_down, store_with};
use super::loaders::CACHE;
use super::model::Model;
use super::peers::{PEERS, PeerResult, PeerStore, Peers, Setting};
use super::{SCENARIO, look_up};
use crate::cluster::{Cluster, ClusterSpec};
use crate::measure::{Arm, Sample, Spread, interleave};
use crate::record::{Better, Figure, Row};
use crate::scenario::{Context, Impossible, need_fuse};

pub(super) const CASE: &str = "eight-hosts/model";

/// The name of the figure with the bytes that the store has sent.
pub(crate) const STORE_BYTES: &str = "store-bytes";

const HOSTS: usize = 8;
const NODES: usize = 3;

/// Bytes per second that the store sends to all hosts together: 1 Gbit/s.
const STORE_RATE: u64 = 125_000_000;

const SETTINGS: &[Setting] = &[Setting::Cache, Setting::ParallelWithCache];

/// Measures each product with empty caches. The bytes of a sample are those that the store has sent.
pub(super) fn measure(context: &Context) -> Result<Vec<Row>> {
    need_fuse()?;
    Peers::check_programs().map_err(Impossible)?;
    let dir = tempfile::tempdir_in(context.dir())?;
    context.step("writing the model");
    let model = Model::write(context, &dir.path().join("data"))?;
    let (store, uri) = store_with(context, &model.data)?;
    let peers = &Peers::start(context, PeerStore::S3(&store), &model.data)?;
    slow_down(&store);
    store.faults().set_total_bandwidth(Some(STORE_RATE));

    context.step(CASE);
    let load = &|roots: Vec<PathBuf>| -> Result<Sample> {
        roots
            .iter()
            .try_for_each(|root| look_up(root, &model.data))?;
        store.reset_counters();
        let mut sample = model.load_together(&roots)?;
        sample.bytes = store.counters().get_bytes;
        roots.iter().try_for_each(|root| model.check(root))?;
        Ok(sample)
    };
    let mut arms = vec![Arm::new("millpond", |_| {
        let spec = ClusterSpec::measured(NODES, Size::mib(512)).with_disk(CACHE);
        let cluster = Cluster::start_in(context, spec)?;
        cluster.add_ufs("/data", &uri, &store.options())?;
        let limit = CACHE.to_string();
        let flags = [["--memory-limit", &limit], LASTING_NAMES].concat();
        let mounts = (0..HOSTS).map(|_| cluster.new_writable_mount(&flags));
        let mounts = mounts.collect::<Result<Vec<_>>>()?;
        load(mounts.iter().map(|it| it.path().join("data")).collect())
    })];
    for peer in PEERS {
        arms.extend(SETTINGS.iter().map(|&setting| {
            Arm::new(
                format!("{} {}", peer.name(), setting.description()),
                move |_| {
                    let mounts = (0..HOSTS).map(|_| peers.mount(peer, setting, CACHE));
                    let mounts = mounts.collect::<Result<Vec<_>>>()?;
                    load(mounts.iter().map(|it| it.mount.path().into()).collect())
                },
            )
        }));
    }
    let samples = interleave(context.runs, &mut arms)?;

    let figure = Figure::Seconds;
    let results = PeerResult::of_each(figure, SETTINGS, &samples[1..]);
    let best = results[0].better(results[1], figure);
    // CPU time is reported for each GB that the hosts have loaded.
    let loaded = |samples: &[Sample]| {
        let mut samples = samples.to_vec();
        for sample in &mut samples {
            sample.bytes = (HOSTS * model.size) as u64;
        }
        samples
    };
    let ours = Row::measured(SCENARIO, CASE, figure, &loaded(&samples[0]));
    let mut rows = vec![ours.with_limit(best.peer.title(), figure, &loaded(best.samples))];
    rows.extend(store_bytes(CASE, &samples[0]));
    for result in results {
        let case = format!("{CASE}/{}", result.peer.name());
        let time = Row::measured(SCENARIO, &case, figure, &loaded(result.samples));
        rows.push(time.with_note(result.setting));
        rows.extend(store_bytes(&case, result.samples));
    }
    Ok(rows)
}

fn store_bytes(case: &str, samples: &[Sample]) -> Option<Row> {
    let gigabytes = Spread::of(samples.iter().map(|sample| sample.bytes as f64 / 1e9))?;
    Some(Row::computed(
        SCENARIO,
        case,
        STORE_BYTES,
        "GB",
        Better::Lower,
        gigabytes,
    ))
}
