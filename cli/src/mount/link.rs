//! Messages with file descriptors between the processes of a mount, and the commands that use them.
//!
//! The two ends may be different releases. So messages are JSON, and later releases only add to them.

use std::ffi::OsString;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net;

use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketAddrUnix, SocketFlags, SocketType,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::Interest;
use tokio::net::{UnixListener, UnixStream};

/// A message of the supervisor to the mount's process.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Order {
    /// Make a new mount.
    Mount,
    /// Continue the mount whose connection and records come with this message.
    TakeOver,
    /// The supervisor has what it needs to replace this process.
    Proceed,
    /// End, so that another process can take over.
    HandOver,
}

/// A message of the mount's process to the supervisor.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Report {
    /// The mount answers. Its connection and records come with this message if another process could continue it.
    Serving {
        /// The mount's device number.
        device: Option<(u32, u32)>,
    },
    /// The process does not hand over now, for this reason.
    Refused(String),
    /// The process is about to unmount.
    Ending,
    /// The process ends with this error.
    Failed(String),
}

/// The request of `millpond upgrade`. The open program comes with it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct UpgradeRequest {
    /// The path of the program.
    pub(super) path: OsString,
}

/// The answer to an [`UpgradeRequest`]: the ID of the new process, or why there is none.
pub(super) type UpgradeAnswer = Result<u32, String>;

/// One end of a connection that keeps the borders of messages.
#[derive(Debug)]
pub(super) struct Link(UnixStream);

/// Most descriptors in one message.
const MOST_DESCRIPTORS: usize = 8;

/// Longest message in bytes.
const LONGEST_MESSAGE: usize = 32 << 10;

impl Link {
    /// Returns a link, and its other end for another process.
    pub(super) fn pair() -> io::Result<(Self, OwnedFd)> {
        let (unix, flags) = (AddressFamily::UNIX, SocketFlags::CLOEXEC);
        let (here, there) = rustix::net::socketpair(unix, SocketType::SEQPACKET, flags, None)?;
        Ok((Self::new(here)?, there))
    }

    /// Returns the link of a connected socket.
    pub(super) fn new(socket: OwnedFd) -> io::Result<Self> {
        let socket = net::UnixStream::from(socket);
        socket.set_nonblocking(true)?;
        UnixStream::from_std(socket).map(Self)
    }

    /// Takes the link that this process has got as its stdin; `None` if stdin is something else.
    pub(super) fn from_stdin() -> io::Result<Option<Self>> {
        if rustix::net::sockopt::socket_type(io::stdin()) != Ok(SocketType::SEQPACKET) {
            return Ok(None);
        }
        let socket = io::stdin().as_fd().try_clone_to_owned()?;
        // Programs that this one starts must not inherit it: its end tells that this process has ended.
        nix::unistd::dup2_stdin(std::fs::File::open("/dev/null")?)?;
        Self::new(socket).map(Some)
    }

    /// Connects to the supervisor of the mount with the number `device`.
    pub(super) fn to_supervisor(device: (u32, u32)) -> io::Result<Self> {
        Self::connect(&address(device)?)
    }

    /// Connects to the listener at `address`.
    pub(super) fn connect(address: &SocketAddrUnix) -> io::Result<Self> {
        let socket = new_socket()?;
        rustix::net::connect(&socket, address)?;
        Self::new(socket)
    }

    /// Waits for a connection to `listener`.
    pub(super) async fn accept(listener: &UnixListener) -> io::Result<Self> {
        Ok(Self(listener.accept().await?.0))
    }

    /// Returns the user of the process at the other end.
    pub(super) fn peer_user(&self) -> io::Result<u32> {
        Ok(self.0.peer_cred()?.uid())
    }

    /// Sends `message` with copies of `descriptors`.
    pub(super) async fn send(
        &self,
        message: &(impl Serialize + Sync),
        descriptors: &[BorrowedFd<'_>],
    ) -> io::Result<()> {
        let text = serde_json::to_vec(message)?;
        let send = || {
            let mut space =
                [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MOST_DESCRIPTORS))];
            let mut control = SendAncillaryBuffer::new(&mut space);
            if !descriptors.is_empty() {
                control.push(SendAncillaryMessage::ScmRights(descriptors));
            }
            let text = [IoSlice::new(&text)];
            Ok(rustix::net::sendmsg(
                &self.0,
                &text,
                &mut control,
                SendFlags::NOSIGNAL,
            )?)
        };
        self.0.async_io(Interest::WRITABLE, send).await.map(drop)
    }

    /// Waits for the next message, and returns it with its descriptors; `None` if the other end is closed. Skips
    /// messages that this release does not know.
    ///
    /// # Cancel safety
    /// Safe: no message is lost.
    pub(super) async fn receive<T: DeserializeOwned>(&self) -> Option<(T, Vec<OwnedFd>)> {
        loop {
            match self
                .0
                .async_io(Interest::READABLE, || self.try_receive())
                .await
            {
                // The other end was closed with a message unread. Its own messages still follow.
                Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {}
                Ok((text, descriptors)) if !text.is_empty() => {
                    if let Ok(message) = serde_json::from_slice(&text) {
                        return Some((message, descriptors));
                    }
                }
                Ok(_) | Err(_) => return None,
            }
        }
    }

    /// Returns a message that has arrived, with its descriptors.
    fn try_receive(&self) -> io::Result<(Vec<u8>, Vec<OwnedFd>)> {
        let mut text = vec![0; LONGEST_MESSAGE];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MOST_DESCRIPTORS))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let into = &mut [IoSliceMut::new(&mut text)];
        let len = rustix::net::recvmsg(&self.0, into, &mut control, RecvFlags::CMSG_CLOEXEC)?.bytes;
        text.truncate(len);
        let descriptors = control.drain().filter_map(|message| match message {
            RecvAncillaryMessage::ScmRights(descriptors) => Some(descriptors),
            _ => None,
        });
        Ok((text, descriptors.flatten().collect()))
    }
}

impl AsFd for Link {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Listens for `millpond upgrade`, as the supervisor of the mount with the number `device`.
pub(super) fn listen(device: (u32, u32)) -> io::Result<UnixListener> {
    into_listener(bind(&address(device)?)?)
}

/// Returns a socket that listens for links at `address`.
pub(super) fn bind(address: &SocketAddrUnix) -> io::Result<OwnedFd> {
    let socket = new_socket()?;
    rustix::net::bind(&socket, address)?;
    rustix::net::listen(&socket, libc::SOMAXCONN)?;
    Ok(socket)
}

/// Registers a socket of [`bind`] with the runtime.
pub(super) fn into_listener(socket: OwnedFd) -> io::Result<UnixListener> {
    let listener = net::UnixListener::from(socket);
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

fn new_socket() -> io::Result<OwnedFd> {
    let (unix, flags) = (AddressFamily::UNIX, SocketFlags::CLOEXEC);
    Ok(rustix::net::socket_with(
        unix,
        SocketType::SEQPACKET,
        flags,
        None,
    )?)
}

/// Returns the address of the supervisor of the mount with this device number.
fn address((major, minor): (u32, u32)) -> io::Result<SocketAddrUnix> {
    // An abstract name leaves no file behind. It follows from the list of mounts, which root can read even for a mount
    // that hangs or belongs to another user.
    let name = format!("millpond-supervisor-{major}:{minor}");
    Ok(SocketAddrUnix::new_abstract_name(name.as_bytes())?)
}
