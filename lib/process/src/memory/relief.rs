//! Decides how much a cache may hold while memory is short. Pure.
//!
//! All caches of a host see the same shortage and shrink together. They do not know of each other. So each gives up all
//! that is missing at once, and takes back only a small part of what is free.

use std::time::Duration;

use super::system::MemoryReading;

/// The fraction of a limit (1/8) that is kept free for others, up to [`MAX_RESERVE`].
const RESERVE_DIVISOR: u64 = 8;

/// The most memory in bytes that is kept free for others.
const MAX_RESERVE: u64 = 1 << 30;

/// Memory counts as short if processes wait for it during this fraction of the time, although some is free.
const STALL_RATIO: f64 = 0.1;

/// Number of readings without a shortage before a cache may grow again.
const CALM_READINGS: u32 = 10;

/// A shortage of memory that limits a cache.
#[derive(Debug, Clone, PartialEq)]
pub struct MemoryShortage {
    /// The host or control group whose memory is short.
    pub reading: MemoryReading,
    /// Bytes that are missing there.
    pub missing: u64,
}

/// The number of bytes that a cache may hold. It shrinks while memory is short.
#[derive(Debug)]
pub struct CacheAllowance {
    /// The size that the cache needs at least.
    least: u64,
    /// The configured size.
    most: u64,
    allowed: u64,
    /// Number of readings with a surplus since the last shortage.
    calm: u32,
    /// The readings at the last update.
    before: Vec<MemoryReading>,
}

impl CacheAllowance {
    /// Returns the allowance of a cache that may hold `most` bytes, and needs at least `least`.
    pub fn new(least: u64, most: u64) -> Self {
        Self {
            least: least.min(most),
            most,
            allowed: most,
            calm: 0,
            before: Vec::new(),
        }
    }

    /// Returns the bytes that the cache may hold at present.
    pub const fn allowed(&self) -> u64 {
        self.allowed
    }

    /// Reports whether the cache may hold less than its configured size.
    pub const fn gives_way(&self) -> bool {
        self.allowed < self.most
    }

    /// Updates the allowance with new readings, taken `passed` after the ones before. `used` is the present size of the
    /// cache in bytes. Returns the worst shortage; `None` if there is none.
    pub fn update(
        &mut self,
        readings: Vec<MemoryReading>,
        passed: Duration,
        used: u64,
    ) -> Option<MemoryShortage> {
        let missing = |reading: &MemoryReading| {
            let stalled = self.stalled(reading, passed);
            MemoryShortage {
                missing: missing(reading, stalled, used),
                reading: reading.clone(),
            }
        };
        let worst = readings.iter().map(missing).max_by_key(|it| it.missing);
        let surplus = readings.iter().map(surplus).min().unwrap_or_default();
        self.before = readings;
        let worst = worst.filter(|it| it.missing > 0);
        if let Some(shortage) = &worst {
            self.calm = 0;
            // Counted from what the cache holds. Lowering a limit that it has not reached would free nothing.
            let left = used.min(self.allowed).saturating_sub(shortage.missing);
            self.allowed = left.max(self.least);
        } else if surplus > 0 {
            self.calm = self.calm.saturating_add(1);
            if self.calm >= CALM_READINGS {
                // All caches of the host grow at the same time, so each takes only a part.
                self.allowed = self.allowed.saturating_add(surplus / 8).min(self.most);
            }
        }
        worst
    }

    /// Returns the fraction of the time since the last reading during which processes waited for memory.
    fn stalled(&self, reading: &MemoryReading, passed: Duration) -> f64 {
        let before = self.before.iter().find(|it| it.group == reading.group);
        let before = before.and_then(|before| before.stalled_us);
        let (Some(before), Some(now)) = (before, reading.stalled_us) else {
            return 0.0;
        };
        now.saturating_sub(before) as f64 / (passed.as_micros() as f64).max(1.0)
    }
}

