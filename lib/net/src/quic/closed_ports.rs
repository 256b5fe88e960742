//! Reports of hosts that nothing listens on a port (ICMP "port unreachable").
//!
//! QUIC by itself cannot tell a killed process from a busy one, and has to wait. The host of a killed process answers the
//! next packet with such a report.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::sync::Arc;

use nix::sys::socket::{
    ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, setsockopt, sockopt,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::broadcast::{self, error::RecvError};

/// The most reports that wait for a listener. Older ones are lost; the next packet to that port causes another.
const MAX_WAITING: usize = 256;

/// Bytes for the control messages of one report: the error, and those that quinn wants with every packet.
const CONTROL_LEN: usize = 512;

/// The source of the reports that one socket gets.
#[derive(Debug, Clone)]
pub(crate) struct ClosedPorts(broadcast::Sender<SocketAddr>);

/// A listener to the reports that arrive after its creation.
#[derive(Debug)]
pub(crate) struct ClosedPortListener(broadcast::Receiver<SocketAddr>);

impl ClosedPorts {
    pub(super) fn new() -> Self {
        Self(broadcast::Sender::new(MAX_WAITING))
    }

    pub(crate) fn listen(&self) -> ClosedPortListener {
        ClosedPortListener(self.0.subscribe())
    }

    /// Passes the reports that `socket` gets to the listeners, until the runtime ends.
    pub(super) async fn forward(self, socket: Arc<AsyncFd<UdpSocket>>) {
        while let Ok(mut ready) = socket.ready(Interest::ERROR).await {
            match next_error(socket.get_ref()) {
                // Sending fails if nobody listens.
                Ok(Some(closed)) => drop(self.0.send(closed)),
                Ok(None) => {}
                Err(_) => ready.clear_ready(),
            }
            // A flood of reports must not keep other tasks from running.
            tokio::task::consume_budget().await;
        }
    }
}

impl ClosedPortListener {
    /// Waits until `addr` is reported as closed.
    pub(crate) async fn wait_for(mut self, addr: SocketAddr) {
        loop {
            match self.0.recv().await {
                Ok(closed) if is_same_address(closed, addr) => return,
                Ok(_) | Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => std::future::pending().await,
            }
        }
    }
}

/// Reports whether two addresses are equal, also if one has the form in which sockets for IPv6 show those of IPv4.
fn is_same_address(a: SocketAddr, b: SocketAddr) -> bool {
    a.port() == b.port() && a.ip().to_canonical() == b.ip().to_canonical()
}

/// Has the kernel keep the reports for `socket`. By default it does so only for sockets with a single peer.
pub(super) fn enable(socket: &UdpSocket) {
    // A socket for IPv4 refuses the second, and some sandboxes both. Silence then shows a dead peer, only later.
    let _ = setsockopt(socket, sockopt::Ipv4RecvErr, &true);
    let _ = setsockopt(socket, sockopt::Ipv6RecvErr, &true);
}

/// Takes the next error of `socket`. Returns the address that it reports as closed; `None` for any other error.
fn next_error(socket: &UdpSocket) -> io::Result<Option<SocketAddr>> {
    let mut control = vec![0; CONTROL_LEN];
    let (fd, flags) = (socket.as_raw_fd(), MsgFlags::MSG_ERRQUEUE);
    let report = recvmsg::<SockaddrStorage>(fd, &mut [], Some(&mut control), flags)?;
    // Unreachable hosts and networks do not count: routes come back within moments.
    let is_refusal = |message| match message {
        ControlMessageOwned::Ipv4RecvErr(error, _) | ControlMessageOwned::Ipv6RecvErr(error, _) => {
            error.ee_errno.cast_signed() == libc::ECONNREFUSED
        }
        _ => false,
    };
    let is_closed = report.cmsgs().is_ok_and(|mut all| all.any(is_refusal));
    Ok(report.address.filter(|_| is_closed).and_then(|to| {
        let v4 = to.as_sockaddr_in().map(|to| SocketAddr::from(*to));
        v4.or_else(|| to.as_sockaddr_in6().map(|to| SocketAddr::from(*to)))
    }))
}
