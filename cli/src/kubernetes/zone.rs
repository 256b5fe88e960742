//! The `millpond kubernetes zone` command. The downward API gives a pod the name of its node, but not the labels.

use anyhow::Context as _;

use super::api::{ApiArgs, parse_name};
use crate::output;

/// Print the zone of a Kubernetes node, from its labels
///
/// The line is empty if the node has none of the labels.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond kubernetes zone worker-3
  millpond kubernetes zone worker-3 --label example.com/rack,topology.kubernetes.io/zone")]
pub(super) struct ZoneArgs {
    /// Name of the Kubernetes node
    #[arg(value_parser = parse_name)]
    node: String,
    /// Node labels that hold the zone; the first one that the node has is used
    #[arg(long = "label", value_name = "KEY,…", value_delimiter = ',')]
    #[arg(default_value = "topology.kubernetes.io/zone")]
    labels: Vec<String>,
    #[command(flatten)]
    api: ApiArgs,
}

/// Runs `millpond kubernetes zone`.
pub(super) async fn run(args: ZoneArgs) -> anyhow::Result<()> {
    let ZoneArgs { node, labels, api } = args;
    let object = api.client()?.get(&format!("api/v1/nodes/{node}")).await;
    let object = object
        .with_context(|| format!("cannot read the Kubernetes node {node}"))?
        .with_context(|| {
            format!("Kubernetes has no node {node}: `kubectl get nodes` lists them")
        })?;
    let zone = labels
        .iter()
        .filter_map(|key| object["metadata"]["labels"][key].as_str())
        .find(|zone| !zone.is_empty());
    if zone.is_none() {
        let labels = labels.join(" or ");
        tracing::warn!("the Kubernetes node {node} has no label {labels}, and so no zone");
    }
    Ok(output::line(zone.unwrap_or_default())?)
}
