//! The lease of the locks that a formatted volume keeps for one file.

use std::time::Duration;

use millpond_net::clock::BootTime;
use parking_lot::Mutex;

/// The time until which locks are valid. Once it has passed, the lease is over for good.
///
/// Times count from the start of the host, also while it sleeps, and so mean the same to all its
/// processes.
#[derive(Debug)]
pub struct LockLease {
    end: Mutex<Duration>,
}

impl LockLease {
    /// Returns the present time.
    pub fn now() -> Duration {
        BootTime::now().0
    }

    /// Returns a lease that lasts until `end`.
    pub const fn until(end: Duration) -> Self {
        Self {
            end: Mutex::new(end),
        }
    }

    /// Returns the time of its end.
    pub fn end(&self) -> Duration {
        *self.end.lock()
    }

    /// Reports whether others may hold the locks by now.
    pub fn is_over(&self) -> bool {
        self.end() <= Self::now()
    }

    /// Moves the end to `end`, unless the lease is over. Reports whether it did.
    pub fn move_end(&self, end: Duration) -> bool {
        let mut present = self.end.lock();
        let lasts = *present > Self::now();
        if lasts {
            *present = end;
        }
        lasts
    }
}
