//! The clocks of clients and nodes. Unlike those of std, they follow a simulation. Only Millpond's
//! own packages may use them.
#![allow(
    unsafe_code,
    reason = "clock_gettime for a clock that std does not read"
)]

use std::ops::Add;
use std::time::{Duration, Instant};

use crate::simulated_host;

/// Returns the present time, which stands still while tokio's clock is paused.
pub fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// The replacement of `Instant::elapsed`, which reads std's clock.
pub trait Age {
    /// Returns the time from `self` until [`now`].
    fn age(&self) -> Duration;
}

impl Age for Instant {
    fn age(&self) -> Duration {
        now().saturating_duration_since(*self)
    }
}

/// The time since the host started. It runs on while the host sleeps.
// `std::time::Instant` stands still while the host sleeps, so a lease measured with it would last longer than
// others honour it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BootTime(pub Duration);

impl BootTime {
    /// Returns the present time.
    pub fn now() -> Self {
        if let Some(host) = simulated_host::current() {
            return Self(host.uptime());
        }
        let mut time = libc::timespec {
            tv_sec: 0,
            tv_nsec: 0,
        };
        // SAFETY: the pointer is valid for the call. The clock exists on every Linux that runs FUSE, so the call
        // cannot fail.
        unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut time) };
        Self(Duration::new(time.tv_sec as u64, time.tv_nsec as u32))
    }

    /// Returns the time from now until `self`; zero if that has passed.
    pub fn remaining(self) -> Duration {
        self.0.saturating_sub(Self::now().0)
    }
}

impl Add<Duration> for BootTime {
    type Output = Self;

    fn add(self, time: Duration) -> Self {
        Self(self.0 + time)
    }
}
