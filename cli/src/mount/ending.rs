//! Lets `millpond umount` wait for the last work of a mount: uploads, and the backup of a volume.
//! The kernel does not wait for that.
//!
//! The command connects to a socket before it unmounts. The process sends one byte once it has
//! lost its mount. When it is done, it sends the files that it could not store, as JSON.

use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use millpond_client::Unsent;
use millpond_fuse::mountinfo::{self, MountEntry};
use millpond_proto::checksum::crc32c;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};

use crate::local_mount::LocalMount;

/// Longest wait for the process to lose its mount. It keeps one that a container still has.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(5);

/// Longest wait for a mount's answer, which follows the kernel's earlier requests.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The byte that says that the mount is gone, and that a list of files will follow.
const UNMOUNTED: u8 = 1;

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

    /// Tells all who wait that the mount is gone.
    pub(super) fn announce(self) -> Waiting {
        let connections = self.0.incoming().map_while(Result::ok);
        let tell =
            |mut stream: UnixStream| stream.write_all(&[UNMOUNTED]).is_ok().then_some(stream);
        Waiting(connections.filter(is_trusted).filter_map(tell).collect())
    }
}

/// Reports whether root or this process's user is at the other end of `stream`.
fn is_trusted(stream: &UnixStream) -> bool {
    let peer = rustix::net::sockopt::socket_peercred(stream);
    peer.is_ok_and(|peer| peer.uid.is_root() || peer.uid == rustix::process::geteuid())
}

/// The commands that wait for the mount's last work.
#[derive(Debug)]
pub(super) struct Waiting(Vec<UnixStream>);

impl Waiting {
    /// Ends their wait, and tells them of the files that are `not_stored`.
    pub(super) fn finish(self, not_stored: &[Unsent]) {
        let list = serde_json::to_vec(not_stored).unwrap_or_default();
        for mut stream in self.0 {
            // A command that was stopped must not keep this process.
            let _ = stream.set_write_timeout(Some(UNMOUNT_TIMEOUT));
            let _ = stream.write_all(&list);
        }
    }
}

/// Waits until the mount at `dir` has heard of all files that programs have closed so far.
///
/// The kernel reports the last close of a file in the background, and an unmount drops what it has
/// not yet delivered. The mount would take such a file for unfinished.
pub(super) fn let_closes_arrive(dir: &Path) {
    // This request comes after the others.
    ask_mount(dir, |dir| rustix::fs::statfs(&dir).ok());
}

/// Fails if the mount at `dir`, which goes on, says that it has lost writes so far.
pub(super) fn check_stored_so_far(dir: &Path) -> anyhow::Result<()> {
    let config = ask_mount(dir, |dir| LocalMount::at(dir).config().ok());
    config.map_or(Ok(()), |config| check_stored(&config.not_stored))
}

/// Asks the mount at `dir` a `question` on a thread of its own, because the mount may hang.
fn ask_mount<T: Send + 'static>(dir: &Path, question: fn(PathBuf) -> Option<T>) -> Option<T> {
    let (dir, (answered, answer)) = (dir.to_owned(), mpsc::sync_channel(1));
    std::thread::spawn(move || answered.send(question(dir)).is_ok());
    answer.recv_timeout(ANSWER_TIMEOUT).ok()?
}

/// Fails with a message that names the files, if there are any that are `not_stored`.
pub(super) fn check_stored(not_stored: &[Unsent]) -> anyhow::Result<()> {
    let describe = |file: &Unsent| {
        let bytes = match file.kept.as_os_str().is_empty() {
            true => "lost".to_owned(),
            false => format!("in {}", file.kept.display()),
        };
        format!("\n  {file}: what was written is {bytes}")
    };
    let lines: String = not_stored.iter().map(describe).collect();
    ensure!(
        lines.is_empty(),
        "the store lacks changes of these files:{lines}"
    );
    Ok(())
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

    /// Blocks until the process is done. Returns earlier if it keeps its mount.
    ///
    /// # Errors
    /// If it could not store a file, or has died.
    pub(super) fn wait(mut self) -> anyhow::Result<()> {
        self.0.set_nonblocking(false)?;
        self.0.set_read_timeout(Some(UNMOUNT_TIMEOUT))?;
        let (mut first, mut list) = ([0], Vec::new());
        if self.0.read_exact(&mut first).is_err() {
            return Ok(());
        }
        self.0.set_read_timeout(None)?;
        let _ = self.0.read_to_end(&mut list);
        let not_stored: Vec<Unsent> = serde_json::from_slice(&list).ok().context(
            "the mount's process has ended before its last uploads; mount again to finish them",
        )?;
        check_stored(&not_stored)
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
