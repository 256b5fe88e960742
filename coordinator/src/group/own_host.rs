//! Commands on the coordinator's own host: the users who need no token, and an additional port for them.
//!
//! `millpond` connects to 127.0.0.1:7000 by default, and only the coordinator's own host can create the first token of
//! a cluster. A coordinator that listens at 10.0.0.1 therefore also listens at 127.0.0.1 with the same port. There only
//! root and the coordinator's own user may do everything without a token: they can read its files anyway.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use rustix::process::geteuid;
use tokio::net::TcpListener;

/// The lowest user ID that Linux distributions give to people.
const FIRST_ORDINARY_USER: u32 = 1000;

/// State of an open connection in `/proc/net/tcp`. A closed connection has no owner there, and would look like one of
/// root.
const ESTABLISHED: &str = "01";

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

/// The users of this host who need no token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TrustedLocals {
    /// Every user.
    All,
    /// Root, and the user of this process.
    OwnUser,
}

impl TrustedLocals {
    /// Returns the users that a coordinator trusts if it listens at `addr`.
    pub(crate) const fn at(addr: SocketAddr, only_own_user: bool) -> Self {
        match includes_loopback(addr) && !only_own_user {
            true => Self::All,
            false => Self::OwnUser,
        }
    }

    /// Reports whether one of these users has the connection from `peer` to `port`.
    pub(crate) async fn include(self, peer: SocketAddr, port: u16) -> bool {
        peer.ip().to_canonical().is_loopback()
            && (self == Self::All || is_own_user(peer, port).await)
    }

    /// Warns if a person's coordinator, unlike that of root or a service, trusts all users.
    pub(crate) fn warn_of_neighbours(self) {
        if self == Self::All && geteuid().as_raw() >= FIRST_ORDINARY_USER {
            tracing::warn!(
                "every user of this host can administer this cluster and get its stores' keys; \
                 if others can log in here, start the coordinator with --only-own-user"
            );
        }
    }
}

/// Reports whether root or this process's user has the connection from `peer` on loopback to `port`.
async fn is_own_user(peer: SocketAddr, port: u16) -> bool {
    // Read on a blocking thread: the tables are long when thousands of clients are connected.
    let read = tokio::task::spawn_blocking(move || {
        let mut places = vec![];
        let ipv6 = match peer.ip().to_canonical() {
            IpAddr::V4(ip) => {
                places.push(("/proc/net/tcp", IpAddr::V4(ip)));
                // Some programs reach IPv4 addresses through a socket of IPv6.
                ip.to_ipv6_mapped()
            }
            IpAddr::V6(ip) => ip,
        };
        places.push(("/proc/net/tcp6", IpAddr::V6(ipv6)));
        let mut owners = Vec::new();
        for (table, ip) in places {
            let from = proc_net_address(SocketAddr::new(ip, peer.port()));
            let lines = File::open(table).map(|it| BufReader::new(it).lines());
            let lines = lines.into_iter().flatten().map_while(Result::ok);
            owners.extend(lines.filter_map(|line| connection_owner(&line, &from, port)));
        }
        owners
    });
    let owners = read.await.unwrap_or_default();
    let is_trusted = |owner: &Option<u32>| [Some(0), Some(geteuid().as_raw())].contains(owner);
    // Connections to different addresses of this host can have the same two ports.
    !owners.is_empty() && owners.iter().all(is_trusted)
}

/// Returns the user of the connection `from` an address to `port`, if this line of `/proc/net/tcp`
/// describes one. The inner `None` stands for a connection that is not open.
fn connection_owner(line: &str, from: &str, port: u16) -> Option<Option<u32>> {
    let mut fields = line.split_whitespace().skip(1);
    if fields.next()? != from || !fields.next()?.ends_with(&format!(":{port:04X}")) {
        return None;
    }
    let is_open = fields.next()? == ESTABLISHED;
    // The queues, the timer and the retransmissions are between the state and the user.
    Some(fields.nth(3)?.parse().ok().filter(|_| is_open))
}

/// Formats an address as `/proc/net/tcp` does, which prints each four bytes as one number in the machine's byte order.
fn proc_net_address(addr: SocketAddr) -> String {
    let octets = match addr.ip() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let word = |bytes: &[u8; 4]| format!("{:08X}", u32::from_ne_bytes(*bytes));
    let ip: String = octets.as_chunks().0.iter().map(word).collect();
    format!("{ip}:{:04X}", addr.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_line_of_an_open_connection_gives_its_owner() {
        let addr = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let (client, server) = (proc_net_address(addr(40_000)), proc_net_address(addr(7000)));
        let line = |state: &str| {
            format!(
                "   3: {client} {server} {state} 00000000:00000000 00:00000000 00000000  1000        0 51 1"
            )
        };
        let read = |line: &str| connection_owner(line, &client, 7000);
        assert_eq!(read(&line("01")), Some(Some(1000)));
        // A connection in TIME_WAIT is listed with root as its owner.
        assert_eq!(read(&line("06")), Some(None));
        assert_eq!(connection_owner(&line("01"), &server, 40_000), None);
        assert_eq!(read("  sl  local_address rem_address   st tx_queue"), None);
    }

    #[tokio::test]
    async fn a_connection_of_this_process_belongs_to_its_user() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let client = tokio::net::TcpStream::connect(("127.0.0.1", port)).await;
        let (_server, peer) = listener.accept().await.unwrap();
        assert!(is_own_user(peer, port).await);
        // A port for IPv4 and IPv6 sees the caller so.
        let mapped = (Ipv4Addr::LOCALHOST.to_ipv6_mapped(), peer.port());
        assert!(is_own_user(mapped.into(), port).await);
        drop(client);
        assert!(!is_own_user(peer, port).await, "nobody has the other end");
    }

    #[tokio::test]
    async fn an_address_that_includes_loopback_needs_no_second_port() {
        for addr in ["0.0.0.0:7000", "[::]:7000", "127.0.0.2:7000", "[::1]:7000"] {
            assert!(listen_on_loopback(addr.parse().unwrap()).await.is_none());
        }
    }
}
