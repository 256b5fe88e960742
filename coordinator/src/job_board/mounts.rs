//! Sums up the findings of the nodes about the cluster mounts.

use std::collections::HashMap;

use millpond_proto::mount_report::{GoneSnapshot, MountReport, QuotaUse};
use millpond_proto::profile::cache_quota;
use millpond_proto::{ClusterView, NodeId};

/// The last report of each node.
#[derive(Debug, Default)]
pub(crate) struct MountReports(HashMap<NodeId, MountReport>);

impl MountReports {
    pub(super) fn record(&mut self, node: NodeId, report: &MountReport) {
        self.0.insert(node, report.clone());
    }

    /// Forgets the nodes that have left `view`.
    pub(crate) fn retain_members(&mut self, view: &ClusterView) {
        self.0.retain(|node, _| view.member(*node).is_some());
    }

    /// Returns the use of each quota by the nodes in service.
    pub(crate) fn quotas(&self, view: &ClusterView) -> Vec<QuotaUse> {
        let mut used: HashMap<_, u64> = HashMap::new();
        for (mount, bytes) in self.of_serving(view).flat_map(|it| &it.quota_bytes) {
            let sum = used.entry(*mount).or_default();
            *sum = sum.saturating_add(*bytes);
        }
        let holders = view.mounts.iter().filter(|it| it.snapshot_of().is_none());
        let quotas = holders.filter_map(|mount| {
            Some(QuotaUse {
                quota_bytes: cache_quota(&mount.options).ok()??,
                used_bytes: used.get(&mount.id).copied().unwrap_or(0),
                mount: mount.path.clone(),
            })
        });
        quotas.collect()
    }

    /// Returns the mounts whose snapshots a node in service has found to be gone.
    pub(crate) fn gone_snapshots(&self, view: &ClusterView) -> Vec<GoneSnapshot> {
        let errors = self.of_serving(view).flat_map(|it| &it.gone_snapshots);
        let errors: HashMap<_, _> = errors.collect();
        let gone = view.mounts.iter().filter_map(|mount| {
            Some(GoneSnapshot {
                error: String::clone(errors.get(&mount.id)?),
                mount: mount.path.clone(),
            })
        });
        gone.collect()
    }

    fn of_serving(&self, view: &ClusterView) -> impl Iterator<Item = &MountReport> {
        view.serving().filter_map(|member| self.0.get(&member.id))
    }
}
