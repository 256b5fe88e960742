//! Notices when this process is short of CPU time.
//!
//! Its own requests are then late, and its peers are likely to be as starved as it is. So it waits
//! longer before it gives a peer up. Late timers do not show the shortage, because the scheduler
//! prefers threads that wake up. The time that threads spend in its queue does.

use std::cell::Cell;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::simulated_host;

/// Factor by which waits grow during a shortage.
pub const STRETCH: u32 = 4;

/// A thread is starved if it waits for a CPU this many times as long as it runs.
const STARVED_RATIO: u32 = 5;

/// Shortest time over which a thread is judged.
const WINDOW: Duration = Duration::from_millis(200);

/// Time for which a shortage counts after it was last seen.
const MEMORY: Duration = Duration::from_secs(5);

/// The time at which a thread was last found starved.
static LAST_SEEN: Mutex<Option<Instant>> = Mutex::new(None);

thread_local! {
    static PREVIOUS: Cell<Option<ThreadTimes>> = const { Cell::new(None) };
}

/// The times for which a thread has run, and waited for a CPU, up to a moment.
#[derive(Debug, Clone, Copy)]
struct ThreadTimes {
    at: Instant,
    ran: Duration,
    waited: Duration,
}

impl ThreadTimes {
    /// Returns the times of this thread; `None` if the kernel does not keep them.
    fn read(at: Instant) -> Option<Self> {
        let text = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
        let mut times = text
            .split(' ')
            .map(|it| it.parse().ok().map(Duration::from_nanos));
        let (ran, waited) = (times.next()??, times.next()??);
        Some(Self { at, ran, waited })
    }

    /// Reports whether the thread has been starved since `earlier`.
    fn is_starved_since(&self, earlier: &Self) -> bool {
        // A thread that only wakes up and sleeps again runs too little to be measured against that.
        let ran = self.ran.saturating_sub(earlier.ran) + (self.at - earlier.at) / 100;
        self.waited.saturating_sub(earlier.waited) > ran * STARVED_RATIO
    }
}

/// Looks at how this thread has fared since its last call. Call it whenever a request is late, so
/// that a shortage is known when the peer is judged. May read a file of `/proc`.
pub fn observe() {
    if simulated_host::current().is_some() {
        return;
    }
    let (now, previous) = (Instant::now(), PREVIOUS.get());
    if previous.is_none_or(|previous| now >= previous.at + WINDOW)
        && let Some(times) = ThreadTimes::read(now)
    {
        PREVIOUS.set(Some(times));
        if previous.is_some_and(|previous| times.is_starved_since(&previous)) {
            *LAST_SEEN.lock() = Some(now);
        }
    }
}

/// Reports whether this process has lately been short of CPU time. Also calls [`observe`].
pub fn is_short() -> bool {
    if let Some(host) = simulated_host::current() {
        return host.is_short_of_cpu();
    }
    observe();
    LAST_SEEN.lock().is_some_and(|seen| seen.elapsed() < MEMORY)
}

/// Returns `wait`, or a multiple of it while this process [is short](is_short) of CPU time.
pub(crate) fn stretch(wait: Duration) -> Duration {
    if is_short() { wait * STRETCH } else { wait }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_is_starved_on_an_overloaded_host_but_not_on_a_busy_one() {
        let start = Instant::now();
        let times = |seconds, ran, waited| ThreadTimes {
            at: start + Duration::from_secs(seconds),
            ran: Duration::from_millis(ran),
            waited: Duration::from_millis(waited),
        };
        let is_starved = |ran, waited| times(1, ran, waited).is_starved_since(&times(0, 0, 0));
        // An idle and a working thread, beside 3 and beside 15 busy programs for each core.
        assert!(!is_starved(3, 32) && !is_starved(130, 372));
        assert!(is_starved(4, 124) && is_starved(60, 900));
    }
}
