//! `millpond-bench ring`: measures how evenly the ring distributes blocks, how many blocks move when a node joins or
//! leaves, and the cost of a lookup.
//!
//! | module | contains |
//! |---|---|
//! | `clusters` | clusters of one size with their rings, and the blocks that are looked up |
//! | `balance` | the fullest node over the mean |
//! | `movement` | blocks that change their owner, over those that have to |
//! | `lookup` | lookups per second, in turn with a binary search among as many points |

mod balance;
mod clusters;
mod lookup;
mod movement;

use anyhow::{Result, ensure};
use clap::Args;
use millpond_process::UsageError;

use crate::measure::interrupt;
use crate::record::Row;
use crate::scenario::{CommonArgs, Context};

use clusters::{ClusterNodes, random_blocks};

const SCENARIO: &str = "ring";
/// Default numbers of nodes.
const NODES: [usize; 6] = [3, 10, 30, 100, 300, 1000];
/// Minimum number of blocks for each size, which gives an error of ±0.5 % per node at 10 nodes.
const LEAST_BLOCKS: usize = 200_000;

/// Check the balance of the consistent-hash ring, and the movement of blocks.
///
/// The ring is that of this build, with the number of virtual nodes that clusters use. Each size is measured on several
/// clusters: a new one with the nodes 1 to N, and older ones whose node numbers have gaps. The figure is the median.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  millpond-bench ring
  millpond-bench ring --case balance/100 --clusters 25
  millpond-bench ring --nodes 7,14 --json")]
pub struct RingArgs {
    /// Numbers of nodes
    #[arg(long, value_name = "N,…", value_delimiter = ',', default_values_t = NODES)]
    pub nodes: Vec<usize>,
    /// Number of clusters for each size [default: 9, above 100 nodes 3; with --quick 3 and 1]
    #[arg(long, value_name = "N")]
    pub clusters: Option<usize>,
    /// Number of blocks for each node, at least 200,000 in total; with few blocks any ring looks uneven [default: 2048,
    /// with --quick 512]
    #[arg(long, value_name = "N")]
    pub blocks: Option<usize>,
    #[command(flatten)]
    #[allow(missing_docs, reason = "flags of their own")]
    pub common: CommonArgs,
}

impl RingArgs {
    /// Refuses values that the parser accepts but that make no sense.
    fn validate(&self) -> Result<(), UsageError> {
        if self.nodes.is_empty() || self.nodes.iter().any(|nodes| !(2..=10_000).contains(nodes)) {
            return Err(UsageError::new("--nodes takes sizes from 2 to 10000"));
        }
        if self.clusters == Some(0) || self.blocks == Some(0) {
            return Err(UsageError::new(
                "--clusters 0 and --blocks 0 measure nothing",
            ));
        }
        Ok(())
    }

    /// Returns how many clusters of `nodes` nodes are measured.
    fn clusters_of(&self, context: &Context, nodes: usize) -> usize {
        let usual = if nodes <= 100 {
            context.pick(9, 3)
        } else {
            context.pick(3, 1)
        };
        self.clusters.unwrap_or(usual)
    }

    /// Returns how many blocks are looked up in a cluster of `nodes` nodes.
    fn blocks_of(&self, context: &Context, nodes: usize) -> usize {
        let each = self.blocks.unwrap_or_else(|| context.pick(2048, 512));
        (each * nodes).max(LEAST_BLOCKS)
    }
}

/// Measures the selected cases and returns their rows.
///
/// # Errors
/// [`UsageError`] for flags that make no sense, or if the ring has no owner for a block.
pub fn run(context: &Context, args: &RingArgs) -> Result<Vec<Row>> {
    args.validate()?;
    let wanted = &context.wanted;
    let mut rows = Vec::new();
    let mut moves = Vec::new();
    for &nodes in &args.nodes {
        let moved = wanted.wants("moved") || wanted.wants(&format!("moved/{nodes}"));
        let balance = wanted.wants(&format!("balance/{nodes}"));
        if !moved && !balance {
            continue;
        }
        let (mut loads, mut movements) = (Vec::new(), Vec::new());
        for cluster in 0..args.clusters_of(context, nodes) {
            interrupt::check()?;
            context.step(format!("ring of {nodes} nodes, cluster {cluster}"));
            let members = ClusterNodes::new(nodes, context.seed, cluster);
            let ring = members.ring();
            ensure!(
                ring.len() == nodes,
                "the ring has {} nodes, not {nodes}",
                ring.len()
            );
            let blocks = random_blocks(
                context.seed + cluster as u64,
                args.blocks_of(context, nodes),
            );
            let owners = clusters::owners(&ring, blocks.clone())?;
            if balance {
                loads.push(balance::block_balance(&owners, nodes));
            }
            if moved {
                movements.push(movement::measure(&members, &owners, blocks)?);
            }
        }
        rows.extend(balance::row(nodes, &loads));
        rows.extend(movement::row(&format!("moved/{nodes}"), &movements));
        moves.extend(movements);
    }
    if wanted.wants("moved") {
        rows.extend(movement::row("moved", &moves));
    }
    rows.extend(lookup::rows(context, &args.nodes)?);
    Ok(rows)
}
