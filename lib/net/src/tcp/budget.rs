//! Bounds the TCP connections that a process has open to all nodes together.
//!
//! Our programs raise their limit of open files. A Python process may have only 1,024.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::local::descriptor_limit;

static OPEN: AtomicUsize = AtomicUsize::new(0);

/// One connection's part of the bound. Dropping it gives the part back.
#[derive(Debug)]
pub(crate) struct SocketShare(());

impl SocketShare {
    /// Takes a part, unless the connections have a quarter of the process's open files already.
    pub(crate) fn try_take() -> Option<Self> {
        let limit = descriptor_limit(usize::MAX).saturating_mul(2);
        let one_more = |open| (open < limit).then_some(open + 1);
        let taken = OPEN.try_update(Ordering::Relaxed, Ordering::Relaxed, one_more);
        taken.is_ok().then(|| Self(()))
    }

    /// Takes a part even beyond the bound, for a connection without which a node is out of reach.
    pub(crate) fn take() -> Self {
        OPEN.fetch_add(1, Ordering::Relaxed);
        Self(())
    }
}

impl Drop for SocketShare {
    fn drop(&mut self) {
        OPEN.fetch_sub(1, Ordering::Relaxed);
    }
}
