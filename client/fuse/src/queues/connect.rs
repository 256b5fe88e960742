//! Mounts with queues agreed on.
//!
//! The kernel offers queues in its first request, and the reply must accept them. fuser's reply never
//! does. So this process mounts by itself, lets fuser answer the first request over a socket, adds the
//! acceptance, and then puts the real connection in the socket's place.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use fuser::{InitFlags, Session};
use nix::mount::{MntFlags, umount2};
use rustix::net::{AddressFamily, SocketFlags, SocketType};

use crate::device_requests::DeviceRequests;
use crate::options::MountOptions;
use crate::{descriptors, session};

/// Mounts `requests` at `dir`. The kernel then sends no request before all queues are served.
///
/// # Errors
/// If this process may not mount by itself, or the kernel refuses. Nothing is mounted then.
pub(super) fn mount(
    requests: DeviceRequests,
    dir: &Path,
    options: &MountOptions,
) -> io::Result<Session<DeviceRequests>> {
    let connection = OpenOptions::new()
        .read(true)
        .write(true)
        .open("/dev/fuse")?;
    let mode = std::fs::metadata(dir)?.mode();
    let (uid, gid) = (nix::unistd::getuid(), nix::unistd::getgid());
    let mut data = format!(
        "fd={},rootmode={mode:o},user_id={uid},group_id={gid},default_permissions",
        connection.as_raw_fd()
    );
    if options.allow_other {
        data.push_str(",allow_other");
    }
    let flags = options.flags.bits(options.read_only);
    let source = Some(options.source());
    nix::mount::mount(source.as_deref(), dir, Some(TYPE), flags, Some(&*data))?;
    open_session(requests, &connection, options).inspect_err(|_| {
        // Without a session every access would fail.
        let _ = umount2(dir, MntFlags::MNT_DETACH);
    })
}

/// Starts a session of fuser on `connection`.
fn open_session(
    requests: DeviceRequests,
    connection: &File,
    options: &MountOptions,
) -> io::Result<Session<DeviceRequests>> {
    let (relay, socket) = rustix::net::socketpair(
        AddressFamily::UNIX,
        // It keeps the borders of messages, as the real connection does.
        SocketType::SEQPACKET,
        SocketFlags::CLOEXEC,
        None,
    )?;
    let config = session::config(options);
    let (session, relayed) = std::thread::scope(|scope| {
        let relaying = scope.spawn(move || relay_first_request(connection, &File::from(relay)));
        let session = Session::from_fd(requests, socket, config.acl, config);
        let relayed = relaying.join();
        (session, relayed)
    });
    let session = session?;
    relayed.map_err(|_| io::ErrorKind::Other)??;
    descriptors::replace(session.as_fd().as_raw_fd(), connection.as_fd())?;
    Ok(session)
}

/// Passes the kernel's first request to `fuser`, and the reply back, with the acceptance of queues.
fn relay_first_request(mut connection: &File, mut fuser: &File) -> io::Result<()> {
    let mut message = vec![0; LARGEST_FIRST_REQUEST];
    let len = connection.read(&mut message)?;
    fuser.write_all(&message[..len])?;
    let len = fuser.read(&mut message)?;
    let reply = &mut message[..len];
    // A shorter reply is an error.
    if let Some(flags) = reply.get_mut(UPPER_FLAGS_AT..UPPER_FLAGS_AT + 4) {
        let accepted = (InitFlags::FUSE_OVER_IO_URING.bits() >> 32) as u32;
        for (byte, accepted) in flags.iter_mut().zip(accepted.to_ne_bytes()) {
            *byte |= accepted;
        }
    }
    connection.write_all(reply)
}

/// The file system's type in the list of mounts.
const TYPE: &str = "fuse.millpond";

/// Room for the first request. The kernel refuses to write into less than 8 KiB.
const LARGEST_FIRST_REQUEST: usize = 64 << 10;

/// Offset of the upper half of the flags in the reply: a `fuse_out_header` and a `fuse_init_out`.
const UPPER_FLAGS_AT: usize = 16 + 32;
