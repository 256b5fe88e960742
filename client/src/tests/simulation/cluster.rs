//! The hosts of a simulation, and the part of the coordinators.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use millpond_cache_node::hand_over::HandOver;
use millpond_net::block_server::ServerLimits;
use millpond_net::ca::ClusterCa;
use millpond_net::control::Routing;
use millpond_net::tls::PeerRole;
use millpond_proto::timeouts::Timeouts;
use millpond_proto::wire::query::PathInMount;
use millpond_proto::{BlockId, ClusterId, ClusterView, MemberState, NodeId};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio_util::sync::CancellationToken;

use super::history::History;
use super::host::{Host, STEP};
use super::invariants::Invariants;
use super::network::{HostId, Network, Socket, address};
use super::start_client;
use super::store::SimulatedStore;
use super::workload::{DIRECTORIES, Program};
use crate::tests::node::{CLUSTER, member, mounts_with, view_of};
use crate::tests::real_node::SMALL_TIER;
use crate::tests::real_node::start_limited_node;
use crate::tests::small;
use crate::{ClientConfig, FileSystem};

pub(super) const CLIENTS: [HostId; 3] = [101, 102, 103];

/// Longest time in milliseconds that a view takes to a host that has a coordinator.
const MAX_VIEW_DELAY_MS: u64 = 400;

/// Bytes per second at which nodes hand blocks over.
pub(super) const TRANSFER_RATE: u64 = 100 << 20;

pub(super) struct SimulatedCluster {
    /// One for each of [`CLIENTS`].
    pub(super) programs: Vec<Program>,
    pub(super) hosts: BTreeMap<HostId, Host>,
    pub(super) network: Arc<Mutex<Network>>,
    pub(super) history: Arc<Mutex<History>>,
    pub(super) rng: StdRng,
    /// If set, they are checked after each step.
    pub(super) invariants: Option<Invariants>,
    routing: Arc<Routing>,
    pub(super) store: SimulatedStore,
    ca: ClusterCa,
}

impl SimulatedCluster {
    /// Starts three nodes and the clients. Their mount caches for good, so that no expiry hides a fault.
    pub(super) fn start(seed: u64) -> Self {
        Self::start_with(seed, &[], &small())
    }

    /// Does the same as [`start`](Self::start), with further `options` of the mount.
    pub(super) fn start_with(seed: u64, options: &[(&str, &str)], config: &ClientConfig) -> Self {
        Self::with_timeouts(seed, options, config, Timeouts::USUAL)
    }

    pub(super) fn with_timeouts(
        seed: u64,
        options: &[(&str, &str)],
        config: &ClientConfig,
        timeouts: Timeouts,
    ) -> Self {
        let network = Arc::new(Mutex::new(Network::new(seed)));
        let store = SimulatedStore::new(&network, seed);
        for dir in DIRECTORIES {
            store.put(&format!("{dir}/"), "");
        }
        let options = [&[("metadata", "immutable")], options].concat();
        let mut view = view_of(Vec::new(), mounts_with(&[("/data", &store.uri)], &options));
        view.cluster = ClusterId::with_timeouts(CLUSTER.0, timeouts);
        let mut cluster = Self {
            programs: Vec::new(),
            hosts: BTreeMap::new(),
            invariants: None,
            network,
            history: Arc::new(Mutex::new(History::new())),
            rng: StdRng::seed_from_u64(seed),
            routing: Arc::new(Routing::first(view)),
            store,
            ca: ClusterCa::create(&CLUSTER).unwrap(),
        };
        (1..=3).for_each(|node| cluster.start_node(node));
        for client in CLIENTS {
            cluster.start_client(client, config.clone());
        }
        cluster.run_ms(1000);
        cluster
    }

    fn new_host(&self, id: HostId) -> Host {
        Host::new(
            Socket {
                id,
                network: Arc::clone(&self.network),
            },
            Arc::clone(&self.routing),
        )
    }

    /// Starts a process of the node `id`, which must have none, and puts it into service.
    pub(super) fn start_node(&mut self, id: HostId) {
        self.start_limited_node(id, ServerLimits::default());
    }

