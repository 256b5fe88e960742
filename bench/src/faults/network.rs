//! A network that can be cut and slowed down without root rights.
//!
//! Each node advertises a UDP address of this process, and reaches its coordinator through a TCP address of this
//! process. A datagram between two nodes passes only the proxy of the receiver. The proxy recognises the sender by its
//! source address, which is the address that the node listens at, and applies the conditions of both. Traffic to a
//! node's own port bypasses the proxies, but no process of a cluster sends any.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context as _, Result};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::link_conditions::{LinkConditions, NetworkPath};
use super::{tcp_proxy, udp_proxy};

/// Proxies for the traffic of some nodes. They end when this is dropped.
#[derive(Debug)]
pub struct FaultyNetwork {
    coordinator: SocketAddr,
    links: NodeLinks,
    tasks: TaskTracker,
    stop: CancellationToken,
    runtime: Handle,
}

type NodeLinks = Arc<Mutex<Vec<Arc<NodeLink>>>>;

/// The proxies and network conditions of one node.
#[derive(Debug)]
struct NodeLink {
    /// Address that the node advertises.
    blocks: SocketAddr,
    /// Address at which the node reaches its coordinator.
    control: SocketAddr,
    /// Address that the node listens at, once it is known.
    target: OnceLock<SocketAddr>,
    conditions: watch::Sender<LinkConditions>,
}

impl FaultyNetwork {
    /// Creates a network around the coordinator at `coordinator`. Its proxies run on `runtime`.
    ///
    /// # Errors
    /// If `coordinator` is not `IP:PORT`.
    pub fn new(runtime: &Handle, coordinator: &str) -> Result<Self> {
        let coordinator = coordinator
            .parse()
            .with_context(|| format!("{coordinator:?} is not IP:PORT"))?;
        Ok(Self {
            coordinator,
            links: NodeLinks::default(),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
            runtime: runtime.clone(),
        })
    }

    /// Starts the proxies of another node, and returns the node's index. The node itself is started by the caller, with
    /// the addresses that the network has for it.
    ///
    /// # Errors
    /// If there is no free port.
    pub fn add(&mut self) -> Result<usize> {
        let (front, listener) = {
            // Sockets belong to the runtime in which they are created.
            let _runtime = self.runtime.enter();
            let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
            let listener = std::net::TcpListener::bind(any)?;
            listener.set_nonblocking(true)?;
            (udp_proxy::bind()?, TcpListener::from_std(listener)?)
        };
        let link = Arc::new(NodeLink {
            blocks: front.local_addr()?,
            control: listener.local_addr()?,
            target: OnceLock::new(),
            conditions: watch::Sender::new(LinkConditions::default()),
        });
        let index = {
            let mut links = self.links.lock();
            links.push(Arc::clone(&link));
            links.len() - 1
        };
        let path = NetworkPath::new(vec![link.conditions.subscribe()]);
        let (tasks, stop) = (self.tasks.clone(), self.stop.clone());
        let control = tcp_proxy::proxy_connections(listener, self.coordinator, path, tasks, stop);
        self.tasks.spawn_on(control, &self.runtime);
        let links = Arc::clone(&self.links);
        let proxy = udp_proxy::UdpProxy {
            front: Arc::new(front),
            route: move |sender| link.route(sender, &links.lock()),
            tasks: self.tasks.clone(),
            stop: self.stop.clone(),
        };
        self.tasks.spawn_on(proxy.run(), &self.runtime);
        Ok(index)
    }

    /// Returns the address that node `index` must advertise.
    pub fn advertised_addr(&self, index: usize) -> SocketAddr {
        self.link(index).blocks
    }

    /// Returns the address at which node `index` must look for its coordinator.
    pub fn coordinator_addr(&self, index: usize) -> SocketAddr {
        self.link(index).control
    }

    /// Sets the address that node `index` listens at, to which its proxy then forwards. Only the first call has an
    /// effect.
    pub fn set_target(&self, index: usize, target: SocketAddr) {
        // A restarted node keeps its address, so a second call changes nothing.
        let _ = self.link(index).target.set(target);
    }

    /// Replaces the conditions of node `index`, for packets in both directions.
    fn set_conditions(&self, index: usize, conditions: LinkConditions) {
        self.link(index).conditions.send_replace(conditions);
    }

    /// Drops all packets to and from node `index` until [`restore`](Self::restore).
    pub fn cut(&self, index: usize) {
        self.set_conditions(
            index,
            LinkConditions {
                cut: true,
                ..LinkConditions::default()
            },
        );
    }

    /// Delays all packets to and from node `index` by `delay` until [`restore`](Self::restore).
    pub fn slow(&self, index: usize, delay: Duration) {
        self.set_conditions(
            index,
            LinkConditions {
                delay,
                ..LinkConditions::default()
            },
        );
    }

    /// Drops `loss` in 10,000 datagrams to and from the node `index`, at random.
    pub fn lose(&self, index: usize, loss: u32) {
        self.set_conditions(
            index,
            LinkConditions {
                loss,
                ..LinkConditions::default()
            },
        );
    }

    /// Ends the cut or the delay of node `index`.
    pub fn restore(&self, index: usize) {
        self.set_conditions(index, LinkConditions::default());
    }

    /// Returns the proxies of node `index`.
    fn link(&self, index: usize) -> Arc<NodeLink> {
        Arc::clone(&self.links.lock()[index])
    }
}

impl Drop for FaultyNetwork {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl NodeLink {
    /// Returns the address of this node, and the conditions for datagrams that it gets from `sender`: those of this
    /// node, and if `sender` is one of the nodes `all`, also those of the sender. Returns `None` if the node has no
    /// address yet.
    fn route(&self, sender: SocketAddr, all: &[Arc<Self>]) -> Option<(SocketAddr, NetworkPath)> {
        let target = *self.target.get()?;
        let callers = all
            .iter()
            .filter(|link| link.target.get() == Some(&sender))
            .map(|link| link.conditions.subscribe());
        let networks = std::iter::once(self.conditions.subscribe()).chain(callers);
        Some((target, NetworkPath::new(networks.collect())))
    }
}

#[cfg(test)]
mod tests;