/// Returns the bytes that are kept free for others.
fn reserved(reading: &MemoryReading) -> u64 {
    (reading.limit / RESERVE_DIVISOR).min(MAX_RESERVE)
}

/// Returns the bytes that a cache of `used` bytes should give up.
fn missing(reading: &MemoryReading, stalled: f64, used: u64) -> u64 {
    let reserved = reserved(reading);
    let missing = reserved.saturating_sub(reading.free);
    // Where much memory is free, processes wait because of the limits of their own control groups.
    if stalled >= STALL_RATIO && reading.free < 2 * reserved {
        return missing.max(used / 4);
    }
    missing
}

/// Returns the free bytes that caches may take without giving them up again soon.
fn surplus(reading: &MemoryReading) -> u64 {
    reading.free.saturating_sub(2 * reserved(reading))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const SECOND: Duration = Duration::from_secs(1);

    fn reading(limit: u64, free: u64) -> MemoryReading {
        MemoryReading {
            group: None,
            limit: limit * MIB,
            free: free * MIB,
            stalled_us: Some(0),
        }
    }

    #[test]
    fn a_cache_gives_up_all_that_is_missing_and_grows_again_in_small_steps() {
        let mut allowance = CacheAllowance::new(8 * MIB, 600 * MIB);
        let host = || reading(8192, 4096);
        assert_eq!(allowance.update(vec![host()], SECOND, 500 * MIB), None);
        assert_eq!(allowance.allowed(), 600 * MIB);
        // 128 MiB of the group should be free.
        let shortage = allowance.update(vec![host(), reading(1024, 28)], SECOND, 500 * MIB);
        assert_eq!(shortage.unwrap().missing, 100 * MIB);
        assert_eq!(allowance.allowed(), 400 * MIB);
        for _ in 0..CALM_READINGS - 1 {
            allowance.update(vec![host(), reading(1024, 300)], SECOND, 400 * MIB);
            assert_eq!(allowance.allowed(), 400 * MIB);
        }
        let mut before = allowance.allowed();
        while allowance.gives_way() {
            allowance.update(vec![host(), reading(1024, 300)], SECOND, 400 * MIB);
            assert!(allowance.allowed() > before && allowance.allowed() < before + 10 * MIB);
            before = allowance.allowed();
        }
        assert_eq!(allowance.allowed(), 600 * MIB);
    }

    #[test]
    fn a_cache_keeps_its_minimum() {
        let mut allowance = CacheAllowance::new(8 * MIB, 600 * MIB);
        for _ in 0..3 {
            allowance.update(vec![reading(1024, 0)], SECOND, 100 * MIB);
        }
        assert_eq!(allowance.allowed(), 8 * MIB);
        // With some free memory, but not more than others may want at once, nothing changes.
        for _ in 0..3 * CALM_READINGS {
            allowance.update(vec![reading(1024, 200)], SECOND, 8 * MIB);
        }
        assert_eq!(allowance.allowed(), 8 * MIB);
    }

    #[test]
    fn stalls_are_a_shortage_only_while_little_is_free() {
        let stalling = |free, stalled_us| MemoryReading {
            stalled_us: Some(stalled_us),
            ..reading(1024, free)
        };
        let mut allowance = CacheAllowance::new(8 * MIB, 600 * MIB);
        allowance.update(vec![stalling(200, 0)], SECOND, 400 * MIB);
        assert_eq!(
            allowance.update(vec![stalling(200, 50_000)], SECOND, 400 * MIB),
            None
        );
        let shortage = allowance.update(vec![stalling(200, 250_000)], SECOND, 400 * MIB);
        assert_eq!(shortage.unwrap().missing, 100 * MIB);
        // Much is free, so the processes wait because of the limits of other groups.
        assert_eq!(
            allowance.update(vec![stalling(900, 950_000)], SECOND, 300 * MIB),
            None
        );
    }
}
