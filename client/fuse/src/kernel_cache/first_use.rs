//! Holds invalidations back until the kernel has the mode of a new mount's root.
//!
//! The root begins with the mode 0, and the kernel discards an answer to `getattr` that an
//! invalidation has overtaken. It would then refuse the call of any user but root with `EACCES`.

use std::sync::atomic::{AtomicBool, Ordering};

/// Knows whether a call has got past the root of the mount. By default, one has.
#[derive(Debug, Default)]
pub(crate) struct FirstUse {
    is_awaited: AtomicBool,
}

impl FirstUse {
    /// Records that the mount is new to the kernel.
    pub(crate) fn expect(&self) {
        self.is_awaited.store(true, Ordering::SeqCst);
    }

    /// While this is true, the kernel may cache nothing, and so needs no invalidation.
    pub(crate) fn is_awaited(&self) -> bool {
        self.is_awaited.load(Ordering::SeqCst)
    }

    /// Records the beginning of the request `op`.
    pub(crate) fn note_request(&self, op: &str) {
        // The kernel sends these without a look at the mode.
        if self.is_awaited() && !matches!(op, "getattr" | "statfs" | "getxattr" | "listxattr") {
            self.is_awaited.store(false, Ordering::SeqCst);
        }
    }
}
