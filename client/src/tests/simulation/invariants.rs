//! The rules of the lease protocol, checked after each step. A broken rule gives an old answer
//! only if a reader and a writer meet at that moment, which few seeds bring about.

use std::collections::BTreeMap;
use std::time::Duration;

use millpond_cache_node::metadata::NodeMetadata;
use millpond_proto::lease::QUARANTINE;

use super::cluster::{CLIENTS, SimulatedCluster};
use super::host::{HostState, STEP};
use super::network::HostId;

/// Time after a fault by which all hosts reach each other again.
const SETTLING_TIME: Duration = Duration::from_secs(12);

/// The memory of earlier steps.
#[derive(Debug, Default)]
pub(super) struct Invariants {
    calm_from: Duration,
    /// The last time at which each node ran.
    ran: BTreeMap<HostId, Duration>,
    /// The times until which nodes must not answer, because they stood still.
    quarantined: BTreeMap<HostId, Duration>,
    had_lease: [bool; CLIENTS.len()],
}

impl Invariants {
    /// Returns the first rule that is broken.
    pub(super) fn check(&mut self, cluster: &SimulatedCluster) -> Result<(), String> {
        if is_disturbed(cluster) {
            self.calm_from = cluster.now() + SETTLING_TIME;
        }
        let is_calm = cluster.now() >= self.calm_from;
        self.check_absences(cluster, is_calm)?;
        for client in 0..CLIENTS.len() {
            self.check_lease(cluster, client, is_calm)?;
            if is_calm {
                check_pending(cluster, client)?;
            }
        }
        Ok(())
    }

    /// A node that stood still answers for no name, and an undisturbed one does.
    fn check_absences(&mut self, cluster: &SimulatedCluster, is_calm: bool) -> Result<(), String> {
        let now = cluster.now();
        self.ran.retain(|id, _| cluster.hosts.contains_key(id));
        for (&id, host) in &cluster.hosts {
            if matches!(host.state, HostState::Frozen | HostState::Asleep) {
                continue;
            }
            let last = self.ran.insert(id, now);
            if last.is_some_and(|at| now > at + cluster.timeouts().longest_absence() + STEP) {
                self.quarantined.insert(id, now + QUARANTINE - 2 * STEP);
            }
            match ask_node(cluster, id, NodeMetadata::may_miss_changes) {
                Some(false) if self.quarantined.get(&id) > Some(&now) => {
                    return Err(format!("node {id} answers right after an absence"));
                }
                Some(true) if is_calm => return Err(format!("node {id} takes itself for absent")),
                _ => {}
            }
        }
        Ok(())
    }

    /// A lease is renewed in time, and ends at its client before it does at its node.
    fn check_lease(
        &mut self,
        cluster: &SimulatedCluster,
        client: usize,
        is_calm: bool,
    ) -> Result<(), String> {
        let id = CLIENTS[client];
        let metadata = &cluster.programs[client].fs.services.metadata;
        let lease = cluster.hosts[&id].inspect(|| {
            let reader = metadata.coherence.reader();
            let lease = reader.lease().filter(|it| !it.end.remaining().is_zero())?;
            Some((lease.node.id.0 as HostId, lease.seen, lease.end.remaining()))
        });
        let had_lease = std::mem::replace(&mut self.had_lease[client], lease.is_some());
        let Some((node, seen, left)) = lease else {
            return match had_lease && is_calm {
                true => Err(format!("client {id} has lost its lease without a fault")),
                false => Ok(()),
            };
        };
        match ask_node(cluster, node, |it| {
            it.lease_left(metadata.announcements.origin(), seen)
        })
        .flatten()
        {
            Some(awaited) if awaited < left => Err(format!(
                "client {id} caches for {left:?}, but node {node} waits only {awaited:?}"
            )),
            _ => Ok(()),
        }
    }
}

/// While the store works on a change, that stays pending at each node for longer than a renewal may take.
fn check_pending(cluster: &SimulatedCluster, client: usize) -> Result<(), String> {
    let id = CLIENTS[client];
    if !cluster.store.holds_change_of(id) {
        return Ok(());
    }
    let origin = cluster.programs[client]
        .fs
        .services
        .metadata
        .announcements
        .origin();
    for node in cluster.serving() {
        let left = ask_node(cluster, node, |it| it.pending_left(origin)).unwrap();
        if left < cluster.timeouts().writer_patience() {
            return Err(format!(
                "the change of client {id} expires at node {node} in {left:?}"
            ));
        }
    }
    Ok(())
}

/// Asks the node `id` on its own clock, if it runs.
fn ask_node<T>(
    cluster: &SimulatedCluster,
    id: HostId,
    ask: impl FnOnce(&NodeMetadata) -> T,
) -> Option<T> {
    let host = cluster.hosts.get(&id)?;
    let (service, _) = host.node.as_ref()?;
    (host.state == HostState::Running).then(|| host.inspect(|| ask(&service.metadata)))
}

/// Reports whether a host or the network has a fault, or the nodes are changing.
fn is_disturbed(cluster: &SimulatedCluster) -> bool {
    let network = cluster.network.lock();
    network.loss > 0.0
        || !network.blocked.is_empty()
        || cluster.hosts.len() != cluster.serving().len() + CLIENTS.len()
        || cluster
            .hosts
            .values()
            .any(|host| host.state != HostState::Running || host.next_view.is_some())
}
