//! The UDP socket of an endpoint. It differs from quinn's own in these ways:
//!
//! - It sends [larger batches](super::batch), and receives no more at a time than fits into the CPU's cache.
//! - It passes on reports of [closed ports](super::closed_ports).
//! - It waits for room to send only while its buffer is full. Otherwise the kernel would wake a thread for each batch of
//!   packets that has left.

use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use rustix::net::sockopt::set_socket_reuseport;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

use super::MAX_DATAGRAM;
use super::batch::{MAX_BATCH, PacketBatch};
use super::closed_ports::{self, ClosedPorts};

/// Received bytes after which the connections get a turn to decrypt them.
// Each turn ends with an acknowledgement, which costs both ends a system call. Longer turns save no
// more CPU time.
const RECEIVED_PER_TURN: usize = 240_000;

/// A socket that all connections of an endpoint share.
#[derive(Debug)]
pub(super) struct EndpointSocket {
    socket: Arc<AsyncFd<UdpSocket>>,
    state: UdpSocketState,
    /// While the buffer is full, a second descriptor of the socket, which is watched for room.
    full: ArcSwapOption<AsyncFd<UdpSocket>>,
    batch: Mutex<PacketBatch>,
    /// True if the last packets went into the batch, and left half of it free.
    has_begun_batch: AtomicBool,
    /// Bytes that were received since the connections had their turn.
    received: AtomicUsize,
    /// Length of the last datagram, or batch of them, that was received.
    last_len: AtomicUsize,
    _reporting: AbortOnDropHandle<()>,
}

impl EndpointSocket {
    /// Registers `socket` with the present runtime, and sends its reports of closed ports to `closed`.
    pub(super) fn new(socket: UdpSocket, closed: ClosedPorts) -> io::Result<Self> {
        let state = UdpSocketState::new((&socket).into())?;
        closed_ports::enable(&socket);
        let interest = Interest::READABLE | Interest::ERROR;
        let socket = Arc::new(register(socket, interest)?);
        let reporting = Handle::current().spawn(closed.forward(Arc::clone(&socket)));
        Ok(Self {
            socket,
            batch: Mutex::new(PacketBatch::new(state.max_gso_segments())),
            has_begun_batch: AtomicBool::new(false),
            received: AtomicUsize::new(0),
            last_len: AtomicUsize::new(0),
            state,
            full: ArcSwapOption::empty(),
            _reporting: AbortOnDropHandle::new(reporting),
        })
    }

    /// Lets further sockets of this process bind the same port. The kernel then divides the peers among them.
    pub(super) fn share_port(&self) -> io::Result<()> {
        Ok(set_socket_reuseport(self.socket.get_ref(), true)?)
    }

    /// Sends `addr` one byte, which QUIC drops as too short. It may get lost like any packet.
    pub(super) fn ping(&self, addr: SocketAddr) {
        let _ = self.socket.get_ref().send_to(&[0], addr);
    }

    /// Returns a function that sends the packets that wait in `socket`. If its buffer is full, the function's caller is
    /// woken when it has room.
    pub(super) fn flusher(socket: Weak<Self>) -> impl FnMut(&mut Context<'_>) + Send + use<> {
        let mut waiting = None;
        move |context| {
            let Some(socket) = socket.upgrade() else {
                return;
            };
            while socket.send_batch(&mut socket.batch.lock()).is_err()
                && matches!(socket.poll_room(&mut waiting, context), Poll::Ready(Ok(())))
            {
            }
        }
    }

    /// Reports whether the last packets wait in a batch that is half free, and forgets that.
    pub(super) fn take_begun_batch(&self) -> bool {
        self.has_begun_batch.swap(false, Ordering::Relaxed)
    }

    /// Sends the packets of `batch`. Fails only with `WouldBlock`, and keeps them then.
    fn send_batch(&self, batch: &mut PacketBatch) -> io::Result<()> {
        if let Some(waiting) = batch.waiting() {
            self.send(&waiting)?;
            batch.clear();
        }
        Ok(())
    }

