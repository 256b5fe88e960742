//! The hosts of a simulation, and the part of the coordinators.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use millpond_net::block_client::Transport;
use millpond_net::ca::ClusterCa;
use millpond_net::control::Routing;
use millpond_net::tls::PeerRole;
use millpond_proto::{
    BlockSize, ClusterId, ClusterView, Epoch, MemberState, Mount, MountId, MountPath, MountTable,
    NodeId,
};
use millpond_ufs::memory::MemoryStore;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::history::History;
use super::host::{Host, STEP};
use super::network::{Network, Socket};
use super::workload::{DIRECTORIES, Program, keys};
use crate::cluster::connect;
use crate::tests::node::{BLOCK, member};
use crate::tests::real_node::start_node;
use crate::tests::{fresh_store, small};
use crate::{ClientConfig, FileSystem};

/// The number of a host, which is also its port and, for a node, its id.
pub(super) type HostId = u16;

pub(super) const CLIENTS: [HostId; 3] = [101, 102, 103];

/// Longest time in milliseconds that a view takes to a host that has a coordinator.
const MAX_VIEW_DELAY_MS: u64 = 400;

const CLUSTER: ClusterId = ClusterId([9; 16]);

pub(super) struct SimulatedCluster {
    /// One for each of [`CLIENTS`].
    pub(super) programs: Vec<Program>,
    pub(super) hosts: BTreeMap<HostId, Host>,
    pub(super) network: Arc<Mutex<Network>>,
    pub(super) history: Arc<Mutex<History>>,
    pub(super) rng: StdRng,
    routing: Arc<Routing>,
    store: Arc<MemoryStore>,
    ca: ClusterCa,
}

pub(super) fn address(host: HostId) -> SocketAddr {
    ([127, 0, 0, 1], host).into()
}

impl SimulatedCluster {
    /// Starts three nodes and the clients. Their mount caches for good, so that no expiry hides a fault.
    pub(super) fn start(seed: u64) -> Self {
        let (store, ufs) = fresh_store();
        for dir in DIRECTORIES {
            store.put(&format!("{dir}/"), "");
        }
        let options = [
            ("metadata", "immutable"),
            ("shape.latency", "20ms"),
            ("shape.latency_p99", "300ms"),
        ];
        let options = options
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into();
        let mut mounts = MountTable::default();
        mounts
            .add(Mount {
                id: MountId(1),
                path: MountPath::parse("/data").unwrap(),
                ufs,
                options,
            })
            .unwrap();
        let view = ClusterView {
            cluster: CLUSTER,
            version: 1,
            epoch: Epoch(1),
            block_size: BlockSize::new(BLOCK).unwrap(),
            members: Vec::new(),
            mounts,
            revoked: Vec::new(),
        };
        let mut cluster = Self {
            programs: Vec::new(),
            hosts: BTreeMap::new(),
            network: Arc::new(Mutex::new(Network::new(seed))),
            history: Arc::new(Mutex::new(History::new(keys()))),
            rng: StdRng::seed_from_u64(seed),
            routing: Arc::new(Routing::first(view)),
            store,
            ca: ClusterCa::create(&CLUSTER).unwrap(),
        };
        (1..=3).for_each(|node| cluster.start_node(node));
        CLIENTS
            .into_iter()
            .for_each(|client| cluster.start_client(client));
        cluster.run_ms(1000);
        cluster
    }

    fn new_host(&self, id: HostId) -> Host {
        Host::new(
            Socket {
                addr: address(id),
                network: Arc::clone(&self.network),
            },
            Arc::clone(&self.routing),
        )
    }

