//! The faults of a simulation.
//!
//! None lets a writer reach the store but not a node that others reach, which the manual excuses.

use std::time::Duration;

use millpond_proto::{ErrorKind, MemberState};
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use super::cluster::{CLIENTS, SimulatedCluster};
use super::host::HostState;
use super::network::HostId;
use super::store::Trouble;

/// Lengths of faults in milliseconds, near the times of [`millpond_proto::lease`].
const LENGTHS_MS: [u64; 7] = [300, 1400, 1700, 1900, 2900, 3200, 4500];

/// The client that changes nothing.
pub(super) const READER: HostId = CLIENTS[2];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    LostPackets,
    FrozenNode,
    StarvedNode,
    FrozenClient,
    /// The reader stalls again and again.
    StarvedReader,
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
    /// The store is silent, refuses requests, or loses its answers.
    FailingStore,
}

/// A fault that has begun.
#[derive(Debug)]
pub(super) struct ActiveFault {
    fault: Fault,
    node: HostId,
    client: HostId,
    pub(super) millis: u64,
    /// The directions that it has blocked.
    blocked: Vec<(HostId, HostId)>,
}

impl Fault {
    pub(super) const ALL: [Self; 13] = [
        Self::LostPackets,
        Self::FrozenNode,
        Self::StarvedNode,
        Self::FrozenClient,
        Self::SleepingNode,
        Self::SleepingReader,
        Self::IsolatedNode,
        Self::OneWayPartition,
        Self::Restart,
        Self::Death,
        Self::Drain,
        Self::UnseenJoin,
        Self::FailingStore,
    ];

    /// The faults that also strike for longer than a change stays pending, or a call may take.
    pub(super) const LONG: [Self; 5] = [
        Self::FrozenNode,
        Self::StarvedReader,
        Self::StarvedNode,
        Self::IsolatedNode,
        Self::SleepingReader,
    ];

    /// Begins the fault at random hosts, other than those of the fault that goes on `beside` it.
    pub(super) fn begin(
        self,
        cluster: &mut SimulatedCluster,
        beside: Option<&ActiveFault>,
    ) -> ActiveFault {
        let mut nodes = cluster.serving();
        nodes.retain(|node| beside.is_none_or(|other| other.node != *node));
        let node = *nodes.choose(&mut cluster.rng).unwrap();
        self.begin_at(cluster, node)
    }

    pub(super) fn begin_at(self, cluster: &mut SimulatedCluster, node: HostId) -> ActiveFault {
        let millis =
            LENGTHS_MS.choose(&mut cluster.rng).unwrap() + cluster.rng.random_range(0..200);
        let mut active = ActiveFault {
            fault: self,
            node,
            client: *CLIENTS.choose(&mut cluster.rng).unwrap(),
            millis,
            blocked: Vec::new(),
        };
        active.note(cluster, "begins");
        match self {
            Self::LostPackets => cluster.network.lock().loss = 0.03,
            Self::FrozenNode => cluster.host(node).state = HostState::Frozen,
            Self::StarvedNode => {
                cluster.host(node).state = HostState::Starved(Duration::from_millis(millis / 3));
            }
            Self::FrozenClient => cluster.host(active.client).state = HostState::Frozen,
            Self::StarvedReader => {
                cluster.host(READER).state = HostState::Starved(Duration::from_millis(millis / 3))
            }
            Self::SleepingNode => cluster.host(node).state = HostState::Asleep,
            Self::SleepingReader => cluster.host(READER).state = HostState::Asleep,
            Self::IsolatedNode => {
                cluster.host(node).views.is_live.send_replace(false);
                // Also from a node that joins meanwhile.
                let others = cluster.hosts.keys().copied().chain([cluster.next_node()]);
                active.blocked = others.flat_map(|it| [(node, it), (it, node)]).collect();
            }
            Self::OneWayPartition => {
                let is_outward = cluster.rng.random();
                let direction = |node| {
                    if is_outward {
                        (READER, node)
                    } else {
                        (node, READER)
                    }
                };
                active.blocked = cluster.serving().into_iter().map(direction).collect();
            }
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
                cluster.start_node(cluster.next_node());
            }
            Self::FailingStore => {
                let refusing = Trouble::Refusing(ErrorKind::Unavailable);
                let troubles = [Trouble::Silent, refusing, Trouble::LosingAnswers];
                cluster
                    .store
                    .set_trouble(troubles.choose(&mut cluster.rng).copied());
                cluster.history.lock().store_failures = cluster.now()..Duration::MAX;
            }
        }
        cluster.network.lock().blocked.extend(&active.blocked);
        active
    }
}

impl ActiveFault {
    pub(super) fn end(self, cluster: &mut SimulatedCluster) {
        self.note(cluster, "ends");
        for direction in &self.blocked {
            let blocked = &mut cluster.network.lock().blocked;
            let at = blocked.iter().position(|it| it == direction).unwrap();
            blocked.swap_remove(at);
        }
        match self.fault {
            Fault::LostPackets => cluster.network.lock().loss = 0.0,
            Fault::FrozenNode | Fault::StarvedNode | Fault::SleepingNode => {
                cluster.host(self.node).state = HostState::Running;
            }
            Fault::FrozenClient => wake_client(cluster, self.client),
            Fault::SleepingReader | Fault::StarvedReader => wake_client(cluster, READER),
            Fault::IsolatedNode => {
                cluster.host(self.node).views.is_live.send_replace(true);
            }
            Fault::UnseenJoin => {
                cluster.host(CLIENTS[0]).views.is_live.send_replace(true);
            }
            Fault::Death => cluster.start_node(self.node),
            Fault::Drain => cluster.set_state(self.node, MemberState::Active),
            Fault::FailingStore => {
                cluster.store.set_trouble(None);
                cluster.history.lock().store_failures.end = cluster.now();
            }
            Fault::OneWayPartition | Fault::Restart => {}
        }
    }

    fn note(&self, cluster: &SimulatedCluster, what: &str) {
        let Self {
            fault,
            node,
            client,
            ..
        } = self;
        let event = format!("{fault:?} {what}; node {node}, client {client}");
        cluster.history.lock().events.push((cluster.now(), event));
    }
}

fn wake_client(cluster: &mut SimulatedCluster, client: HostId) {
    cluster.host(client).state = HostState::Running;
    // A program may ask before any task of its client has run again.
    let program = &cluster.programs[usize::from(client - CLIENTS[0])];
    cluster.hosts[&client].block_on(async { program.check_cache() });
}
