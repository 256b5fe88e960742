//! The parts of a bundle that the coordinators give.

use serde_json::json;

use super::bundle::Bundle;
use crate::audit::ChangeRow;
use crate::coordinators::CoordinatorRow;
use crate::doctor::cluster_facts::ClusterFacts;
use crate::mounts::MountRow;
use crate::status::NodeRow;

/// Adds the state of the cluster, its jobs, its usage and its latest changes.
pub(super) async fn add(bundle: &mut Bundle, cluster: &ClusterFacts) {
    let (Some(control), Some(status)) = (&cluster.control, &cluster.status) else {
        return bundle.note_missing(
            "cluster",
            "no coordinator gave its status; doctor.txt says why",
        );
    };
    let view = &status.view;
    let summary = json!({
        "cluster": view.cluster.to_string(),
        "version": view.version,
        "epoch": view.epoch.0,
        "block_size": view.block_size.bytes(),
        "leader": status.leader,
    });
    bundle.add_json("cluster/status.json", &summary);
    bundle.add_json("cluster/nodes.json", &NodeRow::all(status));
    let group: Vec<_> = cluster
        .group
        .iter()
        .cloned()
        .map(CoordinatorRow::from)
        .collect();
    bundle.add_json("cluster/coordinators.json", &group);
    let mounts: Vec<_> = view.mounts.iter().map(MountRow::new).collect();
    bundle.add_json("cluster/mounts.json", &mounts);
    let (jobs, usage, audit) = tokio::join!(control.jobs(None), control.usage(), control.audit(0));
    bundle.add_json_or_note("cluster/jobs.json", jobs);
    bundle.add_json_or_note("cluster/usage.json", usage);
    let audit = audit.map(|all| all.into_iter().map(ChangeRow::from).collect::<Vec<_>>());
    bundle.add_json_or_note("cluster/audit.json", audit);
}
