//! The rule by which freed memory goes back to the system: all of it, when the process reaches its
//! limit and has grown since the last trim.
//!
//! The arenas of the heap and the huge pages cannot use what the others have freed. When long files
//! replace short ones in a cache, or short ones long ones, the process would hold the memory of both.

use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Mutex, PoisonError};

use super::{allocator, overrun};

/// Bytes that a thread allocates between two looks at the resident memory.
// A cache can replace all of its content within a second, so a timer would come too late.
const CHECK_BYTES: usize = 1 << 20;

/// Bytes by which a process must have grown since the last trim.
// Otherwise one that needs more than its limit would trim all the time.
pub(super) const MIN_GROWTH: u64 = 8 << 20;

/// The limit of the process in bytes; 0 while it has none.
static LIMIT: AtomicU64 = AtomicU64::new(0);

/// The bytes of [`LIMIT`] that the process leaves to others, because memory is short.
static YIELDED: AtomicU64 = AtomicU64::new(0);

/// The resident bytes that the last trim has left.
static AFTER_TRIM: AtomicU64 = AtomicU64::new(0);

/// The bytes of all [`Grant`]s.
static GRANTED: AtomicU64 = AtomicU64::new(0);

/// The bytes of [`GRANTED`] at the end of the last trim.
static GRANTED_AT_TRIM: AtomicU64 = AtomicU64::new(0);

// Not the mutex of `parking_lot`, which allocates while it waits.
static TURN: Mutex<()> = Mutex::new(());

/// True while the holder of [`TURN`] trims.
static IS_TRIMMING: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// Bytes that this thread has allocated since its last look.
    static UNCHECKED: Cell<usize> = const { Cell::new(0) };
}

/// Bytes that count as resident until this is dropped, because their thread is about to touch them.
// Otherwise many threads would pass the check before the first has taken its pages.
pub(super) struct Grant(u64);

impl Grant {
    /// Counts `size` bytes, and applies the rule.
    pub(super) fn new(size: usize) -> Self {
        GRANTED.fetch_add(size as u64, Relaxed);
        trim_if_due();
        Self(size as u64)
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        GRANTED.fetch_sub(self.0, Relaxed);
    }
}

/// Gives the process a limit of at least `bytes`.
pub(crate) fn raise_limit(bytes: u64) {
    LIMIT.fetch_max(bytes, Relaxed);
}

/// Leaves `bytes` of the limit to other processes, until the next call.
pub(super) fn yield_bytes(bytes: u64) {
    YIELDED.store(bytes, Relaxed);
}

/// Counts `size` bytes that this thread is about to take, and applies the rule now and then.
pub(super) fn before_taking(size: usize) {
    let unchecked = UNCHECKED.get() + size;
    if unchecked < CHECK_BYTES {
        return UNCHECKED.set(unchecked);
    }
    UNCHECKED.set(0);
    trim_if_due();
}

/// Applies the rule. Allocates nothing.
pub(super) fn trim_if_due() {
    let is_due = || {
        let limit = LIMIT.load(Relaxed);
        // A cache shrinks only after a trim, and that must come before the margin is needed.
        let allowed = limit.saturating_sub(YIELDED.load(Relaxed) + overrun::aim_below_limit());
        let left = after_trim() + GRANTED_AT_TRIM.load(Relaxed);
        limit > 0 && GRANTED.load(Relaxed) + own_memory() > ceiling(allowed, left)
    };
    if IS_TRIMMING.load(Relaxed) || is_due() {
        trim_if(is_due);
    }
}

/// Gives all freed memory back now.
pub(super) fn trim() {
    trim_if(|| true);
}

/// Waits for a running trim, and makes one if it `is_due` then.
// Threads that went on would take memory faster than one can give it back, and what they take
// would count as left by the trim.
fn trim_if(is_due: impl Fn() -> bool) {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    if is_due() {
        IS_TRIMMING.store(true, Relaxed);
        allocator::trim();
        IS_TRIMMING.store(false, Relaxed);
    }
}

/// Notes the memory that a trim has left.
pub(super) fn note_trim() {
    AFTER_TRIM.store(own_memory(), Relaxed);
    GRANTED_AT_TRIM.store(GRANTED.load(Relaxed), Relaxed);
    overrun::announce_trim();
}

/// Returns the resident bytes that the last trim has left.
pub(super) fn after_trim() -> u64 {
    AFTER_TRIM.load(Relaxed)
}

/// Returns the most resident bytes that cause no trim.
fn ceiling(limit: u64, after_trim: u64) -> u64 {
    limit.max(after_trim + MIN_GROWTH)
}

fn own_memory() -> u64 {
    allocator::resident().map_or(0, allocator::Resident::own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn freed_memory_stays_below_the_limit_and_while_the_process_does_not_grow() {
        const MIB: u64 = 1 << 20;
        assert_eq!(ceiling(256 * MIB, 0), 256 * MIB);
        assert_eq!(ceiling(256 * MIB, 200 * MIB), 256 * MIB);
        assert_eq!(ceiling(256 * MIB, 300 * MIB), 308 * MIB);
    }
}
