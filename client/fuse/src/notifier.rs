//! Sends invalidations in such a way that another process can take the mount over at any time.
//!
//! An invalidation of a name or of pages waits in the kernel for requests in flight, and a thread
//! that waits there cannot be killed. If its process is killed, the thread stays until the next
//! process has answered those requests. Meanwhile it must not keep the files of its process open:
//! the next one needs their locks and ports before it answers anything. So the thread has a
//! descriptor table of its own.

use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd, RawFd};
use std::sync::Arc;

use fuser::{Notifier, Session};

use crate::descriptors;
use crate::device_requests::DeviceRequests;

/// Sends invalidations to the kernel.
#[derive(Debug)]
pub(crate) struct KernelNotifier {
    notifier: Notifier,
    /// The descriptor to which `notifier` writes.
    descriptor: RawFd,
    /// The connection that the supervisor keeps. `None` if the mount ends with this process.
    kept: Option<Arc<OwnedFd>>,
}

impl KernelNotifier {
    /// Returns the notifier of `session`.
    pub(crate) fn new(session: &Session<DeviceRequests>, kept: Option<Arc<OwnedFd>>) -> Self {
        Self {
            notifier: session.notifier(),
            descriptor: session.as_fd().as_raw_fd(),
            kept,
        }
    }

    /// Returns the notifier for invalidations that wait for no request: those of attributes.
    pub(crate) const fn for_attributes(&self) -> &Notifier {
        &self.notifier
    }

    /// Runs `notify`, which may wait for requests in flight. It must use no file and must not log.
    pub(crate) fn send(
        &self,
        notify: impl FnOnce(&Notifier) -> io::Result<()> + Send,
    ) -> io::Result<()> {
        let Some(kept) = &self.kept else {
            return notify(&self.notifier);
        };
        let isolated = || {
            // Where this fails, a takeover may have to wait until the supervisor gives up.
            if descriptors::close_other_descriptors(self.descriptor, kept.as_raw_fd()).is_ok() {
                // A kernel that cannot repeat requests ends them when the session's own file is
                // closed. So this thread must not hold that one either.
                descriptors::replace(self.descriptor, kept.as_fd())?;
            }
            notify(&self.notifier)
        };
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().name("fuse-notify".to_owned());
            let sent = thread.spawn_scoped(scope, isolated)?.join();
            sent.map_err(|_| io::Error::other("the thread that sends invalidations panicked"))?
        })
    }
}
