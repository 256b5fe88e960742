//! A UDP proxy that delays or drops datagrams, as the conditions of a [`NetworkPath`] say.

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::link_conditions::NetworkPath;

/// Maximum size of a datagram in bytes.
const LARGEST: usize = 65_536;
/// Size of the socket buffers in bytes.
// A datagram that is lost here would be a fault that the scenario did not ask for.
const SOCKET_BUFFER: usize = 4 << 20;
/// Maximum number of delayed datagrams per sender and direction. Further ones are lost.
const WAITING: usize = 8192;
/// Maximum number of senders. Datagrams of further ones are lost.
const SENDERS: usize = 1024;
/// Interval at which a target that has ended is checked for its return.
const CLOSED_INTERVAL: Duration = Duration::from_millis(5);

/// The connection of one sender to the target.
#[derive(Debug)]
struct ProxyFlow {
    back: Arc<UdpSocket>,
    path: NetworkPath,
    late: mpsc::Sender<(Instant, Bytes)>,
}

/// Forwards datagrams from `front` to a target, and its answers back, until `stop`.
pub(super) struct UdpProxy<R> {
    pub(super) front: Arc<UdpSocket>,
    /// Returns target and conditions for datagrams of a sender, or `None` if there is no target yet.
    pub(super) route: R,
    pub(super) tasks: TaskTracker,
    pub(super) stop: CancellationToken,
}

/// Returns a socket at a free port of the loopback device.
pub(super) fn bind() -> io::Result<UdpSocket> {
    // A socket loses a port that the kernel has chosen when `refuse_while_closed` disconnects it.
    loop {
        let free = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        match bind_at(free) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            bound => return bound,
        }
    }
}

/// Returns a socket at `addr`.
fn bind_at(addr: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
    // The kernel limits these sizes. Smaller buffers are slower, but not wrong.
    let _ = socket.set_recv_buffer_size(SOCKET_BUFFER);
    let _ = socket.set_send_buffer_size(SOCKET_BUFFER);
    socket.set_nonblocking(true)?;
    socket.bind(&addr.into())?;
    UdpSocket::from_std(socket.into())
}

impl<R: Fn(SocketAddr) -> Option<(SocketAddr, NetworkPath)> + Send + 'static> UdpProxy<R> {
    /// Forwards datagrams until the proxy is stopped.
    pub(super) async fn run(self) {
        let mut flows = HashMap::new();
        let mut buffer = vec![0; LARGEST];
        loop {
            let received = tokio::select! {
                received = self.front.recv_from(&mut buffer) => received,
                () = self.stop.cancelled() => return,
            };
            // The error belongs to an earlier answer, whose receiver has ended.
            let Ok((len, sender)) = received else {
                continue;
            };
            if !flows.contains_key(&sender) && flows.len() < SENDERS {
                let Some(flow) = self.connect_sender(sender).await else {
                    continue;
                };
                flows.insert(sender, flow);
            }
            if let Some(flow) = flows.get(&sender) {
                flow.forward_to_target(&buffer[..len]).await;
            }
        }
    }

    /// Creates the sockets and tasks that forward datagrams of a new `sender` to the target, and answers back. Returns
    /// `None` if there is no target.
    async fn connect_sender(&self, sender: SocketAddr) -> Option<ProxyFlow> {
        let (target, path) = (self.route)(sender)?;
        // The target tells its clients apart by their addresses, so each sender needs a socket of
        // its own.
        let back = Arc::new(bind().ok()?);
        back.connect(target).await.ok()?;
        let onward = start_delay_queue(
            &self.tasks,
            &self.stop,
            DatagramSink::Target(Arc::clone(&back)),
        );
        let front = DatagramSink::Sender(Arc::clone(&self.front), sender);
        let homeward = start_delay_queue(&self.tasks, &self.stop, front.clone());
        self.tasks.spawn(return_answers(
            Arc::clone(&back),
            front,
            path.clone(),
            homeward,
            self.stop.clone(),
        ));
        Some(ProxyFlow {
            back,
            path,
            late: onward,
        })
    }
}

