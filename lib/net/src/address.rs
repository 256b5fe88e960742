//! The addresses at which servers listen, and how a client chooses among those of a name.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use parking_lot::Mutex;
use socket2::{Domain, Socket, Type};
use tokio::net::{TcpListener, TcpSocket, TcpStream, lookup_host};
use tokio::time::{sleep, timeout};

/// Time for which one address is tried before the next is tried beside it: the shortest that RFC
/// 8305 recommends.
const ATTEMPT_DELAY: Duration = Duration::from_millis(100);

/// Longest time for which a starting server waits for the addresses of its own name.
const OWN_NAME_TIMEOUT: Duration = Duration::from_secs(2);

/// Longest time to connect from loopback to another address of this host.
const OWN_HOST_TIMEOUT: Duration = Duration::from_millis(500);

/// Most connections that wait to be accepted. The kernel lowers it to `net.core.somaxconn`.
const BACKLOG: i32 = 4096;

/// Returns the address that stands for all addresses of this host: `[::]`, which includes those of
/// IPv4, or `0.0.0.0` on a host without IPv6.
pub fn all_addresses(port: u16) -> SocketAddr {
    match UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)) {
        Ok(_) => (Ipv6Addr::UNSPECIFIED, port).into(),
        Err(_) => (Ipv4Addr::UNSPECIFIED, port).into(),
    }
}

/// Splits `HOST:PORT` at the last colon, because an IPv6 address has others. Returns `None` if the
/// host is empty or the port is not a number.
pub fn host_and_port(addr: &str) -> Option<(&str, u16)> {
    let (host, port) = addr.rsplit_once(':').filter(|(host, _)| !host.is_empty())?;
    Some((host, port.parse().ok()?))
}

/// Listens for TCP at `addr`. Needs a tokio runtime.
///
/// # Errors
/// Fails if the system refuses the address, for example because its port is taken.
pub fn listen_tcp(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, None)?;
    if addr.is_ipv6() {
        // The system's default (`net.ipv6.bindv6only`) may be to refuse IPv4 on such a socket.
        socket.set_only_v6(false)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&addr.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// A server would give others an address at which it does not listen.
#[derive(Debug, thiserror::Error)]
#[error(
    "--advertise {advertise} leads to no address at which this process listens ({listen}); name \
     one of those, or use --listen {}",
    all_addresses(listen.port())
)]
pub struct UnservedAddress {
    advertise: String,
    listen: SocketAddr,
}

/// Checks that `advertise`, a `host:port`, can lead to a server that is listening at `listen`.
/// Another host or another port may be forwarded to it, and a name may be registered later, so
/// these pass.
///
/// # Errors
/// Fails for a wildcard, and if nothing listens at any of the addresses, which are all this host's.
pub async fn check_advertised(advertise: &str, listen: SocketAddr) -> Result<(), UnservedAddress> {
    let Ok(Ok(found)) = timeout(OWN_NAME_TIMEOUT, lookup_host(advertise)).await else {
        return Ok(());
    };
    // Debian resolves a host's own name to 127.0.1.1, which is not what other hosts get.
    let is_same_everywhere =
        advertise.parse::<SocketAddr>().is_ok() || advertise.starts_with("localhost:");
    let found: Vec<_> = found
        .filter(|addr| is_same_everywhere || !addr.ip().is_loopback())
        .collect();
    // Binding succeeds only at an address at which nobody listens.
    let is_unserved = |addr: &SocketAddr| {
        addr.ip().is_unspecified()
            || (addr.port() == listen.port() && is_own(*addr) && listen_tcp(*addr).is_ok())
    };
    if found.is_empty() || !found.iter().all(is_unserved) {
        return Ok(());
    }
    let advertise = advertise.to_owned();
    Err(UnservedAddress { advertise, listen })
}

/// Returns the address from which this host sends packets to `target`. Sends none.
///
/// # Errors
/// Fails if there is no route to it.
pub fn source_address(target: SocketAddr) -> io::Result<IpAddr> {
    let socket = Socket::new(Domain::for_address(target), Type::DGRAM, None)?;
    socket.connect(&target.into())?;
    Ok(UdpSocket::from(socket).local_addr()?.ip())
}

