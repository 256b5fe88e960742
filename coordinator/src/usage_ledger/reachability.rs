//! Collects, for each running node, the processes that cannot reach it.

use std::collections::BTreeMap;

use millpond_proto::reachability::UnreachableNode;
use millpond_proto::usage::{JOBS, Reporter, UsageReport};
use millpond_proto::{ClusterView, MemberState, NodeId};

/// The failures to reach each active or draining node, by their reporters.
#[derive(Debug, Default)]
pub(crate) struct Reachability(BTreeMap<NodeId, BTreeMap<Reporter, UnreachableNode>>);

impl Reachability {
    /// Replaces the failures by those in `reports`, and logs the new ones.
    pub(super) fn update<'a>(
        &mut self,
        view: &ClusterView,
        reports: impl Iterator<Item = &'a UsageReport>,
    ) {
        let running = view
            .members
            .iter()
            .filter(|member| matches!(member.state, MemberState::Active | MemberState::Draining));
        let before = std::mem::replace(
            &mut self.0,
            running.map(|member| (member.id, BTreeMap::new())).collect(),
        );
        // The client that lists files for jobs is part of a node, which reports for itself.
        for report in
            reports.filter(|it| !matches!(&it.reporter, Reporter::Client(name) if name == JOBS))
        {
            for failure in &report.unreachable {
                let (node, from) = (failure.node, &report.reporter);
                let has_moved = view.member(node).is_none_or(|it| it.addr != failure.addr);
                let Some(failures) = self.0.get_mut(&node).filter(|_| !has_moved) else {
                    continue;
                };
                failures.insert(from.clone(), failure.clone());
                if !before
                    .get(&node)
                    .is_some_and(|known| known.contains_key(from))
                {
                    tracing::info!(%node, ?from, why = failure.why, "a node cannot be reached");
                }
            }
        }
    }

    /// Returns each running node with the number of nodes and clients that cannot reach it.
    pub(super) fn counts(&self) -> impl Iterator<Item = (NodeId, usize)> {
        self.0
            .iter()
            .map(|(node, failures)| (*node, failures.len()))
    }

    /// Says who cannot reach `node`, and why. Clients are only counted, because everybody may see
    /// the status, but not their names.
    pub(crate) fn describe(&self, node: NodeId) -> Option<String> {
        let failures = self.0.get(&node)?;
        // Nodes sort after clients.
        let (last, failure) = failures.last_key_value()?;
        let clients = failures
            .keys()
            .filter(|it| matches!(it, Reporter::Client(_)))
            .count();
        let mut who = Vec::new();
        match (last, failures.len() - clients) {
            (Reporter::Node(only), 1) => who.push(only.to_string()),
            (Reporter::Node(_), nodes) => who.push(format!("{nodes} nodes")),
            (Reporter::Client(_), _) => {}
        }
        match clients {
            0 => {}
            1 => who.push("1 client".to_owned()),
            _ => who.push(format!("{clients} clients")),
        }
        Some(format!("{} cannot reach {failure}", who.join(" and ")))
    }

    /// Names a node that holds up the jobs of `runner`, as the words after "waits for".
    pub(crate) fn obstacle_of(&self, runner: NodeId) -> Option<String> {
        let reporter = Reporter::Node(runner);
        let failure = self.0.values().find_map(|it| it.get(&reporter))?;
        Some(format!("{failure}, which {runner} cannot reach"))
    }
}
