//! The numbers by which the kernel names open handles.

use std::sync::atomic::{AtomicU64, Ordering};

/// Issues handle numbers. None is used twice, also by later processes of the mount.
#[derive(Debug)]
pub(crate) struct HandleNumbers {
    inherited: u64,
    next: AtomicU64,
}

impl HandleNumbers {
    /// Begins behind the numbers that earlier processes may have `used`.
    pub(crate) const fn after(used: u64) -> Self {
        Self {
            inherited: used,
            next: AtomicU64::new(used + 1),
        }
    }

    pub(crate) fn issue(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// Reports whether an earlier process of the mount has issued `number`.
    pub(crate) fn is_inherited(&self, number: u64) -> bool {
        (1..=self.inherited).contains(&number)
    }
}
