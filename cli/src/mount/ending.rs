//! Lets `millpond umount` wait until the process of a volume has made its backup and ended its
//! session. The kernel does not wait for that.
//!
//! The command connects to a socket before it unmounts. The process sends one byte once it has
//! lost its mount, and closes the connection when it is done.

use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::Duration;

use millpond_fuse::mountinfo::{self, MountEntry};
use millpond_proto::checksum::crc32c;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};

/// Longest wait for the process to lose its mount. It keeps one that a container still has.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(5);

/// Longest wait for its last work, which goes on afterwards.
const LAST_WORK_TIMEOUT: Duration = Duration::from_secs(600);

/// Connections that can wait. Each failed attempt to unmount leaves one until the mount's end.
const BACKLOG: i32 = 4096;

/// The socket of a mount's process.
#[derive(Debug)]
pub(super) struct EndListener(UnixListener);

impl EndListener {
    /// Listens for the mount at `dir`; `None` if that fails, so that nobody waits.
    pub(super) fn new(dir: &Path) -> Option<Self> {
        let (socket, address) = socket_for(&mountinfo::mount_at(dir).ok()??).ok()?;
        rustix::net::bind(&socket, &address).ok()?;
        rustix::net::listen(&socket, BACKLOG).ok()?;
        Some(Self(socket.into()))
    }

    /// Tells all who wait that the mount is gone. They go on waiting until the result is dropped.
    pub(super) fn announce(self) -> Vec<UnixStream> {
        let connections = self.0.incoming().map_while(Result::ok);
        let tell = |mut stream: UnixStream| stream.write_all(&[0]).is_ok().then_some(stream);
        connections.filter_map(tell).collect()
    }
}

/// A connection to an [`EndListener`].
#[derive(Debug)]
pub(super) struct EndWaiter(UnixStream);

impl EndWaiter {
    /// Returns `None` if the process of `mount` does not listen.
    pub(super) fn connect(mount: &MountEntry) -> Option<Self> {
        let (socket, address) = socket_for(mount).ok()?;
        rustix::net::connect(&socket, &address).ok()?;
        // Any user could have taken the address.
        let user = rustix::net::sockopt::socket_peercred(&socket).ok()?.uid;
        (user.is_root() || Some(user.as_raw()) == mount.owner).then(|| Self(socket.into()))
    }

    /// Blocks until the process is done, or a limit is reached.
    pub(super) fn wait(mut self) -> io::Result<()> {
        self.0.set_nonblocking(false)?;
        for limit in [UNMOUNT_TIMEOUT, LAST_WORK_TIMEOUT] {
            self.0.set_read_timeout(Some(limit))?;
            if self.0.read_exact(&mut [0]).is_err() {
                break;
            }
        }
        Ok(())
    }
}

/// Returns a socket that does not block, and the address for `mount`. That includes the mount
/// point, because the kernel gives the device number to the next mount at once.
fn socket_for(mount: &MountEntry) -> io::Result<(OwnedFd, SocketAddrUnix)> {
    let ((major, minor), dir) = (mount.device, mount.mount_point.as_os_str().as_bytes());
    let name = format!("millpond/ending/{major}:{minor}/{:08x}", crc32c(dir));
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    Ok((
        rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?,
        SocketAddrUnix::new_abstract_name(name.as_bytes())?,
    ))
}