/// Reports whether `addr` is on this host, whatever its port.
pub fn is_own(mut addr: SocketAddr) -> bool {
    addr.set_port(0);
    if UdpSocket::bind(addr).is_err() {
        return false;
    }
    // With `net.ipv4.ip_nonlocal_bind`, any address can be bound.
    let ip = addr.ip().to_canonical();
    let has_it = |interface: InterfaceAddress| {
        interface.address.is_some_and(|own| match ip {
            IpAddr::V4(ip) => own.as_sockaddr_in().is_some_and(|own| own.ip() == ip),
            IpAddr::V6(ip) => own.as_sockaddr_in6().is_some_and(|own| own.ip() == ip),
        })
    };
    // A sandbox may forbid the list of interfaces.
    ip.is_loopback() || ip.is_unspecified() || getifaddrs().map_or(true, |mut all| all.any(has_it))
}

/// Connects to `addr`, from loopback if it is on this host: a coordinator takes only that source
/// as proof of a local caller. A proxy on its host has another one, and gains no rights.
pub(crate) async fn connect_as_local(addr: SocketAddr) -> io::Result<TcpStream> {
    let from_loopback = async {
        let (socket, source) = match addr {
            SocketAddr::V4(_) => (TcpSocket::new_v4()?, IpAddr::V4(Ipv4Addr::LOCALHOST)),
            SocketAddr::V6(_) => (TcpSocket::new_v6()?, IpAddr::V6(Ipv6Addr::LOCALHOST)),
        };
        socket.bind(SocketAddr::new(source, 0))?;
        socket.connect(addr).await
    };
    // The port may be forwarded to a container, which packets from loopback do not reach.
    if is_own(addr)
        && let Ok(Ok(stream)) = timeout(OWN_HOST_TIMEOUT, from_loopback).await
    {
        return Ok(stream);
    }
    TcpStream::connect(addr).await
}

/// Returns the first connection that `connect` makes to one of `addrs`, and its address. Begins
/// with the first, and adds the next whenever one fails or stays silent.
///
/// # Errors
/// The error of the attempt that failed last.
pub async fn connect_to_any<T, F: Future<Output = io::Result<T>>>(
    addrs: Vec<SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<(SocketAddr, T)> {
    let (mut untried, mut attempts) = (addrs.into_iter(), FuturesUnordered::new());
    let mut failure = None;
    loop {
        if let Some(addr) = untried.next() {
            let attempt = connect(addr);
            attempts.push(async move { Ok((addr, attempt.await?)) });
        }
        tokio::select! {
            biased;
            ended = attempts.next() => match ended {
                Some(Ok(connected)) => return Ok(connected),
                Some(Err(error)) => failure = Some(error),
                None => break,
            },
            () = sleep(ATTEMPT_DELAY), if untried.len() > 0 => {}
        }
    }
    Err(failure.unwrap_or_else(|| io::Error::other("the name has no address")))
}

/// The `host:port` of a server, which may have several addresses.
#[derive(Debug)]
pub(crate) struct ServerAddress {
    name: String,
    /// The address that answered last. It is tried first, so a silent one delays one connection.
    answered: Mutex<Option<SocketAddr>>,
}

impl ServerAddress {
    pub(crate) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            answered: Mutex::new(None),
        }
    }

    /// Resolves the name, and returns the first connection that `connect` makes to an address.
    pub(crate) async fn connect<T, F: Future<Output = io::Result<T>>>(
        &self,
        connect: impl Fn(SocketAddr) -> F,
    ) -> io::Result<T> {
        let found = lookup_host(self.name.as_str()).await.map_err(|error| {
            io::Error::new(error.kind(), format!("cannot resolve the address: {error}"))
        })?;
        let addrs = in_order_of_trial(found.collect(), *self.answered.lock());
        let (addr, connection) = connect_to_any(addrs, connect).await?;
        *self.answered.lock() = Some(addr);
        Ok(connection)
    }

    /// Reports whether one of the addresses accepts a TCP connection.
    pub(crate) async fn is_port_open(&self) -> bool {
        let simulated = crate::simulated_host::current().map(|host| host.reaches_port(&self.name));
        match simulated {
            Some(is_open) => is_open,
            None => self.connect_tcp().await.is_ok(),
        }
    }

    /// Opens a TCP connection to one of the addresses.
    pub(crate) async fn connect_tcp(&self) -> io::Result<TcpStream> {
        self.connect(TcpStream::connect).await
    }
}

