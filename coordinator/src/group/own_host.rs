//! Commands on the coordinator's own host: the users who need no token, and an additional port for them.
//!
//! `millpond` connects to 127.0.0.1:7000 by default, and only the coordinator's own host can create the first token of
//! a cluster. A coordinator that listens at 10.0.0.1 therefore also listens at 127.0.0.1 with the same port.

use std::net::{Ipv4Addr, SocketAddr};

use millpond_net::own_user::is_own_user;
use tokio::net::TcpListener;

/// Reports whether a server that listens at `addr` listens on loopback.
const fn includes_loopback(addr: SocketAddr) -> bool {
    let ip = addr.ip().to_canonical();
    ip.is_loopback() || ip.is_unspecified()
}

/// Listens on loopback with the port of `addr`. Returns `None` if `addr` includes loopback, or if the port is taken
/// there.
pub(crate) async fn listen_on_loopback(addr: SocketAddr) -> Option<TcpListener> {
    if includes_loopback(addr) {
        return None;
    }
    let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, addr.port()));
    match TcpListener::bind(loopback).await {
        Ok(listener) => Some(listener),
        Err(error) => {
            tracing::warn!(
                %loopback, %error,
                "commands on this host need a token, because another process has the port on loopback"
            );
            None
        }
    }
}

/// Reports whether the caller that is connected from `peer` to `local` needs no token.
pub(crate) async fn needs_no_token(
    peer: SocketAddr,
    local: SocketAddr,
    only_own_user: bool,
) -> bool {
    match only_own_user {
        true => is_own_user(peer, local).await,
        false => peer.ip().to_canonical().is_loopback(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_address_that_includes_loopback_needs_no_second_port() {
        for addr in ["0.0.0.0:7000", "[::]:7000", "127.0.0.2:7000", "[::1]:7000"] {
            assert!(listen_on_loopback(addr.parse().unwrap()).await.is_none());
        }
    }
}
