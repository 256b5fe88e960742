//! Cases with more nodes.

use std::collections::BTreeMap;
use std::hint::black_box;
use std::time::Duration;

use anyhow::{Context as _, Result};
use futures::future::try_join_all;
use millpond_net::block_client::PeerAddr;
use millpond_net::control::{ControlClient, Routing, ViewWatch, WatchConfig};
use millpond_proto::wire::pb;
use millpond_proto::{BlockId, FileId};
use prost::Message as _;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::cost::{CostMeter, StepCost};
use super::data::{FILES, start_cluster};
use super::growth::{self, Cost, Step, limit_name};
use super::{SCENARIO, ScaleArgs};
use crate::cluster::Cluster;
use crate::herd::HerdMode;
use crate::herd::readers::HerdData;
use crate::measure::Spread;
use crate::record::{Better, Row};
use crate::scenario::Context;

/// Bytes that a client reads. Its own memory cannot hold them.
const DATA: u64 = 64 << 20;
/// Number of processes that learn the view at the same time.
const FOLLOWERS: usize = 8;
/// Time limit for them.
const LEARNS: Duration = Duration::from_secs(30);
/// Number of reads that are planned.
const PLANS: usize = 1 << 18;
/// Number of owners that a client asks for a block.
const OWNERS: usize = 2;

const STEPS: [Step; 4] = [
    Step {
        case: "nodes/join",
        unit: "node",
        costs: &[Cost::Cpu, Cost::Time],
    },
    Step {
        case: "nodes/view",
        unit: "node",
        costs: &[Cost::Cpu, Cost::Time, Cost::Memory],
    },
    Step {
        case: "nodes/plan",
        unit: "read",
        costs: &[Cost::Cpu],
    },
    Step {
        case: "nodes/read",
        unit: "MiB",
        costs: &[Cost::Cpu, Cost::Time, Cost::Requests],
    },
];

/// Measures how costs grow with the number of nodes:
///
/// - of a node that joins, for each node that hears of it;
/// - of the view, for each node in it, in a process that learns it;
/// - of finding the owners of a block and their addresses;
/// - of a MiB that a client reads from the nodes.
pub(super) fn measure(context: &Context, args: &ScaleArgs) -> Result<Vec<Row>> {
    let data = HerdData::new(context, DATA, FILES);
    let start = |nodes| start_cluster(context, nodes, DATA * context.runs as u64);
    let [small, large] = args.both(args.nodes);
    let mut clusters = [start(small)?, start(large)?];
    let mut view_bytes = [Vec::new(), Vec::new()];
    let mut rows = growth::measure(context, args.factor, STEPS, |size, round| {
        let cluster = &mut clusters[size];
        let meter = CostMeter::start(cluster)?;
        cluster.add_node()?;
        let nodes = cluster.nodes().len() as f64;
        let join = meter.finish(cluster, nodes)?;

        let meter = CostMeter::start(cluster)?;
        let followers = learn_view(context, cluster)?;
        let view = meter.finish(cluster, nodes * FOLLOWERS as f64)?;
        let routing = followers.first().and_then(ViewWatch::current);
        let routing = routing.context("a process did not learn the view")?;
        view_bytes[size].push(pb::View::from(&*routing.view).encoded_len() as f64 / nodes);
        drop(followers);

        let plan = plan_reads(context, cluster, &routing)?;
        let read = read_again(cluster, &data, &format!("run-{size}-{round}"))?;
        Ok([join, view, plan, read])
    })?;
    let [small, large] = view_bytes.map(Spread::of);
    if let (Some(small), Some(large)) = (small, large) {
        let row = Row::computed(
            SCENARIO,
            "nodes/view",
            "bytes",
            "B/node",
            Better::Lower,
            large,
        );
        rows.push(row.with_limit_value(&limit_name(args.factor), small));
    }
    Ok(rows)
}

/// Makes several processes learn the view of `cluster`. They follow it until the returned values are dropped.
fn learn_view(context: &Context, cluster: &Cluster) -> Result<Vec<ViewWatch>> {
    millpond_process::init_crypto();
    let follow = async |_| {
        let control = ControlClient::new(vec![cluster.coordinator_addr().to_owned()])?;
        let watch = ViewWatch::start(control, WatchConfig::default()).await?;
        watch.wait_for_view(LEARNS).await?;
        anyhow::Ok(watch)
    };
    let following = try_join_all((0..FOLLOWERS).map(follow));
    context.runtime.block_on(following)
}

/// Finds the owners of many blocks with their addresses, as a client does before each read.
fn plan_reads(context: &Context, cluster: &Cluster, routing: &Routing) -> Result<StepCost> {
    let mut random = StdRng::seed_from_u64(context.seed);
    let blocks: Vec<BlockId> = (0..PLANS)
        .map(|_| BlockId::new(FileId(random.random()), 0))
        .collect();
    let meter = CostMeter::start(cluster)?;
    for block in &blocks {
        let owners = routing.ring.owners(block, OWNERS);
        let peers = owners.as_slice().iter().filter_map(|id| routing.peer(*id));
        black_box(peers.collect::<Vec<PeerAddr>>());
    }
    meter.finish(cluster, PLANS as f64)
}

/// Reads all files from the new bucket `name` twice with a new client. Returns the cost of the second time, when the nodes have
/// the data and the client is connected to them.
fn read_again(cluster: &Cluster, data: &HerdData<'_>, name: &str) -> Result<StepCost> {
    data.add_to(cluster, name, &BTreeMap::new())?;
    let client = data.connect(cluster, name, 1)?;
    let read = || data.read(cluster, &client, HerdMode::Together);
    read()?;
    let meter = CostMeter::start(cluster)?;
    read()?;
    let cost = meter.finish(cluster, DATA as f64 / f64::from(1 << 20))?;
    cluster.end_clients()?;
    Ok(cost)
}
