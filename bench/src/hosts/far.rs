//! Reads that wait for delay and not for CPUs: from a node behind a slow link, and from a store.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;

use super::model::Model;
use super::network::TwoHosts;
use super::tier::WarmNode;
use super::{SCENARIO, slow_link};
use crate::cluster::StoreMount;
use crate::measure::{Arm, Sample, interleave};
use crate::record::{Figure, Row};
use crate::scenario::{Context, Impossible, need_fuse};

const LINK_STREAM: &str = "far/link/stream";
const STORE_MODEL: &str = "far/store/model";
pub(super) const CASES: [&str; 3] = [LINK_STREAM, "far/link/model", STORE_MODEL];

/// Measures `case`. Each run has a new mount.
pub(super) fn measure(context: &Context, case: &str) -> Result<Vec<Row>> {
    need_fuse()?;
    let dir = tempfile::tempdir_in(context.dir())?;
    context.step("writing the model");
    let model = Model::write(context, &dir.path().join("data"))?;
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
