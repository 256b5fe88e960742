//! Real clients and nodes in one thread and in simulated time.
//!
//! | module | holds |
//! |---|---|
//! | `network`, `store` | datagrams and objects in memory |
//! | `host`, `cluster` | hosts with a runtime each, which can freeze, sleep and die |
//! | `one_runtime` | the same network for an `async` test, whose hosts share its runtime |
//! | `workload`, `faults`, `history`, `invariants` | the calls, the faults, and the checks of answers and of the protocol |
//! | `seeds`, `leases`, `waits`, `blocks` | the tests: random runs; cases of the lease protocol; how long calls wait for a node; which blocks stay cached |
//! | `cold_start` | ten hosts for each node that begin to read at once |
//! | `round_trips` | the table of what a small file costs on each way in |
//! | `sharing` | clients that append to, rename and lock the same files |
//! | `listing_costs`, `trees`, `walks`, `look_ups` | the table of what names cost; cases of loaded trees, walks and single names |

mod blocks;
mod cluster;
mod cold_start;
mod faults;
mod history;
mod host;
mod invariants;
mod leases;
mod listing_costs;
mod look_ups;
pub(super) mod network;
pub(super) mod one_runtime;
mod round_trips;
mod seeds;
mod sharing;
mod slow_parties;
pub(super) mod store;
mod trees;
mod waits;
mod walks;
mod workload;

use millpond_net::block_client::Transport;
use millpond_net::ca::ClusterCa;
use millpond_net::tls::PeerRole;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;

use super::real_node::ViewFeed;
use crate::cluster::connect;
use crate::{ClientConfig, FileSystem};
use network::Socket;

/// Starts a client that reaches its nodes through `socket`.
pub(super) async fn start_client(
    socket: &Socket,
    ca: &ClusterCa,
    views: &ViewFeed,
    config: ClientConfig,
    registry: &Mutex<Registry>,
) -> FileSystem {
    let config = ClientConfig {
        transport: Transport::Quic,
        local_socket: false,
        ..config
    };
    let endpoint = socket.endpoint(&ca.issue(PeerRole::Client).unwrap());
    let cluster = connect::start_on(config, endpoint.into(), views.watch(), registry).await;
    FileSystem::start(cluster.unwrap()).await.unwrap()
}
