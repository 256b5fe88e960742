//! The users of this host whom a server trusts without a token or key: root and its own user, who
//! could read its files anyway. The kernel tells who owns the other end of a connection.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _};
use std::net::{IpAddr, SocketAddr};
use std::sync::LazyLock;

use rustix::process::geteuid;
use socket2::{Domain, Protocol, Socket, Type};

/// The netlink request for the description of a socket, and its answer (`sock_diag(7)`).
const SOCK_DIAG_BY_FAMILY: u16 = 20;

/// Bytes of that request: `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_LEN: u32 = 72;

/// The id that stands for all users whom this process's user namespace lacks. `None` if it has all.
static UNMAPPED_USER: LazyLock<Option<u32>> = LazyLock::new(|| {
    // A kernel without user namespaces has no such file.
    let map = fs::read_to_string("/proc/self/uid_map").ok()?;
    let id = fs::read_to_string("/proc/sys/kernel/overflowuid").unwrap_or_default();
    let has_all = map.split_whitespace().nth(2) == Some("4294967295");
    (!has_all).then(|| id.trim().parse().unwrap_or(65534))
});

/// The kernel's description of a socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SocketOwner {
    user: u32,
    /// 0 once the socket is closed. The kernel may then name root as its user.
    inode: u64,
}

/// Reports whether the TCP connection from `peer` to `local` comes from loopback, and belongs to
/// root or to this process's user.
pub async fn is_own_user(peer: SocketAddr, local: SocketAddr) -> bool {
    // On a port for IPv4 and IPv6, a caller has an address like `::ffff:127.0.0.1`.
    let [peer, local] = [peer, local].map(|it| SocketAddr::new(it.ip().to_canonical(), it.port()));
    if !peer.ip().is_loopback() {
        return false;
    }
    let owner = match ask_kernel(peer, local) {
        Ok(owner) => Some(owner),
        // Sandboxes and small kernels have only the tables, which take milliseconds to read.
        Err(_) => {
            let search = tokio::task::spawn_blocking(move || search_tables(peer, local));
            search.await.ok().flatten()
        }
    };
    owner.is_some_and(|SocketOwner { user, inode }| {
        inode != 0 && [0, geteuid().as_raw()].contains(&user) && Some(user) != *UNMAPPED_USER
    })
}

/// Returns the owner of the socket that is connected `from` one address `to` another. Never waits.
fn ask_kernel(from: SocketAddr, to: SocketAddr) -> io::Result<SocketOwner> {
    let family = if from.is_ipv4() {
        libc::AF_INET
    } else {
        libc::AF_INET6
    };
    let mut request = Vec::with_capacity(REQUEST_LEN as usize);
    request.extend(REQUEST_LEN.to_ne_bytes());
    request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request.extend((libc::NLM_F_REQUEST as u16).to_ne_bytes());
    request.extend([0; 8]); // The sequence number and the sender.
    request.extend([family as u8, libc::IPPROTO_TCP as u8, 0, 0]);
    request.extend([0xff; 4]); // In any state.
    request.extend(from.port().to_be_bytes());
    request.extend(to.port().to_be_bytes());
    for addr in [from, to] {
        request.extend(octets(addr.ip()).into_iter().chain([0; 12]).take(16));
    }
    request.extend([0; 4]); // On any interface.
    request.extend([0xff; 8]); // With any cookie.

    let protocol = Protocol::from(libc::NETLINK_SOCK_DIAG);
    let mut socket = Socket::new(Domain::from(libc::AF_NETLINK), Type::DGRAM, Some(protocol))?;
    socket.set_nonblocking(true)?;
    socket.send(&request)?;
    // `nlmsghdr` and `inet_diag_msg`, which ends with the user and the inode.
    let mut answer = [0; 88];
    let is_found = socket.read(&mut answer)? == answer.len()
        && answer[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes()
        // In place of a missing connection, the kernel describes a socket that listens at `from`.
        && answer[22..24] == to.port().to_be_bytes();
    match (is_found, answer.as_chunks().0) {
        (true, [.., user, inode]) => Ok(SocketOwner {
            user: u32::from_ne_bytes(*user),
            inode: u32::from_ne_bytes(*inode).into(),
        }),
        _ => Err(io::ErrorKind::NotFound.into()),
    }
}

/// Does the same as [`ask_kernel`] by reading the tables of all sockets. Blocks the thread.
fn search_tables(from: SocketAddr, to: SocketAddr) -> Option<SocketOwner> {
    let search = |table: &str, ends: [SocketAddr; 2]| {
        let ends = ends.map(table_address);
        let lines = BufReader::new(File::open(table).ok()?).lines();
        lines.map_while(Result::ok).find_map(|line| {
            let fields: Vec<_> = line.split_whitespace().collect();
            (fields.get(1..3)? == ends).then_some(())?;
            Some(SocketOwner {
                user: fields.get(7)?.parse().ok()?,
                inode: fields.get(9)?.parse().ok()?,
            })
        })
    };
    // Some programs reach IPv4 addresses through a socket of IPv6.
    let as_ipv6 = |addr: SocketAddr| match addr {
        SocketAddr::V4(addr) => (addr.ip().to_ipv6_mapped(), addr.port()).into(),
        SocketAddr::V6(_) => addr,
    };
    search("/proc/net/tcp", [from, to])
        .or_else(|| search("/proc/net/tcp6", [from, to].map(as_ipv6)))
}

/// Formats an address as the tables do: each four bytes as a number in the machine's byte order.
fn table_address(addr: SocketAddr) -> String {
    let word = |bytes: &[u8; 4]| format!("{:08X}", u32::from_ne_bytes(*bytes));
    let ip: String = octets(addr.ip()).as_chunks().0.iter().map(word).collect();
    format!("{ip}:{:04X}", addr.port())
}

fn octets(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn only_an_open_connection_belongs_to_its_user() {
        let mut cases = vec![("127.0.0.1:0", "127.0.0.1"), ("127.0.0.2:0", "127.0.0.2")];
        if TcpListener::bind("[::1]:0").is_ok() {
            cases.push(("[::1]:0", "::1"));
            cases.push(("[::ffff:127.0.0.1]:0", "127.0.0.1"));
            cases.push(("127.0.0.1:0", "::ffff:127.0.0.1"));
        }
        for (listen, host) in cases {
            let listener = TcpListener::bind(listen).unwrap();
            let client = TcpStream::connect((host, listener.local_addr().unwrap().port())).unwrap();
            let (server, peer) = listener.accept().unwrap();
            let local = server.local_addr().unwrap();
            assert!(is_own_user(peer, local).await, "{host} to {listen}");

            let [from, to] =
                [peer, local].map(|it| SocketAddr::new(it.ip().to_canonical(), it.port()));
            let listed = search_tables(from, to).unwrap();
            assert_eq!(listed.user, geteuid().as_raw());
            assert!(ask_kernel(from, to).ok().is_none_or(|it| it == listed));

            client.shutdown(std::net::Shutdown::Write).unwrap();
            assert!(is_own_user(peer, local).await, "it waits for its answer");
            drop(client);
            // A child process of another test may have a copy of the socket until its `exec`.
            let closed = async {
                while is_own_user(peer, local).await {
                    tokio::task::yield_now().await;
                }
            };
            let limit = std::time::Duration::from_secs(30);
            tokio::time::timeout(limit, closed).await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_socket_that_listens_vouches_for_no_connection() {
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [peer, local] = listeners.each_ref().map(|it| it.local_addr().unwrap());
        assert!(!is_own_user(peer, local).await);
    }
}
