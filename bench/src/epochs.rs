//! `millpond-bench epochs`: training epochs over a cache that is smaller than the dataset.
//!
//! Each epoch reads every sample once. This is the worst case for a cache that keeps the most recent data: if the data
//! set is only a little larger than the cache, it never has a hit. The best possible result follows from the order of
//! all reads (Belady). The figure is the share of bytes that came from the cache, over this best possible share.
//!
//! - A sample is a file of one block, so the order of samples is the order of blocks.
//! - The size of the dataset follows from the capacity that the nodes report. At 25 %, it has four times as many
//!   blocks as the memory tier can hold.
//! - The mount has the cache profile `dataset`, which is made for this access pattern.
//! - Bytes that did not come from the UFS came from the memory tier: each epoch has a new client with the minimum of
//!   memory.
//! - The first epoch does not count, because it cannot have hits.
//!
//! | module | contains |
//! |---|---|
//! | [`belady`] | the best possible hits of any cache |
//! | `epoch_order` | the order of reads |
//! | `training` | the epochs |

pub mod belady;
mod epoch_order;
mod training;

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use millpond_process::{Size, UsageError};
use millpond_proto::profile::{PROFILE_OPTION, Profile};

use crate::cluster::{Cluster, ClusterSpec};
use crate::measure::Spread;
use crate::record::{Better, FigureProof, Row, RunDetail};
use crate::scenario::{CommonArgs, Context};
use crate::workload::{FileInfo, SeededFiles};

use belady::best_hits;
use epoch_order::EpochOrder;
use training::{Training, TrainingResult};

const SCENARIO: &str = "epochs";
const FIGURE: &str = "hit-ratio";
const PERCENT: [u32; 4] = [25, 50, 75, 90];
const NODE_MEMORY: Size = Size::mib(64);
const BLOCK_SIZE: Size = Size(256 << 10);

/// Run training epochs over a cache that is smaller than the dataset.
///
/// Cases: shuffled/P and sequential/P, with a memory tier of P % of the dataset. The figure is the share of bytes that
/// came from the tier after the first epoch, over the best possible share for the same order of reads (Belady). Every
/// byte is compared. A run is an epoch: --epochs replaces --runs and --duration.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  millpond-bench epochs
  millpond-bench epochs --case shuffled --epochs 6
  millpond-bench epochs --percent 60 --nodes 5 --json")]
pub struct EpochsArgs {
    /// Sizes of the memory tier in percent of the dataset
    #[arg(long, value_name = "P,…", value_delimiter = ',', default_values_t = PERCENT)]
    pub percent: Vec<u32>,
    /// Number of epochs, the first of which fills the tier [default: 6, with --quick 3]
    #[arg(long, value_name = "N")]
    pub epochs: Option<usize>,
    /// Number of cache nodes [default: 2, with --quick 1]
    #[arg(long, value_name = "N")]
    pub nodes: Option<usize>,
    /// Memory of each node, part of which is the memory tier
    #[arg(long, value_name = "SIZE", default_value_t = NODE_MEMORY)]
    pub node_memory: Size,
    /// Size of a block and of a sample
    #[arg(long, value_name = "SIZE", default_value_t = BLOCK_SIZE)]
    pub block_size: Size,
    #[command(flatten)]
    #[allow(missing_docs, reason = "flags of their own")]
    pub common: CommonArgs,
}

impl EpochsArgs {
    /// Refuses values that the parser accepts but that make no sense.
    fn validate(&self) -> Result<(), UsageError> {
        let wrong = |message: String| Err(UsageError::new(message));
        if let Some(percent) = self.percent.iter().find(|p| !(5..=100).contains(*p)) {
            return wrong(format!("--percent {percent} is not in 5..=100"));
        }
        if let Some(epochs) = self.epochs
            && !(2..=100).contains(&epochs)
        {
            return wrong(format!("--epochs {epochs} is not in 2..=100"));
        }
        if let Some(nodes) = self.nodes
            && !(1..=16).contains(&nodes)
        {
            return wrong(format!("--nodes {nodes} is not in 1..=16"));
        }
        if self.node_memory > Size::gib(1) {
            let memory = self.node_memory;
            return wrong(format!(
                "--node-memory {memory} is above 1GiB; the dataset would be many times that"
            ));
        }
        Ok(())
    }
}

/// Measures the selected cases and returns their rows.
///
/// # Errors
/// [`UsageError`] for flags that make no sense, or when interrupted. A case that fails becomes a row that
/// describes the failure.
pub fn run(context: &Context, args: &EpochsArgs) -> Result<Vec<Row>> {
    args.validate()?;
    let mut rows = Vec::new();
    for order in EpochOrder::ALL {
        for percent in &args.percent {
            let case = format!("{}/{percent}", order.name());
            // Each case has a cluster of its own, whose tier is empty at the start.
            let row = || Ok(vec![measure(context, args, order, *percent, &case)?]);
            rows.extend(context.measure(SCENARIO, [(&case, FIGURE)], row)?);
        }
    }
    Ok(rows)
}

