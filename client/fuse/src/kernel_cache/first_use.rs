//! Holds invalidations back until the kernel has the mode of a new mount's root.
//!
//! The root begins with the mode 0, and the kernel discards an answer to `getattr` that an
//! invalidation has overtaken. It would then refuse the call of any user but root with `EACCES`.

use std::sync::atomic::Ordering;

use super::KernelCache;

impl KernelCache {
    /// Records that the mount is new to the kernel.
    pub(crate) fn expect_first_use(&self) {
        self.awaits_first_use.store(true, Ordering::SeqCst);
    }

    pub(super) fn awaits_first_use(&self) -> bool {
        self.awaits_first_use.load(Ordering::SeqCst)
    }

    /// Records the beginning of the request `op`.
    pub(crate) fn note_request(&self, op: &str) {
        // The kernel sends these without a look at the mode.
        if self.awaits_first_use() && !matches!(op, "getattr" | "statfs" | "getxattr" | "listxattr")
        {
            self.awaits_first_use.store(false, Ordering::SeqCst);
        }
    }
}