    /// Starts a process of the node `id`, which must have none, and puts it into service.
    pub(super) fn start_node(&mut self, id: HostId) {
        let mut me = member(NodeId(id.into()), address(id));
        me.incarnation += self
            .routing
            .view
            .member(me.id)
            .map_or(0, |it| it.incarnation);
        self.change_view(|view| {
            view.members.retain(|it| it.id != me.id);
            view.members.push(me.clone());
            view.members.sort_by_key(|it| it.id);
        });
        let host = self.new_host(id);
        let identity = self.ca.issue(PeerRole::Node(me.id)).unwrap();
        let node = host.block_on(async {
            start_node(&me, host.socket.endpoint(&identity), &host.views).await
        });
        host.spawn(async move {
            let _running = node;
            std::future::pending::<()>().await;
        });
        self.hosts.insert(id, host);
    }

    fn start_client(&mut self, id: HostId) {
        let host = self.new_host(id);
        let identity = self.ca.issue(PeerRole::Client).unwrap();
        let config = ClientConfig {
            transport: Transport::Quic,
            local_socket: false,
            ..small()
        };
        let fs = host.block_on(async {
            let endpoint = host.socket.endpoint(&identity).into();
            let service =
                connect::start_on(config, endpoint, host.views.watch(), &Mutex::default()).await;
            FileSystem::start(service.unwrap()).await.unwrap()
        });
        self.programs.push(Program {
            fs,
            host: host.socket.clone(),
            history: Arc::clone(&self.history),
        });
        self.hosts.insert(id, host);
    }

    pub(super) fn host(&mut self, id: HostId) -> &mut Host {
        self.hosts.get_mut(&id).unwrap()
    }

    /// Reports whether `holds` is true on the host of each client.
    pub(super) fn all_clients(&self, holds: impl Fn(&FileSystem) -> bool) -> bool {
        let mut clients = CLIENTS.iter().zip(&self.programs);
        clients.all(|(id, program)| self.hosts[id].block_on(async { holds(&program.fs) }))
    }

    pub(super) fn serving(&self) -> Vec<HostId> {
        self.routing
            .view
            .serving()
            .map(|it| it.id.0 as HostId)
            .collect()
    }

    pub(super) fn set_state(&mut self, node: HostId, state: MemberState) {
        self.change_view(|view| {
            view.members
                .iter_mut()
                .find(|it| it.id == NodeId(node.into()))
                .unwrap()
                .state = state
        });
    }

    /// Makes the next view, which each host gets after a delay of its own.
    fn change_view(&mut self, change: impl FnOnce(&mut ClusterView)) {
        let mut view = ClusterView::clone(&self.routing.view);
        change(&mut view);
        view.version += 1;
        view.epoch.0 += u64::from(view.serving().count() != self.serving().len());
        self.routing = Arc::new(self.routing.advance(view));
        let now = self.now();
        for host in self.hosts.values_mut() {
            let at = now + Duration::from_millis(self.rng.random_range(0..MAX_VIEW_DELAY_MS));
            let at = host.next_view.take().map_or(at, |(earlier, _)| earlier);
            host.next_view = Some((at, Arc::clone(&self.routing)));
        }
    }

    pub(super) fn now(&self) -> Duration {
        self.network.lock().now
    }

    pub(super) fn run_ms(&mut self, millis: u64) {
        let end = self.now() + Duration::from_millis(millis);
        while self.now() < end {
            self.network.lock().now += STEP;
            let now = self.now();
            for (id, host) in &mut self.hosts {
                host.step();
                if CLIENTS.contains(id) {
                    self.history.lock().observe(&self.store, now);
                }
            }
        }
    }

    /// Runs the cluster until `call` has ended on `host`. Returns the time that it took.
    pub(super) fn time_call(
        &mut self,
        host: HostId,
        call: impl Future<Output = ()> + Send + 'static,
    ) -> Duration {
        let began = self.now();
        let task = self.host(host).spawn(call);
        while !task.is_finished() {
            assert!(self.now() < began + Duration::from_secs(60), "a call hangs");
            self.run_ms(1);
        }
        self.host(host).block_on(task).unwrap();
        self.now() - began
    }
}
