//! Reads that wait for delay and not for CPUs: from a node behind a slow link, and from a store.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;

use super::model::Model;
use super::network::TwoHosts;
use super::tier::WarmNode;
use super::{SCENARIO, on_whole_machine, slow_link};
use crate::cluster::StoreMount;
use crate::measure::{Arm, Sample, interleave};
use crate::record::{Figure, Row};
use crate::scenario::{Context, Impossible, need_fuse};
use crate::workload::gets::{GetWorkload, open_store};

const COLD_MODEL: &str = "far/slow-store/model";
const STORE_MODEL: &str = "far/store/model";
pub(super) const CASES: [&str; 6] = [
    "far/link/stream",
    "far/link/model",
    "far/flows/stream",
    "far/flows/model",
    STORE_MODEL,
    COLD_MODEL,
];

/// S3 at a tenth of its speed. Two CPUs then stand for twenty, and round trips decide.
const SLOW_STORE: [(&str, &str); 4] = [
    ("shape", "s3-same-region"),
    ("shape.latency", "300ms"),
    ("shape.latency_p99", "1s"),
    ("shape.stream_bandwidth", "8500kB/s"),
];

/// The number and length of the GETs beside a cold model. They cover all of it at once.
const PARALLEL_GETS: usize = 28;
const GET_LEN: u64 = 16 << 20;

/// Measures `case`. Each run has a new mount.
pub(super) fn measure(context: &Context, case: &str) -> Result<Vec<Row>> {
    need_fuse()?;
    let dir = tempfile::tempdir_in(context.dir())?;
    context.step("writing the model");
    let model = Model::write(context, &dir.path().join("data"))?;
    context.step(case);
    Ok(vec![match case {
        STORE_MODEL => measure_store(context, &model)?,
        COLD_MODEL => measure_beside_gets(context, &model)?,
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

fn measure_beside_gets(context: &Context, model: &Model) -> Result<Row> {
    let options = BTreeMap::from(SLOW_STORE.map(|(key, value)| (key.to_owned(), value.to_owned())));
    let uri = model.data.uri();
    let mut arms = [
        Arm::new("loader", |_| {
            let mount = StoreMount::start(context, (&uri, &options), None, &[])?;
            model.measure(&mount.root, false)
        }),
        Arm::new("gets", |_| {
            let store = open_store(&context.runtime, &uri, &options)?;
            // Both ways look the file up first.
            on_whole_machine(|| {
                let gets = GetWorkload::new(&context.runtime, &store, model.data.files(), GET_LEN)?;
                Ok(gets.pass(PARALLEL_GETS)?.bytes)
            })
        }),
    ];
    let samples = interleave(context.runs, &mut arms)?;
    let row = Row::measured(SCENARIO, COLD_MODEL, Figure::Throughput, &samples[0]);
    Ok(row.with_limit(
        "parallel GETs of the whole file",
        Figure::Throughput,
        &samples[1],
    ))
}

fn measure_link(context: &Context, case: &str, model: &Model) -> Result<Row> {
    let (flow_rate, nodes) = match case.starts_with("far/flows/") {
        true => (slow_link::FLOW_RATE, 3),
        false => (f64::INFINITY, 1),
    };
    let hosts = TwoHosts::far_apart(flow_rate).map_err(|error| Impossible(format!("{error:#}")))?;
    let node = WarmNode::start_several(context, &hosts, &model.data, nodes)?;
    let mut arms = [Arm::new("millpond", |_| {
        let mount = node.mount_with_default_memory(&[])?;
        model.measure(&WarmNode::files_in(&mount), case.ends_with("/stream"))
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
