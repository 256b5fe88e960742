//! `millpond-bench peer`: measures reads of blocks from the memory of a cache node, in turn with the bare transport;
//! from its disk without encryption, in turn with plain `sendfile`; and from the disk of a node on the same host, in
//! turn with its block files.

mod fixture;
mod node;

use std::time::Duration;

use anyhow::Result;
use clap::Args;

use crate::record::{Figure, FigureProof, Row};
use crate::scenario::{CommonArgs, Context};
use fixture::{PeerFixture, Way};

const SCENARIO: &str = "peer";

/// Read blocks from the memory of one cache node, in turn with the same bytes over plain quinn;
/// from its disk without encryption, in turn with plain sendfile;
/// and from the disk of a node on the same host, in turn with its block files.
#[derive(Debug, Clone, Args)]
#[command(after_help = EXAMPLES)]
pub struct PeerArgs {
    #[command(flatten)]
    #[allow(missing_docs, reason = "flags of their own")]
    pub common: CommonArgs,
    /// Has no effect: the node is always a process of its own
    #[arg(long, hide = true)]
    pub in_process: bool,
}

const EXAMPLES: &str = "\
Examples:
  All cases:
    millpond-bench peer
  Latency of small reads, often:
    millpond-bench peer --case quic/4k-1 --runs 20";

/// Reads of one size, in turn with their *limit*: other reads that their values are divided by.
struct PeerCase {
    name: &'static str,
    /// Bytes of one request, and requests in flight at any moment.
    requests: (u32, usize),
    figures: &'static [Figure],
    way: Way,
    limit: Way,
}

const fn case(
    name: &'static str,
    requests: (u32, usize),
    figures: &'static [Figure],
    way: Way,
    limit: Way,
) -> PeerCase {
    PeerCase {
        name,
        requests,
        figures,
        way,
        limit,
    }
}

const WITH_CPU: &[Figure] = &[Figure::Throughput, Figure::CpuPerGb];
const RATE: &[Figure] = &[Figure::Throughput];
const P50: &[Figure] = &[Figure::P50];
const LONG: (u32, usize) = (1 << 20, 4);
const MEDIUM: (u32, usize) = (128 << 10, 4);
const SHORT: (u32, usize) = (4 << 10, 1);

/// The cases, in groups that share a node.
#[rustfmt::skip]
const GROUPS: [&[PeerCase]; 3] = [
    &[
        case("quic/1m-4", LONG, WITH_CPU, Way::Quic, Way::PlainQuinn),
        case("quic/128k-4", MEDIUM, RATE, Way::Quic, Way::PlainQuinn),
        case("quic/4k-1", SHORT, P50, Way::Quic, Way::PlainQuinn),
        case("quic/1m-40", (1 << 20, 40), &[Figure::P99], Way::Quic, Way::QuicTenth),
        case("tcp/1m-4", LONG, WITH_CPU, Way::Tcp, Way::Quic),
        case("tcp/128k-4", MEDIUM, RATE, Way::Tcp, Way::Quic),
        case("tcp/4k-1", SHORT, P50, Way::Tcp, Way::Quic),
    ],
    &[case("tcp-clear/1m-4", LONG, WITH_CPU, Way::ClearTcp, Way::PlainSendfile)],
    &[
        case("local/1m-4", LONG, RATE, Way::Socket, Way::BlockFiles),
        case("local/quic-1m-4", LONG, RATE, Way::Socket, Way::Quic),
        case("local/quic-128k-4", MEDIUM, RATE, Way::Socket, Way::Quic),
        case("local/quic-4k-1", SHORT, P50, Way::Socket, Way::Quic),
    ],
];

/// Measures the selected cases and returns their rows.
///
/// # Errors
/// Fails when interrupted. Any other failure becomes a row that describes it.
pub fn run(context: &Context, args: &PeerArgs) -> Result<Vec<Row>> {
    let usual = Duration::from_millis(context.pick(1500, 300));
    let duration = args.common.duration.unwrap_or(usual);
    let mut rows = Vec::new();
    for group in GROUPS {
        let cases: Vec<_> = group
            .iter()
            .filter(|it| context.wanted.wants(it.name))
            .collect();
        let figures = |it: &&PeerCase| {
            let name = it.name;
            it.figures.iter().map(move |figure| (name, figure.name()))
        };
        rows.extend(
            context.measure(SCENARIO, cases.iter().flat_map(figures), || {
                let ways = cases.iter().flat_map(|case| [case.way, case.limit]);
                let fixture = PeerFixture::start(context, ways.collect())?;
                let rows = cases
                    .iter()
                    .map(|case| case.measure(context, &fixture, duration));
                Ok(rows.collect::<Result<Vec<_>>>()?.concat())
            })?,
        );
    }
    Ok(rows)
}

impl PeerCase {
    /// Verifies that the right tier of the node has all bytes, then measures the case in turn with its limit. Returns one
    /// row for each of its figures.
    fn measure(
        &self,
        context: &Context,
        fixture: &PeerFixture,
        duration: Duration,
    ) -> Result<Vec<Row>> {
        let verified = fixture.reader(self.way)?.verify()?;
        let before = fixture.cluster.ufs_usage(&[])?;
        let compared = context.compare(
            (self.name, |_| {
                fixture.run(self.way, self.requests, duration)
            }),
            (self.limit.name(), |_| {
                fixture.run(self.limit, self.requests, duration)
            }),
        )?;
        let proof =
            FigureProof::verified(verified).with_usage(fixture.cluster.ufs_usage(&[])? - before);
        let row = |figure: &Figure| compared.row(SCENARIO, *figure).with_proof(proof.clone());
        Ok(self.figures.iter().map(row).collect())
    }
}
