//! Sends invalidations in such a way that another process can take the mount over at any time.
//!
//! An invalidation of a name or of pages waits in the kernel for requests in flight, and a thread
//! that waits there cannot be killed. If its process is killed, the thread stays until the next
//! process has answered those requests. Meanwhile it must not keep the files of its process open:
//! the next one needs their locks and ports before it answers anything. So the thread has a
//! descriptor table of its own.
#![allow(unsafe_code, reason = "fuser lends only the number of its descriptor")]

use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd, RawFd};
use std::sync::Arc;

use fuser::{Filesystem, Notifier, Session};

use crate::linux::descriptors;

/// The code of the notification that fuser lacks.
const FUSE_NOTIFY_PRUNE: u32 = 9;

/// Most inodes in one such notification.
const MAX_PRUNED: usize = 4096;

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
    pub(crate) fn new(session: &Session<impl Filesystem>, kept: Option<Arc<OwnedFd>>) -> Self {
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

    /// Has the kernel forget the ones of `inodes` that nobody uses. Fails before Linux 6.18.
    pub(crate) fn prune(&self, inodes: &[u64]) -> io::Result<()> {
        // SAFETY: `notifier` shares the ownership of the descriptor.
        let connection = unsafe { BorrowedFd::borrow_raw(self.descriptor) };
        let write = |some: &[u64]| rustix::io::write(connection, &prune_message(some)).map(drop);
        self.send(|_| Ok(inodes.chunks(MAX_PRUNED).try_for_each(write)?))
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
            // SAFETY: this new thread runs only `notify`, which writes to the first of the two.
            if unsafe { descriptors::close_other_descriptors(self.descriptor, kept.as_raw_fd()) }
                .is_ok()
            {
                // A kernel that cannot repeat requests ends them when the session's own file is
                // closed. So this thread must not hold that one either.
                // SAFETY: `notifier` keeps the number open, and both files are the same connection.
                unsafe { descriptors::replace(self.descriptor, kept.as_fd()) }?;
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

/// Encodes a `fuse_out_header`, a `fuse_notify_prune_out` and `inodes`.
fn prune_message(inodes: &[u64]) -> Vec<u8> {
    let len = size_of::<[u32; 8]>() + size_of_val(inodes);
    let head = [
        len as u32,
        FUSE_NOTIFY_PRUNE,
        0,
        0,
        inodes.len() as u32,
        0,
        0,
        0,
    ];
    let head = head.into_iter().flat_map(u32::to_ne_bytes);
    head.chain(inodes.iter().flat_map(|ino| ino.to_ne_bytes()))
        .collect()
}
