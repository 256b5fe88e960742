//! The processor time of a process on this host.

use std::time::Duration;

/// Returns the processor time that the process `pid` has used; `None` if it cannot be seen.
pub(super) fn of_process(pid: u32) -> Option<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name before these fields may contain anything.
    let fields = stat.rsplit_once(')')?.1.split_ascii_whitespace();
    let user_and_kernel = fields.skip(11).take(2).map(|it| it.parse::<u64>().ok());
    let ticks = user_and_kernel.sum::<Option<u64>>()?;
    let per_second = rustix::param::clock_ticks_per_second();
    Some(Duration::from_secs_f64(ticks as f64 / per_second as f64))
}

/// Returns the number of processors that `pid` has kept busy in the time `elapsed`, before which it had used `before`.
pub(super) fn busy_since(pid: u32, before: Option<Duration>, elapsed: Duration) -> f64 {
    let used = before.and_then(|before| of_process(pid)?.checked_sub(before));
    used.map_or(0.0, |used| used.div_duration_f64(elapsed))
}
