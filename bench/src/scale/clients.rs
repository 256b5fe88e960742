//! Cases with more clients, which read the same data from the same nodes.

use std::collections::BTreeMap;

use anyhow::Result;

use super::ScaleArgs;
use super::cost::CostMeter;
use super::data::{FILES, start_cluster};
use super::growth::{self, Cost, Step};
use crate::herd::HerdMode;
use crate::herd::readers::HerdData;
use crate::measure::interrupt;
use crate::record::Row;
use crate::scenario::Context;

/// Bytes that each client reads.
const DATA: u64 = 4 << 20;
/// Time for which the clients do nothing.
const IDLE: std::time::Duration = std::time::Duration::from_secs(1);

const STEPS: [Step; 3] = [
    Step {
        case: "clients/connect",
        unit: "client",
        costs: &[Cost::Cpu, Cost::Time, Cost::Memory],
    },
    Step {
        case: "clients/read",
        unit: "client",
        costs: &[Cost::Cpu, Cost::Time, Cost::Memory, Cost::Requests],
    },
    Step {
        case: "clients/idle",
        unit: "client",
        costs: &[Cost::Cpu],
    },
];

/// Measures how the cost of a client grows with their number: to connect it, to read 4 MiB that no node has at first,
/// and to do nothing for a second.
pub(super) fn measure(context: &Context, args: &ScaleArgs) -> Result<Vec<Row>> {
    let data = HerdData::new(context, DATA, FILES);
    let cluster = start_cluster(context, 3, 2 * context.runs as u64 * DATA)?;
    growth::measure(context, args.factor, STEPS, |size, round| {
        let name = format!("run-{size}-{round}");
        data.add_to(&cluster, &name, &BTreeMap::new())?;
        let count = args.both(args.clients)[size];
        let work = count as f64;
        let meter = CostMeter::start(&cluster)?;
        let clients = data.connect(&cluster, &name, count)?;
        let connect = meter.finish(&cluster, work)?;

        let meter = CostMeter::start(&cluster)?;
        data.read(&cluster, &clients, HerdMode::Together)?;
        let read = meter.finish(&cluster, work)?;

        let meter = CostMeter::start(&cluster)?;
        interrupt::sleep(IDLE)?;
        let idle = meter.finish(&cluster, work)?;
        cluster.end_clients()?;
        Ok([connect, read, idle])
    })
}