    /// Passes packets to the kernel. Fails only with `WouldBlock`.
    fn send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let socket = self.socket.get_ref();
        let sent = match self.state.try_send(socket.into(), transmit) {
            // After a report about any peer, the kernel fails the next call, whatever that sends.
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => {
                self.state.send(socket.into(), transmit)
            }
            sent => sent,
        };
        // Only `WouldBlock` is left. If no descriptor is free to wait with, the packets count as lost on the way.
        sent.or_else(|full| self.mark_full().map_or(Ok(()), |()| Err(full)))
    }

    /// Waits until the buffer has room. `waiting` belongs to the caller, and keeps its wait between calls.
    fn poll_room(
        &self,
        waiting: &mut Option<RoomWait>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let Some(full) = self.full.load_full() else {
            *waiting = None;
            return Poll::Ready(Ok(()));
        };
        let wait = || -> RoomWait { Box::pin(async move { full.writable().await.map(drop) }) };
        let room = ready!(waiting.get_or_insert_with(wait).as_mut().poll(context));
        *waiting = None;
        // If the buffer is full again by now, the next attempt to send finds that out.
        self.full.store(None);
        Poll::Ready(room)
    }

    /// Makes senders wait until the buffer has room.
    fn mark_full(&self) -> io::Result<()> {
        let second = self.socket.get_ref().try_clone()?;
        let second = register(second, Interest::WRITABLE)?;
        self.full.store(Some(Arc::new(second)));
        Ok(())
    }
}

impl AsyncUdpSocket for EndpointSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(RoomPoller {
            socket: self,
            waiting: None,
        })
    }

    /// The packets may wait for others, until the endpoint's task [flushes](EndpointSocket::flusher) them.
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let mut batch = self.batch.lock();
        let is_added = batch.add(transmit) || {
            self.send_batch(&mut batch)?;
            batch.add(transmit)
        };
        (self.has_begun_batch).store(is_added && batch.is_half_free(), Ordering::Relaxed);
        drop(batch);
        if is_added {
            Ok(())
        } else {
            self.send(transmit)
        }
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let received = self.received.swap(0, Ordering::Relaxed);
        if received >= RECEIVED_PER_TURN {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        // A few buffers if the kernel joins datagrams, and many if it does not.
        let last_len = self.last_len.load(Ordering::Relaxed).max(1);
        let wanted = (RECEIVED_PER_TURN - received).div_ceil(last_len);
        let wanted = wanted.clamp(1, buffers.len());
        loop {
            let mut readable = ready!(self.socket.poll_read_ready(context))?;
            let (buffers, meta) = (&mut buffers[..wanted], &mut meta[..wanted]);
            let receive = |socket: &AsyncFd<_>| self.state.recv(socket.into(), buffers, meta);
            // Errors concern single peers, and quinn would end the whole endpoint for them.
            if let Ok(Ok(count)) = readable.try_io(receive) {
                let len: usize = meta[..count].iter().map(|datagram| datagram.len).sum();
                self.received.store(received + len, Ordering::Relaxed);
                self.last_len.store(len / count.max(1), Ordering::Relaxed);
                return Poll::Ready(Ok(count));
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.get_ref().local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        // The kernel drops a longer batch without an error.
        let most = MAX_BATCH / usize::from(MAX_DATAGRAM);
        self.state.max_gso_segments().min(most)
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

/// Has the present runtime watch `socket` for the events `interest`.
#[allow(
    unsafe_code,
    reason = "tokio cannot know that the descriptor stays open"
)]
fn register(socket: UdpSocket, interest: Interest) -> io::Result<AsyncFd<UdpSocket>> {
    // SAFETY: the result owns the socket, which is never replaced.
    Ok(unsafe { AsyncFd::register_with_interest(socket, interest) }?)
}

/// A wait for room in the socket's buffer.
type RoomWait = Pin<Box<dyn Future<Output = io::Result<()>> + Send + Sync>>;

/// Lets one connection wait for room in the socket's buffer.
struct RoomPoller {
    socket: Arc<EndpointSocket>,
    waiting: Option<RoomWait>,
}

impl UdpPoller for RoomPoller {
    fn poll_writable(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, waiting } = self.get_mut();
        socket.poll_room(waiting, context)
    }
}

millpond_proto::debug_fields!(RoomPoller {});

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[tokio::test]
    async fn all_senders_go_on_when_a_full_buffer_has_room() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let socket = Arc::new(EndpointSocket::new(socket, ClosedPorts::new()).unwrap());
        let mut pollers = [(); 3].map(|()| Arc::clone(&socket).create_io_poller());
        for _ in 0..2 {
            socket.mark_full().unwrap();
            let waits = pollers
                .iter_mut()
                .map(|poller| poll_fn(|context| poller.as_mut().poll_writable(context)));
            let mut all = futures::future::try_join_all(waits);
            assert!(futures::poll!(&mut all).is_pending());
            all.await.unwrap();
            assert!(socket.full.load().is_none());
        }
    }
}