impl ProxyFlow {
    /// Forwards a datagram of the sender.
    async fn forward_to_target(&self, datagram: &[u8]) {
        let out = DatagramSink::Target(Arc::clone(&self.back));
        forward(datagram, &self.path, &self.late, &out).await;
    }
}

/// Forwards the answers that the target sends to the socket `back` to the sender `front`, until `stop`.
async fn return_answers(
    back: Arc<UdpSocket>,
    front: DatagramSink,
    path: NetworkPath,
    late: mpsc::Sender<(Instant, Bytes)>,
    stop: CancellationToken,
) {
    let mut buffer = vec![0; LARGEST];
    loop {
        let received = tokio::select! {
            received = back.recv(&mut buffer) => received,
            () = stop.cancelled() => return,
        };
        match (received, &front) {
            (Ok(len), _) => forward(&buffer[..len], &path, &late, &front).await,
            // The error says that nothing listens at the target.
            (Err(_), DatagramSink::Sender(front, _)) => {
                stop.run_until_cancelled(refuse_while_closed(front, &back))
                    .await;
            }
            (Err(_), DatagramSink::Target(_)) => {}
        }
    }
}

/// Has the kernel report the port of `front` as closed for as long as the target of `back` is, as the target's own host
/// does in a real network.
async fn refuse_while_closed(front: &UdpSocket, back: &UdpSocket) -> io::Result<()> {
    let probe = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    probe.connect(back.peer_addr()?)?;
    // A socket that is connected to itself keeps its port, and refuses everybody else.
    front.connect(front.local_addr()?).await?;
    while probe.send(&[0]).is_ok() {
        sleep(CLOSED_INTERVAL).await;
        if !matches!(probe.take_error(), Ok(Some(_))) {
            break;
        }
    }
    Ok(rustix::net::connect_unspec(front)?)
}

/// Sends a datagram to `out`, or drops it, or puts it into the queue `late`, as the conditions of `path` say.
async fn forward(
    datagram: &[u8],
    path: &NetworkPath,
    late: &mpsc::Sender<(Instant, Bytes)>,
    out: &DatagramSink,
) {
    let conditions = path.conditions();
    if conditions.cut || rand::random_range(0..10_000) < conditions.loss {
        return;
    }
    if conditions.delay == Duration::ZERO {
        out.send(datagram).await;
        return;
    }
    // A datagram that finds the queue full is lost, as in a real network.
    let due = Instant::now() + conditions.delay;
    let _ = late.try_send((due, Bytes::copy_from_slice(datagram)));
}

/// The destination of datagrams.
#[derive(Debug, Clone)]
enum DatagramSink {
    Target(Arc<UdpSocket>),
    Sender(Arc<UdpSocket>, SocketAddr),
}

impl DatagramSink {
    /// Sends a datagram at once.
    async fn send(&self, datagram: &[u8]) {
        // A datagram that cannot be sent is lost, as in a real network.
        let _ = match self {
            Self::Target(socket) => socket.send(datagram).await,
            Self::Sender(socket, sender) => socket.send_to(datagram, sender).await,
        };
    }
}

/// Starts a task that sends queued datagrams to `out`, each at its time. Returns the queue.
fn start_delay_queue(
    tasks: &TaskTracker,
    stop: &CancellationToken,
    out: DatagramSink,
) -> mpsc::Sender<(Instant, Bytes)> {
    let (sender, mut queue) = mpsc::channel::<(Instant, Bytes)>(WAITING);
    let stop = stop.clone();
    tasks.spawn(async move {
        loop {
            let next = tokio::select! {
                next = queue.recv() => next,
                () = stop.cancelled() => None,
            };
            let Some((due, datagram)) = next else { return };
            sleep_until(due).await;
            out.send(&datagram).await;
        }
    });
    sender
}
