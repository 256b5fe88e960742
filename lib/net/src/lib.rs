//! Communication between Millpond's processes.
//! This package is a part of Millpond's own programs, and is not meant for others.
//!
//! Blocks travel over QUIC, TCP, or a Unix socket on the same host; calls to the coordinators use gRPC. All processes
//! identify themselves with certificates of the cluster's own authority.
//!
//! | module | contains |
//! |---|---|
//! | [`tls`] | [`TlsIdentity`](tls::TlsIdentity): a process's key and certificate; settings for mutual TLS 1.3 |
//! | [`ca`] | [`ClusterCa`](ca::ClusterCa): the authority that signs certificates, used by the coordinator |
//! | [`address`] | the addresses at which servers listen, and the choice among those of a name |
//! | [`quic`] | QUIC endpoints with tuned settings |
//! | [`tcp`] | the same protocol over TCP, for networks that treat UDP badly |
//! | [`seal`] | pages that are encrypted once, on a node's disk, and sent as they are |
//! | [`block_client`] | requests to cache nodes |
//! | [`block_server`] | the server of those requests |
//! | [`control`] | calls to the coordinators, and the cluster view |
//! | [`cpu_shortage`] | longer waits for peers while this process is short of CPU time |
//! | [`own_user`] | the users of this host whom a server trusts without a token or key |
//! | [`metrics`] | counters of the block client and server |

pub mod address;
mod assembly;
pub mod block_client;
pub mod block_server;
pub mod ca;
pub mod clock;
pub mod control;
pub mod cpu_shortage;
mod error;
mod file;
mod lane;
mod local;
pub mod metrics;
pub mod own_user;
pub mod quic;
pub mod roster;
pub mod seal;
pub mod simulated_host;
mod stream;
pub mod tcp;
pub mod tls;

pub use error::{NetError, io_kind};
