//! A clock that runs on while the process, its control group or its host is stopped.
#![allow(
    unsafe_code,
    reason = "clock_gettime for a clock that std does not read"
)]

use std::ops::Add;
use std::time::Duration;

/// The time since the host started.
// `std::time::Instant` stands still while the host sleeps, so a lease measured with it would last longer than the
// coordinators honour it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BootTime(pub(super) Duration);

impl BootTime {
    /// Returns the present time.
    pub(super) fn now() -> Self {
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
    pub(super) fn remaining(self) -> Duration {
        self.0.saturating_sub(Self::now().0)
    }
}

impl Add<Duration> for BootTime {
    type Output = Self;

    fn add(self, time: Duration) -> Self {
        Self(self.0 + time)
    }
}
