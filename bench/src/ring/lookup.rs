//! The cost of a lookup.

use std::hint::black_box;
use std::time::{Duration, Instant};

use anyhow::Result;
use millpond_proto::ring::VNODES;
use millpond_proto::{BlockId, Ring};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::SCENARIO;
use super::clusters::{random_blocks, ring_of};
use crate::measure::{Arm, CpuMeter, Sample, interleave};
use crate::record::{Figure, Row};
use crate::scenario::Context;

/// Number of different blocks that are looked up. They fit into the processor's second-level cache.
const BLOCKS: usize = 1 << 14;
/// Number of owners of a replicated block.
const REPLICAS: usize = 3;
/// A run takes this fraction of `--duration`.
const SHARE: u32 = 10;

/// Measures lookups of one owner and of three owners in rings with each of the numbers of nodes `sizes`. Returns the
/// rows of the wanted cases. Their limit is a binary search in a plain array of as many points: finding an owner cannot
/// cost less.
pub(super) fn rows(context: &Context, sizes: &[usize]) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for &nodes in sizes {
        let (one, replicas) = (
            format!("lookup/{nodes}"),
            format!("lookup-{REPLICAS}/{nodes}"),
        );
        if context.wanted.wants(&one) || context.wanted.wants(&replicas) {
            context.step(format!("lookups in a ring of {nodes} nodes"));
            let measured = measure(context, nodes, [&one, &replicas])?;
            let wanted = measured
                .into_iter()
                .filter(|row| context.wanted.wants(&row.case));
            rows.extend(wanted);
        }
    }
    Ok(rows)
}

/// Measures both kinds of lookups in a ring of `nodes` nodes, in turn with the binary search. Returns the rows of
/// `cases`.
fn measure(context: &Context, nodes: usize, cases: [&str; 2]) -> Result<Vec<Row>> {
    let ring = ring_of(1..=nodes as u64);
    let blocks: Vec<BlockId> = random_blocks(context.seed, BLOCKS).collect();
    let mut random = StdRng::seed_from_u64(context.seed);
    let mut points: Vec<u64> = (0..nodes * VNODES as usize)
        .map(|_| random.random())
        .collect();
    points.sort_unstable();
    let keys: Vec<u64> = (0..BLOCKS).map(|_| random.random()).collect();

    let length = (context.duration / SHARE).max(Duration::from_millis(1));
    let samples = interleave(
        context.runs,
        &mut [
            Arm::new("first owners", |_| {
                Ok(time_lookups(length, &blocks, |block| owner(&ring, block)))
            }),
            Arm::new("owners", |_| {
                Ok(time_lookups(length, &blocks, |block| owners(&ring, block)))
            }),
            Arm::new("binary search", |_| {
                Ok(time_lookups(length, &keys, |key| {
                    points.partition_point(|point| point < key)
                }))
            }),
        ],
    )?;
    let [one, replicas, search] = &samples[..] else {
        return Ok(Vec::new());
    };
    let rows = cases
        .into_iter()
        .zip([one, replicas])
        .map(|(case, samples)| {
            let figure = Figure::Ops("lookups/s");
            let row = Row::measured(SCENARIO, case, figure, samples);
            let nanos = row
                .value
                .as_ref()
                .map_or(f64::NAN, |rate| 1e9 / rate.median);
            row.with_extra("ns", nanos)
                .with_extra("points", points.len() as f64)
                .with_limit(
                    "one binary search in an array of as many points",
                    figure,
                    search,
                )
        });
    Ok(rows.collect())
}

/// Looks up the owner of a block. The result only keeps the compiler from removing the lookup.
fn owner(ring: &Ring, block: &BlockId) -> usize {
    ring.owner(block).map_or(0, |node| node.0 as usize)
}

/// Looks up the owners of a replicated block, and returns their number.
fn owners(ring: &Ring, block: &BlockId) -> usize {
    ring.owners(block, REPLICAS).as_slice().len()
}

/// Measures `f`, which is called for all of `keys` again and again for about `length`.
fn time_lookups<T>(length: Duration, keys: &[T], f: impl Fn(&T) -> usize) -> Sample {
    let cpu = CpuMeter::start(&[]);
    let start = Instant::now();
    let mut ops = 0;
    loop {
        for key in keys {
            // The compiler would otherwise remove lookups whose result nobody uses.
            black_box(f(black_box(key)));
        }
        ops += keys.len() as u64;
        // One look at the clock for all keys, because it takes about as long as a lookup.
        if start.elapsed() >= length {
            break;
        }
    }
    let elapsed = start.elapsed();
    Sample {
        elapsed,
        ops,
        cpu_seconds: cpu.seconds(),
        ..Sample::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_is_called_and_counted() {
        let calls = std::cell::Cell::new(0);
        let sample = time_lookups(Duration::from_nanos(1), &[1, 2, 3], |_| {
            calls.set(calls.get() + 1);
            0
        });
        assert_eq!(sample.ops, calls.get());
        assert!(sample.ops >= 3 && sample.ops % 3 == 0);
    }
}
