//! The faults of a simulation. Each runs from its beginning to its repair.
//!
//! None lets a writer reach the store but not a node that others reach, which SEMANTICS excuses.

use millpond_proto::MemberState;
use rand::Rng as _;
use rand::seq::IndexedRandom as _;

use super::cluster::{CLIENTS, HostId, SimulatedCluster, address};
use super::host::HostState;

/// Lengths of faults in milliseconds, near the times of [`millpond_proto::lease`].
const LENGTHS_MS: [u64; 7] = [300, 1400, 1700, 1900, 2900, 3200, 4500];

/// The client that changes nothing.
pub(super) const READER: HostId = CLIENTS[2];

#[derive(Debug, Clone, Copy)]
pub(super) enum Fault {
    LostPackets,
    FrozenNode,
    FrozenClient,
    SleepingNode,
    SleepingReader,
    IsolatedNode,
    /// The reader's packets to the nodes, or theirs to it, do not arrive.
    OneWayPartition,
    /// A node is killed, and started again at once.
    Restart,
    Death,
    Drain,
    /// A node joins while a writer has no coordinator.
    UnseenJoin,
}

impl Fault {
    pub(super) const ALL: [Self; 11] = [
        Self::LostPackets,
        Self::FrozenNode,
        Self::FrozenClient,
        Self::SleepingNode,
        Self::SleepingReader,
        Self::IsolatedNode,
        Self::OneWayPartition,
        Self::Restart,
        Self::Death,
        Self::Drain,
        Self::UnseenJoin,
    ];

    pub(super) fn run(self, cluster: &mut SimulatedCluster) {
        let nodes = cluster.serving();
        let node = *nodes.choose(&mut cluster.rng).unwrap();
        let client = *CLIENTS.choose(&mut cluster.rng).unwrap();
        let millis =
            LENGTHS_MS.choose(&mut cluster.rng).unwrap() + cluster.rng.random_range(0..200);
        let event = format!("{self:?} for {millis} ms; node {node}, client {client}");
        cluster.history.lock().events.push((cluster.now(), event));
        match self {
            Self::LostPackets => cluster.network.lock().loss = 0.03,
            Self::FrozenNode => cluster.host(node).state = HostState::Frozen,
            Self::FrozenClient => cluster.host(client).state = HostState::Frozen,
            Self::SleepingNode => cluster.host(node).state = HostState::Asleep,
            Self::SleepingReader => cluster.host(READER).state = HostState::Asleep,
            Self::IsolatedNode => isolate(cluster, node),
            Self::OneWayPartition => match cluster.rng.random() {
                true => block(cluster, nodes.iter().map(|node| (READER, *node))),
                false => block(cluster, nodes.iter().map(|node| (*node, READER))),
            },
            Self::Restart => {
                cluster.hosts.remove(&node);
                cluster.start_node(node);
            }
            Self::Death => {
                cluster.hosts.remove(&node);
                cluster.run_ms(millis / 2);
                cluster.set_state(node, MemberState::Dead);
            }
            Self::Drain => cluster.set_state(node, MemberState::Draining),
            Self::UnseenJoin => {
                cluster.host(CLIENTS[0]).views.is_live.send_replace(false);
                cluster.start_node(nodes.len() as HostId + 1);
            }
        }
        cluster.run_ms(millis);
        match self {
            Self::Death => cluster.start_node(node),
            Self::Drain => cluster.set_state(node, MemberState::Active),
            _ => repair(cluster),
        }
    }
}

/// Cuts `node` off from all other hosts and the coordinators.
pub(super) fn isolate(cluster: &SimulatedCluster, node: HostId) {
    cluster.hosts[&node].views.is_live.send_replace(false);
    block(
        cluster,
        cluster
            .hosts
            .keys()
            .flat_map(|other| [(node, *other), (*other, node)]),
    );
}

fn block(cluster: &SimulatedCluster, directions: impl Iterator<Item = (HostId, HostId)>) {
    cluster
        .network
        .lock()
        .blocked
        .extend(directions.map(|(from, to)| (address(from), address(to))));
}

pub(super) fn repair(cluster: &mut SimulatedCluster) {
    cluster.network.lock().loss = 0.0;
    cluster.network.lock().blocked.clear();
    for host in cluster.hosts.values_mut() {
        host.state = HostState::Running;
        host.views.is_live.send_replace(true);
    }
    // A program may ask before any task of its client has run again.
    for (id, program) in CLIENTS.iter().zip(&cluster.programs) {
        cluster.hosts[id].block_on(async { program.check_cache() });
    }
}