/// Measures one case on a new cluster: mounts as many samples as the case needs, runs the epochs, and returns the row.
fn measure(
    context: &Context,
    args: &EpochsArgs,
    order: EpochOrder,
    percent: u32,
    case: &str,
) -> Result<Row> {
    // Without a disk tier, the memory tiers are the whole cache, whose size has to be known.
    let spec = ClusterSpec::measured(
        args.nodes.unwrap_or_else(|| context.pick(2, 1)),
        args.node_memory,
    );
    let cluster = Cluster::start_in(context, spec.with_blocks(args.block_size))?;
    let tier_blocks = tier_capacity(&cluster)? / args.block_size.bytes();
    let samples = samples_for(tier_blocks, percent)?;
    let files = FileInfo::numbered("", samples.into(), args.block_size.bytes());
    let dataset = SeededFiles::write(&context.new_dir("epochs-data")?, files, context.seed)?;
    let mount = format!("/{case}");
    // The default policy admits every new block. With this access pattern, it would evict most
    // blocks before their next use.
    let profile = (PROFILE_OPTION.to_owned(), Profile::Dataset.to_string());
    cluster.add_ufs(&mount, &dataset.uri(), &BTreeMap::from([profile]))?;
    let outcome = Training {
        context,
        cluster: &cluster,
        mount,
        order,
        data: &dataset,
        epochs: args.epochs.unwrap_or_else(|| context.pick(6, 3)),
    }
    .run()?;
    row(case, &outcome, samples, tier_blocks)
}

/// Returns the total capacity of all nodes' memory tiers in bytes.
fn tier_capacity(cluster: &Cluster) -> Result<u64> {
    let of_node = |index| {
        let metrics = cluster.node_metrics(index)?;
        let labels = ["tier=\"memory\""];
        anyhow::Ok(metrics.sum("millpond_node_tier_capacity_bytes", &labels) as u64)
    };
    let all: Result<Vec<u64>> = (0..cluster.node_admins().len()).map(of_node).collect();
    let sum = all?.into_iter().sum();
    ensure!(sum > 0, "no node reports the capacity of its memory tier");
    Ok(sum)
}

/// Returns how many samples a dataset has if `tier_blocks` of them, one in each block, are `percent` percent.
fn samples_for(tier_blocks: u64, percent: u32) -> Result<u32> {
    let samples = (tier_blocks * 100).div_ceil(u64::from(percent));
    u32::try_from(samples).context("too many samples")
}

/// Returns the row of a case: the hit ratio of each epoch after the first, with that of the best possible cache of
/// `tier_blocks` blocks as the limit.
fn row(case: &str, outcome: &TrainingResult, samples: u32, tier_blocks: u64) -> Result<Row> {
    let room = usize::try_from(tier_blocks).unwrap_or(usize::MAX);
    let best: Vec<f64> = best_hits(&outcome.trace, room)
        .chunks(samples as usize)
        .map(|epoch| epoch.iter().filter(|hit| **hit).count() as f64 / f64::from(samples))
        .collect();
    let epochs = outcome.runs.iter().zip(&outcome.ufs_bytes);
    let hits: Vec<f64> = epochs
        .map(|(run, ufs)| 1.0 - *ufs as f64 / run.bytes as f64)
        .map(|ratio| ratio.clamp(0.0, 1.0))
        .collect();
    let after_first = |ratios: &[f64]| Spread::of(ratios.iter().skip(1).copied());
    let mean = |ratios: &[f64]| ratios.iter().skip(1).sum::<f64>() / (ratios.len() - 1) as f64;
    let (value, limit) = after_first(&hits)
        .zip(after_first(&best))
        .context("no epoch after the first was measured")?;
    let mut row = Row::computed(SCENARIO, case, FIGURE, "ratio", Better::Higher, value);
    row.detail = RunDetail::of(&outcome.runs);
    Ok(row
        .with_limit_value("best possible (Belady)", limit)
        .with_extra("tier_blocks", tier_blocks as f64)
        .with_extra("samples", f64::from(samples))
        .with_extra("mean_hit_ratio", mean(&hits))
        .with_extra("mean_best", mean(&best))
        .with_proof(FigureProof {
            verified_bytes: Some(outcome.runs.iter().map(|run| run.bytes).sum()),
            mismatches: Some(0),
            ufs_requests: Some(outcome.ufs_requests),
            ufs_bytes: Some(outcome.ufs_bytes.iter().sum()),
            kernel_cache: None,
        })
        .with_note("bytes from the tier over bytes read, epoch by epoch after the first"))
}

#[cfg(test)]
mod tests {
    use crate::measure::Sample;

    use super::*;

    #[test]
    fn the_data_set_follows_from_the_tier() {
        assert_eq!(samples_for(100, 25).unwrap(), 400);
        assert_eq!(samples_for(100, 90).unwrap(), 112);
        assert_eq!(samples_for(100, 100).unwrap(), 100);
    }

    #[test]
    fn hits_are_compared_with_the_best_possible_ones_of_the_same_reads() {
        // Four samples of 10 bytes are read in the same order three times, with room for two.
        let run = || Sample {
            bytes: 40,
            ..Sample::default()
        };
        let outcome = TrainingResult {
            trace: [0, 1, 2, 3].repeat(3),
            runs: vec![run(), run(), run()],
            ufs_bytes: vec![40, 30, 50],
            ufs_requests: 12,
        };
        let row = row("sequential/50", &outcome, 4, 2).unwrap();
        assert_eq!(row.id(), "epochs/sequential/50/hit-ratio");
        // If more bytes come from the UFS than are read, the hit ratio is 0, not negative.
        assert_eq!(row.value.as_ref().unwrap().values, [0.25, 0.0]);
        let limit = &row.limit.as_ref().unwrap().value;
        assert!(limit.values.iter().all(|best| (0.25..=0.5).contains(best)));
        assert!(row.ratio.unwrap().max <= 1.0);
        assert_eq!(row.proof.verified_bytes, Some(120));
    }
}
