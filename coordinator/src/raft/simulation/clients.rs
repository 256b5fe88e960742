//! Clients that request changes, and keep those that were acknowledged.

use std::sync::Arc;
use std::time::Duration;

use millpond_proto::{BlockSize, ClusterId, ClusterView, Epoch, MemberState, MountPath, NodeId};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::group::SimulatedGroup;
use super::network::SimulatedNetwork;
use super::rings::owners;
use crate::engine::{ClusterOp, CommandAnswer, NewMount, NodeJoin, OperatorChange};

/// The changes that were acknowledged to clients.
#[derive(Debug, Default)]
pub(super) struct AcknowledgedChanges {
    /// Paths of added mounts.
    pub(super) mounts: Vec<MountPath>,
    /// Nodes that joined: the id of their data directory, and their node id.
    pub(super) nodes: Vec<(String, NodeId)>,
    /// Nodes that left after they had handed over their blocks.
    pub(super) drained: Vec<DrainedNode>,
}

/// A node that handed over its blocks before it left.
#[derive(Debug)]
pub(super) struct DrainedNode {
    pub(super) node: NodeId,
    /// The epoch of the view by which it did so.
    pub(super) epoch: Epoch,
    /// The node that got each of the test's blocks.
    pub(super) given: Vec<Option<NodeId>>,
}

/// Running clients. They continue until they are stopped.
pub(super) struct SimulatedClients {
    acknowledged_changes: Arc<Mutex<AcknowledgedChanges>>,
    stop: CancellationToken,
    tasks: TaskTracker,
}

/// Starts `clients` clients, which send their requests to `group`.
pub(super) fn start(group: &SimulatedGroup, clients: u64, seed: u64) -> SimulatedClients {
    let all = SimulatedClients {
        acknowledged_changes: Arc::default(),
        stop: CancellationToken::new(),
        tasks: TaskTracker::new(),
    };
    for number in 0..clients {
        let client = SimulatedClient {
            network: Arc::clone(&group.network),
            members: group.len(),
            acknowledged_changes: Arc::clone(&all.acknowledged_changes),
            // Each client draws other numbers, and the same seed gives the same ones again.
            rng: StdRng::seed_from_u64(seed ^ number),
            number,
        };
        let stop = all.stop.clone();
        all.tasks.spawn(async move {
            stop.run_until_cancelled(client.run()).await;
        });
    }
    all.tasks.close();
    all
}

impl SimulatedClients {
    /// Returns the mounts that were added so far.
    pub(super) fn mounts(&self) -> Vec<MountPath> {
        self.acknowledged_changes.lock().mounts.clone()
    }

    /// Stops all clients, and returns the acknowledged changes.
    pub(super) async fn stop(self) -> AcknowledgedChanges {
        self.stop.cancel();
        self.tasks.wait().await;
        std::mem::take(&mut self.acknowledged_changes.lock())
    }
}

/// One client with its own random numbers.
struct SimulatedClient {
    network: Arc<SimulatedNetwork>,
    members: usize,
    acknowledged_changes: Arc<Mutex<AcknowledgedChanges>>,
    rng: StdRng,
    number: u64,
}

impl SimulatedClient {
    /// Sends random requests until the task is stopped.
    async fn run(mut self) {
        for count in 0..=u64::MAX {
            // Only the first of these commands has an effect, whichever client sends it.
            let _ = self
                .ask(ClusterOp::Bootstrap {
                    cluster: ClusterId([7; 16]),
                    block_size: BlockSize::DEFAULT,
                })
                .await;
            match self.rng.random_range(0..7) {
                0 | 1 => self.join(count).await,
                2 => self.drain().await,
                _ => self.mount(count).await,
            }
            let pause = self.rng.random_range(5..150);
            sleep(Duration::from_millis(pause)).await;
        }
    }

    /// Adds a mount with a new path.
    async fn mount(&mut self, count: u64) {
        let path = MountPath::parse(&format!("/m{}-{count}", self.number)).unwrap();
        let add = ClusterOp::AddMount(NewMount {
            path: path.clone(),
            ufs: "s3://bucket".into(),
            options: [].into(),
        });
        if let Some(CommandAnswer::Mount(_)) = self.ask(add).await {
            self.acknowledged_changes.lock().mounts.push(path);
        }
    }

    /// Adds and activates a node with a new data directory.
    async fn join(&mut self, count: u64) {
        let data_dir = format!("{:016x}{count:016x}", self.number);
        let join = ClusterOp::Join(NodeJoin {
            identity: None,
            data_dir: data_dir.clone(),
            incarnation: 1,
            addr: format!("10.1.{}.{count}:7100", self.number),
            admin: String::new(),
            zone: String::new(),
            weight: 100,
            capacity: 0,
        });
        let Some(CommandAnswer::Joined(node)) = self.ask(join).await else {
            return;
        };
        self.acknowledged_changes
            .lock()
            .nodes
            .push((data_dir, node));
        let activate = ClusterOp::Activate {
            node,
            incarnation: 1,
        };
        let _ = self.ask(activate).await;
    }

    /// Drains one of the nodes: it hands over its blocks by the first view that shows it as draining, and leaves.
    async fn drain(&mut self) {
        let node = {
            let acknowledged_changes = self.acknowledged_changes.lock();
            let drained = |node: &NodeId| {
                acknowledged_changes
                    .drained
                    .iter()
                    .any(|gone| gone.node == *node)
            };
            let mut nodes = acknowledged_changes.nodes.iter().map(|(_, node)| *node);
            nodes.find(|node| !drained(node))
        };
        let Some(node) = node else { return };
        let change = OperatorChange::Drain;
        if self
            .ask(ClusterOp::ChangeNode { node, change })
            .await
            .is_none()
        {
            return;
        }
        // A node may get its view from any coordinator.
        let place = self.rng.random_range(0..self.members);
        let view = self
            .network
            .coordinator_at(place)
            .and_then(|there| there.view().ok());
        let drains = |view: &Arc<ClusterView>| {
            let member = view.member(node);
            member.is_some_and(|member| member.state == MemberState::Draining)
        };
        let Some(view) = view.filter(drains) else {
            return;
        };
        self.acknowledged_changes.lock().drained.push(DrainedNode {
            node,
            epoch: view.epoch,
            given: owners(&view),
        });
        let incarnation = 1;
        let _ = self.ask(ClusterOp::Leave { node, incarnation }).await;
    }

    /// Sends `op` to the coordinator that leads. Returns `None` if there is none, or if it does not acknowledge the
    /// change.
    async fn ask(&mut self, op: ClusterOp) -> Option<CommandAnswer> {
        let asked = self.rng.random_range(0..self.members);
        for place in (0..self.members).map(|n| (asked + n) % self.members) {
            let Some(there) = self.network.coordinator_at(place) else {
                continue;
            };
            if there.is_leader() {
                return there.propose(op).await.ok()?.result.ok();
            }
        }
        None
    }
}
