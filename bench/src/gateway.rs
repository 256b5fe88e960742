//! `millpond-bench gateway`: measures signed GETs of the S3 gateway, in turn with a bare HTTP server, the store, and other
//! S3 servers. Also measures durable PUTs.

pub mod bare_server;
mod connection;
mod fixture;
mod hub;
mod others;
mod puts;

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use clap::Args;

use crate::measure::{Arm, Sample, interleave};
use crate::record::{Figure, FigureProof, Row, Status};
use crate::scenario::{CommonArgs, Context};
use bare_server::BareServer;
pub(crate) use bare_server::NumberedObjects;
use fixture::{GatewayFixture, ObjectSet};
use others::{OtherProduct, OtherServer};

const SCENARIO: &str = "gateway";

/// The name, object size, number of objects and quantity of each case with cached objects.
const WARM: [(&str, usize, u64, Figure); 2] = [
    ("warm/1m", 1 << 20, 16, Figure::Throughput),
    ("warm/4k", 4 << 10, 256, Figure::Ops("GETs/s")),
];

/// The cases with objects that no cache has, each with `true` if the reader lists them first.
const COLD: [(&str, bool); 2] = [("cold/first-byte", true), ("cold/unlisted", false)];

/// The case with cached files of a model hub.
const HUB: &str = "hub/warm";

/// The case with new objects in a directory.
const PUTS: &str = "put/64k";

/// The store's time to the first byte in the cold cases, as of S3 in the same region.
const LATENCY: Duration = Duration::from_millis(25);

/// Read objects through the S3 gateway, in turn with a bare HTTP server and with the store.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  All cases:
    millpond-bench gateway
  Beside the other S3 servers that are installed:
    millpond-bench gateway --peers")]
pub struct GatewayBenchArgs {
    #[command(flatten)]
    #[allow(missing_docs, reason = "flags of their own")]
    pub common: CommonArgs,
    /// Also measure SeaweedFS (weed) and rclone, with the objects on their local disk
    #[arg(long)]
    pub peers: bool,
}

/// Measures the selected cases and returns their rows.
///
/// # Errors
/// If a server does not start or sends wrong bytes, or when interrupted.
pub fn run(context: &Context, args: &GatewayBenchArgs) -> Result<Vec<Row>> {
    let duration = args
        .common
        .duration
        .unwrap_or_else(|| Duration::from_millis(context.pick(1500, 300)));
    let fixture = GatewayFixture::start(context)?;
    let (mut rows, mut others) = (Vec::new(), Vec::new());
    for product in OtherProduct::ALL.into_iter().filter(|_| args.peers) {
        let keys = (fixture.store.access_key(), fixture.store.secret_key());
        match OtherServer::start(context, product, keys)? {
            Some(server) => others.push(server),
            None => rows.push(Row::unmeasured(
                SCENARIO,
                product.name(),
                "",
                Status::Impossible,
                product.missing(),
            )),
        }
    }
    for (case, size, count, figure) in WARM
        .into_iter()
        .filter(|(case, ..)| context.wanted.wants(case))
    {
        context.step(case);
        rows.extend(measure_warm(
            &fixture,
            &others,
            &fixture.add_objects(case, count, size),
            figure,
            duration,
        )?);
    }
    drop(others);
    fixture.store.faults().set_latency(LATENCY);
    for (case, is_listed) in COLD
        .into_iter()
        .filter(|(case, _)| context.wanted.wants(case))
    {
        context.step(case);
        rows.push(measure_cold(&fixture, case, is_listed)?);
    }
    if context.wanted.wants(PUTS) {
        rows.push(puts::measure(context, PUTS, duration)?);
    }
    if context.wanted.wants(HUB) {
        context.step(HUB);
        rows.push(hub::measure(&fixture, HUB, duration)?);
    }
    Ok(rows)
}

/// Measures repeated reads of `objects`. Returns a row for the gateway, and one for each of `others`.
fn measure_warm(
    fixture: &GatewayFixture<'_>,
    others: &[OtherServer],
    objects: &ObjectSet,
    figure: Figure,
    duration: Duration,
) -> Result<Vec<Row>> {
    const LIMIT: &str = "bare hyper, same requests and bytes";
    let bare = BareServer::start(fixture.context, objects.numbered)?;
    let mut servers = vec![
        (LIMIT.to_owned(), bare.addr),
        (objects.dir.clone(), fixture.addr),
    ];
    for other in others {
        fixture.upload(other.addr, objects)?;
        servers.push((
            format!("{}/{}", other.product.name(), objects.dir),
            other.addr,
        ));
    }
    let mut verified = 0;
    for (_, addr) in &servers {
        verified = fixture.read_once(*addr, objects)?.bytes;
    }
    fixture.store.reset_counters();
    let arm = |(name, addr): (String, SocketAddr)| {
        Arm::new(name, move |_| {
            fixture.read_repeatedly(addr, objects, duration)
        })
    };
    let mut arms: Vec<_> = servers.into_iter().map(arm).collect();
    let samples = interleave(fixture.context.runs, &mut arms)?;
    let proof = FigureProof {
        verified_bytes: Some(verified),
        mismatches: Some(0),
        ufs_requests: Some(fixture.store.counters().requests),
        ..FigureProof::default()
    };
    let row = |(arm, own): (&Arm<'_>, &Vec<Sample>)| {
        Row::measured(SCENARIO, arm.name(), figure, own)
            .with_limit(LIMIT, figure, &samples[0])
            .with_proof(proof.clone())
    };
    Ok(arms.iter().zip(&samples).skip(1).map(row).collect())
}

/// Measures the time to the first byte of new objects.
fn measure_cold(fixture: &GatewayFixture<'_>, case: &str, is_listed: bool) -> Result<Row> {
    const LIMIT: &str = "one GET of the store";
    let read = |addr: SocketAddr, round: usize| {
        let mut sample = Sample::default();
        for number in 0..fixture.context.pick(15, 3) {
            // Each has a directory of its own, so that it is not read ahead with a neighbor.
            let object = fixture.add_objects(
                &format!("{case}/{}-{round}-{number}/only", addr.port()),
                1,
                1 << 20,
            );
            if is_listed {
                fixture.list(addr, &object)?;
            }
            sample.merge(fixture.read_once(addr, &object)?);
        }
        Ok(sample)
    };
    let compared = fixture.context.compare(
        (case, |round| read(fixture.addr, round)),
        (LIMIT, |round| read(fixture.store.addr(), round)),
    )?;
    Ok(compared.row(SCENARIO, Figure::P50))
}
