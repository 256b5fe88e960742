//! The descriptors that keep a mount alive between two processes.

use std::fs::OpenOptions;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd};

use crate::mounting::own_mount::is_connected;

/// The descriptors that a supervisor keeps. Dropping the last copy ends the mount: programs then
/// get ENOTCONN.
#[derive(Debug)]
pub struct KeptMount {
    /// The mount's connection to the kernel, an open `/dev/fuse`.
    pub(crate) connection: OwnedFd,
    /// The memory of the shared records.
    pub(crate) records: OwnedFd,
}

impl KeptMount {
    /// Returns the descriptors, to be passed to another process.
    pub fn descriptors(&self) -> [BorrowedFd<'_>; 2] {
        [self.connection.as_fd(), self.records.as_fd()]
    }

    /// Takes the first two of the `received` descriptors; `None` if there are fewer.
    pub fn from_descriptors(received: impl IntoIterator<Item = OwnedFd>) -> Option<Self> {
        let mut received = received.into_iter();
        Some(Self {
            connection: received.next()?,
            records: received.next()?,
        })
    }

    /// Reports whether the file system still exists, also if it is detached from its directory.
    pub fn is_alive(&self) -> bool {
        is_connected(self.connection.as_fd())
    }

    /// Has the kernel queue the requests again that a process has received and not answered. That
    /// process must be dead. The waiting programs can be killed from now on.
    ///
    /// # Errors
    /// EINVAL before Linux 6.9. Such requests have failed there when their process died.
    pub fn resend_requests(&self) -> io::Result<()> {
        // A `fuse_out_header` without a body: length, code of the notification, and request 0.
        let mut header = [0; 16];
        header[..4].copy_from_slice(&16_u32.to_ne_bytes());
        header[4..8].copy_from_slice(&NOTIFY_RESEND.to_ne_bytes());
        rustix::io::write(&self.connection, &header)?;
        Ok(())
    }
}

/// Returns another descriptor of `connection`, for a second process.
///
/// With `resend`, both stand for one open file, so that requests outlive the process that received
/// them. Otherwise the kernel could not repeat those, and nobody would ever answer them. The
/// descriptor is then a file of its own, and the kernel ends each file's requests when it is closed.
pub(crate) fn second_descriptor(connection: &OwnedFd, resend: bool) -> io::Result<OwnedFd> {
    if resend {
        return connection.try_clone();
    }
    let second = OpenOptions::new()
        .read(true)
        .write(true)
        .open("/dev/fuse")?;
    let first = connection.as_raw_fd();
    #[allow(unsafe_code, reason = "an ioctl that no crate of ours wraps")]
    // SAFETY: the kernel only reads the number.
    match unsafe { libc::ioctl(second.as_raw_fd(), JOIN_CONNECTION, &raw const first) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(second.into()),
    }
}

/// `FUSE_NOTIFY_RESEND` of the kernel (include/uapi/linux/fuse.h).
const NOTIFY_RESEND: i32 = 7;

/// `FUSE_DEV_IOC_CLONE` of the kernel.
const JOIN_CONNECTION: libc::Ioctl = nix::request_code_read!(229, 0, size_of::<u32>());
