//! The Unix socket of a node. Clients on the same host receive descriptors of block files, or bytes, and use the
//! network for everything else.
//!
//! - The socket admits the node's own user, root, and configured users. Each client must also prove that it knows a
//!   secret, which it gets over QUIC with a certificate of the cluster.
//! - A client sends one request at a time and reads the answer before the next. So a slow client holds no more than one
//!   answer in a socket buffer.
//! - Every wait has a timeout. A connection that breaks a rule is closed and counted.

mod connection;

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millpond_proto::wire::frame::{NodeRequest, Tier};
use millpond_proto::wire::local::LocalOffer;
use millpond_proto::{ErrorKind, NodeId};
use tokio::net::UnixListener;
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tracing::debug;

use super::{BlockService, ServerState};
use crate::NetError;
use crate::local::{SocketSecret, descriptor_limit, host_id};
use crate::metrics::RejectReason;
use crate::seal::PageChecks;
use crate::tls::{PeerIdentity, PeerRole};

/// The most connections to the socket.
const MAX_CONNECTIONS: usize = 256;

/// Pause before the next attempt to accept, when the system is out of descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The part of a block that a client on the same host can use directly.
#[derive(Debug)]
pub enum SharedBlock {
    /// The file that holds the whole block.
    File {
        /// The file, open for reading.
        file: File,
        /// Offset in the file at which the block starts.
        start: u64,
        /// Length of the block in bytes.
        len: u32,
        /// The means to verify its pages.
        checks: PageChecks,
    },
    /// The requested range.
    Bytes {
        /// The bytes of the range.
        data: Bytes,
        /// One CRC32C per page piece of the range.
        checksums: Vec<u32>,
        /// The tier that held the bytes.
        tier: Tier,
    },
}

/// A node's Unix socket that is bound but does not accept connections yet.
pub struct LocalSocket {
    listener: UnixListener,
    guard: SocketGuard,
}

/// Decides who may use the socket, and tells clients its name and secret.
pub(super) struct SocketGuard {
    /// The socket's name in the abstract namespace.
    name: String,
    host: [u8; 16],
    /// The key from which the secrets of all clients are derived. Drawn at each start, so that offers of an earlier
    /// process are void.
    master: [u8; 32],
    /// Users that are admitted beside root and the node's own.
    users: Vec<u32>,
    own: u32,
    pub(super) connections: Arc<Semaphore>,
}

impl LocalSocket {
    /// Binds a socket for `node` that admits the node's own user, root and `users`. Needs a tokio runtime.
    ///
    /// # Errors
    /// The error of the system if it supports no such socket.
    pub fn bind(node: NodeId, users: Vec<u32>) -> io::Result<Self> {
        let host = host_id().ok_or(io::ErrorKind::Unsupported)?;
        // The random part keeps other processes from taking the name before the node does.
        let name = format!("millpond/{node}/{:032x}", rand::random::<u128>());
        // An abstract socket leaves no file behind, and containers reach it if they share the host's network.
        let listener = UnixListener::bind(format!("\0{name}"))?;
        let connections = descriptor_limit(MAX_CONNECTIONS).max(1);
        let guard = SocketGuard {
            name,
            host,
            master: rand::random(),
            users,
            own: rustix::process::geteuid().as_raw(),
            connections: Arc::new(Semaphore::new(connections)),
        };
        Ok(Self { listener, guard })
    }

    /// Returns the listener, and the guard for its connections.
    pub(super) fn into_parts(self) -> (UnixListener, SocketGuard) {
        (self.listener, self.guard)
    }
}

millpond_proto::debug_fields!(LocalSocket as it { name: it.guard.name });

impl SocketGuard {
    /// Returns the socket's name and a new secret to `caller`, if it is a client on this host that may read every
    /// mount.
    pub(super) fn offer(
        &self,
        caller: &PeerIdentity,
        request: &NodeRequest,
    ) -> Result<LocalOffer, (ErrorKind, &'static str)> {
        if caller.role != PeerRole::Client {
            return Err((ErrorKind::Denied, "the socket is for clients"));
        }
        // Requests on the socket name a block but not its source, so the node could not check which mount it is from.
        if caller.mounts.is_some() {
            let message = "the socket is for clients that may read every mount";
            return Err((ErrorKind::Denied, message));
        }
        if request.block.file.0 != self.host {
            return Err((ErrorKind::NotFound, "this is another host"));
        }
        let client = rand::random();
        Ok(LocalOffer {
            name: self.name.clone(),
            client,
            secret: self.secret(&client).0,
        })
    }

    /// Returns the secret of `client`.
    fn secret(&self, client: &[u8; 16]) -> SocketSecret {
        SocketSecret::derive(&self.master, client)
    }

    /// Reports whether processes of `user` may connect.
    fn admits(&self, user: u32) -> bool {
        user == 0 || user == self.own || self.users.contains(&user)
    }
}

/// Accepts connections until the server stops.
pub(super) async fn accept<S: BlockService>(
    listener: UnixListener,
    guard: Arc<SocketGuard>,
    shared: Arc<ServerState<S>>,
) {
    loop {
        let accepted = tokio::select! {
            () = shared.stop.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        let stream = match accepted {
            Ok((stream, _)) => stream,
            Err(error) => {
                debug!(%error, "cannot accept on the local socket");
                shared.metrics.count_rejected(RejectReason::Connections);
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Ok(permit) = Arc::clone(&guard.connections).try_acquire_owned() else {
            shared.metrics.count_rejected(RejectReason::Connections);
            continue;
        };
        // The kernel reports the user that called connect(2), whoever holds the socket since.
        match stream.peer_cred() {
            Ok(peer) if guard.admits(peer.uid()) => {}
            refused => {
                shared.metrics.count_rejected(RejectReason::Denied);
                debug!(?refused, "user not admitted to the local socket");
                continue;
            }
        }
        let (guard, shared) = (Arc::clone(&guard), Arc::clone(&shared));
        let tasks = shared.tasks.clone();
        tasks.spawn(async move {
            shared.metrics.local_connections.inc();
            if let Err(error) = connection::run(stream, &guard, &shared).await {
                debug!(%error, "local connection closed");
            }
            shared.metrics.local_connections.dec();
            drop(permit);
        });
    }
}

/// Returns the error for a connection that is closed for breaking a rule.
fn connection_error(why: &'static str) -> NetError {
    NetError::Undelivered(why.to_owned())
}

#[cfg(test)]
mod tests;
