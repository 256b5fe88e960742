//! `millpond-bench scale`: runs the same cases at one size and at ten times that size, and reports how the cost of a
//! unit of work grows.
//!
//! Costs are CPU time, elapsed time, memory and requests to the store. Both sizes run in turn, and all processes that
//! take part count. The limit of each figure is the same cost at the smaller size, so a ratio of 1 says that the cost
//! grows as the work does. A ratio above 1 points to work that is done again for each file, client or node that is
//! already there.
//!
//! | module | contains |
//! |---|---|
//! | `cost` | the cost of a step |
//! | `growth` | runs at both sizes in turn, and the rows of their steps |
//! | `data` | more bytes |
//! | `files` | more files, in one directory and in many |
//! | `names` | look-ups among a million names, which have goals of their own |
//! | `samples` | a million files in small directories, which have goals of their own too |
//! | `full_node` | the restart of a node with a million cached files |
//! | `clients` | more clients of the same nodes |
//! | `nodes` | more nodes |
//! | `tier` | a tier that grows during an epoch, one that is idle, and one with a single writer |

mod clients;
mod cost;
mod data;
mod files;
mod full_node;
mod growth;
mod names;
mod nodes;
mod samples;
mod tier;

use anyhow::Result;
use clap::Args;
use millpond_process::{Size, UsageError};

use crate::record::Row;
use crate::scenario::{CommonArgs, Context};

const SCENARIO: &str = "scale";
const FACTOR: usize = 10;
const CLIENTS: usize = 20;
const NODES: usize = 5;

/// Most clients and nodes that one machine can hold.
const MAX_CLIENTS: usize = 1000;
const MAX_NODES: usize = 200;

/// Run cases at one size and at ten times that size, and compare the cost of a unit of work.
///
/// The figures are CPU time, elapsed time, memory and requests to the store, per MiB, file, client or node. Their limit
/// is the same cost at the smaller size: with a ratio of 1, the cost grows as the work does. Nodes and clients share
/// this machine, so only ratios say something.
///
/// The cases `names` count what look-ups cost among a million files, or with --quick among 10,000. The cases
/// `samples` do the same for files in small directories, and time `find`. The case `full-node` restarts a node that
/// has cached as many, or --files times --factor.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  millpond-bench scale
  millpond-bench scale --case clients --clients 5 --factor 40
  millpond-bench scale --case one-directory --files 10000")]
pub struct ScaleArgs {
    /// Number by which the larger size is a multiple of the smaller one
    #[arg(long, value_name = "N", default_value_t = FACTOR)]
    pub factor: usize,
    /// Bytes that are read at the smaller size [default: 32MiB, with --quick 16MiB]
    #[arg(long, value_name = "SIZE")]
    pub size: Option<Size>,
    /// Number of files at the smaller size [default: 1000, with --quick 300]
    #[arg(long, value_name = "N")]
    pub files: Option<usize>,
    /// Number of clients at the smaller size
    #[arg(long, value_name = "N", default_value_t = CLIENTS)]
    pub clients: usize,
    /// Number of nodes at the smaller size
    #[arg(long, value_name = "N", default_value_t = NODES)]
    pub nodes: usize,
    #[command(flatten)]
    #[allow(missing_docs, reason = "flags of their own")]
    pub common: CommonArgs,
}

impl ScaleArgs {
    /// Refuses values that the parser accepts but that make no sense.
    fn validate(&self) -> Result<(), UsageError> {
        let wrong = |message: String| Err(UsageError::new(message));
        if !(2..=100).contains(&self.factor) {
            return wrong(format!("--factor {} is not in 2..=100", self.factor));
        }
        if let Some(size) = self.size
            && !(1 << 20..=1 << 30).contains(&size.bytes())
        {
            return wrong(format!("--size {size} is not between 1MiB and 1GiB"));
        }
        if self
            .files
            .is_some_and(|files| !(10..=100_000).contains(&files))
        {
            return wrong("--files must be between 10 and 100000".to_owned());
        }
        for (flag, small, most) in [
            ("clients", self.clients, MAX_CLIENTS),
            ("nodes", self.nodes, MAX_NODES),
        ] {
            if small == 0 || small * self.factor > most {
                let factor = self.factor;
                return wrong(format!(
                    "--{flag} {small} with --factor {factor} is not between 1 and {most} in all"
                ));
            }
        }
        Ok(())
    }

    /// Returns `small` and its multiple.
    const fn both(&self, small: usize) -> [usize; 2] {
        [small, small * self.factor]
    }
}

/// Measures a group of cases.
type CaseGroup = fn(&Context, &ScaleArgs) -> Result<Vec<Row>>;

/// Measures the selected cases and returns their rows.
///
/// # Errors
/// [`UsageError`] for flags that make no sense, or when interrupted. A group of cases that fails becomes a row that
/// describes the failure.
pub fn run(context: &Context, args: &ScaleArgs) -> Result<Vec<Row>> {
    args.validate()?;
    let groups: [(&str, CaseGroup); 9] = [
        ("data", data::measure),
        ("one-directory", files::measure_one_directory),
        ("directories", files::measure_directories),
        ("names", names::measure),
        ("samples", samples::measure),
        ("full-node", full_node::measure),
        ("clients", clients::measure),
        ("nodes", nodes::measure),
        ("tier", tier::measure),
    ];
    let mut rows = Vec::new();
    for (group, measure) in groups {
        // Each group has a working directory of its own, so that its data is removed before the next one begins.
        let run = || measure(&context.with_wanted(context.wanted.clone())?, args);
        rows.extend(context.measure(SCENARIO, [(group, "cpu")], run)?);
    }
    Ok(rows)
}
