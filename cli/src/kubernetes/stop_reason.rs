//! The `millpond kubernetes stop-reason` command. A pod gets the same signal whether or not it returns.

use anyhow::Context as _;
use millpond_process::UsageError;

use super::api::{ApiArgs, parse_name};
use crate::output;

/// Print why a pod of a stateful set is stopped: restart, removal or maintenance
///
/// The reason is removal if the set no longer includes the pod, and maintenance if the pod's
/// Kubernetes node is cordoned.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond kubernetes stop-reason millpond-cache-node-2 worker-3")]
pub(super) struct StopReasonArgs {
    /// Name of the pod
    #[arg(value_parser = parse_name)]
    pod: String,
    /// Name of its Kubernetes node
    #[arg(value_parser = parse_name)]
    node: String,
    #[command(flatten)]
    api: ApiArgs,
}

/// Runs `millpond kubernetes stop-reason`.
pub(super) async fn run(args: StopReasonArgs) -> anyhow::Result<()> {
    let StopReasonArgs { pod, node, api } = args;
    let Some((name, Ok(ordinal))) = pod
        .rsplit_once('-')
        .map(|(name, ordinal)| (name, ordinal.parse::<u64>()))
    else {
        let message = format!("{pod} ends in no number: name a pod of a stateful set");
        return Err(UsageError(message).into());
    };
    let api = api.client()?;
    let namespace = api.namespace()?;
    let path = format!("apis/apps/v1/namespaces/{namespace}/statefulsets/{name}");
    let set = api.get(&path).await;
    let set = set.with_context(|| format!("cannot read the stateful set {name}"))?;
    let spec = &set.unwrap_or_default()["spec"];
    let first = spec["ordinals"]["start"].as_u64().unwrap_or(0);
    if !(first..first + spec["replicas"].as_u64().unwrap_or(0)).contains(&ordinal) {
        return Ok(output::line("removal")?);
    }
    let host = api.get(&format!("api/v1/nodes/{node}")).await;
    let host = host.with_context(|| format!("cannot read the Kubernetes node {node}"))?;
    let is_cordoned = host.is_none_or(|host| host["spec"]["unschedulable"].as_bool() == Some(true));
    Ok(output::line(if is_cordoned {
        "maintenance"
    } else {
        "restart"
    })?)
}
