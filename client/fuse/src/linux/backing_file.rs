//! Files that are registered with the kernel for passthrough.

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Arc;

use fuser::BackingId;

/// The kernel's registration of a file for passthrough. Dropping it ends the registration; handles
/// that are open continue.
#[derive(Debug)]
pub(crate) struct BackingFile {
    id: u32,
    connection: Arc<OwnedFd>,
}

impl BackingFile {
    /// Registers `file` for the mount of `connection`.
    pub(crate) fn new(connection: &Arc<OwnedFd>, file: impl AsFd) -> io::Result<Self> {
        Ok(Self {
            id: BackingId::create_raw(connection, file)?,
            connection: Arc::clone(connection),
        })
    }

    /// Takes over the registration `id` that an earlier process has made.
    pub(crate) fn inherited(connection: &Arc<OwnedFd>, id: u32) -> Self {
        let connection = Arc::clone(connection);
        Self { id, connection }
    }

    /// Returns the kernel's number of the registration.
    pub(crate) const fn id(&self) -> u32 {
        self.id
    }
}

impl Drop for BackingFile {
    #[allow(unsafe_code, reason = "an ioctl that no crate of ours wraps")]
    fn drop(&mut self) {
        // It fails if the mount is gone, and with it the registration.
        // SAFETY: the kernel only reads the number.
        let _ = unsafe {
            libc::ioctl(
                self.connection.as_raw_fd(),
                END_REGISTRATION,
                &raw const self.id,
            )
        };
    }
}

/// `FUSE_DEV_IOC_BACKING_CLOSE` of the kernel (include/uapi/linux/fuse.h).
const END_REGISTRATION: libc::Ioctl = nix::request_code_write!(229, 2, size_of::<u32>());