/// Puts the address that has `answered` first, and lets IPv4 and IPv6 take turns, because the
/// addresses of one family often fail together.
fn in_order_of_trial(addrs: Vec<SocketAddr>, answered: Option<SocketAddr>) -> Vec<SocketAddr> {
    let mut counts = [0, 0];
    let mut ranked: Vec<_> = (addrs.into_iter())
        .map(|addr| {
            let count = &mut counts[usize::from(addr.is_ipv6())];
            *count += 1;
            (*count, addr)
        })
        .collect();
    ranked.sort_by_key(|(turn, addr)| (Some(*addr) != answered, *turn));
    ranked.into_iter().map(|(_, addr)| addr).collect()
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    fn addrs(list: &str) -> Vec<SocketAddr> {
        list.split(' ').map(|addr| addr.parse().unwrap()).collect()
    }

    /// Returns the port that is reached and the time for it. Port 1 is silent, 2 refuses, 3 answers
    /// after a second, and others at once.
    async fn reached(list: &str) -> (Option<u16>, Duration) {
        let start = Instant::now();
        let connect = |addr: SocketAddr| async move {
            match addr.port() {
                1 => std::future::pending().await,
                2 => return Err(io::ErrorKind::ConnectionRefused.into()),
                3 => sleep(Duration::from_secs(1)).await,
                _ => {}
            }
            Ok(addr.port())
        };
        let connected = connect_to_any(addrs(list), connect).await;
        (connected.ok().map(|(_, port)| port), start.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_address_is_tried_when_one_fails_or_is_silent() {
        let (at_once, second) = (Duration::ZERO, Duration::from_secs(1));
        assert_eq!(reached("[::1]:4 [::1]:5").await, (Some(4), at_once));
        assert_eq!(reached("[::1]:2 [::1]:5").await, (Some(5), at_once));
        assert_eq!(reached("[::1]:1 [::1]:5").await, (Some(5), ATTEMPT_DELAY));
        assert_eq!(reached("[::1]:3 [::1]:2").await, (Some(3), second));
        assert_eq!(reached("[::1]:2 [::1]:2").await, (None, at_once));
    }

    #[test]
    fn the_last_good_address_is_first_and_the_families_take_turns() {
        let found = addrs("[::1]:1 [::2]:1 [::3]:1 10.0.0.1:1");
        let fresh = in_order_of_trial(found.clone(), None);
        assert_eq!(fresh, addrs("[::1]:1 10.0.0.1:1 [::2]:1 [::3]:1"));
        assert_eq!(in_order_of_trial(found, Some(fresh[3]))[0], fresh[3]);
    }

    #[test]
    fn an_address_is_not_own_just_because_it_can_be_bound() {
        // Every host binds an address of multicast, as one with `ip_nonlocal_bind` binds any.
        let foreign = SocketAddr::from(([233, 252, 0, 1], 0));
        assert!(UdpSocket::bind(foreign).is_ok() && !is_own(foreign));
        let interfaces = getifaddrs().unwrap();
        let own = interfaces
            .filter_map(|it| Some(SocketAddr::from((it.address?.as_sockaddr_in()?.ip(), 1))));
        for addr in own.chain(addrs("127.0.1.1:1")) {
            assert!(is_own(addr), "{addr}");
        }
    }

    #[tokio::test]
    async fn only_an_advertised_address_that_cannot_work_is_refused() {
        let listener = listen_tcp(([127, 0, 0, 1], 0).into()).unwrap();
        let listen = listener.local_addr().unwrap();
        for (host, passes) in [
            ("127.0.0.1", true),
            ("localhost", true),
            ("198.51.100.7", true),
            ("233.252.0.1", true),
            ("127.0.0.2", false),
            ("0.0.0.0", false),
        ] {
            let checked = check_advertised(&format!("{host}:{}", listen.port()), listen).await;
            assert_eq!(checked.is_ok(), passes, "{host}");
        }
        check_advertised("127.0.0.2:9", listen).await.unwrap();
    }
}
