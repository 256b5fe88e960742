//! `millpond-bench store`: compares the disk tier of cache nodes, which has one file per block, with foyer's disk
//! engine. Both write and read through the page cache. In the rows, the measured values are those of the disk tier, and
//! their limits those of foyer's engine.

mod engine;
mod foyer_tier;

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use clap::Args;
use futures::{StreamExt as _, stream};
use millpond_proto::{BlockId, FileId};
use millpond_store::Block;

use crate::measure::{Arm, CpuMeter, Sample, Spread, interleave};
use crate::record::{Better, Figure, Row};
use crate::scenario::{CommonArgs, Context};
use crate::workload::content::SeededContent;
use crate::workload::workers::{self, Until};

use engine::{Engine, OpenEngine};

const SCENARIO: &str = "store";
/// Size of a block in bytes.
const BLOCK: u64 = 4 << 20;
/// Number of blocks that are inserted at the same time.
const WRITERS: usize = 4;

/// Compare the disk tier, which stores each block in a file, with foyer's disk engine.
///
/// Blocks of 4 MiB are inserted as fast as each engine accepts them, once with twice the room that they need and once
/// with room that they fill to 95 %, and then read in parts. `held` is the share of blocks that can be read afterwards.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  millpond-bench store
  millpond-bench store --case insert --runs 9 --json")]
pub struct StoreArgs {
    #[command(flatten)]
    #[allow(missing_docs, reason = "flags of their own")]
    pub common: CommonArgs,
}

type StoreCaseFn = fn(&Context, &str) -> Result<Vec<Row>>;

const CASES: [(&str, StoreCaseFn); 5] = [
    ("insert", |context, case| insert_rows(context, case, 50)),
    ("insert-95", |context, case| insert_rows(context, case, 95)),
    ("read/1m-4", |context, case| {
        let figures = [Figure::Throughput, Figure::CpuPerGb];
        read_rows(context, case, 1 << 20, 4, &figures)
    }),
    ("read/4k-1", |context, case| {
        read_rows(context, case, 4 << 10, 1, &[Figure::P50])
    }),
    ("restart", restart_rows),
];

/// Measures the selected cases and returns their rows.
///
/// # Errors
/// Fails when interrupted. Any other failure becomes a row that describes it.
pub fn run(context: &Context, _: &StoreArgs) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for (name, case) in CASES {
        context.step(name);
        rows.extend(context.measure(SCENARIO, [(name, "")], || case(context, name))?);
    }
    Ok(rows)
}

/// Blocks with the same bytes and different ids.
struct EqualBlocks {
    count: u64,
    block: Block,
}

impl EqualBlocks {
    /// Generates the bytes in memory. `--quick` determines the number of blocks.
    fn new(context: &Context) -> Self {
        let content = SeededContent::new(context.seed, BLOCK);
        Self {
            count: context.pick(192, 32),
            block: Block::new(Bytes::from(content.bytes(0, BLOCK as usize))),
        }
    }

    /// Returns the id of the block with the number `index`.
    const fn id(index: u64) -> BlockId {
        BlockId::new(FileId([3; 16]), index)
    }

    /// Returns the capacity in bytes that the blocks, with their overhead, fill to `percent` percent.
    const fn capacity(&self, percent: u64) -> u64 {
        self.count * (BLOCK + (64 << 10)) * 100 / percent
    }

    /// Measures how all blocks are inserted into the engine `into`, up to the moment when they are written.
    async fn insert(&self, into: &OpenEngine) -> Sample {
        let (cpu, begun) = (CpuMeter::start(&[]), Instant::now());
        let insert = |index| into.tier().insert(Self::id(index), self.block.clone());
        let inserts = stream::iter(0..self.count).map(insert);
        let inserts = inserts.buffer_unordered(WRITERS);
        inserts.for_each(|_| std::future::ready(())).await;
        into.tier().flush().await;
        Sample {
            elapsed: begun.elapsed(),
            cpu_seconds: cpu.seconds(),
            bytes: self.count * BLOCK,
            ops: self.count,
            ..Sample::default()
        }
    }

    /// Returns the ids of the blocks that can be read from `engine`.
    async fn readable_in(&self, engine: &OpenEngine) -> Vec<BlockId> {
        let mut readable = Vec::new();
        for index in 0..self.count {
            let id = Self::id(index);
            // foyer's engine drops blocks for which it has no buffer, and reports no error. Only a
            // read shows which blocks it has.
            if engine.tier().read(&id, 0, 1).await.is_some() {
                readable.push(id);
            }
        }
        readable
    }
}

/// Measures how both engines accept blocks that fill their capacity to `percent` percent, and which share of them can
/// be read afterwards. Returns the rows of `case`.
fn insert_rows(context: &Context, case: &str, percent: u64) -> Result<Vec<Row>> {
    let blocks = EqualBlocks::new(context);
    let room = blocks.capacity(percent);
    let held = RefCell::new([Vec::new(), Vec::new()]);
    let mut arms = Engine::BOTH.map(|engine| {
        let (blocks, held) = (&blocks, &held);
        Arm::new(engine.name(), move |_| {
            let dir = tempfile::tempdir_in(context.dir())?;
            context.runtime.block_on(async {
                let opened = engine.open(dir.path(), room).await?;
                let sample = blocks.insert(&opened).await;
                let kept = blocks.readable_in(&opened).await.len() as f64 / blocks.count as f64;
                held.borrow_mut()[engine as usize].push(kept);
                opened.close().await?;
                Ok(sample)
            })
        })
    });
    let samples = interleave(context.runs, &mut arms)?;
    drop(arms);
    let [files, foyer] = held.into_inner().map(Spread::of);
    let (files, foyer) = (files.context("no run")?, foyer.context("no run")?);
    let mut rows = comparison_rows(case, &[Figure::Throughput, Figure::CpuPerGb], &samples)?;
    let held = Row::computed(SCENARIO, case, "held", "ratio", Better::Higher, files);
    rows.push(held.with_limit_value(Engine::Foyer.name(), foyer));
    Ok(rows)
}

