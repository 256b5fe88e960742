//! The `millpond node` command: administration of cache nodes.

mod drain;

use clap::Subcommand;
use millpond_net::control::NodeUpdate;
use millpond_proto::NodeId;

use crate::connect::ClusterArgs;
use crate::output::PrintArgs;
use crate::status::NodeRow;

/// List and administer cache nodes
///
/// A cordon, a drain or a weight stays in effect until you undo it, even if the node restarts. Run
/// the command on a coordinator's host, or with an operator token.
#[derive(Debug, clap::Args)]
pub(crate) struct NodesArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(subcommand)]
    command: NodeCommand,
}

#[derive(Debug, Subcommand)]
enum NodeCommand {
    /// List the cache nodes, with their state and cache usage
    #[command(after_help = "Examples:
  millpond node ls
  millpond node ls -o json")]
    Ls(PrintArgs),
    /// Assign a node's blocks to the other nodes, but keep it running
    ///
    /// The node is shown as cordoned. It still serves the blocks that it has cached. For ten
    /// minutes, when such a block is read, its new node copies it from the cordoned node instead of
    /// reading the store.
    #[command(after_help = "Example:
  millpond node cordon node-3")]
    Cordon(OneNodeArgs),
    Drain(NodeDrainArgs),
    /// Put a cordoned or drained node back into service
    #[command(after_help = "Example:
  millpond node uncordon node-3")]
    Uncordon(OneNodeArgs),
    Weight(NodeWeightArgs),
    /// Remove a node that is dead or has left from the list of nodes
    ///
    /// If the node is started again with the same data directory, it rejoins under the same number.
    #[command(after_help = "Example:
  millpond node rm node-3")]
    Rm(OneNodeArgs),
}

/// The arguments of commands that only name a node.
#[derive(Debug, clap::Args)]
struct OneNodeArgs {
    /// Node, as `millpond node ls` shows it
    node: NodeId,
    #[command(flatten)]
    output: PrintArgs,
}

/// Move all blocks of a node to the other nodes, then stop it
///
/// The most often read blocks are moved first. Reads continue, and the store is not read. The
/// command waits until the node has left.
///
/// Interrupting the command does not stop the drain; `millpond node uncordon` does. If you start a
/// drained node again, it gets no blocks until you uncordon it.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond node drain node-3
  millpond node drain node-3 --no-wait")]
struct NodeDrainArgs {
    /// Node, as `millpond node ls` shows it
    node: NodeId,
    /// Return at once, without waiting for the node to leave
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    output: PrintArgs,
}

/// Set a node's share of the cached data
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond node weight node-3 50
  millpond node weight node-3 own")]
struct NodeWeightArgs {
    /// Node, as `millpond node ls` shows it
    node: NodeId,
    /// Share relative to other nodes, 1 to 10000, or `own` for the weight that the node was started with
    ///
    /// An ordinary node has 100.
    #[arg(value_parser = parse_weight)]
    weight: NodeWeight,
    #[command(flatten)]
    output: PrintArgs,
}

/// The weight of a node. `None` stands for the weight that the node was started with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct NodeWeight(Option<u32>);

/// Parses a weight above zero, or `own`.
fn parse_weight(text: &str) -> Result<NodeWeight, String> {
    if text == "own" {
        return Ok(NodeWeight(None));
    }
    let number = text.parse().ok().filter(|number| *number > 0);
    let number = number.ok_or("use a whole number above zero, or own")?;
    Ok(NodeWeight(Some(number)))
}

/// Runs `millpond node`: makes the requested change, then prints all nodes.
pub(crate) async fn run(args: NodesArgs) -> anyhow::Result<()> {
    let control = args.cluster.control()?;
    let mut drained = None;
    let (output, change) = match args.command {
        NodeCommand::Ls(output) => (output, None),
        NodeCommand::Cordon(args) => (args.output, Some((args.node, NodeUpdate::Cordoned(true)))),
        NodeCommand::Drain(args) => {
            drained = (!args.no_wait).then_some(args.node);
            (args.output, Some((args.node, NodeUpdate::Drained)))
        }
        NodeCommand::Uncordon(args) => {
            let change = NodeUpdate::Cordoned(false);
            (args.output, Some((args.node, change)))
        }
        NodeCommand::Weight(args) => {
            let change = NodeUpdate::Weight(args.weight.0);
            (args.output, Some((args.node, change)))
        }
        NodeCommand::Rm(args) => (args.output, Some((args.node, NodeUpdate::Removed))),
    };
    if let Some((node, change)) = change {
        let is_drain = matches!(change, NodeUpdate::Drained);
        if !control.change_node(node, change).await? {
            crate::output::notice(match change {
                NodeUpdate::Cordoned(false) => {
                    format!("nothing was changed: {node} was not cordoned")
                }
                _ => format!("nothing was changed: {node} had that setting already"),
            });
        }
        if is_drain {
            crate::output::notice(format!(
                "if {node} is started again, as Kubernetes does at once, it caches nothing until \
                 you run `millpond node uncordon {node}`"
            ));
        }
    }
    if let Some(node) = drained {
        drain::wait(&control, node).await?;
    }
    let rows = NodeRow::all(&control.status().await?);
    output.print(&rows, NodeRow::table(&rows).trim_fmt())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_weight_is_a_number_or_own() {
        assert_eq!(parse_weight("own"), Ok(NodeWeight(None)));
        assert_eq!(parse_weight("50"), Ok(NodeWeight(Some(50))));
        assert!(
            parse_weight("0").is_err() && parse_weight("-1").is_err() && parse_weight("").is_err()
        );
    }
}