    /// Does the same as [`start_node`](Self::start_node) with these `limits`.
    pub(super) fn start_limited_node(&mut self, id: HostId, limits: ServerLimits) {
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
        let mut host = self.new_host(id);
        let identity = self.ca.issue(PeerRole::Node(me.id)).unwrap();
        let (node, peers) = host.block_on(async {
            start_limited_node(
                &me,
                host.socket.endpoint(&identity),
                &host.views,
                limits,
                SMALL_TIER,
            )
            .await
        });
        let service = Arc::clone(&node.service);
        host.node = Some((Arc::clone(&service), peers.clone()));
        host.spawn(async move {
            let _running = node;
            let hand_over = HandOver::new(service, peers, TRANSFER_RATE, true);
            hand_over.run(CancellationToken::new()).await;
        });
        self.hosts.insert(id, host);
    }

    pub(super) fn start_client(&mut self, id: HostId, config: ClientConfig) {
        let host = self.new_host(id);
        let registry = Mutex::default();
        let fs = host.block_on(start_client(
            &host.socket,
            &self.ca,
            &host.views,
            config,
            &registry,
        ));
        self.programs
            .push(Program::new(fs, &host.socket, &self.history));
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

    /// Runs until the last view has reached each host that has a coordinator.
    pub(super) fn spread_view(&mut self) {
        self.run_ms(MAX_VIEW_DELAY_MS);
    }

    /// Returns the id for a new node.
    pub(super) fn next_node(&self) -> HostId {
        self.routing.view.members.len() as HostId + 1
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

    /// Gives the mount table a second entry at `path`, for `store`.
    pub(super) fn add_mount(&mut self, path: &str, store: &SimulatedStore) {
        let entries = [("/data", &*self.store.uri), (path, &store.uri)];
        let mounts = mounts_with(&entries, &[("metadata", "immutable")]);
        self.change_view(|view| view.mounts = mounts);
        self.spread_view();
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

    pub(super) fn timeouts(&self) -> Timeouts {
        self.routing.view.cluster.timeouts()
    }

    pub(super) fn now(&self) -> Duration {
        self.network.lock().now
    }

    pub(super) fn run_ms(&mut self, millis: u64) {
        let end = self.now() + Duration::from_millis(millis);
        while self.now() < end {
            self.network.lock().now += STEP;
            let now = self.now();
            for host in self.hosts.values_mut() {
                host.step();
                if self.store.take_changed() {
                    self.history.lock().observe(&self.store, now);
                }
            }
            if let Some(mut invariants) = self.invariants.take() {
                match invariants.check(self) {
                    Ok(()) => self.invariants = Some(invariants),
                    Err(rule) => self
                        .history
                        .lock()
                        .failures
                        .push(format!("{now:?}: {rule}")),
                }
            }
        }
    }

    /// Runs the cluster until `call` has ended on `host`, and returns its result.
    pub(super) fn call<T: Send + 'static>(
        &mut self,
        host: HostId,
        call: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let began = self.now();
        let task = self.host(host).spawn(call);
        while !task.is_finished() {
            assert!(
                self.now() < began + Duration::from_secs(300),
                "a call hangs"
            );
            self.run_ms(1);
        }
        self.host(host).block_on(task).unwrap()
    }

    /// Does the same as [`call`](Self::call), and returns the time that it took.
    pub(super) fn time_call(
        &mut self,
        host: HostId,
        call: impl Future<Output = ()> + Send + 'static,
    ) -> Duration {
        let began = self.now();
        self.call(host, call);
        self.now() - began
    }

    /// Returns the node that keeps the names of the directory `dir` in the store.
    pub(super) fn owner_of_directory(&self, dir: &str) -> HostId {
        let view = &self.routing.view;
        let mount = view.mounts.iter().next().unwrap();
        let at = PathInMount {
            mount: mount.id,
            below: dir.to_owned(),
        };
        self.owner_of(&at.ring_key(&mount.ufs))
    }

    pub(super) fn owner_of(&self, block: &BlockId) -> HostId {
        self.routing.ring.owner(block).unwrap().0 as HostId
    }

    /// Returns the node from which `client` has its lease.
    pub(super) fn lease_node(&self, client: usize) -> HostId {
        let reader = self.programs[client]
            .fs
            .services
            .metadata
            .coherence
            .reader();
        reader.lease().unwrap().node.id.0 as HostId
    }
}