/// Measures reads of `request` bytes from both engines, of which `in_flight` are in progress at any moment. Returns a
/// row of `case` for each of `figures`.
fn read_rows(
    context: &Context,
    case: &str,
    request: u32,
    in_flight: usize,
    figures: &[Figure],
) -> Result<Vec<Row>> {
    let blocks = EqualBlocks::new(context);
    let mut full = Vec::new();
    for engine in Engine::BOTH {
        full.push(
            context
                .runtime
                .block_on(FilledEngine::new(context, engine, &blocks))?,
        );
    }
    let duration = context.duration;
    let mut arms: Vec<_> = full
        .iter()
        .map(|full| {
            Arm::new(full.engine.name(), |_| {
                full.run(context, request, in_flight, duration)
            })
        })
        .collect();
    let samples = interleave(context.runs, &mut arms)?;
    drop(arms);
    comparison_rows(case, figures, &samples)
}

/// An engine that contains blocks.
struct FilledEngine {
    engine: Engine,
    opened: Arc<OpenEngine>,
    held: Arc<Vec<BlockId>>,
    // Order matters: the engine closes before its directory is removed.
    dir: tempfile::TempDir,
}

impl FilledEngine {
    /// Opens the engine in a new directory and inserts `blocks`.
    async fn new(context: &Context, engine: Engine, blocks: &EqualBlocks) -> Result<Self> {
        let dir = tempfile::tempdir_in(context.dir())?;
        let opened = engine.open(dir.path(), blocks.capacity(50)).await?;
        blocks.insert(&opened).await;
        let held = blocks.readable_in(&opened).await;
        ensure!(!held.is_empty(), "{} holds no block", engine.name());
        Ok(Self {
            engine,
            opened: Arc::new(opened),
            held: Arc::new(held),
            dir,
        })
    }

    /// Measures reads of `request` bytes for `duration`, of which `in_flight` are in progress at any moment.
    fn run(
        &self,
        context: &Context,
        request: u32,
        in_flight: usize,
        duration: Duration,
    ) -> Result<Sample> {
        let (opened, held) = (Arc::clone(&self.opened), Arc::clone(&self.held));
        let in_block = BLOCK / u64::from(request);
        let ask = move |number: u64| {
            let (opened, held) = (Arc::clone(&opened), Arc::clone(&held));
            async move {
                // Consecutive reads are from different blocks.
                let id = held[number as usize % held.len()];
                let offset = number / held.len() as u64 % in_block * u64::from(request);
                let hit = opened.tier().read(&id, offset as u32, request).await;
                Ok(hit.context("a block is gone")?.data.len() as u64)
            }
        };
        workers::run_requests(&context.runtime, in_flight, Until::Time(duration), &[], ask)
    }
}

/// Measures how long both engines take to open a directory that is full of blocks. Returns the row of `case`.
fn restart_rows(context: &Context, case: &str) -> Result<Vec<Row>> {
    let blocks = EqualBlocks::new(context);
    let mut dirs = Vec::new();
    for engine in Engine::BOTH {
        let full = context
            .runtime
            .block_on(FilledEngine::new(context, engine, &blocks))?;
        let opened = Arc::into_inner(full.opened).context("it is still in use")?;
        context.runtime.block_on(opened.close())?;
        dirs.push((engine, full.dir));
    }
    let mut arms: Vec<_> = dirs
        .iter()
        .map(|(engine, dir)| {
            let blocks = &blocks;
            Arm::new(engine.name(), move |_| {
                context.runtime.block_on(async {
                    let begun = Instant::now();
                    let opened = engine.open(dir.path(), blocks.capacity(50)).await?;
                    let elapsed = begun.elapsed();
                    let ops = blocks.readable_in(&opened).await.len() as u64;
                    opened.close().await?;
                    Ok(Sample {
                        elapsed,
                        ops,
                        ..Sample::default()
                    })
                })
            })
        })
        .collect();
    let samples = interleave(context.runs, &mut arms)?;
    drop(arms);
    comparison_rows(case, &[Figure::Seconds], &samples)
}

/// Returns a row for each of `figures`, whose value is that of the disk tier and whose limit is that of foyer's engine.
/// `samples` are those of both, in this order.
fn comparison_rows(case: &str, figures: &[Figure], samples: &[Vec<Sample>]) -> Result<Vec<Row>> {
    let [files, foyer] = samples else {
        anyhow::bail!("two arms have two results");
    };
    let row = |figure: &Figure| {
        Row::measured(SCENARIO, case, *figure, files).with_limit(
            Engine::Foyer.name(),
            *figure,
            foyer,
        )
    };
    Ok(figures.iter().map(row).collect())
}
