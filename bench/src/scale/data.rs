//! Cases with more bytes, read through the client library.

use std::collections::BTreeMap;

use anyhow::Result;
use millpond_process::Size;

use super::ScaleArgs;
use super::cost::CostMeter;
use super::growth::{self, Cost, Step};
use crate::cluster::{Cluster, ClusterSpec};
use crate::herd::HerdMode;
use crate::herd::readers::HerdData;
use crate::record::Row;
use crate::scenario::Context;

/// Number of files that contain the data.
pub(super) const FILES: usize = 4;

const STEPS: [Step; 2] = [
    Step {
        case: "data/cold",
        unit: "MiB",
        costs: &[Cost::Cpu, Cost::Time, Cost::Memory, Cost::Requests],
    },
    Step {
        case: "data/warm",
        unit: "MiB",
        costs: &[Cost::Cpu, Cost::Time, Cost::Requests],
    },
];

/// Starts a cluster of `nodes` nodes that can hold `bytes` bytes of data.
pub(super) fn start_cluster(context: &Context, nodes: usize, bytes: u64) -> Result<Cluster> {
    // Half of it is for blocks, and the fullest node has more than its share of them.
    let memory = Size((bytes * 4 / nodes as u64).max(256 << 20));
    let spec = ClusterSpec {
        // Many processes on few processors delay one another's reports.
        death_timeout: "30s".to_owned(),
        ..ClusterSpec::measured(nodes, memory)
    };
    Cluster::start_in(context, spec)
}

/// Measures how the cost of a MiB grows with the size of the data. One client reads everything while nothing is cached,
/// then another one reads it from the nodes.
pub(super) fn measure(context: &Context, args: &ScaleArgs) -> Result<Vec<Row>> {
    let small = args
        .size
        .map_or_else(|| context.pick(32, 16) << 20, |size| size.bytes());
    let sizes = [small, small * args.factor as u64];
    let cluster = start_cluster(context, 3, (sizes[0] + sizes[1]) * context.runs as u64)?;
    let data = sizes.map(|size| HerdData::new(context, size, FILES));
    growth::measure(context, args.factor, STEPS, |size, round| {
        let (data, name) = (&data[size], format!("run-{size}-{round}"));
        data.add_to(&cluster, &name, &BTreeMap::new())?;
        let read_all = || {
            let client = data.connect(&cluster, &name, 1)?;
            let meter = CostMeter::start(&cluster)?;
            data.read(&cluster, &client, HerdMode::Together)?;
            let cost = meter.finish(&cluster, sizes[size] as f64 / f64::from(1 << 20))?;
            cluster.end_clients().map(|()| cost)
        };
        Ok([read_all()?, read_all()?])
    })
}
