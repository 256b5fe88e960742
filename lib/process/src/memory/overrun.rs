//! The rule for memory that nothing counts, such as holes in the heap and the buffers of libraries:
//! a cache may hold only what the last trim has left of the process's limit.

use std::os::unix::net::UnixDatagram;
use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// The rule aims below the limit by this fraction of it, since a process grows on until the next trim.
const HEADROOM_DIVISOR: u64 = 16;

/// Most bytes by which it aims below the limit.
const MAX_HEADROOM: u64 = 32 << 20;

/// The limit that the user has given the process, in bytes; 0 if there is none.
static LIMIT: AtomicU64 = AtomicU64::new(0);

/// Bytes that the process may use beyond [`LIMIT`].
static BEYOND_LIMIT: AtomicU64 = AtomicU64::new(0);

/// The other end of [`Trims`].
// Trims happen within the allocator, whose caller may hold a lock that waking a task needs.
static SENDER: OnceLock<UnixDatagram> = OnceLock::new();

/// The trims of a process that has a limit.
pub(super) struct Trims(tokio::net::UnixDatagram);

/// Sets the limit of the process to `bytes`.
pub(crate) fn set_limit(bytes: u64) {
    LIMIT.store(bytes, Relaxed);
}

/// Lets the process use `bytes` more before its cache has to make up for them.
pub fn allow_beyond_limit(bytes: u64) {
    BEYOND_LIMIT.fetch_add(bytes, Relaxed);
}

/// Tells the listener of a trim. Allocates nothing.
pub(super) fn announce_trim() {
    if let Some(sender) = SENDER.get() {
        // If the socket is full, the listener has been told already.
        let _ = sender.send(&[0]);
    }
}

/// Returns the most bytes for a cache that held `used` of the `resident` bytes that a trim has left.
pub(super) fn room_for_cache(resident: u64, used: u64) -> u64 {
    let limit = LIMIT.load(Relaxed);
    (limit - headroom() + BEYOND_LIMIT.load(Relaxed) + used).saturating_sub(resident)
}

/// Returns the bytes by which the aim lies below the limit, if it does.
pub(super) fn aim_below_limit() -> u64 {
    headroom().saturating_sub(BEYOND_LIMIT.load(Relaxed))
}

fn headroom() -> u64 {
    (LIMIT.load(Relaxed) / HEADROOM_DIVISOR).min(MAX_HEADROOM)
}

impl Trims {
    /// Begins to listen. Returns `None` if the process has no limit, or has a listener already.
    pub(super) fn listen() -> Option<Self> {
        if LIMIT.load(Relaxed) == 0 {
            return None;
        }
        let (sender, receiver) = tokio::net::UnixDatagram::pair().ok()?;
        SENDER.set(sender.into_std().ok()?).ok()?;
        Some(Self(receiver))
    }

    /// Waits for one or more trims.
    pub(super) async fn next(&self) {
        let _ = self.0.recv(&mut [0]).await;
        while self.0.try_recv(&mut [0]).is_ok() {}
    }
}
