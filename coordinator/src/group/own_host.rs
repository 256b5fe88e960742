//! An additional port on loopback, for commands on the coordinator's own host when `--listen` names a network address.
//!
//! `millpond` connects to 127.0.0.1:7000 by default, and only the coordinator's own host can create the first token of
//! a cluster. A coordinator that listens at 10.0.0.1 therefore also listens at 127.0.0.1 with the same port. There only
//! root and the coordinator's own user may do everything without a token: they can read its files anyway.

use std::io::{BufRead as _, BufReader};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use tokio::net::{TcpListener, TcpStream};

/// State of an open connection in `/proc/net/tcp`. A closed connection has no owner there, and would look like one of
/// root.
const ESTABLISHED: &str = "01";

/// Reports whether a server that listens at `addr` listens on loopback.
pub(super) const fn includes_loopback(addr: SocketAddr) -> bool {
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

/// Reports whether root or this process's user owns the other end of `stream`, a connection on loopback.
pub(super) async fn is_own_user(stream: &TcpStream) -> bool {
    let (Ok(own), Ok(peer)) = (stream.local_addr(), stream.peer_addr()) else {
        return false;
    };
    let table = match peer {
        SocketAddr::V4(_) => "/proc/net/tcp",
        SocketAddr::V6(_) => "/proc/net/tcp6",
    };
    // Read on a blocking thread: the table is long when thousands of clients are connected.
    let read = tokio::task::spawn_blocking(move || {
        let table = BufReader::new(std::fs::File::open(table).ok()?);
        let mut lines = table.lines().map_while(Result::ok);
        lines.find_map(|line| connection_owner(&line, peer, own))
    });
    let uid = read.await.ok().flatten();
    uid.is_some_and(|uid| uid == 0 || uid == rustix::process::geteuid().as_raw())
}

/// Returns the id of the user who owns the connection from `local` to `remote`, if this line of `/proc/net/tcp`
/// describes it.
fn connection_owner(line: &str, local: SocketAddr, remote: SocketAddr) -> Option<u32> {
    let mut fields = line.split_whitespace().skip(1);
    let is_it = fields.next()? == proc_net_address(local)
        && fields.next()? == proc_net_address(remote)
        && fields.next()? == ESTABLISHED;
    // The queues, the timer and the retransmissions are between the state and the user.
    fields.nth(3).filter(|_| is_it)?.parse().ok()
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
        let read = |line: &str| connection_owner(line, addr(40_000), addr(7000));
        assert_eq!(read(&line("01")), Some(1000));
        // A connection in TIME_WAIT is listed with root as its owner.
        assert_eq!(read(&line("06")), None);
        assert_eq!(
            connection_owner(&line("01"), addr(7000), addr(40_000)),
            None
        );
        assert_eq!(read("  sl  local_address rem_address   st tx_queue"), None);
    }

    #[tokio::test]
    async fn a_connection_of_this_process_belongs_to_its_user() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await;
        let (server, _) = listener.accept().await.unwrap();
        assert!(is_own_user(&server).await);
        drop(client);
        assert!(!is_own_user(&server).await, "nobody has the other end");
    }

    #[tokio::test]
    async fn an_address_that_includes_loopback_needs_no_second_port() {
        for addr in ["0.0.0.0:7000", "[::]:7000", "127.0.0.2:7000", "[::1]:7000"] {
            assert!(listen_on_loopback(addr.parse().unwrap()).await.is_none());
        }
    }
}
